//! The manifest and the checkpoint of cluster version 1 and earlier.

use crate::context::{MigrateError, files};
use dunlin_model::base::{ClusterVersion, NodeId};
use dunlin_model::causal::{Actor, DotSet, Intervals};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Disk, Durability, Sequence, decode_envelope, is_segment_file};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The name of the manifest before cluster version 1.
const IDENTITY: &str = "identity";
const MANIFEST: &str = "manifest";

/// The format number in a manifest of cluster version 1.
const FORMAT_V1: u32 = 2;

#[derive(Debug, Deserialize)]
pub(super) struct Manifest {
    pub(super) actor: Actor,
    kind: DirectoryKind,
    boot: u64,
    shutdown: Shutdown,
    pub(super) initial_state: InitialState,
    durability: Durability,
    /// All records up to this one were durable.
    pub(super) durable: Sequence,
    /// The newest segment that may hold acknowledged records.
    pub(super) newest: u32,
    lost: Vec<(u64, u64)>,
    pub(super) sealed: SealedLog,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum DirectoryKind {
    /// Before cluster version 1: an id of the directory, or 0 in a backup.
    Id(u64),
    /// `Live` or `Backup`.
    Name(String),
}

#[derive(Debug, PartialEq, Deserialize)]
enum Shutdown {
    Open,
    Clean,
}

#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub(super) enum InitialState {
    Complete,
    #[serde(alias = "Filling")]
    Bootstrapping,
}

#[derive(Debug, Deserialize)]
pub(super) struct SealedLog {
    /// The last record that the sealed segments and the checkpoint cover.
    pub(super) through: Sequence,
    /// The lowest number that an unsealed segment can have.
    pub(super) first_tail: u32,
    pub(super) segments: Vec<SealedSegment>,
    checkpoint: Option<CheckpointStamp>,
}

#[derive(Debug, Deserialize)]
pub(super) struct SealedSegment {
    pub(super) segment: u32,
    pub(super) generation: u64,
    /// The end offset of the last valid record.
    pub(super) end: u32,
    /// The lowest and the highest sequence number of the valid records.
    pub(super) sequences: Option<(Sequence, Sequence)>,
    pub(super) records: usize,
    _bytes: u64,
    _key_file: IgnoredAny,
    _data_key: u8,
}

#[derive(Debug, Deserialize)]
struct CheckpointStamp {
    sequence: Sequence,
    checksum: u32,
    #[serde(default)]
    _data_key: u8,
}

/// The state of the partitions and the pending hints after the last sealed record.
#[derive(Debug, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) sequence: Sequence,
    _actor: Actor,
    pub(super) partitions: Vec<(PartitionId, PartitionMeta)>,
    pub(super) hints: Vec<(Sequence, Vec<NodeId>)>,
    /// The data key and the bytes of the votes.
    #[serde(default)]
    pub(super) votes: (u8, serde_bytes::ByteBuf),
}

#[derive(Debug, Deserialize)]
pub(super) struct PartitionMeta {
    pub(super) clock: DotSet,
    _counter: u64,
    pub(super) complete: bool,
    /// Object records up to this one were dropped with the partition.
    pub(super) dropped: Sequence,
}

impl Manifest {
    /// Returns `None` if the directory has no store, or one that a running node can read. `version` is that of its
    /// layouts.
    pub(super) fn read(disk: &impl Disk, version: ClusterVersion) -> Result<Option<Manifest>, MigrateError> {
        let (name, magic) = if is_pre_release(disk)? { (IDENTITY, b"DUNLINID") } else { (MANIFEST, b"DUNLINMF") };
        let bytes = files::read(disk, name)?.unwrap_or_default();
        let payload = match decode_envelope(magic, &bytes) {
            Some(envelope) if name == IDENTITY || envelope.format <= FORMAT_V1 => envelope.payload,
            None if version == ClusterVersion::FIRST && disk.list()?.iter().any(is_segment_file) => {
                return Err(MigrateError::Damaged("the manifest".into()));
            }
            // A node recovers a later store even without its manifest.
            _ => return Ok(None),
        };
        rmp_serde::from_slice(payload).map(Some).map_err(|_| MigrateError::Damaged(name.into()))
    }

    /// Returns `None` if no segment has been sealed.
    pub(super) fn read_checkpoint(&self, disk: &impl Disk) -> Result<Option<Checkpoint>, MigrateError> {
        let Some(stamp) = &self.sealed.checkpoint else { return Ok(None) };
        let name = format!("checkpoint-{:016x}", stamp.sequence.0);
        let bytes = files::read(disk, &name)?.unwrap_or_default();
        let envelope = decode_envelope(b"DUNLINCP", &bytes).filter(|envelope| envelope.checksum == stamp.checksum);
        let checkpoint = envelope.and_then(|envelope| rmp_serde::from_slice(envelope.payload).ok());
        checkpoint.map(Some).ok_or(MigrateError::Damaged(name))
    }

    pub(super) fn is_backup(&self) -> bool {
        match &self.kind {
            DirectoryKind::Id(id) => *id == 0,
            DirectoryKind::Name(name) => name == "Backup",
        }
    }

    /// Returns whether the machine has restarted while acknowledged records were not synced. `boot` is its current boot id.
    pub(super) fn may_have_lost_unsynced_records(&self, boot: u64) -> bool {
        self.durability == Durability::Os && self.shutdown == Shutdown::Open && self.boot != boot
    }

    /// Returns the sequence numbers whose loss an earlier recovery has repaired.
    pub(super) fn lost(&self) -> Intervals {
        let mut lost = Intervals::default();
        for (from, to) in &self.lost {
            lost.insert_range(*from, *to);
        }
        lost
    }
}

/// Returns whether the store is from before cluster version 1.
pub(super) fn is_pre_release(disk: &impl Disk) -> Result<bool, MigrateError> {
    Ok(disk.list()?.iter().any(|name| name.0 == IDENTITY))
}
