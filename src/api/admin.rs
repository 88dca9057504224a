//! Requests and responses of the `/admin` endpoints.
//!
//! The core crate does not depend on utoipa, so the types here also supply the schemas of the core types that they wrap.

use super::role::Grant;
use super::timestamp::Timestamp;
use dunlin_model::base::limits::MAX_PARTITION_SEGMENTS;
use dunlin_model::policy::{KeyPrefix, Namespace};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use utoipa::openapi::schema::AnyOfBuilder;
use utoipa::openapi::{ArrayBuilder, KnownFormat, ObjectBuilder, RefOr, Schema, SchemaFormat, Type};
use utoipa::{PartialSchema, ToSchema};

/// The consistency model of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// Quorum reads and writes. Concurrent writes can become siblings.
    #[default]
    Eventual,
    /// Linearizable, with transactions. Needs a majority of the replicas.
    Strong,
}

/// The type of the values in a namespace. Without one, they are arbitrary bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ValueType {
    /// Eventual keys whose concurrent increments add up.
    Counter,
}

/// The settings of a namespace that are stored in the layout. [`Namespace::FIELDS`] has the others.
pub const SCHEMA_FIELDS: [&str; 3] = ["consistency", "partition_segments", "type"];

/// The settings of a namespace.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NamespaceRequest {
    /// If omitted, it is kept or inherited from a shorter prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consistency: Option<Consistency>,
    /// The number of segments after the prefix that select the partition of a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition_segments: Option<u8>,
    /// The type of all values.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub value_type: Option<ValueType>,
    /// All other settings.
    #[serde(flatten)]
    pub settings: Namespace,
}

/// A JSON Merge Patch (RFC 7396) of the settings of a namespace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NamespacePatch(pub Map<String, Value>);

impl NamespacePatch {
    /// Returns the JSON of a [`NamespaceRequest`] with the `current` settings and these changes.
    pub fn applied_to(&self, current: &Namespace) -> Value {
        let mut settings = json!(current);
        if let Some(fields) = settings.as_object_mut() {
            fields.extend(self.0.clone());
            fields.retain(|_, value| !value.is_null());
        }
        settings
    }
}

/// Changes of several namespaces.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceChanges {
    /// The changes by percent-encoded prefix. Other namespaces are kept.
    pub namespaces: BTreeMap<String, NamespacePatch>,
    /// The percent-encoded prefixes of namespaces to remove first, if they exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
    /// Only check the changes, and return the settings that they would lead to.
    #[serde(default)]
    pub dry_run: bool,
    /// Fail with 404 instead of creating a namespace.
    #[serde(default)]
    pub must_exist: bool,
}

/// Some of the namespaces.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NamespaceList {
    /// The namespaces, sorted by prefix.
    pub namespaces: Vec<NamespaceInfo>,
}

/// Whether clients must authenticate.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Authentication {
    /// If false, clients without credentials have all permissions on the nodes that allow anonymous access.
    pub enabled: bool,
}

/// A prefix with its settings.
#[derive(Debug, Serialize, Deserialize)]
pub struct NamespaceInfo {
    /// The key prefix.
    pub prefix: KeyPrefix,
    /// Omitted for the default, eventual consistency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consistency: Option<Consistency>,
    /// The number of segments after the prefix that select the partition of a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition_segments: Option<u8>,
    /// The type of all values.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub value_type: Option<ValueType>,
    /// All other settings.
    #[serde(flatten)]
    pub settings: Namespace,
}

/// All namespaces.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Namespaces {
    /// The namespaces, sorted by prefix.
    pub namespaces: Vec<NamespaceInfo>,
    /// The size of one uncompressed copy of each namespace's data, by prefix. Omits namespaces that are not measured yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, u64>)]
    pub used_bytes: BTreeMap<KeyPrefix, u64>,
    /// Always true: a namespace inherits the settings that it omits. `dunlin backup` records this in the backup.
    pub inheritance: bool,
}

/// The settings that apply to a key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct EffectiveSettings {
    /// `indexes` and `max_bytes` appear once for each namespace that has them. Settings without a value are omitted.
    pub settings: Vec<EffectiveSetting>,
}

/// A setting with its origin.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct EffectiveSetting {
    /// The name of the setting in a namespace.
    pub setting: String,
    /// The value that requests use.
    pub value: Value,
    /// The prefix of the namespace that sets it, or null for the node's default.
    #[schema(required, value_type = Option<String>)]
    pub namespace: Option<KeyPrefix>,
}

/// A user without the password.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UserInfo {
    /// The user name.
    pub name: String,
    /// The permissions.
    pub grants: Vec<Grant>,
    /// False if the user can authenticate only with a client certificate.
    pub has_password: bool,
}

/// All users.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Users {
    /// The users, sorted by name.
    pub users: Vec<UserInfo>,
}

