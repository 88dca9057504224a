//! Checks that a layout change can finish, and that the settings of the nodes and namespaces allow it.

use bytesize::ByteSize;
use dunlin_api::{Blocked, NodeReports};
use dunlin_core::control::View;
use dunlin_model::base::NodeId;
use dunlin_model::ring::{ChangePlan, Layout, NodePlan};
use dunlin_runtime::cluster::reports::ReportExchange;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::sync::Arc;
use tokio::sync::watch;

/// A node that seems to be up counts as unreachable after it has missed this many rounds of status reports. A busy node
/// can miss one.
const MAX_MISSED_REPORTS: usize = 4;

/// Whether an operator accepts the risks of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Force {
    /// Any obstacle refuses the change.
    No,
    /// The change needs no majority, surviving replica or free space, and fences the nodes that it declares dead.
    Yes,
}

/// The reason that a change could not finish. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// These nodes lack space for the data that they would receive.
    #[error(
        "not enough space for this change: {0}. Add a node in the same change, add disk space, or delete data. \
         `dunlin cluster apply --force` applies it anyway, and puts then fail until there is space"
    )]
    NoSpace(String),
    /// This node is declared dead, but is up again.
    #[error(
        "a staged change declares {0} dead, but that node has returned since; run `dunlin cluster abort`, and stage \
         the changes that you still want"
    )]
    Returned(String),
    /// Too many nodes are declared dead.
    #[error(
        "no majority can agree on this change, because it declares {dead} of {nodes} nodes dead. If they are lost for \
         good, repeat the command with --force, which can lose acknowledged writes"
    )]
    NoMajority {
        /// The number of nodes that the change declares dead.
        dead: usize,
        /// The number of nodes in the layout.
        nodes: usize,
    },
    /// Some partitions would lose all their data.
    #[error(
        "this change loses all data in {lost} of {partitions} partitions, because it declares all their complete \
         replicas dead. If one of those nodes can return, start it and run `dunlin cluster abort`. To accept the loss, \
         run `dunlin cluster apply --force`"
    )]
    NoReplica {
        /// The number of partitions without a surviving replica.
        lost: usize,
        /// The number of all partitions.
        partitions: u32,
    },
    /// This node would store data without encryption.
    #[error(
        "the cluster uses encryption at rest, but {0} has no key or has not reported one; run it with the current \
         release, and with storage.encryption_key_file or storage.allow_unencrypted = true"
    )]
    NoKey(String),
    /// This node could not vote on strong keys.
    #[error(
        "the cluster has strong keys, on which {0} cannot vote because its storage.durability is os; restart it with \
         storage.durability = fsync"
    )]
    NotDurable(String),
    /// Removing nodes would lower the number of replicas.
    #[error(
        "this change leaves too few nodes for the {before} replicas of each key. Add a node in the same change, or run \
         `dunlin cluster replicas {after}` to accept fewer, and apply it again. `dunlin cluster abort` discards it"
    )]
    FewerReplicas {
        /// The current number of replicas.
        before: usize,
        /// The number of replicas after the change.
        after: usize,
    },
    /// A configured quorum would exceed the number of replicas.
    #[error(
        "this change leaves {replicas} replicas of each key, but {quorums}; first lower \
         these quorums, or set them to quorum or all"
    )]
    QuorumTooLarge {
        /// The number of replicas after the change.
        replicas: usize,
        /// Describes the quorums that exceed it.
        quorums: String,
    },
}

/// Checks that each node has space for the data that it receives. It drops other data only after the change.
pub(super) fn check_space(plan: &ChangePlan, reports: &NodeReports) -> Result<(), Obstacle> {
    // A gateway does not know the sizes of single partitions.
    let stored: u64 = reports.nodes.iter().map(|report| report.record_bytes).sum();
    let mean_bytes = stored / (u64::from(plan.partitions) * plan.copies.before as u64).max(1);
    let shortage = |node: &NodePlan| {
        let report = reports.of(node.id)?;
        let needed = ByteSize(node.bytes_in.unwrap_or(node.receives as u64 * mean_bytes));
        let name = &node.name;
        let free = ByteSize(report.writable_bytes);
        (needed > free).then(|| format!("{name} would receive about {needed} but has {free} free above its reserve"))
    };
    let shortages: Vec<String> = plan.nodes.iter().filter_map(shortage).collect();
    if shortages.is_empty() { Ok(()) } else { Err(Obstacle::NoSpace(shortages.join("; "))) }
}

/// Checks that each partition keeps a complete replica. In a large cluster, a minority of nodes can have them all.
pub(super) fn check_replicas(plan: &ChangePlan) -> Result<(), Obstacle> {
    match plan.risk.no_copy.len() {
        0 => Ok(()),
        lost => Err(Obstacle::NoReplica { lost, partitions: plan.partitions }),
    }
}

