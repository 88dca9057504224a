//! Validates a peer's layout update and compares it with the local state.

use super::durable::DurableState;
use super::live::{MAX_LIVE_LAYOUTS, declared_dead};
use super::state::{DiskLoss, LayoutState, MAX_CHANGE_TIME_MS, follows};
use crate::replication::{LayoutDigest, LayoutUpdate};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::sync::Arc;

/// Upper bound on valid transfer stamps. Accepting a larger one could override all future changes.
pub(super) const MAX_TRANSFER_STAMP: u64 = 4 * MAX_CHANGE_TIME_MS;

/// The effect of an update on this node's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    /// The node was not declared dead.
    Retained,
    /// A version containing the node ended without its acknowledgement. The newer layouts are needed to find out why.
    Unknown,
    /// The node was declared dead. The update must not be merged: the node would drop its data, which may be the last
    /// copy.
    Dead,
}

/// Returns whether a correct peer could have sent the update.
pub(super) fn is_well_formed(update: &LayoutUpdate) -> bool {
    let LayoutUpdate { digest, versions, .. } = update;
    let span = digest.newest.checked_sub(digest.oldest).is_some_and(|span| span < MAX_LIVE_LAYOUTS as u64);
    let chain = versions.iter().zip(versions.iter().skip(1)).all(|(before, after)| follows(before, after));
    let ends = versions.last().is_none_or(|last| last.version == digest.newest);
    let begins = versions.first().is_none_or(|first| first.version >= digest.oldest);
    span && chain && ends && begins && digest.transfer_stamp <= MAX_TRANSFER_STAMP
}

/// Returns a version for which the peer has a different layout, or a layout of another cluster.
pub(super) fn find_conflict(durable: &DurableState, digest: &LayoutDigest, versions: &[Arc<Layout>]) -> Option<u64> {
    let state = durable.current();
    let own = durable.current().newest();
    let differs = |layout: &&Arc<Layout>| {
        state.version(layout.version).is_some_and(|known| known != *layout)
            || layout.cluster != own.cluster
            || layout.partitioning != own.partitioning
    };
    let hash_differs = durable.hash_of(digest.newest).is_some_and(|hash| hash != digest.newest_hash);
    match versions.iter().find(differs) {
        Some(layout) => Some(layout.version),
        None if hash_differs => Some(digest.newest),
        None => None,
    }
}

/// Determines whether `me` was declared dead. Only newer layouts are considered, because messages can be delayed.
///
/// The layout that declared it may have ended already. That case is inferred: a version ends without a node's
/// acknowledgement only if the node was declared dead. The inference is skipped on an empty disk, which has lost its
/// acknowledgements and has no data to protect.
pub(super) fn membership(me: NodeId, state: &LayoutState, update: &LayoutUpdate) -> Membership {
    let contains_me = |layout: &Arc<Layout>| layout.node(me).is_some();
    let own = &state.versions;
    let newest = state.newest().version;
    if update.digest.newest <= newest {
        return Membership::Retained;
    }
    let newer: Vec<Arc<Layout>> = update.versions.iter().filter(|layout| layout.version > newest).cloned().collect();
    let unacknowledged = state.trackers.of(me).sync_acknowledged..update.digest.oldest;
    let has_data = state.lost.is_none_or(|lost| lost.loss != DiskLoss::Empty);
    let bypassed = has_data && own.iter().any(|layout| unacknowledged.contains(&layout.version) && contains_me(layout));
    if newer.is_empty() {
        return if bypassed { Membership::Unknown } else { Membership::Retained };
    }
    let is_member = newer.iter().any(contains_me);
    let all: Vec<Arc<Layout>> = own.iter().cloned().chain(newer).collect();
    if declared_dead(&all, me) || (bypassed && !is_member) { Membership::Dead } else { Membership::Retained }
}

/// Adopts the peer's newer layouts in order. If all local versions have ended on the peer, replaces them instead.
pub(super) fn merge_versions(state: &mut LayoutState, update: &LayoutUpdate) {
    if update.digest.oldest > state.newest().version {
        let is_complete = update.versions.first().is_some_and(|first| first.version == update.digest.oldest);
        if is_complete && state.ending.is_empty() {
            state.replace(update.versions.clone());
        }
        return;
    }
    for layout in &update.versions {
        if state.follows(layout) && state.can_adopt() {
            state.adopt(Arc::clone(layout));
        }
    }
}

/// Returns whether `saved` has later versions or a later transfer mode than the sender of the update. Trackers do not
/// count, because almost every sender lacks some during a change.
pub(super) fn is_sender_behind(saved: &LayoutState, update: &LayoutUpdate) -> bool {
    saved.newest().version > update.digest.newest
        || saved.oldest() > update.digest.oldest
        || saved.transfer_stamp > update.digest.transfer_stamp
}
