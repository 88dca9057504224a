//! Tests of the layout replicator: single steps, and simulated clusters on a faulty network.

mod agreement;
mod confirmation;
mod cost;
mod gossip;
mod recovery;
mod simulation;
mod state;
mod trackers;
mod world;

use super::{LayoutEffect, LayoutInput, LayoutReplicator, LayoutState, LayoutTimings, LiveLayouts};
use crate::replication::{LayoutMessage, LayoutTracker};
use dunlin_model::base::{ClusterId, NodeId, Now, Random, Time, WallTime};
use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
use std::sync::Arc;

fn first(ids: &[u64]) -> Arc<Layout> {
    let nodes = ids.iter().copied().map(LayoutNode::numbered).collect();
    Arc::new(Layout::first(ClusterId(7), Partitioning::new(2).unwrap(), 2, nodes).unwrap())
}

/// Returns the successor of `layout` with these nodes.
fn next(layout: &Layout, ids: &[u64]) -> Arc<Layout> {
    Arc::new(layout.change(ids.iter().copied().map(LayoutNode::numbered).collect(), 2).unwrap())
}

/// One replicator whose disk writes complete when the test decides.
struct Fixture {
    replicator: LayoutReplicator,
    now: Time,
}

impl Fixture {
    fn new(me: u64, state: LayoutState) -> Self {
        let replicator = LayoutReplicator::new(NodeId(me), LayoutTimings::default(), state, Random::from_seed(me));
        let mut fixture = Self { replicator, now: Time(1) };
        // No peers are up yet, so the first digest is not sent.
        let effects = fixture.feed(LayoutInput::Tick);
        assert!(effects.is_empty() || is_persist(&effects), "{effects:?}");
        fixture
    }

    fn of(me: u64, layout: &Arc<Layout>) -> Self {
        Self::new(me, LayoutState::new(Arc::clone(layout)))
    }

    /// Handles an input and returns its effects.
    fn feed(&mut self, input: LayoutInput) -> Vec<LayoutEffect> {
        let mut effects = Vec::new();
        self.replicator.handle(Now { time: self.now, wall: WallTime(0) }, input, &mut effects);
        effects
    }

    /// Handles an input, completes all resulting disk writes, and returns the other effects.
    fn settle(&mut self, input: LayoutInput) -> Vec<LayoutEffect> {
        let mut effects = self.feed(input);
        let mut all = Vec::new();
        loop {
            let persist = effects.iter().any(|effect| matches!(effect, LayoutEffect::Persist(_)));
            all.extend(effects.into_iter().filter(|effect| !matches!(effect, LayoutEffect::Persist(_))));
            if !persist {
                return all;
            }
            effects = self.feed(LayoutInput::Persisted);
        }
    }

    fn receive(&mut self, from: u64, message: LayoutMessage) -> Vec<LayoutEffect> {
        self.settle(message_of(from, message))
    }

    fn live(&self) -> Arc<LiveLayouts> {
        Arc::clone(self.replicator.live())
    }

    fn versions(&self) -> Vec<u64> {
        self.live().versions.iter().map(|layout| layout.version).collect()
    }

    /// Advances time to the next deadline.
    fn wait(&mut self) -> Vec<LayoutEffect> {
        self.now = self.now.max(self.replicator.deadline());
        self.settle(LayoutInput::Tick)
    }
}

fn message_of(from: u64, message: LayoutMessage) -> LayoutInput {
    LayoutInput::Message { from: NodeId(from), message }
}

fn send(to: &[u64], message: LayoutMessage) -> LayoutEffect {
    LayoutEffect::Send { to: to.iter().copied().map(NodeId).collect(), message }
}

fn is_persist(effects: &[LayoutEffect]) -> bool {
    matches!(effects, [LayoutEffect::Persist(_)])
}

fn tracker(all: u64) -> LayoutTracker {
    LayoutTracker { acknowledged: all, synced: all, sync_acknowledged: all, closed: all }
}
