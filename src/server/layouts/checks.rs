//! Checks that a layout change can finish. An operator can override them with `force`.

use bytesize::ByteSize;
use dunlin_api::NodeReports;
use dunlin_core::control::View;
use dunlin_model::ring::{ChangePlan, Layout, NodePlan};

/// Whether an operator accepts the risks of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Force {
    No,
    /// The change needs no majority and no free space, and fences the nodes that it declares dead.
    Yes,
}

/// The reason that a change could not finish. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error(
        "not enough space for this change: {0}. Add a node in the same change, add disk space, or delete data. \
         `dunlin cluster apply --force` applies it anyway, and puts then fail until there is space"
    )]
    NoSpace(String),
    #[error(
        "no majority can agree on this change, because it declares {dead} of {nodes} nodes dead. If they are lost for \
         good, repeat the command with --force, which can lose acknowledged writes"
    )]
    NoMajority { dead: usize, nodes: usize },
}

/// Checks that each node has space for the data that it receives. It drops other data only after the change.
pub(super) fn check_space(plan: &ChangePlan, reports: &NodeReports) -> Result<(), Obstacle> {
    // A gateway does not know the sizes of single partitions.
    let stored: u64 = reports.nodes.iter().map(|report| report.record_bytes).sum();
    let mean_bytes = stored / (u64::from(plan.partitions) * plan.copies.before as u64).max(1);
    let shortage = |node: &NodePlan| {
        let report = reports.of(node.id)?;
        let needed = ByteSize(node.bytes_in.unwrap_or(node.receives as u64 * mean_bytes));
        let (name, free) = (&node.name, ByteSize(report.writable_bytes));
        (needed > free).then(|| format!("{name} would receive about {needed} but has {free} free above its reserve"))
    };
    let shortages: Vec<String> = plan.nodes.iter().filter_map(shortage).collect();
    if shortages.is_empty() { Ok(()) } else { Err(Obstacle::NoSpace(shortages.join("; "))) }
}

/// Checks that a majority of the voters is left without the unreachable nodes that `next` declares dead.
pub(super) fn check_majority(view: &View, next: &Layout, reports: &NodeReports) -> Result<(), Obstacle> {
    let voters = &view.layouts.newest().nodes;
    let dead = voters.iter().filter(|node| next.dead.contains(&node.id) && reports.of(node.id).is_none()).count();
    if 2 * dead < voters.len() { Ok(()) } else { Err(Obstacle::NoMajority { dead, nodes: voters.len() }) }
}
