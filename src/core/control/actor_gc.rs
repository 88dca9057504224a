//! Who proposes that older epochs are sealed, and when (PROTOCOL R10; docs/sealing.md).

use super::{LayoutInput, View};
use crate::base::{NodeId, Time};
use crate::membership::MemberTable;
use std::sync::Arc;
use std::time::Duration;

/// Between two proposals of one node: each is a version of the layout, and everyone draws a new actor.
const MIN_INTERVAL: Duration = Duration::from_secs(600);

/// The same after one that has sealed nothing: a node is not to seal, or has lost its disk since. Then all clocks have grown by
/// an actor of each node.
const INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(24 * 3600);

/// The number of the proposals that nobody else has asked for.
pub(super) const INTERNAL_REQUEST: u64 = u64::MAX;

/// When dead actors are sealed. The same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActorGcMode {
    /// Not while this node is in the layout. So no backup is older than a seal, and a restored replica takes writes at once;
    /// else it takes none before it has compared clocks.
    Never,
    /// When the node is told to.
    OnRequest,
    /// When clocks are full of the dead, too.
    Automatic,
}

/// What a node remembers of its proposals.
#[derive(Debug)]
pub(super) struct ActorGcProposer {
    mode: ActorGcMode,
    proposed_at: Option<Time>,
}

impl ActorGcProposer {
    pub(super) fn new(sealing: ActorGcMode) -> Self {
        Self { mode: sealing, proposed_at: None }
    }

    /// Clocks are full of the dead: the first node of the layout proposes, if everyone is there and nothing else is under way.
    pub(super) fn propose_if_due(&mut self, now: Time, view: &View, members: &MemberTable) -> LayoutInput {
        let nodes = &view.layouts.newest().nodes;
        let first = nodes.first().is_some_and(|node| node.id == view.me);
        let all_up = nodes.iter().all(|node| view.is_up(node.id));
        let quiet = view.layouts.versions.len() == 1 && view.layouts.ending.is_empty();
        let failed = view.layouts.gc_layout().is_some() && view.layouts.closed_gc_layout().is_none();
        let pause = if failed { INTERVAL_AFTER_FAILURE } else { MIN_INTERVAL };
        let due = self.proposed_at.is_none_or(|at| now.since(at) >= pause);
        if self.mode != ActorGcMode::Automatic || !(first && all_up && quiet && due) {
            return LayoutInput::Tick;
        }
        self.propose(now, view, members)
    }

    /// The next version, if it is known under which actor each node is.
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
