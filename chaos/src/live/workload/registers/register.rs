//! The history of writes and reads of one register.

use super::lineage::Lineage;
use crate::live::workload::outcome::{Outcome, WriteEffect};
use dunlin_sim::{WriteId, WriteSet};

/// The history of one key. Times are logical: positions in the order of all requests and responses.
#[derive(Debug, Default)]
pub(super) struct Register {
    /// All writes in the order they were sent, indexed by `WriteId`.
    pub(super) writes: Vec<Write>,
    /// Successful reads in the order they completed.
    pub(super) reads: Vec<Read>,
    /// Used only by the dot checker.
    pub(super) lineage: Lineage,
}

/// One PUT or DELETE.
#[derive(Debug, Clone)]
pub(super) struct Write {
    pub(super) kind: Kind,
    pub(super) supersedes: Supersedes,
    pub(super) quorum: Quorum,
    pub(super) began: u64,
    pub(super) status: WriteStatus,
}

/// The kind of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Stores a value that identifies the write.
    Put,
    /// Deletes the key.
    Delete,
}

/// The values that a write is meant to supersede.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Supersedes {
    /// A plain write, which supersedes the values that its coordinator sees.
    Anything,
    /// A write with the context of an earlier response. It supersedes the values in that response and their
    /// predecessors.
    Exactly(Vec<WriteId>),
}

/// The replicas that count toward a request's quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quorum {
    /// Any node, including fallbacks (`sloppy=true`).
    Sloppy,
    /// A majority of the primaries (`sloppy=false`).
    Strict,
    /// All primaries. Used only for reads after convergence.
    All,
}

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteStatus {
    /// Acknowledged at this logical time.
    Acknowledged(u64),
    /// The response stated that nothing was written.
    NotWritten,
    /// The outcome is unknown, and the write may still take effect.
    Unknown,
}

/// One successful GET.
#[derive(Debug, Clone)]
pub(super) struct Read {
    pub(super) quorum: Quorum,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) shown: Vec<WriteId>,
}

impl WriteStatus {
    /// Converts the outcome of a request that completed at the logical time `now`.
    pub(super) fn of(outcome: Outcome, now: u64) -> WriteStatus {
        match outcome {
            Outcome::Acknowledged => WriteStatus::Acknowledged(now),
            Outcome::Failed(_, WriteEffect::NothingWritten) => WriteStatus::NotWritten,
            Outcome::Failed(_, WriteEffect::InDoubt) => WriteStatus::Unknown,
        }
    }
}

impl Register {
    /// Returns, for each write, the writes it certainly supersedes: those its client had read, transitively.
    pub(super) fn pasts(&self) -> Vec<WriteSet> {
        let mut pasts: Vec<WriteSet> = Vec::with_capacity(self.writes.len());
        for write in &self.writes {
            let mut past = WriteSet::default();
            if let Supersedes::Exactly(seen) = &write.supersedes {
                for id in seen {
                    past.insert(*id);
                    // A client can only have read earlier writes, so their pasts are already computed.
                    past.union(&pasts[id.0 as usize]);
                }
            }
            pasts.push(past);
        }
        pasts
    }

    /// Returns the writes sent in the time range `from..before`.
    pub(super) fn sent(&self, from: u64, before: u64) -> impl Iterator<Item = WriteId> + use<> {
        let index_at = |time| self.writes.partition_point(|write| write.began < time) as u32;
        (index_at(from)..index_at(before)).map(WriteId)
    }

    pub(super) fn write(&self, id: WriteId) -> &Write {
        &self.writes[id.0 as usize]
    }
}