/// Checks that none of `nodes` has returned. Staged changes can be months old, and declaring a node dead is final.
pub(super) async fn check_still_down(view: &View, nodes: &[NodeId], exchange: &ReportExchange) -> Result<(), Obstacle> {
    for &node in nodes {
        if view.is_up(node)
            && let Some(report) = exchange.collect_fresh().await.of(node)
        {
            return Err(Obstacle::Returned(report.name.clone()));
        }
    }
    Ok(())
}

/// Checks that a majority of the voters is left without the unreachable nodes that `next` declares dead.
pub(super) fn check_majority(view: &View, next: &Layout, reports: &NodeReports) -> Result<(), Obstacle> {
    let voters = &view.layouts.newest().nodes;
    let dead = voters.iter().filter(|node| next.dead.contains(&node.id) && reports.of(node.id).is_none()).count();
    if 2 * dead < voters.len() { Ok(()) } else { Err(Obstacle::NoMajority { dead, nodes: voters.len() }) }
}

/// Returns the unreachable nodes that the committed layout `version` waits for, including those whose failure the
/// failure detector has not noticed yet.
pub(super) async fn find_blocking_nodes(
    version: u64,
    cluster: &watch::Receiver<Arc<ClusterSnapshot>>,
    exchange: &ReportExchange,
) -> Option<Blocked> {
    let layouts = Arc::clone(&cluster.borrow().view.layouts);
    let mut silent: Vec<_> = layouts.active_nodes().collect();
    for _ in 0..MAX_MISSED_REPORTS {
        let reports = exchange.collect_fresh().await;
        let cluster = Arc::clone(&cluster.borrow());
        silent.retain(|node| reports.of(node.id).is_none());
        silent.retain(|node| cluster.trackers.get(&node.id).is_some_and(|tracker| tracker.acknowledged < version));
        if !silent.iter().any(|node| cluster.view.is_up(node.id)) {
            break;
        }
    }
    Blocked::by(silent.into_iter().map(|node| &node.name))
}

/// Checks that the nodes that `next` adds may store the cluster's data. An operator cannot force this check.
pub(super) fn check_new_nodes(cluster: &ClusterSnapshot, next: &Layout) -> Result<(), Obstacle> {
    let members = cluster.view.layouts.members();
    for node in next.nodes.iter().filter(|node| !members.contains(&node.id)) {
        let settings = cluster.settings_of(node.id);
        if cluster.settings.is_encrypted() && settings.is_none_or(|settings| settings.lacks_key()) {
            return Err(Obstacle::NoKey(node.name.clone()));
        }
        if next.has_had_strong_keys() && settings.is_some_and(|settings| !settings.can_vote()) {
            return Err(Obstacle::NotDurable(node.name.clone()));
        }
    }
    Ok(())
}

/// Checks that only a lower replication factor or a dead node lowers the number of replicas. The replicas of a dead node
/// are lost already, and an unchanged factor restores them with the next new node.
pub(super) fn check_replication_factor(current: &Layout, next: &Layout) -> Result<(), Obstacle> {
    let survivors = current.nodes.iter().filter(|node| !next.dead.contains(&node.id)).count();
    if next.copies() < current.copies().min(survivors).min(next.replicas) {
        return Err(Obstacle::FewerReplicas { before: current.copies(), after: next.copies() });
    }
    Ok(())
}

/// Checks that a change to fewer replicas leaves enough for the default quorums of all namespaces and remaining nodes.
pub(super) fn check_quorums(cluster: &ClusterSnapshot, next: &Layout) -> Result<(), Obstacle> {
    let current = cluster.view.layouts.newest();
    let replicas = next.copies();
    if replicas >= current.copies() {
        return Ok(());
    }
    let quorums = cluster.quorums_above(next);
    if quorums.is_empty() { Ok(()) } else { Err(Obstacle::QuorumTooLarge { replicas, quorums: quorums.join(", ") }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::ClusterId;
    use dunlin_model::ring::{Estimates, LayoutNode, PartitionId, Partitioning};

    #[test]
    fn declaring_all_replicas_of_a_partition_dead_is_refused() {
        let nodes: Vec<LayoutNode> = (1..=9).map(LayoutNode::numbered).collect();
        let from = Layout::first(ClusterId(7), Partitioning::new(16).unwrap(), 3, nodes.clone()).unwrap();
        let check = |count: usize| {
            let dead = &from.primaries(PartitionId(0))[..count];
            let mut living = nodes.clone();
            living.retain(|node| !dead.contains(&node.id));
            let to = from.change(living, 3).unwrap().declaring_dead(dead.iter().copied()).unwrap();
            check_replicas(&ChangePlan::of(&from, &to, &Estimates::default()))
        };
        assert_eq!(check(2), Ok(()));
        assert!(matches!(check(3), Err(Obstacle::NoReplica { partitions: 16, .. })));
    }
}
