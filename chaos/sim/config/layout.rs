//! Builds the layouts, views and identities of simulated nodes.

use super::keys::{counter_keys, partition_keys};
use super::run_config::RunConfig;
use dunlin_core::control::{ClusterTime, Confirmation, LiveLayouts, OwnerTable, PeerState, StoreCheck, View};
use dunlin_core::membership::Identity;
use dunlin_model::base::{ClusterId, NodeId, Random, VersionRange};
use dunlin_model::ring::{Layout, LayoutError, LayoutNode, Partitioning, ReplicaGroup};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns a layout that contains all nodes of a run, with random ids.
pub(crate) fn full_layout(config: &RunConfig, random: &mut Random) -> Arc<Layout> {
    let partitioning = Partitioning::new(config.partitions).expect("the partition count is a power of two");
    let nodes = (0..config.nodes)
        .map(|number| LayoutNode {
            id: NodeId(random.u64()),
            name: format!("n{number}"),
            zone: (number % config.zones).to_string(),
            capacity: 1,
            address: format!("n{number}:1"),
            membership_address: format!("n{number}:2"),
        })
        .collect();
    let cluster = ClusterId(u128::from(random.u64()));
    Arc::new(plan(config, cluster, partitioning, nodes).expect("the configuration describes a valid cluster"))
}

/// Returns the layout that the cluster starts with, which contains the first `config.initial_nodes` nodes of `all`.
pub(crate) fn first_layout(config: &RunConfig, all: &Arc<Layout>) -> Arc<Layout> {
    if config.initial_nodes >= all.nodes.len() {
        return Arc::clone(all);
    }
    let nodes = all.nodes.iter().take(config.initial_nodes).cloned().collect();
    let first = plan(config, all.cluster, all.partitioning, nodes);
    Arc::new(first.expect("a subset of a valid layout is valid"))
}

fn plan(
    config: &RunConfig,
    cluster: ClusterId,
    partitioning: Partitioning,
    nodes: Vec<LayoutNode>,
) -> Result<Layout, LayoutError> {
    let layout = match replica_groups(&nodes, config.replicas) {
        Some(groups) if config.replica_groups => Layout::first_with_groups(cluster, partitioning, groups, nodes),
        _ => Layout::first(cluster, partitioning, config.replicas, nodes),
    }?;
    let cluster_version = if config.mixed_versions { VersionRange::SUPPORTED.oldest } else { layout.cluster_version };
    Ok(Layout { cluster_version, partition_keys: partition_keys(config), counters: counter_keys(config), ..layout })
}

/// Divides `nodes` into groups of `size`. Returns `None` if some would be left over.
pub(crate) fn replica_groups(nodes: &[LayoutNode], size: usize) -> Option<Vec<ReplicaGroup>> {
    let group = |(nodes, index): (&[LayoutNode], u32)| ReplicaGroup {
        name: format!("g{index}"),
        index,
        nodes: nodes.iter().map(|node| node.id).collect(),
    };
    nodes.len().is_multiple_of(size).then(|| nodes.chunks(size).zip(0..).map(group).collect())
}

/// Returns the view of node `me`. `up` holds the boot number of each node that it considers up.
pub(crate) fn view_of(layout: &Arc<Layout>, me: usize, up: &[Option<u64>]) -> Arc<View> {
    let state = |number: usize| match up.get(number) {
        Some(Some(boot_id)) => PeerState::Up { boot_id: *boot_id },
        _ => PeerState::Down,
    };
    let others = layout.nodes.iter().enumerate().filter(|(number, _)| *number != me);
    let peers: BTreeMap<NodeId, PeerState> = others.map(|(number, node)| (node.id, state(number))).collect();
    let layouts = Arc::new(LiveLayouts::single(layout.clone()));
    Arc::new(View {
        lacks_policies: false,
        configured_zone: Default::default(),
        round_trips: Default::default(),
        slow: Default::default(),
        full: Default::default(),
        me: layout.nodes[me].id,
        namespaces: Arc::default(),
        confirmation: Confirmation::Confirmed,
        time: ClusterTime::default(),
        store_check: StoreCheck::Confirmed,
        checked_by: peers.keys().copied().collect(),
        owner_table: Arc::new(OwnerTable::new(layout.nodes[me].id, &layouts)),
        layouts,
        peers,
    })
}

/// Returns the identity that the failure detector of the node with index `node` gossips.
pub fn identity_of(layout: &Layout, node: usize) -> Identity {
    let me = &layout.nodes[node];
    Identity {
        node: me.id,
        cluster: layout.cluster,
        name: me.name.clone(),
        peer_address: me.address.clone(),
        membership_address: me.membership_address.clone(),
        http_address: String::new(),
        zone: me.zone.clone(),
        capacity: me.capacity,
        version: String::new(),
        actor: 0,
        layout_version: layout.version,
        layout_hash: layout.hash(),
        cluster_versions: VersionRange::SUPPORTED,
    }
}
