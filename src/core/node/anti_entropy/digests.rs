//! One hash over all that two nodes share, in place of a question about each partition (decision 0080).
//!
//! ```text
//! nothing has changed here for a round --> ClockDigest --> equal: an empty ClockAnswer
//!                                                      \-> else:  ClocksDiffer --> ClockQuery, as ever
//! ```
//!
//! A digest only spares a question whose answer would be empty: nothing is pulled, joined or concluded by it.

use super::shard::{Shard, Turn};
use crate::base::NodeId;
use crate::replication::Message;
use crate::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// Of so many rounds one asks its peer about each partition all the same: a source forgets what it keeps for listings when it is
/// asked, and no defect of the digests can hide a difference for ever.
pub(super) const ROUNDS_PER_QUERY: u32 = 32;

/// What a shard's partitions come to, while they stay as they are.
#[derive(Debug, Default)]
pub(super) enum ClockDigests {
    /// They may have changed since the last round. Under load all digests would differ, so none is made.
    #[default]
    Changed,
    /// They have not.
    Unchanged,
    /// Nor in the round before; all are whole, and none changes its owners.
    Made(Digests),
}

/// One for each other owner.
#[derive(Debug)]
pub(super) struct Digests {
    by_peer: BTreeMap<NodeId, u64>,
    /// Until one asks about each partition.
    rounds_left: u32,
    /// Who was sent one and has not said since that it differs. On a slow link that comes rounds later.
    sent_to: BTreeSet<NodeId>,
}

/// What a round of exchange asks by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AskedBy {
    Digest,
    Partition,
}

impl ClockDigests {
    /// A peer has reported a difference: until that is repaired, a digest would only cost a round trip.
    pub(super) fn skip_next_round(&mut self) {
        if let ClockDigests::Made(digests) = self {
            digests.rounds_left = 0;
        }
    }
}

impl Shard {
    /// A round begins.
    pub(super) fn advance_digests(&mut self) -> AskedBy {
        match &mut self.clock_digests {
            ClockDigests::Changed => self.clock_digests = ClockDigests::Unchanged,
            ClockDigests::Made(digests) if digests.rounds_left > 0 => {
                digests.rounds_left -= 1;
                return AskedBy::Digest;
            }
            ClockDigests::Made(_) | ClockDigests::Unchanged => {
                let made = self.digests().map(|by_peer| Digests {
                    by_peer,
                    rounds_left: ROUNDS_PER_QUERY - 1,
                    sent_to: BTreeSet::new(),
                });
                self.clock_digests = made.map_or(ClockDigests::Unchanged, ClockDigests::Made);
            }
        }
        AskedBy::Partition
    }

    /// To one of the other owners that are up.
    pub(super) fn send_digest(&mut self, turn: &mut Turn<'_>) {
        let session = self.number();
        let ClockDigests::Made(digests) = &mut self.clock_digests else { return };
        let up: Vec<_> = digests.by_peer.iter().filter(|(peer, _)| self.view.is_up(**peer)).collect();
        let Some(&(&peer, &digest)) = self.random.pick(&up) else { return };
        digests.sent_to.insert(peer);
        self.peers.asked(peer, turn.now.time);
        turn.send(&[peer], Message::ClockDigest { session, digest });
    }

    /// Without a digest of its own a shard says that they differ: it is as cheap to answer the question itself as to make one.
    pub(super) fn serve_digest(&mut self, turn: &mut Turn<'_>, from: NodeId, session: u64, digest: u64) {
        match &self.clock_digests {
            ClockDigests::Made(own) if own.by_peer.get(&from) == Some(&digest) => {
                self.serve_clocks(turn, from, session, &[]);
            }
            _ => turn.send(&[from], Message::ClocksDiffer { session }),
        }
    }

    /// If something has changed here meanwhile, the next round asks anyway.
    pub(super) fn clocks_differ(&mut self, turn: &mut Turn<'_>, from: NodeId) {
        let ClockDigests::Made(digests) = &mut self.clock_digests else { return };
        if digests.sent_to.remove(&from) {
            self.query_clocks(turn, from, &self.own_partitions());
        }
    }

    /// None while a round has more to do than to compare: something fills, is damaged, or changes its owners.
    fn digests(&self) -> Option<BTreeMap<NodeId, u64>> {
        if self.view.layouts.versions.len() > 1 || self.replicas.iter().any(|(_, replica)| replica.is_damaged()) {
            return None;
        }
        let mut by_peer = BTreeMap::new();
        for partition in self.own_partitions() {
            let replica = self.replicas.get(partition).filter(|replica| replica.is_whole())?;
            let share = share_of(partition, replica.shown_clock().hash64(), replica.table.hash);
            for peer in self.replicas(partition).into_iter().filter(|node| *node != self.me.node) {
                *by_peer.entry(peer).or_default() ^= share;
            }
        }
        Some(by_peer)
    }
}

/// With the data's hash, or equal clocks over other data would pass (PROTOCOL R20).
fn share_of(partition: PartitionId, clock_hash: u64, data_hash: u64) -> u64 {
    xxh3_64([u64::from(partition.0), clock_hash, data_hash].map(u64::to_le_bytes).as_flattened())
}
