//! Startup checks: whether this node's layouts are current after disk loss, and whether it is still a member.

use super::context::Context;
use super::input::LayoutTimings;
use super::live::{LiveLayouts, active_members};
use super::state::{LayoutFreshness, LayoutState};
use super::trackers;
use crate::replication::LayoutUpdate;
use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeSet;

/// In a cluster of at most this size, every majority contains all nodes.
const MAX_UNANIMOUS_NODES: usize = 2;

/// Whether this process has verified that its node was not declared dead while it was down. Not persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    /// The node may have been removed, so its local copy alone cannot serve a strict read.
    Pending,
    /// An active member reported the same newest layout, or no newer layout can have been decided.
    Confirmed,
}

impl Confirmation {
    /// Confirms if the next version needs this node's vote and the node is certain not to have cast it.
    pub(super) fn check_local(&mut self, me: NodeId, saved: &LayoutState) {
        let newest = saved.newest();
        let is_needed = newest.nodes.len() <= MAX_UNANIMOUS_NODES && newest.node(me).is_some();
        if is_needed && saved.acceptor.accepted().is_none() && !saved.is_recovering() {
            *self = Confirmation::Confirmed;
        }
    }

    /// Confirms if an active member with current layouts has the same newest version. One member is enough, because no
    /// version ends before all active members have the next one.
    pub(super) fn check_update(&mut self, cx: &Context<'_>, live: &LiveLayouts, from: NodeId, update: &LayoutUpdate) {
        if *self == Confirmation::Pending
            && update.digest.newest == cx.durable.saved().newest().version
            && is_from_current_node(update)
            && live.active_members().contains(&from)
        {
            *self = Confirmation::Confirmed;
        }
    }
}

/// Decides when a node that has lost its disk has relearned the current layouts from its peers.
#[derive(Debug, Default)]
pub(super) struct FreshnessCheck {
    /// Members whose responses were not enough.
    responded: BTreeSet<NodeId>,
    /// When the first of them responded.
    since: Option<Time>,
}

impl FreshnessCheck {
    /// Marks the layouts as current if the update comes from a current member with the same newest version, and shows
    /// which version this node must read. One member is enough, because a version ends only after every member reads from
    /// a newer one.
    pub(super) fn on_update(&mut self, cx: &mut Context<'_>, from: NodeId, update: &LayoutUpdate) {
        let same_version = update.digest.newest == cx.state().newest().version;
        if cx.state().freshness() == LayoutFreshness::Current || !same_version || !update.trackers.contains_key(&from) {
            return;
        }
        if is_from_current_node(update) && shows_read_version(cx.state(), from, update) {
            return cx.state_mut().mark_fresh();
        }
        self.responded.insert(from);
        self.since.get_or_insert(cx.now);
    }

    /// Returns when to stop waiting for further members. After a restore of the whole cluster none of them is current.
    pub(super) fn deadline(&self, me: NodeId, state: &LayoutState, timings: &LayoutTimings) -> Time {
        let Some(since) = self.since else { return Time::NEVER };
        if state.freshness() != LayoutFreshness::Unknown {
            return Time::NEVER;
        }
        let all_responded =
            active_members(state.versions()).iter().all(|member| *member == me || self.responded.contains(member));
        if all_responded { since } else { since + timings.resolve_after }
    }

    pub(super) fn run_due(&self, cx: &mut Context<'_>) {
        if cx.now >= self.deadline(cx.me, cx.state(), cx.timings) {
            cx.state_mut().mark_fresh();
        }
    }
}

/// Returns whether this node cannot have read from a later version before it lost its disk. If it has, another member may
/// have that acknowledgement, and ends the version without waiting again. Reads switch only after all nodes have synced.
fn shows_read_version(state: &LayoutState, from: NodeId, update: &LayoutUpdate) -> bool {
    let reading = state.read_version();
    let is_awaited = state.version(reading).is_some_and(|layout| layout.node(from).is_some());
    let has_not_synced = update.trackers.get(&from).is_some_and(|tracker| tracker.synced <= reading);
    reading == state.newest().version || (is_awaited && has_not_synced)
}

/// Returns whether the sender's layouts are current. Any other sender alters the tracker hash in its digest.
fn is_from_current_node(update: &LayoutUpdate) -> bool {
    update.digest.trackers == trackers::hash(&update.trackers)
}
