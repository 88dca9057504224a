//! Decides how much of the free space a batch may use. Checkpoints hold the values in the votes, so these need space too.

use crate::disk::reserve::{SegmentUse, SpaceClaim};
use crate::format::meta_state::MetaState;
use crate::segment::tail::TailSegment;
use crate::{Body, Record};
use dunlin_model::causal::is_deleted;
use dunlin_model::register::RegisterVote;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

/// The deletes of one batch add at most about this many bytes to the votes. More than that are values.
const MAX_VOTE_BYTES_OF_DELETES: u64 = 512 << 10;

/// The size of the latest vote of each partition.
#[derive(Default)]
struct VoteSizes(BTreeMap<PartitionId, u64>);

impl VoteSizes {
    /// Returns the total size after `votes`.
    fn replace<'a>(&mut self, votes: impl Iterator<Item = (&'a PartitionId, &'a RegisterVote)>) -> u64 {
        for (partition, vote) in votes {
            self.0.insert(*partition, vote.accepted.as_ref().map_or(0, |register| register.bytes() as u64));
        }
        self.0.values().sum()
    }
}

/// Returns the claim of a new segment for `records`, which follow the `sealed` state and the unsealed `tails`.
///
/// Without room for the next checkpoints, no segment could be sealed or compacted, and deletes would free nothing.
pub(super) fn claim_of<'a>(
    mut records: impl Iterator<Item = &'a Record> + Clone,
    sealed: &MetaState,
    tails: impl Iterator<Item = &'a TailSegment>,
) -> SpaceClaim {
    let mut sizes = VoteSizes::default();
    let checkpointed = sizes.replace(sealed.votes.iter());
    let mut before = checkpointed;
    let mut largest = 0;
    for tail in tails {
        before = sizes.replace(tail.delta.partitions().votes());
        largest = largest.max(before);
    }
    let votes = records.clone().filter_map(|record| match &record.body {
        Body::Vote(vote) => Some((&record.partition, vote)),
        _ => None,
    });
    let after = sizes.replace(votes.clone());
    largest = largest.max(after);
    // A checkpoint is deleted only after the next one is written.
    let checkpoints = 2 * largest - checkpointed.min(largest);
    if after > before + MAX_VOTE_BYTES_OF_DELETES {
        // The values must still be stored as objects.
        SpaceClaim { purpose: SegmentUse::Values, spared_bytes: checkpoints + after }
    } else if records.all(|record| is_deleted(record.body.versions())) {
        // Small votes must pass, because they replace the large ones whose values are stored.
        let is_small = VoteSizes::default().replace(votes) <= MAX_VOTE_BYTES_OF_DELETES;
        SpaceClaim { purpose: SegmentUse::Deletes, spared_bytes: if is_small { 0 } else { checkpoints } }
    } else {
        SpaceClaim { purpose: SegmentUse::Values, spared_bytes: checkpoints }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::manifest::InitialState;
    use dunlin_model::base::Key;
    use dunlin_model::register::{PendingWrite, Register};

    /// Returns a vote with this many pending keys of 1,000 bytes.
    fn vote(keys: usize) -> RegisterVote {
        let write = |number| (Key::new(format!("{number:01000}").as_str()).unwrap(), PendingWrite::default());
        let register = Register { pending: (0..keys).map(write).collect(), ..Register::default() };
        RegisterVote { accepted: Some(register.into()), ..RegisterVote::default() }
    }

    #[test]
    fn votes_with_new_values_leave_room_for_two_checkpoints_and_their_objects() {
        let mut sealed = MetaState::new(InitialState::Complete);
        sealed.votes.extend([(PartitionId(0), vote(100)), (PartitionId(1), vote(200))]);
        let claim = |keys| {
            let record = Record { partition: PartitionId(0), body: Body::Vote(vote(keys)) };
            claim_of([&record].into_iter(), &sealed, std::iter::empty())
        };
        assert_eq!(claim(110), SegmentUse::Deletes.into());
        assert_eq!(claim(800), SpaceClaim { purpose: SegmentUse::Values, spared_bytes: 3 * 1_000_000 - 300_000 });
    }
}
