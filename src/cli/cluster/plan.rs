//! The description of a new cluster.

use super::files::{AUTHORITY_KEY_FILE, HTTP_CERTIFICATE_FILE, HTTP_KEY_FILE};
use super::sharding::ShardingFile;
use dunlin_api::Consistency;
use dunlin_host::settings::{Durability, HostPort};
use dunlin_model::base::{ClusterId, NodeId};
use dunlin_model::ring::{Layout, LayoutError, LayoutNode, Partitioning, ReplicaGroup};
use std::net::SocketAddr;

/// A new cluster whose files have not been written yet.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) cluster: ClusterId,
    /// The replication factor N.
    pub(crate) replicas: usize,
    pub(crate) partitioning: Partitioning,
    /// In the order given on the command line.
    pub(crate) nodes: Vec<PlannedNode>,
    /// Name of the node that receives the CA key and accepts join tickets.
    pub(crate) issuer: Option<String>,
    /// Whether all keys are strong.
    pub(crate) consistency: Consistency,
    /// The storage mode of all nodes.
    pub(crate) durability: Durability,
    /// The static shards, or none for automatic placement.
    pub(crate) groups: Vec<ReplicaGroup>,
    /// Whether quorums are sloppy by default.
    sloppy: bool,
}

/// A node of a new cluster.
#[derive(Debug, Clone)]
pub(crate) struct PlannedNode {
    pub(crate) name: String,
    pub(crate) id: NodeId,
    pub(crate) zone: String,
    /// Advertised address for replication traffic.
    pub(crate) address: HostPort,
    /// Advertised address for membership traffic.
    pub(crate) membership_address: HostPort,
    /// Bind address for replication traffic.
    pub(crate) peer_listener: SocketAddr,
    /// Bind address for membership traffic.
    pub(crate) membership_listener: SocketAddr,
    /// Bind address of the HTTP API.
    pub(crate) http_listener: SocketAddr,
    /// Host names and IP addresses for the HTTPS certificate. If empty, the node serves plain HTTP.
    pub(crate) https_names: Vec<String>,
}

impl Plan {
    /// Creates a plan with a random cluster id and no nodes.
    pub(crate) fn new(replicas: usize, partitioning: Partitioning) -> Self {
        let consistency = Consistency::Eventual;
        Self {
            cluster: ClusterId(rand::random()),
            replicas,
            partitioning,
            nodes: Vec::new(),
            issuer: None,
            durability: Durability::default(),
            consistency,
            groups: Vec::new(),
            sloppy: false,
        }
    }

    /// Divides the nodes into the shards of `file`, which lists them in the same order.
    pub(crate) fn set_shards(&mut self, file: &ShardingFile) {
        self.replicas = file.replicas();
        self.sloppy = file.sloppy;
        self.groups = file.groups(self.nodes.iter().map(|node| node.id));
    }

    /// Returns the (setting, value) pairs that describe the cluster. A mode appears only if it differs from the default.
    fn cluster_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![
            ("cluster.id", self.cluster.to_string()),
            ("cluster.partitions", self.partitioning.count().to_string()),
            ("cluster.replicas", self.replicas.to_string()),
        ];
        let modes = [
            (self.consistency == Consistency::Strong, "cluster.consistency", "strong"),
            (self.durability == Durability::Memory, "storage.durability", "memory"),
            (self.sloppy, "defaults.sloppy", "true"),
        ];
        settings.extend(modes.into_iter().filter(|(is_set, ..)| *is_set).map(|(_, name, value)| (name, value.into())));
        settings
    }

    /// Returns the (setting, value) pairs for a configuration file that all nodes share.
    pub(super) fn shared_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![("tls.authority_key", AUTHORITY_KEY_FILE.into()), ("tls.self_issued", "true".into())];
        settings.extend(self.cluster_settings());
        let first = self.nodes.first();
        settings.extend(first.map(|node| ("node.peer_address", format!("0.0.0.0:{}", node.address.port()))));
        if first.is_some_and(|node| !node.https_names.is_empty()) {
            settings.push(("tls.http_certificate", HTTP_CERTIFICATE_FILE.into()));
            settings.push(("tls.http_key", HTTP_KEY_FILE.into()));
        }
        settings
    }

    /// Computes the initial layout.
    pub(crate) fn layout(&self) -> Result<Layout, LayoutError> {
        let node = |node: &PlannedNode| LayoutNode {
            id: node.id,
            name: node.name.clone(),
            zone: node.zone.clone(),
            capacity: 1,
            address: node.address.to_string(),
            membership_address: node.membership_address.to_string(),
        };
        let nodes = self.nodes.iter().map(node).collect();
        if self.groups.is_empty() {
            Layout::first(self.cluster, self.partitioning, self.replicas, nodes)
        } else {
            Layout::first_with_groups(self.cluster, self.partitioning, self.groups.clone(), nodes)
        }
    }
}

impl PlannedNode {
    /// Returns the (setting, value) pairs for the node's configuration file.
    pub(super) fn settings(&self, plan: &Plan) -> Vec<(&'static str, String)> {
        let others = plan.nodes.iter().filter(|other| other.id != self.id);
        let seeds: Vec<String> = others.map(|other| other.membership_address.to_string()).take(MAX_SEEDS).collect();
        let mut settings = vec![
            ("node.name", self.name.clone()),
            ("node.http_address", self.http_listener.to_string()),
            ("node.peer_address", self.peer_listener.to_string()),
            ("node.advertise_address", self.address.to_string()),
            ("node.zone", self.zone.clone()),
            ("node.seeds", seeds.join(",")),
            ("node.pid_file", "pid".into()),
            ("membership.address", self.membership_listener.to_string()),
        ];
        settings.extend(plan.cluster_settings());
        if plan.issuer.as_ref() == Some(&self.name) {
            settings.push(("tls.authority_key", AUTHORITY_KEY_FILE.into()));
        }
        if !self.https_names.is_empty() {
            settings.push(("tls.http_certificate", HTTP_CERTIFICATE_FILE.into()));
            settings.push(("tls.http_key", HTTP_KEY_FILE.into()));
        }
        settings
    }
}

/// Maximum number of seeds in a generated configuration file. The limit keeps the file readable.
const MAX_SEEDS: usize = 16;
