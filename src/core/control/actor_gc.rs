//! Decides when to start a round of actor GC (actor-GC rule). See docs/internals/actor-gc.md.

use super::{LayoutInput, View};
use crate::base::{NodeId, Time};
use crate::membership::MemberTable;
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between proposals. Each one adds a layout version and makes every node rotate its actor.
const MIN_INTERVAL: Duration = Duration::from_secs(600);

/// Interval after a round that did not complete, because a node has actor GC disabled or lost its disk. Such a round
/// only adds one actor per node to every clock.
const INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(24 * 3600);

/// The request id of proposals that no operator is waiting for.
pub(super) const INTERNAL_REQUEST: u64 = u64::MAX;

/// When dead actors are pruned from clocks. Must be the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActorGcMode {
    /// No round can complete while this node is in the layout. A backup then never predates a round, so a restored
    /// replica accepts writes immediately. In the other modes it first compares clocks with its peers.
    Never,
    /// Only when explicitly started.
    OnRequest,
    /// When explicitly started, and whenever clocks contain many dead actors.
    Automatic,
}

/// Proposes and rate-limits actor GC layouts.
#[derive(Debug)]
pub(super) struct ActorGcProposer {
    mode: ActorGcMode,
    proposed_at: Option<Time>,
}

impl ActorGcProposer {
    pub(super) fn new(mode: ActorGcMode) -> Self {
        Self { mode, proposed_at: None }
    }

    /// Proposes a round if this node is first in the layout, all nodes are up, and no layout change is in progress.
    pub(super) fn propose_if_due(&mut self, now: Time, view: &View, members: &MemberTable) -> LayoutInput {
        let nodes = &view.layouts.newest().nodes;
        let first = nodes.first().is_some_and(|node| node.id == view.me);
        let all_up = nodes.iter().all(|node| view.is_up(node.id));
        let quiet = view.layouts.versions.len() == 1 && view.layouts.ending.is_empty();
        let failed = view.layouts.gc_layout().is_some() && view.layouts.closed_gc_layout().is_none();
        let interval = if failed { INTERVAL_AFTER_FAILURE } else { MIN_INTERVAL };
        let due = self.proposed_at.is_none_or(|at| now.since(at) >= interval);
        if self.mode != ActorGcMode::Automatic || !(first && all_up && quiet && due) {
            return LayoutInput::Tick;
        }
        self.propose(now, view, members)
    }

    /// Proposes an actor GC layout, provided that the current actor of every node is known.
    pub(super) fn propose(&mut self, now: Time, view: &View, members: &MemberTable) -> LayoutInput {
        let newest = view.layouts.newest();
        let actor = |node: NodeId| members.get(&node).map(|member| member.identity.actor);
        let actors: Option<Vec<u64>> = newest.nodes.iter().map(|node| actor(node.id)).collect();
        let Some(layout) = actors.and_then(|actors| newest.next_for_actor_gc(actors).ok()) else {
            return LayoutInput::Tick;
        };
        self.proposed_at = Some(now);
        LayoutInput::Apply { request: INTERNAL_REQUEST, expected: newest.version, layout: Arc::new(layout) }
    }
}
