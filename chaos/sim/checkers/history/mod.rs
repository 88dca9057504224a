//! Checks of the values that reads return against the history of writes in the [`Oracle`](crate::oracle::Oracle).

mod accurate_errors;
mod dots;
mod integrity;
mod listing;
mod lost_updates;
mod one_winner;
mod read_your_writes;
mod resurrection;
mod siblings;

pub use accurate_errors::check_accurate_errors;
pub use dots::{Lineage, Superseded, check_dots, covers};
pub use integrity::check_integrity;
pub use listing::{ObservedPage, check_listing, is_in_range};
pub use lost_updates::{check_lost, check_plain_contexts};
pub use one_winner::check_one_winner;
pub use read_your_writes::check_stale;
pub use resurrection::{check_resurrected, check_resurrected_at_end};
pub use siblings::check_siblings;

use crate::oracle::WriteSet;
use dunlin_model::base::Time;

/// The result of a successful read.
#[derive(Debug, Clone)]
pub struct ObservedRead {
    /// The index of the key.
    pub key: usize,
    /// The writes whose values the read returned.
    pub writes: WriteSet,
    /// The read quorum R.
    pub reads: usize,
    /// The zone of the node that received the request, if R is a local quorum.
    pub zone: Option<u8>,
    /// Whether only primaries count toward the quorum.
    pub strict: bool,
    /// The time of the request.
    pub begun: Time,
    /// The time of the response.
    pub ended: Time,
}

#[cfg(test)]
mod histories {
    //! Builders of small histories for the tests of the checkers.
    use super::ObservedRead;
    use crate::oracle::{Oracle, Seen, Write, WriteKind, WriteStatus};
    use crate::oracle::{WriteId, WriteSet};
    use dunlin_model::base::Time;

    pub(super) fn set(ids: &[WriteId]) -> WriteSet {
        ids.iter().copied().collect()
    }

    /// Adds a strict majority write of key 0 with N = 3, sent at `at` and acknowledged one microsecond later.
    pub(super) fn acknowledged(oracle: &mut Oracle, at: u64, kind: WriteKind, seen: Seen) -> WriteId {
        let write = Write {
            zone: None,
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

    /// Returns a strict majority read of key 0 that starts at `at`.
    pub(super) fn read(at: u64, observed: &[WriteId]) -> ObservedRead {
        ObservedRead {
            zone: None,
            key: 0,
            writes: set(observed),
            reads: 2,
            strict: true,
            begun: Time(at),
            ended: Time(at + 1),
        }
    }
}
