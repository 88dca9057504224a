//! Whom a node believes that no longer knows which versions others go by.

use super::replicator::{LayoutReplicator, Turn};
use super::state::LayoutFreshness;
use super::trackers::hash;
use crate::base::{NodeId, Time};
use crate::replication::LayoutUpdate;
use std::collections::BTreeSet;

/// The members that have answered and have lost their bearings, too.
#[derive(Debug, Default)]
pub(super) struct FellowLost {
    members: BTreeSet<NodeId>,
    /// When the first of them has answered.
    since: Option<Time>,
}

impl LayoutReplicator {
    /// Of what a digest says of the trackers. Without bearings it is another than anybody's, so that whoever is asked answers, and knows.
    pub(super) fn trackers_hash(&self) -> u64 {
        let hash = hash(&self.trackers());
        if self.saved.freshness() == LayoutFreshness::Unknown { !hash ^ self.me.0 } else { hash }
    }

    /// One member's word is enough: the others have ended a version only if that member, too, reads by a newer one. If it is as
    /// lost, another is waited for, as long as there may be one.
    pub(super) fn take_bearings(&mut self, from: NodeId, news: &LayoutUpdate, turn: &Turn<'_>) {
        let is_level = news.digest.newest == self.state.newest().version;
        if self.state.freshness() == LayoutFreshness::Current || !is_level || !news.trackers.contains_key(&from) {
            return;
        }
        if has_bearings(news) {
            return self.state.mark_fresh();
        }
        self.fellow_lost.members.insert(from);
        self.fellow_lost.since.get_or_insert(turn.now);
    }

    /// A whole cluster may have been restored: then nobody knows better, and it goes on from what there is.
    pub(super) fn trust_the_lost(&mut self, now: Time) {
        if now >= self.trusts_the_lost_at() {
            self.state.mark_fresh();
        }
    }

    pub(super) fn trusts_the_lost_at(&self) -> Time {
        let FellowLost { members, since } = &self.fellow_lost;
        let Some(since) = since.filter(|_| self.state.freshness() == LayoutFreshness::Unknown) else {
            return Time::NEVER;
        };
        let everyone = self.state.members().iter().all(|member| *member == self.me || members.contains(member));
        if everyone { since } else { since + self.timings.resolve_after }
    }
}

/// Does the sender know which versions others go by? See [`LayoutKeeper::trackers_hash`].
pub(super) fn has_bearings(news: &LayoutUpdate) -> bool {
    news.digest.trackers == hash(&news.trackers)
}
