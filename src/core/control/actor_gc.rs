//! Decides when to start a round of actor GC (actor-GC rule). See docs/internals/actor-gc.md.

use super::{LayoutInput, View};
use crate::membership::MemberTable;
use dunlin_model::base::Time;
use dunlin_model::causal::Actor;
use dunlin_model::ring::Layout;
use std::sync::Arc;
use std::time::Duration;

/// A round starts once no node has changed its actor and no layout has changed for this long. A restart or a layout
/// change interrupts a round, so rounds stay out of the way of rolling restarts and of operators.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// Each node waits this much longer than the one before it in the layout, so that proposals rarely compete.
const STAGGER: Duration = Duration::from_secs(2);

/// Nodes after this position in the layout all wait equally long.
const MAX_STAGGER_STEPS: usize = 8;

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
    quiet: Option<QuietPeriod>,
}

/// A layout version and the actors of its nodes, which have not changed since some time.
#[derive(Debug)]
struct QuietPeriod {
    version: u64,
    actors: Vec<Actor>,
    since: Time,
}

impl ActorGcProposer {
    pub(super) fn new(mode: ActorGcMode) -> Self {
        Self { mode, quiet: None }
    }

    /// Proposes a round if one can complete now and the cluster has been quiet. Called while a shard needs a round,
    /// with the lowest GC watermark of its partitions.
    pub(super) fn propose_if_due(
        &mut self,
        now: Time,
        view: &View,
        members: &MemberTable,
        watermark: u64,
    ) -> LayoutInput {
        let newest = view.layouts.newest();
        let position = newest.nodes.iter().position(|node| node.id == view.me);
        let actors = actors_of(newest, members).filter(|actors| is_round_useful(view, actors, watermark));
        let (ActorGcMode::Automatic, Some(position), Some(actors)) = (self.mode, position, actors) else {
            self.quiet = None;
            return LayoutInput::Tick;
        };
        if self.quiet.as_ref().is_some_and(|quiet| quiet.version != newest.version || quiet.actors != actors) {
            self.quiet = None;
        }
        let since = self.quiet.get_or_insert(QuietPeriod { version: newest.version, actors, since: now }).since;
        if now < since + QUIET_PERIOD + STAGGER * position.min(MAX_STAGGER_STEPS) as u32 {
            return LayoutInput::Tick;
        }
        self.propose(view, members)
    }

    /// Proposes an actor GC layout, provided that the current actor of every node is known.
    pub(super) fn propose(&mut self, view: &View, members: &MemberTable) -> LayoutInput {
        let newest = view.layouts.newest();
        let actors = actors_of(newest, members).map(|actors| actors.iter().map(|actor| actor.0).collect());
        let Some(layout) = actors.and_then(|actors| newest.next_for_actor_gc(actors).ok()) else {
            return LayoutInput::Tick;
        };
        self.quiet = None;
        LayoutInput::Apply { request: INTERNAL_REQUEST, expected: newest.version, layout: Arc::new(layout) }
    }
}

/// Returns the gossiped actor of each node of `layout`, if all are known.
fn actors_of(layout: &Layout, members: &MemberTable) -> Option<Vec<Actor>> {
    layout.nodes.iter().map(|node| members.get(&node.id).map(|member| Actor(member.identity.actor))).collect()
}

/// Returns whether a new round can complete, and would achieve more than the last one still can.
fn is_round_useful(view: &View, actors: &[Actor], watermark: u64) -> bool {
    let layouts = &view.layouts;
    let newest = view.layouts.newest();
    let is_kept =
        |(before, now): (&u64, &Actor)| [Actor(*before), Actor(*before).successor(newest.epoch)].contains(now);
    let is_uninterrupted = !newest.actors.is_empty() && newest.actors.iter().zip(actors).all(is_kept);
    // A node with a provisional actor is bootstrapping, and would keep two layouts live until it has finished.
    (!is_uninterrupted || watermark >= newest.epoch)
        && !actors.iter().any(|actor| actor.is_provisional())
        && newest.nodes.iter().all(|node| view.is_up(node.id))
        && layouts.versions.len() == 1
        && layouts.ending.is_empty()
}
