//! The votes of cluster version 1, in which a lock held the new values, and a decision only named a branch.

use dunlin_model::base::Key;
use dunlin_model::register::{
    Attempt, KeyLock, PendingWrite, Register, RegisterBallot, RegisterHead, RegisterVote, Stamp, TransactionRecord,
    VoterId,
};
use dunlin_model::ring::PartitionId;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A vote in the current format.
#[derive(Debug, Default)]
pub(super) struct Vote {
    pub(super) vote: RegisterVote,
    /// Whether the conversion has lost the values of a write that may have committed.
    pub(super) has_unfinished_write: bool,
}

#[derive(Deserialize)]
pub(super) struct OldVote {
    voter: Option<VoterId>,
    promised: RegisterBallot,
    accepted: Option<OldRegister>,
}

#[derive(Deserialize)]
struct OldRegister {
    head: RegisterHead,
    voters_chosen: bool,
    layout: u64,
    ancestry: Vec<Stamp>,
    pending: BTreeMap<Key, PendingWrite>,
    /// The holder, the revision that is reserved for a write, and the effects of both branches.
    locks: BTreeMap<Key, (Attempt, Option<u64>, IgnoredAny, IgnoredAny)>,
    /// They belong to interactive transactions, which end when their node stops.
    _prefix_locks: IgnoredAny,
    records: BTreeMap<Attempt, OldRecord>,
}

#[derive(Deserialize)]
enum OldRecord {
    Open { renewals: u64 },
    Decided(IgnoredAny, Vec<Key>),
}

/// Decodes the votes of a checkpoint.
pub(super) fn decode_all(bytes: &[u8]) -> Option<BTreeMap<PartitionId, Vote>> {
    fn decode_as<V: for<'de> Deserialize<'de> + Into<Vote>>(bytes: &[u8]) -> Option<BTreeMap<PartitionId, Vote>> {
        let votes: BTreeMap<PartitionId, V> = rmp_serde::from_slice(bytes).ok()?;
        Some(votes.into_iter().map(|(partition, vote)| (partition, vote.into())).collect())
    }
    decode_as::<RegisterVote>(bytes).or_else(|| decode_as::<OldVote>(bytes))
}

impl From<RegisterVote> for Vote {
    fn from(vote: RegisterVote) -> Vote {
        Vote { vote, has_unfinished_write: false }
    }
}

impl From<OldVote> for Vote {
    fn from(OldVote { voter, promised, accepted }: OldVote) -> Vote {
        let mut locks = accepted.iter().flat_map(|register| register.locks.values());
        let has_unfinished_write = locks.any(|(_, revision, ..)| revision.is_some());
        let accepted = accepted.map(|register| Arc::new(register.into()));
        Vote { vote: RegisterVote { voter, promised, accepted }, has_unfinished_write }
    }
}

/// A decision keeps no changes. That is right unless a lock for a write remains, and the node with that lock is refused.
impl From<OldRegister> for Register {
    fn from(OldRegister { head, voters_chosen, layout, ancestry, pending, locks, records, .. }: OldRegister) -> Self {
        let lock = |attempt| KeyLock { attempt, first_revision: head.revision.saturating_add(1), writes: 0 };
        let locks = locks.into_iter().map(|(key, (attempt, ..))| (key, lock(attempt))).collect();
        let record = |old| match old {
            OldRecord::Open { renewals } => TransactionRecord::Open { renewals },
            OldRecord::Decided(_, keys) => {
                TransactionRecord::Decided(keys.into_iter().map(|key| (key, None)).collect())
            }
        };
        let records = records.into_iter().map(|(attempt, old)| (attempt, record(old))).collect();
        Register { head, voters_chosen, layout, ancestry, pending, locks, records, ..Register::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a checkpoint's votes in the old format, with one lock whose reserved revision is `revision`.
    fn vote_with_lock(revision: Option<u64>) -> Vote {
        let attempt = Attempt { started: 1, id: 2 };
        let locks = BTreeMap::from([(Key::new("k").unwrap(), (attempt, revision, "Delete", "Keep"))]);
        let prefix_locks = BTreeMap::from([(attempt, "prefix/")]);
        let records = BTreeMap::from([(attempt, BTreeMap::from([("Decided", ("Then", [Key::new("k").unwrap()]))]))]);
        let pending = BTreeMap::<Key, PendingWrite>::new();
        let register = (RegisterHead::default(), true, 1, [0; 0], pending, locks, prefix_locks, records);
        let votes = BTreeMap::from([(PartitionId(0), (Some(VoterId(3)), RegisterBallot::default(), Some(register)))]);
        decode_all(&rmp_serde::to_vec(&votes).unwrap()).unwrap().remove(&PartitionId(0)).unwrap()
    }

    #[test]
    fn only_a_lock_for_a_write_cannot_be_converted() {
        assert!(vote_with_lock(Some(7)).has_unfinished_write);
        let Vote { vote, has_unfinished_write } = vote_with_lock(None);
        let register = vote.accepted.unwrap();
        assert_eq!((has_unfinished_write, vote.voter), (false, Some(VoterId(3))));
        assert_eq!((register.locks.len(), register.prefix_locks.len(), register.records.len()), (1, 0, 1));
    }
}
