//! Decides when a node with a provisional actor has learned the current GC epoch.
//!
//! A restored, wiped or isolated node cannot tell which epochs have been collected. It therefore allocates dots under a
//! provisional actor, which is never collected, and rotates to a regular one once it has caught up (unique-dot rule).

use crate::control::StoreCheck;
use crate::node::context::Context;
use crate::node::local::LocalStore;
use dunlin_model::causal::{Actor, DotSet};

#[derive(Debug, Default)]
pub(super) struct EpochEstimate {
    /// The highest epoch seen in any peer's actor or GC watermark, or `None` if no peer has reported a clock.
    highest_seen: Option<u64>,
    confirmed: bool,
}

impl EpochEstimate {
    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    pub(super) fn observe(&mut self, peer_actor: Actor, clock: &DotSet) {
        let epoch = if peer_actor.is_provisional() { 0 } else { peer_actor.epoch() };
        self.highest_seen = self.highest_seen.max(Some(epoch.max(clock.gc_watermark())));
    }

    /// Confirms the local layout's epoch once peers have checked the disk, all owned partitions are readable, all nodes
    /// use the newest layout, and no peer has shown a higher epoch.
    pub(super) fn update(&mut self, cx: &Context, store: &LocalStore) {
        let view = &cx.view;
        let layouts = &cx.view.layouts;
        if !cx.me.actor.is_provisional() || view.store_check != StoreCheck::Confirmed || view.may_have_missed_epochs() {
            self.confirmed = false;
            return;
        }
        let is_newest = self.highest_seen.is_none_or(|seen| seen <= layouts.newest().epoch);
        let mut owned = layouts.newest().partitioning.all().filter(|partition| cx.is_replica(*partition));
        self.confirmed =
            is_newest && layouts.is_settled() && owned.all(|partition| store.readable().contains(partition));
    }
}
