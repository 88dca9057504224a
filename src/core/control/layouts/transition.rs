//! Publishes the live layouts to the shards and records the shards' progress in this node's tracker.

use super::context::Context;
use super::effect::{LayoutEffect, LayoutEvent};
use super::live::LiveLayouts;
use super::state::LayoutState;
use crate::replication::LayoutTracker;
use dunlin_model::base::NodeId;
use std::collections::VecDeque;
use std::sync::Arc;

/// Number of published revisions retained for late progress reports. Fewer are ever outstanding, because no version is
/// adopted while another one is ending.
const MAX_PUBLISHED: usize = 32;

/// This node's side of a transition between layout versions.
#[derive(Debug)]
pub(super) struct Transition {
    live: Arc<LiveLayouts>,
    /// Recently published revisions, oldest first.
    published: VecDeque<Arc<LiveLayouts>>,
}

impl Transition {
    pub(super) fn new(me: NodeId, saved: &LayoutState) -> Self {
        let live = Arc::new(live_layouts(me, saved, 1));
        Self { published: [Arc::clone(&live)].into(), live }
    }

    pub(super) fn live(&self) -> &Arc<LiveLayouts> {
        &self.live
    }

    pub(super) fn on_drained(&self, cx: &mut Context<'_>, revision: u64) {
        let Some(live) = self.find(revision) else { return };
        cx.state_mut().remove_ended(&live.ending);
        let acknowledged = live.newest().version;
        let sync_acknowledged = live.read_version;
        raise_own(cx, |own| LayoutTracker { acknowledged, sync_acknowledged, ..own });
        let own = cx.state().trackers.of(cx.me);
        cx.state_mut().note_caught_up(own);
    }

    pub(super) fn on_complete(&self, cx: &mut Context<'_>, revision: u64, version: u64) {
        if self.find(revision).is_some_and(|live| live.newest().version == version && live.is_settled()) {
            raise_own(cx, |own| LayoutTracker { synced: version, ..own });
        }
    }

    pub(super) fn on_closed(&self, cx: &mut Context<'_>, version: u64) {
        if self.live.gc_layout().is_some_and(|layout| layout.version == version) {
            raise_own(cx, |own| LayoutTracker { closed: version, ..own });
        }
    }

    /// Returns the layouts published as `revision`, possibly with a different transfer mode.
    fn find(&self, revision: u64) -> Option<&Arc<LiveLayouts>> {
        self.published.iter().rev().find(|live| live.revision <= revision)
    }

    /// Publishes a new revision if the durable state differs from the current one.
    pub(super) fn publish(&mut self, cx: &mut Context<'_>) {
        let live = live_layouts(cx.me, cx.durable.saved(), self.live.revision);
        if live == (LiveLayouts { acknowledged: live.acknowledged, synced: live.synced, ..(*self.live).clone() }) {
            return;
        }
        let live = Arc::new(LiveLayouts { revision: live.revision + 1, ..live });
        let before = std::mem::replace(&mut self.live, Arc::clone(&live));
        // Revisions that change only the transfer mode are not retained, so repeated pausing cannot evict others.
        if *live != (LiveLayouts { revision: live.revision, transfers: live.transfers, ..(*before).clone() }) {
            self.published.push_back(Arc::clone(&live));
        }
        if self.published.len() > MAX_PUBLISHED {
            self.published.pop_front();
        }
        for layout in live.versions.iter().filter(|layout| layout.version > before.newest().version) {
            cx.event(LayoutEvent::Adopted { version: layout.version });
        }
        if live.read_version > before.read_version {
            cx.event(LayoutEvent::ReadsSwitched { version: live.read_version });
        }
        for layout in before.versions.iter().filter(|layout| layout.version < live.oldest().version) {
            cx.event(LayoutEvent::Ended { version: layout.version });
        }
        cx.effects.push(LayoutEffect::Live(live));
    }
}

fn raise_own(cx: &mut Context<'_>, update: impl FnOnce(LayoutTracker) -> LayoutTracker) {
    let me = cx.me;
    let trackers = &mut cx.state_mut().trackers;
    trackers.raise(me, update(trackers.of(me)));
}

fn live_layouts(me: NodeId, state: &LayoutState, revision: u64) -> LiveLayouts {
    let common = state.common_progress();
    LiveLayouts {
        revision,
        versions: state.versions.clone(),
        ending: state.ending.clone(),
        read_version: state.read_version,
        settled: common.acknowledged,
        acknowledged: state.trackers.of(me).acknowledged,
        synced: state.trackers.of(me).synced,
        closed: common.closed,
        transfers: state.transfers(),
        freshness: state.freshness(),
    }
}
