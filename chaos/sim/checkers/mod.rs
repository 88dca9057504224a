//! One checker, one file, one promise of RELIABILITY.md.
//!
//! A checker is told what clients saw and what the [`Oracle`](super::oracle::Oracle) knows, and says what
//! is broken. None but `exact` knows the protocol. Each has negative controls: bad histories that it must report.

mod answered;
mod available;
mod converged;
mod exact;
mod honest;
mod listed;
mod lost;
mod meeting;
mod membership;
mod quorum;
mod resurrected;
mod sealed;
mod siblings;
mod stale;
mod torn;

pub use answered::{InFlightRequests, RequestStatus};
pub use available::check_available;
pub use converged::{ReplicaState, ResidualContexts, check_converged};
pub use exact::{Lineage, Superseded, check_dots, covers};
pub use honest::check_accurate_errors;
pub use listed::{ObservedPage, check_listing};
pub use lost::check_lost;
pub use meeting::check_views;
pub use membership::{KnownLayouts, Member, Removal, check_changes_finished};
pub use quorum::{check_durable, check_quorum};
pub use resurrected::{check_resurrected, check_resurrected_at_end};
pub use sealed::check_actor_gc;
pub use siblings::check_siblings;
pub use stale::check_stale;
pub use torn::check_integrity;

use super::WriteSet;
use dunlin_core::base::Time;

/// A promise that did not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Number and name in RELIABILITY.md.
    pub property: &'static str,
    /// What was seen.
    pub detail: String,
}

/// What a successful read showed.
#[derive(Debug, Clone)]
pub struct ObservedRead {
    /// Number of the key.
    pub key: usize,
    /// The live values, by the writes that made them.
    pub writes: WriteSet,
    /// How many replicas it asked for.
    pub reads: usize,
    /// Only primaries count.
    pub strict: bool,
    /// When it was sent.
    pub begun: Time,
    /// When it was answered.
    pub ended: Time,
}

impl Violation {
    fn new(promise: &'static str, what: String) -> Self {
        Self { property: promise, detail: what }
    }
}

#[cfg(test)]
pub(crate) mod histories {
    //! Small histories for negative controls.
    use super::super::oracle::{Oracle, Seen, Write, WriteKind, WriteStatus};
    use super::super::{WriteId, WriteSet};
    use super::ObservedRead;
    use dunlin_core::base::Time;

    pub(crate) fn set(ids: &[WriteId]) -> WriteSet {
        ids.iter().copied().collect()
    }

    /// A strict quorum write of key 0 at N=3, sent at `at`, acknowledged one microsecond later.
    pub(crate) fn acknowledged(oracle: &mut Oracle, at: u64, kind: WriteKind, seen: Seen) -> WriteId {
        let write = Write {
            key: 0,
            kind,
            seen,
            invoked: Time(at),
            ended: Time::NEVER,
            status: WriteStatus::Pending,
            copies: 2,
            reads: 2,
            strict: true,
            expires: None,
        };
        let id = oracle.begin(write);
        oracle.end(id, WriteStatus::Acknowledged, Time(at + 1));
        id
    }

    /// A strict quorum read of key 0 begun at `at`.
    pub(crate) fn read(at: u64, shown: &[WriteId]) -> ObservedRead {
        ObservedRead { key: 0, writes: set(shown), reads: 2, strict: true, begun: Time(at), ended: Time(at + 1) }
    }
}