/// A bearer token without its secret.
#[derive(Debug, Serialize, ToSchema)]
pub struct TokenInfo {
    /// The id for later requests.
    pub id: String,
    /// The permissions.
    pub grants: Vec<Grant>,
    /// A description of the token's purpose.
    pub note: String,
    /// When the token was created.
    pub created_at: Timestamp,
    /// The caller that created the token, such as `user alice`. Null if a node created it at startup.
    #[schema(required)]
    pub created_by: Option<String>,
    /// The expiry time, if there is one.
    #[schema(required)]
    pub expires_at: Option<Timestamp>,
}

/// All bearer tokens.
#[derive(Debug, Serialize, ToSchema)]
pub struct Tokens {
    /// The tokens, sorted by id.
    pub tokens: Vec<TokenInfo>,
}

/// The registration of a client certificate.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateRequest {
    /// The common name of the certificate.
    pub user: String,
    /// The end of its validity. A day later, the cluster forgets the certificate and its revocation.
    pub expires_at: Timestamp,
}

/// A client certificate.
#[derive(Debug, Serialize, ToSchema)]
pub struct CertificateInfo {
    /// The fingerprint: the BLAKE3 hash of the signed fields (`tbsCertificate`), as 64 hexadecimal digits.
    pub id: String,
    /// The user that the certificate names.
    pub user: String,
    /// When it was issued or registered.
    pub created_at: Timestamp,
    /// The end of its validity.
    pub expires_at: Timestamp,
    /// Whether it has been revoked.
    pub revoked: bool,
}

/// The client certificates that have been used or registered.
#[derive(Debug, Serialize, ToSchema)]
pub struct Certificates {
    /// The certificates, sorted by id.
    pub certificates: Vec<CertificateInfo>,
}

/// The unfinished restores.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoreStatus {
    /// All restores that are running or were interrupted.
    pub restores: Vec<UnfinishedRestore>,
}

/// A restore that is running or was interrupted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UnfinishedRestore {
    /// Identifies the backup and the prefix.
    pub id: String,
    /// The prefix of the keys that it writes.
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
    /// For a restore to a point in time: when its first attempt began. A relative time counts from then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// For a restore to a point in time: the end of its restore point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_point: Option<Timestamp>,
    /// Whether it was allowed to overwrite keys.
    pub forced: bool,
}

/// The record of an unfinished restore.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreMarker {
    /// The prefix of the keys that it writes.
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
    /// For a restore to a point in time: when its first attempt began. A relative time counts from then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// For a restore to a point in time: the end of its restore point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_point: Option<Timestamp>,
    /// Whether it is allowed to overwrite keys.
    pub forced: bool,
    /// The BLAKE3 hash of the secret of its token, in hexadecimal.
    pub token_hash: String,
}

/// The form of a cluster backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupKind {
    /// The result of one run of `dunlin backup`.
    File,
    /// A restore point of `dunlin backup --follow`.
    RestorePoint,
}

impl BackupKind {
    /// Returns the name that JSON and metrics use.
    pub fn name(self) -> &'static str {
        match self {
            BackupKind::File => "file",
            BackupKind::RestorePoint => "restore_point",
        }
    }
}

/// Identifies the record of a backup.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    /// The form of the backup.
    pub kind: BackupKind,
    /// The prefix of its keys. Empty for all keys.
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
}

/// The newest backup of one kind and prefix.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LastBackup {
    /// The form of the backup.
    pub kind: BackupKind,
    /// The prefix of its keys. Empty for all keys.
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
    /// When the cluster learned that it was complete.
    pub recorded_at: Timestamp,
}

/// The confirmation of a forced recovery.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryRequest {
    /// Must be true.
    pub accept_data_loss: bool,
}

/// A completed forced recovery.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Recovered {
    /// All later writes have a higher revision.
    pub base_revision: u64,
}

/// The settings of a user. An omitted field keeps its current value.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// The new password. A user without a password can authenticate only with a client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 1024)]
    pub password: Option<String>,
    /// The user's permissions. Required for a new user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants: Option<Vec<Grant>>,
}

impl UserRequest {
    /// Returns a copy for logging, with the password replaced by `...`.
    pub fn redacted(&self) -> UserRequest {
        UserRequest { password: self.password.as_ref().map(|_| "...".into()), grants: self.grants.clone() }
    }
}

/// The settings of a new token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The token's permissions.
    pub grants: Vec<Grant>,
    /// The lifetime in milliseconds. Without it, the token is valid until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub ttl_ms: Option<u64>,
    /// A description of the token's purpose.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(max_length = 200)]
    pub note: String,
}

/// A newly created token. This is the only time that its secret is available.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// The public id, used to list and revoke the token.
    pub id: String,
    /// The value to send as `Authorization: Bearer`.
    pub token: String,
}

/// The settings of a new ticket.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TicketRequest {
    /// Limits the ticket to one node with this name. Without it, the ticket admits any number of nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The zone of the nodes that do not set their own.
    #[serde(default)]
    pub zone: String,
    /// The ticket's lifetime in seconds. Defaults to one hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 2592000)]
    pub valid_seconds: Option<u64>,
}

