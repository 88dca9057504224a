//! Quorums. During a layout change, a write needs a quorum in every live layout version.

use crate::control::View;
use crate::replication::{Failure, Options, Sloppiness, TallyRow};
use dunlin_model::base::{NodeId, Nodes};
use dunlin_model::ring::PartitionId;

/// Returns the owners and the required number of copies for each live layout version.
///
/// Fails if `w` exceeds the number of owners, or if too few nodes are up to reach it.
pub(crate) fn write_quorums(
    view: &View,
    partition: PartitionId,
    options: &Options,
    zone: &str,
) -> Result<Vec<TallyRow>, Failure> {
    let owners = view.owners(partition);
    let is_usable = |node: &&NodeId| {
        options.sloppiness.of(options.w) == Sloppiness::Sloppy
            && !owners.all().contains(node)
            && view.may_hold_hints(**node)
    };
    let mut rows = Vec::with_capacity(view.layouts.versions.len());
    for layout in &view.layouts.versions {
        let row = owners.write_quorum(layout, options.w, zone)?;
        let mut reachable = row.replicas.iter().filter(|node| view.is_up(**node)).count();
        if reachable < row.required {
            let fallbacks = view.layout().fallbacks(partition).iter().filter(is_usable);
            reachable += fallbacks.filter(|node| view.is_up(**node)).count();
        }
        if reachable < row.required {
            return Err(Failure::TooFewReplicas { required: row.required, reachable });
        }
        rows.push(row);
    }
    Ok(rows)
}

/// Removes up to `count` nodes from the end of `candidates`, and returns them in the same order.
pub(super) fn take_last(candidates: &mut Nodes, count: usize) -> Nodes {
    let kept = candidates.len().saturating_sub(count);
    let taken = Nodes::from_slice(candidates.get(kept..).unwrap_or_default());
    candidates.truncate(kept);
    taken
}
