//! Lets idle replicas compare all shared partitions with a single hash.
//!
//! A digest only avoids a clock query whose response would be empty. Nothing is pulled or joined because of it.

use crate::node::context::Context;
use crate::node::local::LocalStore;
use crate::replication::AntiEntropyMessage;
use dunlin_model::base::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// One anti-entropy round in this many compares every partition, even if the digests match. The query makes sources
/// expire their full-sync state, and keeps a digest collision from hiding a difference forever.
pub(crate) const ROUNDS_PER_QUERY: u32 = 32;

#[derive(Debug, Default)]
pub(crate) enum ClockDigests {
    /// The data may have changed since the last round. Under load all digests would differ, so none is computed.
    #[default]
    Changed,
    /// Nothing has changed since the last round.
    Unchanged,
    /// Nothing has changed for more than a round, all replicas are healthy, and no layout change is in progress.
    Computed(Digests),
}

#[derive(Debug)]
pub(crate) struct Digests {
    by_peer: BTreeMap<NodeId, u64>,
    /// Rounds until the next comparison by partition.
    rounds_left: u32,
    /// Peers that were sent a digest and have not reported a mismatch. On a slow link that may take several rounds.
    pending: BTreeSet<NodeId>,
}

impl ClockDigests {
    /// Starts a round, and sends a digest if that suffices. Returns `false` if the caller must compare by partition instead.
    pub(crate) fn try_round(&mut self, cx: &mut Context, store: &LocalStore) -> bool {
        match self {
            ClockDigests::Changed => *self = ClockDigests::Unchanged,
            ClockDigests::Computed(digests) if digests.rounds_left > 0 => {
                digests.rounds_left -= 1;
                digests.send(cx);
                return true;
            }
            ClockDigests::Computed(_) | ClockDigests::Unchanged => {
                *self = Digests::compute(cx, store).map_or(ClockDigests::Unchanged, ClockDigests::Computed)
            }
        }
        false
    }

    /// Makes the next round compare by partition. A digest would only cost a round trip until a known difference is
    /// repaired.
    pub(crate) fn skip_next_round(&mut self) {
        if let ClockDigests::Computed(digests) = self {
            digests.rounds_left = 0;
        }
    }

    /// Without computed digests this returns `false`, because serving a clock query is as cheap as computing them.
    pub(crate) fn matches(&self, peer: NodeId, digest: u64) -> bool {
        matches!(self, ClockDigests::Computed(own) if own.by_peer.get(&peer) == Some(&digest))
    }

    /// Stops waiting for `peer` to respond to a digest, and returns whether a response was expected. Returns `false`
    /// after a local change, because the next round then compares every partition anyway.
    pub(crate) fn take_pending(&mut self, peer: NodeId) -> bool {
        match self {
            ClockDigests::Computed(digests) => digests.pending.remove(&peer),
            ClockDigests::Changed | ClockDigests::Unchanged => false,
        }
    }
}

impl Digests {
    /// Returns `None` if rounds have other work to do: a replica is bootstrapping or corrupt, or the layout is
    /// changing.
    fn compute(cx: &Context, store: &LocalStore) -> Option<Digests> {
        if cx.view.layouts.versions.len() > 1 || store.replicas().any(|(_, replica)| replica.is_corrupt()) {
            return None;
        }
        let mut by_peer = BTreeMap::new();
        for partition in cx.owned_partitions() {
            let replica = store.get(partition).filter(|replica| replica.is_healthy())?;
            // The data hash is included to detect different data under equal clocks (data-hash rule).
            let words = [u64::from(partition.0), replica.clock_hash(), replica.table().hash];
            let hash = xxh3_64(words.map(u64::to_le_bytes).as_flattened());
            for peer in cx.other_replicas(partition) {
                *by_peer.entry(peer).or_default() ^= hash;
            }
        }
        Some(Digests { by_peer, rounds_left: ROUNDS_PER_QUERY - 1, pending: BTreeSet::new() })
    }

    /// Sends one random peer that is up its digest.
    fn send(&mut self, cx: &mut Context) {
        let session = cx.next_id();
        let up: Vec<_> = self.by_peer.iter().filter(|(peer, _)| cx.view.is_up(**peer)).collect();
        let Some(&(&peer, &digest)) = cx.random.pick(&up) else { return };
        self.pending.insert(peer);
        cx.peers.on_request(peer, cx.now.time);
        cx.send(&[peer], AntiEntropyMessage::ClockDigest { session, digest });
    }
}
