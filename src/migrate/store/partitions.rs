//! The clocks, votes and pending hints of an old store.

use super::manifest::{Checkpoint, InitialState};
use super::votes::{self, Vote};
use crate::MigrateError;
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_model::register::RegisterVote;
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, RawReader, Record, Sequence};
use std::collections::BTreeMap;

/// The state of a store apart from its keys, as of the last record that was applied.
pub(super) struct Partitions {
    initial_state: InitialState,
    partitions: BTreeMap<PartitionId, Partition>,
    /// For each hint, the targets that have not acknowledged it.
    hints: BTreeMap<Sequence, Vec<NodeId>>,
}

#[derive(Default)]
struct Partition {
    clock: DotSet,
    is_complete: bool,
    /// Object records up to this one were dropped with the partition.
    dropped: Sequence,
    vote: Vote,
}

impl Partitions {
    /// Returns the state after the last sealed record.
    pub(super) fn new(
        initial_state: InitialState,
        checkpoint: Option<Checkpoint>,
        reader: &RawReader,
    ) -> Result<Partitions, MigrateError> {
        let mut all = Partitions { initial_state, partitions: BTreeMap::new(), hints: BTreeMap::new() };
        let Some(Checkpoint { sequence, partitions, hints, votes: (data_key, bytes), .. }) = checkpoint else {
            return Ok(all);
        };
        all.hints.extend(hints);
        for (id, meta) in partitions {
            let vote = Vote::default();
            all.partitions
                .insert(id, Partition { clock: meta.clock, is_complete: meta.complete, dropped: meta.dropped, vote });
        }
        if !bytes.is_empty() {
            let votes = reader.votes(sequence, data_key, bytes.into_vec()).and_then(|plain| votes::decode_all(&plain));
            for (id, vote) in votes.ok_or_else(|| MigrateError::Damaged("the checkpoint".into()))? {
                all.set_vote(id, vote);
            }
        }
        Ok(all)
    }

    /// Applies a record that follows the checkpoint.
    pub(super) fn apply(&mut self, sequence: Sequence, record: &Record) {
        let partition = self.partition(record.partition);
        match &record.body {
            Body::Object { dots, .. } | Body::Join { dots } | Body::Abort { dots } => partition.clock.union(dots),
            Body::Complete => partition.is_complete = true,
            Body::Reset { clock } => {
                partition.clock.clone_from(clock);
                partition.is_complete = false;
                partition.vote.vote.voter = None;
            }
            Body::Drop => *partition = Partition { dropped: sequence, ..Partition::default() },
            Body::Vote(vote) => partition.vote = vote.clone().into(),
            Body::Hint(hint) => drop(self.hints.insert(sequence, hint.targets.clone())),
            Body::HintDone { hint, target } => {
                if let Some(targets) = self.hints.get_mut(hint) {
                    targets.retain(|other| other != target);
                }
            }
        }
    }

    pub(super) fn set_vote(&mut self, partition: PartitionId, vote: Vote) {
        self.partition(partition).vote = vote;
    }

    /// Returns whether an object record is newer than the last drop of its partition.
    pub(super) fn keeps(&self, partition: PartitionId, sequence: Sequence) -> bool {
        self.partitions.get(&partition).is_none_or(|partition| sequence > partition.dropped)
    }

    /// Returns the targets that still need the hint with this sequence number.
    pub(super) fn targets_of(&self, hint: Sequence) -> &[NodeId] {
        self.hints.get(&hint).map_or(&[], Vec::as_slice)
    }

    /// Returns the records that give a new store this state, whatever its earlier records are.
    pub(super) fn to_records(&self) -> Result<Vec<Record>, MigrateError> {
        let mut records = Vec::new();
        for (&partition, Partition { clock, is_complete, vote, .. }) in &self.partitions {
            if vote.has_unfinished_write {
                return Err(MigrateError::OpenTransaction(partition));
            }
            records.push(Record { partition, body: Body::Reset { clock: clock.clone() } });
            if *is_complete {
                records.push(Record { partition, body: Body::Complete });
            }
            if vote.vote != RegisterVote::default() {
                records.push(Record { partition, body: Body::Vote(vote.vote.clone()) });
            }
        }
        Ok(records)
    }

    fn partition(&mut self, id: PartitionId) -> &mut Partition {
        let is_complete = self.initial_state == InitialState::Complete;
        self.partitions.entry(id).or_insert_with(|| Partition { is_complete, ..Partition::default() })
    }
}
