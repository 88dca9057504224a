//! Problems found in a data directory.

use serde::Serialize;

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
    CorruptBytes,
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
    ObsoleteSegment,
    /// The segment's key file is missing or corrupt. Recovery rebuilds it.
    CorruptKeyFile,
    /// The checkpoint is missing or corrupt. Recovery scans the whole log instead.
    CorruptCheckpoint,
}

impl Finding {
    /// Returns a finding about a whole segment. Pass 0 if no segment is affected.
    pub(crate) fn of_segment(kind: FindingKind, segment: u32) -> Finding {
        Finding { kind, segment, offset: 0, bytes: 0 }
    }

    /// Returns a finding that the records `from..=to` are lost.
    pub(crate) fn lost_records(from: u64, to: u64) -> Finding {
        Finding { kind: FindingKind::LostRecords, segment: 0, offset: from, bytes: to - from + 1 }
    }
}
