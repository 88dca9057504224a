//! The `checkpoint-<sequence>` file: partition metadata, pending hints and votes as of the last sealed record.

use super::envelope;
use super::error::OpenError;
use super::location::Sequence;
use super::manifest::InitialState;
use super::meta_state::MetaState;
use super::names::checkpoint_name;
use super::partition_meta::PartitionMeta;
use super::sealed::CheckpointStamp;
use crate::disk::files::remove_if_exists;
use crate::{Disk, DiskError, DiskErrorKind};
use dunlin_model::base::NodeId;
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"DUNLINCP";
/// The format of cluster version 1, which is [`CheckpointV1`]. An upgraded store has it until it seals a segment.
const FORMAT_V1: u32 = 1;
const FORMAT: u32 = 2;

/// Size limit for a checkpoint. Enough for about 16 million pending hints.
const MAX_CHECKPOINT_BYTES: usize = 1 << 30;

/// The contents of a checkpoint file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The last record that the checkpoint covers.
    sequence: Sequence,

    /// Partitions that have at least one record, in ascending order.
    partitions: Vec<(PartitionId, PartitionMeta)>,
    /// Pending hints in ascending order, each with the targets that have not acknowledged it.
    hints: Vec<(Sequence, Vec<NodeId>)>,
    votes: StoredVotes,
}

/// A checkpoint with an actor, and that actor's dot counter after each clock. Both are ignored.
#[derive(Deserialize)]
struct CheckpointV1 {
    sequence: Sequence,
    _actor: Actor,
    partitions: Vec<(PartitionId, (DotSet, u64, bool, Sequence))>,
    hints: Vec<(Sequence, Vec<NodeId>)>,
    #[serde(default)]
    votes: StoredVotes,
}

impl From<CheckpointV1> for Checkpoint {
    fn from(CheckpointV1 { sequence, partitions, hints, votes, .. }: CheckpointV1) -> Self {
        let convert = |(id, (clock, _, complete, dropped))| (id, PartitionMeta { clock, complete, dropped });
        Self { sequence, partitions: partitions.into_iter().map(convert).collect(), hints, votes }
    }
}

/// The latest vote of each partition that has strong keys, serialized and possibly encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct StoredVotes {
    /// The number of the data key, or 0 if the bytes are not encrypted.
    pub(crate) data_key: u8,
    /// Empty if there are no votes.
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
}

impl Checkpoint {
    /// Captures `meta_state`, which must be the state just after record `sequence`, with its encoded `votes`.
    pub(crate) fn of(meta_state: &MetaState, sequence: Sequence, votes: StoredVotes) -> Checkpoint {
        Checkpoint {
            votes,
            sequence,

            partitions: meta_state.partitions.iter().map(|(partition, meta)| (*partition, meta.clone())).collect(),
            hints: meta_state.hints.iter().map(|(hint, targets)| (*hint, targets.clone())).collect(),
        }
    }

    /// Returns the encoded votes, and the sequence number with which they were encoded.
    pub(crate) fn votes(&self) -> (&StoredVotes, Sequence) {
        (&self.votes, self.sequence)
    }

    /// Returns the stored state without the votes.
    pub(crate) fn meta_state(&self, initial_state: InitialState) -> MetaState {
        let mut meta_state = MetaState::new(initial_state);
        meta_state.partitions.extend(self.partitions.iter().cloned());

        meta_state.hints.extend(self.hints.iter().cloned());
        meta_state
    }

    /// Writes and syncs the file. The caller must sync the directory.
    pub(crate) fn write<D: Disk>(self, disk: &D) -> Result<CheckpointStamp, DiskError> {
        let sequence = self.sequence;
        let data_key = self.votes.data_key;
        let payload = rmp_serde::to_vec(&self).expect("a checkpoint is always serializable");
        let bytes = envelope::encode(MAGIC, FORMAT, &payload);
        let name = checkpoint_name(sequence);
        remove_if_exists(disk, &name)?;
        let file = disk.create(&name)?;
        // A partial file would keep the last free bytes, which a restart needs.
        disk.write_at(&file, 0, &bytes).inspect_err(|_| _ = disk.remove(&name))?;
        disk.sync(&file)?;
        let checksum = envelope::decode(MAGIC, &bytes).map_or(0, |envelope| envelope.checksum);
        Ok(CheckpointStamp { sequence, checksum, data_key })
    }

    /// Reads the checkpoint identified by `stamp`. Returns `None` if the file is missing, corrupt or does not match.
    pub(crate) fn read<D: Disk>(disk: &D, stamp: CheckpointStamp) -> Result<Option<Checkpoint>, OpenError> {
        let name = checkpoint_name(stamp.sequence);
        let bytes = match disk.open(&name).and_then(|file| disk.read_at(&file, 0, MAX_CHECKPOINT_BYTES)) {
            Ok(bytes) => bytes,
            Err(DiskError { kind: DiskErrorKind::NotFound | DiskErrorKind::Failed, .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let Some(envelope) = envelope::decode(MAGIC, &bytes) else { return Ok(None) };
        let checkpoint = match envelope.format {
            FORMAT_V1 => rmp_serde::from_slice::<CheckpointV1>(envelope.payload).map(Checkpoint::from),
            FORMAT => rmp_serde::from_slice(envelope.payload),
            format => return Err(OpenError::UnknownFormat { file: name.0, format }),
        };
        Ok(checkpoint.ok().filter(|found| envelope.checksum == stamp.checksum && found.sequence == stamp.sequence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;
    use dunlin_model::causal::Dot;

    fn checkpoint() -> Checkpoint {
        let mut meta_state = MetaState::new(InitialState::Complete);
        let clock = DotSet::from(Dot { actor: Actor(7), counter: 3 });
        meta_state.partitions.insert(PartitionId(5), PartitionMeta { clock, complete: true, dropped: Sequence(2) });
        meta_state.hints.insert(Sequence(9), vec![NodeId(1), NodeId(2)]);
        Checkpoint::of(&meta_state, Sequence(12), StoredVotes::default())
    }

    #[test]
    fn checkpoint_round_trips_and_detects_every_bit_flip() {
        let disk = MemoryDisk::default();
        let stamp = checkpoint().write(&disk).unwrap();
        assert_eq!(Checkpoint::read(&disk, stamp), Ok(Some(checkpoint())));
        assert_eq!(Checkpoint::read(&disk, CheckpointStamp { checksum: stamp.checksum + 1, ..stamp }), Ok(None));
        let file = disk.open(&checkpoint_name(Sequence(12))).unwrap();
        let bytes = disk.read_at(&file, 0, 1 << 20).unwrap();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            disk.write_at(&file, 0, &flipped).unwrap();
            assert_eq!(Checkpoint::read(&disk, stamp), Ok(None), "bit {bit}");
        }
    }
}
