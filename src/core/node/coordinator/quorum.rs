//! Quorums. During a layout change, a write needs a quorum in every live layout version.

use crate::node::context::Context;
use crate::replication::{Failure, Options, Quorum, Sloppiness, TallyRow};
use dunlin_model::base::{NodeId, Nodes};
use dunlin_model::ring::{Layout, PartitionId};

/// Returns the primaries that count toward `quorum`, for a request that a node in `zone` has received.
pub(super) fn members(layout: &Layout, partition: PartitionId, quorum: Quorum, zone: &str) -> Nodes {
    match quorum {
        Quorum::LocalMajority => layout.local_primaries(partition, zone),
        Quorum::Majority | Quorum::All | Quorum::Count(_) => Nodes::from_slice(layout.primaries(partition)),
    }
}

/// Returns the size of `quorum` among `members`, or fails if there are too few.
pub(super) fn size(cx: &Context, members: &[NodeId], quorum: Quorum) -> Result<usize, Failure> {
    let required = quorum.of(members.len()).ok_or(Failure::QuorumTooLarge { replicas: members.len() })?;
    Ok(cx.view.layouts.surviving_quorum(members, required))
}

/// Returns the owners and the required number of copies for each live layout version.
///
/// Fails if `w` exceeds the number of owners, or if too few nodes are up to reach it.
pub(super) fn write_quorums(
    cx: &Context,
    partition: PartitionId,
    options: &Options,
    zone: &str,
) -> Result<Vec<TallyRow>, Failure> {
    let replicas = cx.replicas(partition);
    let is_usable = |node: &&NodeId| {
        options.sloppiness.of(options.w) == Sloppiness::Sloppy && !replicas.contains(node) && cx.may_hold_hints(**node)
    };
    let quorum = |layout: &Layout| {
        let owners = members(layout, partition, options.w, zone);
        let required = size(cx, &owners, options.w)?;
        let fallbacks = cx.view.layout().fallbacks(partition).iter().filter(is_usable);
        let reachable = owners.iter().chain(fallbacks).filter(|node| cx.view.is_up(**node)).count();
        if reachable < required {
            return Err(Failure::TooFewReplicas { required, reachable });
        }
        Ok(TallyRow { version: layout.version, required, replicas: owners })
    };
    cx.view.layouts.versions.iter().map(|layout| quorum(layout)).collect()
}
