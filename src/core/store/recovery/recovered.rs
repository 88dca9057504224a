//! The results of recovery.

use super::{DiskError, PartitionTable, ReadError, RecordLocation, Sequence};
use crate::base::{Key, NodeId};
use crate::causal::{Actor, DotSet, Outline};
use crate::ring::PartitionId;
use serde::Serialize;
use std::collections::BTreeMap;

/// The state rebuilt from the log. All of it is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The actor under which new dots are allocated.
    pub actor: Actor,
    /// Whether the store kept its previous actor.
    pub outcome: OpenOutcome,
    /// The tables of all partitions that have at least one record.
    pub tables: BTreeMap<PartitionId, PartitionTable>,
    /// The hints that some target has not acknowledged yet.
    pub hints: BTreeMap<Sequence, RecoveredHint>,
    /// Whether partitions without a table are complete. True for a store that was created complete and has never been
    /// reset or restored.
    pub complete_by_default: bool,
    /// The problems that recovery found.
    pub findings: Vec<Finding>,
}

impl Recovered {
    /// Returns the state of a new store whose partitions are complete.
    pub fn empty(actor: Actor) -> Recovered {
        let (tables, hints, findings) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        Recovered { actor, outcome: OpenOutcome::New, tables, hints, complete_by_default: true, findings }
    }
}

/// Whether recovery kept the store's actor (unique-dot rule).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenOutcome {
    /// The directory held no store.
    New,
    /// All counters were recovered with certainty, so the actor is kept.
    SameActor,
    /// Some allocated dots may have been lost, so the store uses a new actor.
    NewActor {
        /// The reason why dots may have been lost.
        reason: RotationReason,
    },
}

/// The reason why recovery gave an existing store a new actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationReason {
    /// Durable records or segments are missing or corrupt. All clocks are reset.
    Damage,
    /// A write or sync failed in the last process, or an earlier repair was interrupted. All clocks are reset.
    Poisoned,
    /// The directory is a file-level copy of another one. All clocks are reset.
    Copied,
    /// The directory is a backup. Its clocks and data are consistent but old, so the clocks are kept and all partitions
    /// bootstrap.
    Restored,
    /// The manifest is missing, corrupt or older than the log. All clocks are reset.
    IdentityLost,
    /// The machine rebooted while the log was open without `fsync`. The end of the log may be lost, but clocks and data
    /// still agree, so the clocks are kept.
    MachineRestart,
    /// The last write is incomplete. Corruption of the last acknowledged batch would look the same, so the counters are
    /// uncertain. The clocks are kept.
    TornTail,
}

impl RotationReason {
    /// Returns whether clocks must be reduced to the dots of intact live versions (clock-reset rule).
    pub fn resets_clocks(self) -> bool {
        !matches!(self, RotationReason::Restored | RotationReason::MachineRestart | RotationReason::TornTail)
    }

    /// Returns whether acknowledged records may be missing. If so, this replica must bootstrap before it counts toward
    /// read quorums (complete-replica rule).
    pub fn requires_bootstrap(self) -> bool {
        self.resets_clocks() || self == RotationReason::Restored
    }
}

/// A pending hint found by recovery. Its value stays on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredHint {
    /// The partition of the hinted key.
    pub partition: PartitionId,
    /// The targets that have not acknowledged the hint. Never empty.
    pub targets: Vec<NodeId>,
    /// The hinted key.
    pub key: Key,
    /// The dots of the hinted write.
    pub dots: DotSet,
    /// The hinted state without its values. The fallback's next write to the key builds on it.
    pub outline: Outline,
    /// The location of the hint's record. Its length is used as the hint's size.
    pub location: RecordLocation,
}

/// A problem found in the data directory, to be reported to the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind of problem.
    pub kind: FindingKind,
    /// The affected segment, or 0 if there is none.
    pub segment: u32,
    /// The offset of the affected bytes in the segment file.
    pub offset: u64,
    /// The number of affected bytes.
    pub bytes: u64,
}

/// The kind of a [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// The last write reached the disk only in part and was discarded. Nothing indicates that it was ever durable.
    TornTail,
    /// Bytes in the middle of the log are not a valid frame. The file is left unchanged.
    DamagedBytes,
    /// Reading these bytes fails with an I/O error.
    UnreadableBytes,
    /// Durable records are missing. Here `offset` is the first lost sequence number and `bytes` is the number of
    /// records.
    LostRecords,
    /// A segment with acknowledged records is missing, or was quarantined because its header is unreadable.
    LostSegment,
    /// A segment was created but never held an acknowledged record. Recovery deletes it.
    UnfinishedSegment,
    /// A segment is not in the manifest, because it is the input of a finished compaction or the output of an
    /// interrupted one. Recovery deletes it.
    SpentSegment,
    /// The segment's key file is missing or corrupt. Recovery rebuilds it.
    DamagedKeyFile,
    /// The checkpoint is missing or corrupt. Recovery scans the whole log instead.
    DamagedCheckpoint,
}

impl Finding {
    /// Returns a finding about a whole segment. Pass 0 if no segment is affected.
    pub(super) fn of_segment(kind: FindingKind, segment: u32) -> Finding {
        Finding { kind, segment, offset: 0, bytes: 0 }
    }
}

/// An error from opening a store. A failed attempt loses nothing that a later one needs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Another process has locked the directory.
    #[error("the data directory is in use by another process")]
    Locked,
    /// The directory is an interrupted backup.
    #[error("the directory is an incomplete backup; take a new backup")]
    UnfinishedBackup,
    /// A file was written by a newer version of Dunlin.
    #[error("{file} has unsupported format version {format}; use the version of Dunlin that wrote it")]
    UnknownFormat {
        /// The file name.
        file: String,
        /// The format version found in the file.
        format: u32,
    },
    /// The directory is encrypted, but no master key was given.
    #[error("the data directory is encrypted; set storage.encryption_key_file")]
    KeyNeeded,
    /// None of the given master keys can unwrap one of the directory's data keys.
    #[error("no key in storage.encryption_key_file can decrypt data key {number} of this data directory")]
    WrongKey {
        /// The number of the first data key that could not be unwrapped.
        number: u8,
    },
    /// Some segments are encrypted with a data key that is not in the `keys` file.
    #[error("segments are encrypted with data key {number}, which is missing from the `keys` file; restore that file")]
    MissingKey {
        /// The number of the missing data key.
        number: u8,
    },
    /// Both copies of the data keys in the `keys` file are corrupt.
    #[error("both copies of the data keys in the `keys` file are corrupt; restore that file")]
    CorruptKeys,
    /// All 255 data key numbers are in use.
    #[error(
        "all 255 data keys are in use; let compaction re-encrypt old segments before rotating the master key again"
    )]
    TooManyKeys,
    /// A record has a valid checksum but cannot be decoded.
    #[error("record {} in segment {:08x} at offset {} has a valid checksum but cannot be decoded", sequence.0, location.segment, location.offset)]
    UndecodableRecord {
        /// The record's sequence number.
        sequence: Sequence,
        /// The record's location.
        location: RecordLocation,
    },
    /// A record that recovery needs could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}