/// A newly created ticket.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewTicket {
    /// The id with which the ticket can be revoked. A ticket that was created without a running node has none.
    #[schema(required)]
    pub id: Option<String>,
    /// The value to pass to `dunlin serve --join`. Treat it like a password.
    pub ticket: String,
    /// The name of the node that accepts the ticket.
    pub issuer: String,
    /// That node's peer address, which new nodes must be able to reach.
    pub issuer_address: String,
    /// The ticket's lifetime in seconds.
    pub valid_seconds: u64,
}

/// The tickets that can still be used.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Tickets {
    /// The tickets, sorted by id.
    pub tickets: Vec<TicketInfo>,
}

/// A ticket without its secret.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TicketInfo {
    /// The ticket's id.
    pub id: String,
    /// The name of the node that accepts the ticket.
    pub issuer: String,
    /// The name of the only node that may join, if there is one.
    #[schema(required)]
    pub name: Option<String>,
    /// The caller that created the ticket, as in the audit log.
    pub creator: String,
    /// The end of the ticket's lifetime.
    pub expires_at: Timestamp,
}

/// The nodes that may not connect.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RevokedNodes {
    /// The nodes, sorted by id.
    pub nodes: Vec<RevokedNode>,
}

/// A node that may not connect.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RevokedNode {
    /// The node's id.
    pub id: String,
    /// The node's name, or its id if it has never connected.
    pub name: String,
    /// Whether it was declared dead. Such a node cannot be readmitted.
    pub dead: bool,
    /// Whether it has `tls.self_issued` set, so that a new node with its name has the same id.
    pub self_issued: bool,
    /// Whether the CA has been rotated because of its revocation, or null if it had no CA key.
    #[schema(required)]
    pub authority_rotated: Option<bool>,
}

/// The certificate authorities (CAs) whose new peer certificates the cluster accepts.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Authorities {
    /// Whether the cluster has replaced its first CA.
    pub rotated: bool,
    /// The certificates of the CAs (PEM).
    pub certificates: String,
    /// The names of the nodes that have a CA key and create tickets.
    pub issuers: Vec<String>,
}

/// The result of a rotation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Rotated {
    /// Whether the CA was replaced too. It is not if nodes have `tls.self_issued` set.
    pub authority: bool,
}

impl ToSchema for NamespaceRequest {}

impl PartialSchema for NamespaceRequest {
    fn schema() -> RefOr<Schema> {
        namespace_schema().into()
    }
}

impl ToSchema for NamespacePatch {}

impl PartialSchema for NamespacePatch {
    fn schema() -> RefOr<Schema> {
        let mut patch = ObjectBuilder::new().description(Some("An omitted setting is unchanged."));
        for (name, setting) in namespace_schema().build().properties {
            let nullable = AnyOfBuilder::new().item(setting).item(field(Type::Null, "Inherits the setting again"));
            patch = patch.property(name, Schema::AnyOf(nullable.build()));
        }
        patch.into()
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
    let ttl = AnyOfBuilder::new()
        .item(field(Type::Integer, "Default time to live in milliseconds").minimum(Some(1)))
        .item(one_of(&["none"], "Values do not expire, even if a shorter prefix has a TTL"));
    ObjectBuilder::new()
        .description(Some("Settings for the keys with a prefix. An omitted setting is inherited."))
        .property("max_bytes", field(Type::Integer, "Quota in bytes, which also covers longer prefixes"))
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
        .property(
            "partition_segments",
            field(Type::Integer, "Keys that share this many segments after the prefix share a partition")
                .minimum(Some(1))
                .maximum(Some(MAX_PARTITION_SEGMENTS)),
        )
        .property("type", one_of(&["counter"], "Makes all keys with the prefix convergent counters"))
        .property(
            "history_ms",
            field(Type::Integer, "How long the changes of strong keys are kept, in milliseconds").minimum(Some(1_000)),
        )
        .property("ttl_ms", Schema::AnyOf(ttl.build()))
        .property("r", field(Type::String, "Default read quorum: a number, `one`, `quorum`, `local_quorum` or `all`"))
        .property("w", field(Type::String, "Default write quorum: a number, `one`, `quorum`, `local_quorum` or `all`"))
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
    // Generated clients would otherwise use 32 bits, which hold neither 2 GiB nor a month.
    let format = (kind == Type::Integer).then_some(SchemaFormat::KnownFormat(KnownFormat::Int64));
    ObjectBuilder::new().schema_type(kind).format(format).description(Some(description))
}

/// The keys that may have changed since an earlier response.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ChangedKeys {
    /// The keys in base64. Absent in the first response, and if changes may have been missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_b64: Option<Vec<String>>,
    /// The `Last-Event-ID` of the next request.
    pub id: String,
    /// Whether the keys include all changes of every replica.
    pub all_replicas: bool,
    /// The prefixes of the strong keys, in base64.
    pub strong_prefixes_b64: Vec<String>,
}

/// Shows whether a transaction has changed several keys between two requests.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Commits {
    /// Equal in both responses only if none has. Absent while the outcome of a commit is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}
