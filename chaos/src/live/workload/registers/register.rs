//! What the clients of one register asked for, and what they were told.

use super::lineage::Lineage;
use crate::live::workload::outcome::{Outcome, WriteEffect};
use dunlin_sim::{WriteId, WriteSet};

/// One key's history. Moments are places in the order of everything that was sent and answered.
#[derive(Debug, Default)]
pub(super) struct Register {
    /// By number; in the order in which they were sent.
    pub(super) writes: Vec<Write>,
    /// Answered ones, in the order of their answers.
    pub(super) reads: Vec<Read>,
    /// For the exact judge alone.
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

/// What it leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A value, which names the write.
    Put,
    /// Nothing.
    Delete,
}

/// What it is to supersede.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Supersedes {
    /// Whatever its coordinator sees.
    Anything,
    /// These, which an answer showed to the client, and what they had superseded: it handed back that answer's context.
    Exactly(Vec<WriteId>),
}

/// Whose copies count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quorum {
    /// Anybody's: `sloppy=true`.
    Sloppy,
    /// A majority of the replicas: `sloppy=false`.
    Strict,
    /// Those of all replicas, once they should be equal. Reads only.
    All,
}

/// How a write ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteStatus {
    /// It was acknowledged then.
    Acknowledged(u64),
    /// It was answered that nothing was written.
    NotWritten,
    /// Nobody knows; it may still happen.
    Unknown,
}

/// One answered GET.
#[derive(Debug, Clone)]
pub(super) struct Read {
    pub(super) quorum: Quorum,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) shown: Vec<WriteId>,
}

impl WriteStatus {
    /// Of a write whose request has ended so, at this moment.
    pub(super) fn of(outcome: Outcome, now: u64) -> WriteStatus {
        match outcome {
            Outcome::Acknowledged => WriteStatus::Acknowledged(now),
            Outcome::Failed(_, WriteEffect::NothingWritten) => WriteStatus::NotWritten,
            Outcome::Failed(_, WriteEffect::InDoubt) => WriteStatus::Unknown,
        }
    }
}

impl Register {
    /// Of each write, all that is surely superseded where it is known: what its client had seen, and what that had seen.
    pub(super) fn pasts(&self) -> Vec<WriteSet> {
        let mut pasts: Vec<WriteSet> = Vec::with_capacity(self.writes.len());
        for write in &self.writes {
            let mut past = WriteSet::default();
            if let Supersedes::Exactly(seen) = &write.supersedes {
                for id in seen {
                    past.insert(*id);
                    // Whatever was seen is older than who had seen it.
                    past.union(&pasts[id.0 as usize]);
                }
            }
            pasts.push(past);
        }
        pasts
    }

    /// Writes sent in this span of time.
    pub(super) fn sent(&self, from: u64, before: u64) -> impl Iterator<Item = WriteId> + use<> {
        let place = |moment| self.writes.partition_point(|write| write.began < moment) as u32;
        (place(from)..place(before)).map(WriteId)
    }

    /// A write of this register.
    pub(super) fn write(&self, id: WriteId) -> &Write {
        &self.writes[id.0 as usize]
    }
}
