//! The view, the timers and the outputs that the parts of the quota protocol share.

use super::io::QuotaEffect;
use crate::control::View;
use crate::replication::{MeasurePurpose, QuotaMessage};
use dunlin_model::base::{KeyPrefix, NodeId, Random, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// All nodes together hold one part in this many of a quota, and a coordinator grants the same part of the remaining
/// quota between two measurements. The two parts add up to the documented overshoot.
pub(super) const QUOTA_DIVISOR: u64 = 8;

/// A peer is silent if it sends nothing for this time plus the round trip after a probe. A mistake costs a measurement.
const PROBE_TIMEOUT: Duration = Duration::from_millis(75);

/// Timers are never cancelled, so their handlers check whether work is due.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    Account(KeyPrefix),
    Ledger(KeyPrefix),
    Round(u64),
    Refresh,
}

#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: Time,
    pub(super) view: Arc<View>,
    /// This node and the peers that are up in `view`.
    pub(super) up: Vec<NodeId>,
    pub(super) random: Random,
    pub(super) timers: BTreeSet<(Time, Timer)>,
    pub(super) effects: Vec<QuotaEffect>,
    /// The messages of this node to itself.
    pub(super) loopback: VecDeque<QuotaMessage>,
    /// The deadline of each peer that has sent nothing since a probe.
    probes: BTreeMap<NodeId, Time>,
}

impl Context {
    pub(super) fn new(view: Arc<View>, seed: u64) -> Context {
        Context {
            now: Time::default(),
            up: nodes_up(&view),
            view,
            random: Random::from_seed(seed),
            timers: BTreeSet::new(),
            effects: Vec::new(),
            loopback: VecDeque::new(),
            probes: BTreeMap::new(),
        }
    }

    /// Adopts `view`, and returns the previous one.
    pub(super) fn replace_view(&mut self, view: Arc<View>) -> Arc<View> {
        self.up = nodes_up(&view);
        std::mem::replace(&mut self.view, view)
    }

    pub(super) fn send(&mut self, mut to: Vec<NodeId>, message: QuotaMessage) {
        if to.contains(&self.view.me) {
            to.retain(|node| *node != self.view.me);
            self.loopback.push_back(message.clone());
        }
        if !to.is_empty() {
            self.effects.push(QuotaEffect::Send(to, message));
        }
    }

    /// Sends a measurement of no prefixes as a probe, unless one is in flight. Returns its deadline.
    pub(super) fn probe(&mut self, peer: NodeId) -> Time {
        if let Some(deadline) = self.probes.get(&peer) {
            return *deadline;
        }
        let request = self.random.u64();
        self.send(
            vec![peer],
            QuotaMessage::Measure { request, prefixes: Vec::new(), purpose: MeasurePurpose::Display },
        );
        let deadline = self.now + PROBE_TIMEOUT + self.view.round_trip(peer);
        self.probes.insert(peer, deadline);
        deadline
    }

    pub(super) fn on_message(&mut self, from: NodeId) {
        self.probes.remove(&from);
    }

    pub(super) fn is_silent(&self, peer: NodeId) -> bool {
        self.probes.get(&peer).is_some_and(|deadline| *deadline <= self.now)
    }

    /// Returns the number of nodes that may accept writes, including those that this node cannot reach.
    pub(super) fn node_count(&self) -> u64 {
        self.up.len().max(self.view.layouts.newest().nodes.len()) as u64
    }

    /// Returns one node's share of the part of `bytes` that [`QUOTA_DIVISOR`] defines, rounded up.
    pub(super) fn node_share(&self, bytes: u64) -> u64 {
        bytes.div_ceil(QUOTA_DIVISOR * self.node_count())
    }

    /// Chooses the quota coordinator among the nodes that are up, by rendezvous hashing.
    pub(super) fn coordinator(&self, prefix: &KeyPrefix) -> NodeId {
        self.up.iter().copied().max_by_key(|node| weight(prefix, *node)).unwrap_or(self.view.me)
    }

    /// Returns whether this node is the [`Self::coordinator`]. For most prefixes, this needs only a few hashes.
    pub(super) fn is_coordinator(&self, prefix: &KeyPrefix) -> bool {
        let own = weight(prefix, self.view.me);
        self.up.iter().all(|node| weight(prefix, *node) <= own)
    }
}

fn weight(prefix: &KeyPrefix, node: NodeId) -> (u64, NodeId) {
    (xxh3_64_with_seed(prefix.as_bytes(), node.0), node)
}

fn nodes_up(view: &View) -> Vec<NodeId> {
    view.peers.keys().copied().filter(|peer| view.is_up(*peer)).chain([view.me]).collect()
}
