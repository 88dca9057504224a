//! Collects the state of all nodes and checks whether the cluster has converged.

use crate::checkers::{
    Member, NodePolicies, Property, Removal, ReplicaState, ResidualContexts, Violation, check_actor_gc,
    check_changes_finished, check_converged, check_policies, check_views,
};
use crate::node::{Death, Nodes, SimNode};
use crate::world::World;
use dunlin_core::control::StoreCheck;
use dunlin_model::ring::{Layout, PartitionId};

/// Returns every reason why the cluster has not converged yet.
pub(super) fn check(world: &mut World) -> Vec<Violation> {
    let mut unscrubbed = world.nodes.living();
    unscrubbed.retain(|node| !world.nodes[*node].update_scrubbed());
    if !unscrubbed.is_empty() {
        let detail = format!("nodes {unscrubbed:?} have not completed a scrub since their disks were corrupted");
        return vec![Violation::new(Property::Integrity, detail)];
    }
    let missing = world.nodes.missing();
    let present = world.nodes.iter().map(SimNode::id).filter(|id| !missing.contains(id)).collect();
    let hints: Vec<usize> = world.nodes.iter_mut().map(|node| node.hints(&present)).collect();
    let nodes = &world.nodes;
    let config = world.cx.config();
    let layout = nodes.newest_layout();
    let partitions: Vec<_> = layout.partitioning.all().map(|partition| replicas(nodes, &layout, partition)).collect();
    // A node that leaves can take the only copy of an unacknowledged write with it.
    let has_gaps = nodes.disk_losses() > 0
        || config.layout_changes.is_some()
        || world.clients.oracle().has_gaps()
        || nodes.iter().any(SimNode::has_lost_writes);
    let residual = if has_gaps { ResidualContexts::Allowed } else { ResidualContexts::Forbidden };

    let mut violations = check_converged(&partitions, &hints, residual);
    violations.extend(check_views(nodes.views(), &missing));
    violations.extend(nodes.iter().filter_map(unfinished_store_check));
    if config.layout_changes.is_some() || config.actor_gc_requests.is_some() || config.strong.is_some() {
        violations.extend(unfinished_changes(nodes));
    }
    if config.actor_gc_requests.is_some() {
        violations.extend(check_actor_gc(&partitions, layout.epoch, nodes.len()));
    }
    violations.extend(check_policies(&nodes.iter().filter_map(policies).collect::<Vec<_>>()));
    violations.extend(nodes.iter().filter_map(unreported_job_failure));
    violations.extend(nodes.iter().filter_map(still_measuring_clocks));
    violations.extend(nodes.iter().filter_map(refused_binary));
    violations.extend(nodes.iter().filter(|node| !node.stays_down() && !node.is_running()).map(|node| {
        let detail = format!("node {} is not running after {} start attempts", node.index(), node.boot());
        Violation::new(Property::Convergence, detail)
    }));
    violations
}

/// Returns a violation for each node that has not completed all layout changes.
pub(super) fn unfinished_changes(nodes: &Nodes) -> Vec<Violation> {
    let newest = nodes.newest_layout();
    check_changes_finished(newest.version, &nodes.iter().map(|node| member(node, &newest)).collect::<Vec<_>>())
}

fn replicas(nodes: &Nodes, layout: &Layout, partition: PartitionId) -> Vec<ReplicaState> {
    let primaries = nodes.iter().filter(|node| layout.is_primary(partition, node.id()));
    let state = |node: &SimNode| Some(ReplicaState { node: node.index(), ..node.process()?.replica_state(partition)? });
    primaries.filter_map(state).collect()
}

fn member(node: &SimNode, newest: &Layout) -> Member {
    let removal = if node.death() == Some(Death::Returned) { Removal::NotNotified } else { Removal::None };
    let Some(process) = node.process() else { return Member { node: node.index(), removal, ..Member::default() } };
    let live = node.view().into_iter().flat_map(|view| view.layouts.ending.iter().chain(&view.layouts.versions));
    let foreign = newest.partitioning.all().filter(|partition| !newest.is_primary(*partition, node.id()));
    let keys = |partition| process.replica_state(partition).map_or(0, |replica| replica.keys);
    Member {
        node: node.index(),
        live: live.map(|layout| layout.version).collect(),
        foreign: foreign.map(|partition| (partition, keys(partition))).collect(),
        removal,
    }
}

fn policies(node: &SimNode) -> Option<NodePolicies<'_>> {
    let control = node.control()?;
    Some(NodePolicies {
        node: node.index(),
        current: control.policies(),
        acknowledged: node.metadata.acknowledged_policies(),
        synced: control.policies_synced(),
    })
}

/// A node whose binary is too old for its layouts exits at its next poll, and restarts with the new one.
fn refused_binary(node: &SimNode) -> Option<Violation> {
    let error = node.view()?.layouts.check_binary(node.versions().supported).err()?;
    Some(Violation::new(Property::Compatibility, format!("node {} still runs: {error}", node.index())))
}

fn still_measuring_clocks(node: &SimNode) -> Option<Violation> {
    let detail = || format!("node {} has not finished comparing clocks after its start", node.index());
    node.view()?.time.is_measuring.then(|| Violation::new(Property::Availability, detail()))
}

/// A node that reaches no peer stays unconfirmed, and serves requests once it has a provisional actor.
fn unfinished_store_check(node: &SimNode) -> Option<Violation> {
    let check = node.view()?.store_check;
    let serves_alone = check == StoreCheck::Unconfirmed && node.process()?.actor().is_provisional();
    let detail = || format!("the rollback check of node {} is still {check:?}", node.index());
    (check != StoreCheck::Confirmed && !serves_alone).then(|| Violation::new(Property::Convergence, detail()))
}

/// A failed sync in a log job counts as an ongoing fault until the log has seen it and the process has exited.
fn unreported_job_failure(node: &SimNode) -> Option<Violation> {
    let failed_at = node.driver()?.job_failed_at()?;
    let detail = format!("the log of node {} has not noticed that a job failed at {failed_at:?}", node.index());
    Some(Violation::new(Property::Durability, detail))
}
