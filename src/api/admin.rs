//! Requests and responses of the `/admin` endpoints.
//!
//! The core crate does not depend on utoipa, so the types here also supply the schemas of the core types that they wrap.

use super::timestamp::Timestamp;
use crate::control::TransferMode;
use crate::policy::{KeyPrefix, Namespace};
use crate::ring::{
    BeforeAfter, ChangePlan, DataAtRisk, FailureImpact, NodePlan, StagedChanges, TransferLink, ZonePlan,
};
use crate::runtime::auth::Grant;
use crate::runtime::cluster::layout_service::transfer_mode_schema;
use crate::runtime::settings::Consistency;
use serde::{Deserialize, Serialize};
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

/// The settings of a namespace.
#[derive(Debug, Deserialize)]
pub(crate) struct NamespaceRequest {
    pub(crate) consistency: Option<Consistency>,
    #[serde(flatten)]
    pub(crate) settings: Namespace,
}

/// A prefix with its settings.
#[derive(Debug, Serialize)]
pub(crate) struct NamespaceInfo {
    pub(crate) prefix: KeyPrefix,
    /// Omitted for the default, eventual consistency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) consistency: Option<Consistency>,
    #[serde(flatten)]
    pub(crate) settings: Namespace,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Namespaces {
    pub(crate) namespaces: Vec<NamespaceInfo>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UserInfo {
    pub(crate) name: String,
    pub(crate) grants: Vec<Grant>,
    /// False if the user can authenticate only with a client certificate.
    pub(crate) has_password: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Users {
    pub(crate) users: Vec<UserInfo>,
}

/// A bearer token without its secret.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TokenInfo {
    pub(crate) id: String,
    pub(crate) grants: Vec<Grant>,
    pub(crate) note: String,
    pub(crate) created_at: Timestamp,
    #[schema(required)]
    pub(crate) expires_at: Option<Timestamp>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Tokens {
    pub(crate) tokens: Vec<TokenInfo>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestoreRequest {
    /// The id of the backup.
    pub(crate) backup: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RestoreStatus {
    /// The id of the backup, or null if no restore is in progress.
    #[schema(required)]
    pub(crate) backup: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Staged {
    /// The changes that are staged on this node.
    #[schema(required, value_type = Option<Object>)]
    pub(crate) staged: Option<StagedChanges>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Applied {
    /// The version of the new layout.
    pub(crate) layout_version: u64,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoveryRequest {
    /// Must be true.
    pub(crate) accept_data_loss: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Recovered {
    /// All later writes have a higher revision.
    pub(crate) base_revision: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Transfers {
    #[schema(schema_with = transfer_mode_schema)]
    pub(crate) transfers: TransferMode,
}

/// The effect of applying the staged layout changes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Plan {
    version: Change,
    partitions: u32,
    /// The configured replication factor.
    replicas: Change,
    /// The actual number of copies, which is lower than `replicas` if there are too few nodes.
    copies: Change,
    /// The minimum number of zones that the copies of a partition span.
    spread: Change,
    /// The number of partition copies to transfer.
    moves: usize,
    /// Estimated transfer size.
    #[schema(required)]
    bytes: Option<u64>,
    /// Estimated transfer time.
    #[schema(required)]
    seconds: Option<u64>,
    #[schema(value_type = Vec<Object>)]
    nodes: Vec<NodePlan>,
    #[schema(value_type = Vec<Object>)]
    zones: Vec<ZonePlan>,
    /// The transfers between each pair of nodes.
    #[schema(value_type = Vec<Object>)]
    links: Vec<TransferLink>,
    /// The partitions that may lose data because of the nodes declared dead.
    #[schema(value_type = Object)]
    risk: DataAtRisk,
    /// Unreachable nodes that block the change until they return or are declared dead.
    waits_for: Vec<String>,
    /// The partitions that cannot be read or written even if no further node fails.
    #[schema(value_type = Object)]
    stopped: FailureImpact,
}

/// A number before and after a layout change.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = BeforeAfter)]
pub(crate) struct Change {
    before: u64,
    after: u64,
}

impl From<ChangePlan> for Plan {
    fn from(plan: ChangePlan) -> Plan {
        let ChangePlan {
            version,
            partitions,
            replicas,
            copies,
            spread,
            moves,
            bytes,
            seconds,
            nodes,
            zones,
            links,
            risk,
            waits_for,
            stopped,
        } = plan;
        let version = Change { before: version.before, after: version.after };
        let [replicas, copies, spread] = [replicas, copies, spread]
            .map(|BeforeAfter { before, after }| Change { before: before as u64, after: after as u64 });
        Plan {
            version,
            partitions,
            replicas,
            copies,
            spread,
            moves,
            bytes,
            seconds,
            nodes,
            zones,
            links,
            risk,
            waits_for,
            stopped,
        }
    }
}

impl ToSchema for NamespaceRequest {}

impl PartialSchema for NamespaceRequest {
    fn schema() -> RefOr<Schema> {
        namespace_schema().into()
    }
}

impl ToSchema for NamespaceInfo {}

impl PartialSchema for NamespaceInfo {
    fn schema() -> RefOr<Schema> {
        namespace_schema()
            .property("prefix", field(Type::String, "Percent-encoded key prefix"))
            .required("prefix")
            .into()
    }
}

fn namespace_schema() -> ObjectBuilder {
    let one_of = |values: &[&str], description| field(Type::String, description).enum_values(Some(values.to_vec()));
    ObjectBuilder::new()
        .description(Some("Settings for the keys with a prefix. An omitted setting takes the node's default."))
        .property(
            "conflicts",
            one_of(
                &["auto", "siblings", "newest"],
                "When the newest of several concurrent values wins: among plain writes, never or always",
            ),
        )
        .property(
            "blind_writes",
            one_of(&["overwrite", "sibling", "reject"], "Handling of a write without a context or condition"),
        )
        .property(
            "consistency",
            one_of(&["eventual", "strong"], "If omitted in a request, it is kept or inherited from a shorter prefix"),
        )
        .property("ttl_ms", field(Type::Integer, "Default time to live in milliseconds").minimum(Some(1)))
        .property("r", field(Type::String, "Default read quorum: a number, `one`, `quorum` or `all`"))
        .property("w", field(Type::String, "Default write quorum: a number, `one`, `quorum` or `all`"))
        .property("sloppy", field(Type::Boolean, "Whether fallback nodes count toward quorums by default"))
        .property("compression", one_of(&["none", "lz4", "zstd"], "Compression of newly written records"))
        .property(
            "indexes",
            ArrayBuilder::new()
                .items(field(Type::String, "A JSON Pointer, or an empty string for the whole value"))
                .description(Some("The fields for which `eq` conditions of queries use an index")),
        )
}

fn field(kind: Type, description: &str) -> ObjectBuilder {
    ObjectBuilder::new().schema_type(kind).description(Some(description))
}
