//! Requests and responses of `/admin/layout`.

use super::admin::field;
use dunlin_model::ring::{ChangePlan, Layout, StagedChanges, TransferMode};
use serde::{Deserialize, Serialize};
use utoipa::openapi::schema::SchemaType;
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

/// A layout change requested by an operator. Nodes are given by name or id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
pub enum ChangeRequest {
    /// Adds a member to the layout, so that it owns partitions.
    Join {
        /// The node to add.
        node: String,
        /// Its zone. Defaults to the zone that the node advertises.
        zone: Option<String>,
        /// Its capacity. Defaults to the capacity that the node advertises.
        #[schema(minimum = 1, maximum = 1000)]
        capacity: Option<u32>,
    },
    /// Removes a node from the layout.
    Leave {
        /// The node to remove.
        node: String,
        /// Declares the node permanently lost, so that the change does not wait for it.
        #[serde(default)]
        dead: bool,
    },
    /// Gives the partitions of one node to a member that is not yet in the layout.
    Replace {
        /// The node to remove.
        node: String,
        /// The replacement node.
        by: String,
        /// Declares the old node permanently lost, so that the change does not wait for it.
        #[serde(default)]
        dead: bool,
    },
    /// Changes a node's capacity.
    Weight {
        /// The node to change.
        node: String,
        /// The new capacity, at least 1.
        #[schema(minimum = 1, maximum = 1000)]
        capacity: u32,
    },
    /// Changes a node's zone.
    Zone {
        /// The node to change.
        node: String,
        /// The new zone.
        zone: String,
    },
    /// Changes the replication factor N.
    Replicas {
        /// The new number of replicas.
        #[schema(minimum = 1, maximum = 9)]
        replicas: usize,
    },
    /// Sets the static shards. Members that are named for the first time are added, and omitted nodes are removed.
    Shards {
        /// All shards of the cluster.
        shards: Vec<ShardRequest>,
    },
}

/// A static shard: a named group of nodes that store the same partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardRequest {
    /// The shard's unique name.
    pub name: String,
    /// The shard's unique number.
    pub idx: u32,
    /// The shard's nodes. Every shard has equally many.
    pub nodes: Vec<String>,
}

/// This node's view of the layouts.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LayoutReport {
    /// The newest layout.
    #[schema(value_type = Object)]
    pub layout: Layout,
    /// The layout versions that receive writes.
    pub live: Vec<u64>,
    /// The layout version used for reads.
    pub read_version: u64,
    /// The newest version that every node has acknowledged.
    pub settled: u64,
    /// Whether data transfers are running or paused.
    #[schema(schema_with = transfer_mode_schema)]
    pub transfers: TransferMode,
    /// The progress of each node that is not declared dead.
    pub nodes: Vec<NodeProgress>,
    /// The names of the new members that the next change adds, unless a staged change adds or removes a node.
    /// Empty in a cluster with static shards.
    pub waiting: Vec<String>,
    /// The changes staged at this node.
    #[schema(required, value_type = Option<Object>)]
    pub staged: Option<StagedChanges>,
}

/// A node's progress through a layout change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeProgress {
    /// The node's name.
    pub name: String,
    /// The newest version that the node routes writes by.
    pub acknowledged: u64,
    /// The newest version for which the node has all its data.
    pub synced: u64,
    /// The version that the node uses for reads.
    pub sync_acknowledged: u64,
    /// Whether the node is reachable.
    pub up: bool,
}

/// The layout changes that have not been applied yet.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Staged {
    /// The changes that are staged on this node.
    #[schema(required, value_type = Option<Object>)]
    pub staged: Option<StagedChanges>,
}

/// A committed layout change.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// The version of the new layout.
    pub layout_version: u64,
}

/// The state of data transfers in the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Transfers {
    /// Whether data transfers are running or paused.
    #[schema(schema_with = transfer_mode_schema)]
    pub transfers: TransferMode,
}

/// A [`ChangePlan`] with an OpenAPI schema. Both have the same JSON form.
#[derive(Debug, Serialize)]
pub struct Plan(pub ChangePlan);

impl ToSchema for Plan {}

impl PartialSchema for Plan {
    fn schema() -> RefOr<Schema> {
        let count = || ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0));
        let change = |text| {
            ["before", "after"]
                .into_iter()
                .fold(field(Type::Object, text), |pair, name| pair.property(name, count()).required(name))
        };
        let estimate =
            |text| count().schema_type(SchemaType::from_iter([Type::Integer, Type::Null])).description(Some(text));
        let list = |kind, text| ArrayBuilder::new().items(field(kind, text));
        let fields: [(&str, RefOr<Schema>); 14] = [
            ("version", change("The layout version").into()),
            ("partitions", count().into()),
            ("replicas", change("The configured replication factor").into()),
            ("copies", change("The actual number of copies, which is at most the number of nodes").into()),
            ("spread", change("The minimum number of zones that the copies of a partition span").into()),
            ("moves", count().description(Some("The number of partition copies to transfer")).into()),
            ("bytes", estimate("Estimated transfer size").into()),
            ("seconds", estimate("Estimated transfer time").into()),
            ("nodes", list(Type::Object, "The effect on one node").into()),
            ("zones", list(Type::Object, "The effect on one zone").into()),
            ("links", list(Type::Object, "The transfers between a pair of nodes").into()),
            ("risk", field(Type::Object, "The partitions that may lose data with the nodes declared dead").into()),
            ("blocked_by", list(Type::String, "An unreachable node that must return or be declared dead").into()),
            (
                "unavailable",
                field(Type::Object, "The partitions that are unavailable without a further failure").into(),
            ),
        ];
        let plan = field(Type::Object, "The effect of applying the staged layout changes.");
        fields.into_iter().fold(plan, |plan, (name, schema)| plan.property(name, schema).required(name)).into()
    }
}

/// Returns the OpenAPI schema of [`TransferMode`], which is defined in the core crate.
fn transfer_mode_schema() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String).enum_values(Some(["running", "paused"]))
}
