//! Write quorums. During a layout change, a write needs a quorum in every live layout version.

use crate::node::context::Context;
use crate::replication::{Failure, Options, Sloppiness, TallyRow};
use dunlin_model::base::{NodeId, Nodes};
use dunlin_model::ring::{Layout, PartitionId};

/// Returns the owners and the required number of copies for each live layout version.
///
/// Fails if `w` exceeds the number of owners, or if too few nodes are up to reach it.
pub(super) fn write_quorums(cx: &Context, partition: PartitionId, options: &Options) -> Result<Vec<TallyRow>, Failure> {
    let replicas = cx.replicas(partition);
    let is_usable = |node: &&NodeId| {
        options.sloppiness == Sloppiness::Sloppy && !replicas.contains(node) && cx.may_hold_hints(**node)
    };
    let quorum = |layout: &Layout| {
        let owners = layout.primaries(partition);
        let required = options.w.of(owners.len()).ok_or(Failure::QuorumTooLarge { replicas: owners.len() })?;
        let required = cx.view.layouts.surviving_quorum(owners, required);
        let fallbacks = cx.view.layout().fallbacks(partition).iter().filter(is_usable);
        let reachable = owners.iter().chain(fallbacks).filter(|node| cx.view.is_up(**node)).count();
        if reachable < required {
            return Err(Failure::TooFewReplicas { required, reachable });
        }
        Ok(TallyRow { version: layout.version, required, replicas: Nodes::from_slice(owners) })
    };
    cx.view.layouts.versions.iter().map(|layout| quorum(layout)).collect()
}
