//! Requests and responses of `/admin/layout`.

use dunlin_model::ring::{Layout, StagedChanges, TransferMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use utoipa::ToSchema;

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
    /// The newest layout, in an internal format.
    #[schema(value_type = Object)]
    pub layout: Layout,
    /// The layout versions that receive writes.
    pub live: Vec<u64>,
    /// The layout version used for reads.
    pub read_version: u64,
    /// The newest version that every node has acknowledged.
    pub settled: u64,
    /// Whether data transfers are running or paused.
    pub transfers: TransferMode,
    /// The progress of each node that is not declared dead.
    pub nodes: Vec<NodeProgress>,
    /// The unreachable nodes that the change in progress waits for, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
    /// The names of the new members that the next change adds, unless a staged change adds or removes a node.
    /// Empty in a cluster with static shards.
    pub waiting: Vec<String>,
    /// The changes staged at this node.
    #[schema(required)]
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
    #[schema(required)]
    pub staged: Option<StagedChanges>,
}

/// A committed layout change.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// The version of the new layout.
    pub layout_version: u64,
    /// The nodes without which the change cannot finish, if any are unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
}

/// The unreachable nodes that a layout change waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Blocked {
    /// The names of the nodes, sorted.
    pub nodes: Vec<String>,
    /// The steps with which an operator ends the wait.
    pub remedy: String,
}

impl Blocked {
    /// Like [`Self::new`], but returns `None` if there are no names.
    pub fn by<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<Self> {
        Some(Self::new(names)).filter(|blocked| !blocked.nodes.is_empty())
    }

    /// Describes the wait for the nodes with these names, which may repeat.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a String>) -> Self {
        let nodes: Vec<String> = BTreeSet::from_iter(names).into_iter().cloned().collect();
        let first_step = match nodes.as_slice() {
            [name] => format!("start {name} or, if it is permanently lost, run `dunlin cluster leave {name} --dead`"),
            _ => "start them or, for each that is permanently lost, run `dunlin cluster leave NODE --dead`".into(),
        };
        Self { nodes, remedy: format!("{first_step} and then `dunlin cluster apply --wait`") }
    }
}

impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.nodes.len() == 1 { "is" } else { "are" };
        write!(f, "blocked by {}, which {verb} unreachable; {}", self.nodes.join(", "), self.remedy)
    }
}

/// The result of an upgrade.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Upgraded {
    /// The cluster version before the request.
    pub previous: u8,
    /// The cluster version now. It equals `previous` if no node supports a higher one.
    pub cluster_version: u8,
}

/// The state of data transfers in the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Transfers {
    /// Whether data transfers are running or paused.
    pub transfers: TransferMode,
}
