//! Identifies the records of an unsealed segment independently of their payloads, as in Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", 2018. For a sealed segment the key file does that.
//!
//! An identifier is written after its record has been synced, so it also distinguishes corruption from a torn write.
//! The file itself is never synced. Without an identifier, recovery assumes the worst about a lost record.
//!
//! ```text
//! 0          8           10     11  12       16
//! | sequence | partition | kind | 0 | crc32c |
//! ```

use crate::disk::files::remove_if_exists;
use crate::disk::{Disk, DiskError};
use crate::format::bytes::{u32_at, u64_at};
use crate::format::location::Sequence;
use crate::format::names::identifiers_name;
use crate::format::record::{Body, Record};
use dunlin_model::ring::PartitionId;

const IDENTIFIER_BYTES: usize = 16;

/// Describes a record that was durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identifier {
    pub(crate) sequence: Sequence,
    pub(crate) partition: PartitionId,
    pub(crate) kind: RecordKind,
}

/// The state of its partition that a record changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordKind {
    Data = 1,
    Vote = 2,
    DataAndVote = 3,
}

/// Writes the identifiers of the active segment.
pub(crate) struct IdentifierWriter<F> {
    segment: u32,
    generation: u64,
    file: Option<F>,
    end: u64,
    /// The identifiers of the records that are not synced yet.
    pending: Vec<u8>,
}

impl<F> IdentifierWriter<F> {
    pub(crate) fn new(segment: u32, generation: u64) -> Self {
        Self { segment, generation, file: None, end: 0, pending: Vec::new() }
    }

    pub(crate) fn add(&mut self, sequence: Sequence, record: &Record) {
        let kind = match record.body {
            Body::Vote(_) => RecordKind::Vote,
            Body::Reset { .. } | Body::Drop => RecordKind::DataAndVote,
            _ => RecordKind::Data,
        };
        let Ok(partition) = u16::try_from(record.partition.0) else { return };
        let subject = u32::from(partition) | (kind as u32) << 16;
        self.pending.extend(sequence.0.to_le_bytes());
        self.pending.extend(subject.to_le_bytes());
        self.pending.extend(checksum(self.generation, sequence.0, subject).to_le_bytes());
    }

    /// Writes the identifiers of the records that have just been synced. A full disk drops them without an error.
    pub(crate) fn on_synced<D: Disk<File = F>>(&mut self, disk: &D) -> Result<(), DiskError> {
        let written = if self.pending.is_empty() { Ok(()) } else { self.write(disk) };
        self.pending.clear();
        written.or_else(|error| if error.is_exhaustion() { Ok(()) } else { Err(error) })
    }

    fn write<D: Disk<File = F>>(&mut self, disk: &D) -> Result<(), DiskError> {
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let name = identifiers_name(self.segment);
                remove_if_exists(disk, &name)?;
                none.insert(disk.create(&name)?)
            }
        };
        disk.write_at(file, self.end, &self.pending)?;
        self.end += self.pending.len() as u64;
        Ok(())
    }
}

/// Returns the intact identifiers of a segment. A missing or unreadable file has none.
pub(crate) fn read_identifiers<D: Disk>(disk: &D, segment: u32, generation: u64) -> Result<Vec<Identifier>, DiskError> {
    let read = disk.open(&identifiers_name(segment)).and_then(|file| disk.read_at(&file, 0, disk.len(&file)? as usize));
    let bytes = read.or_else(|error| if error.is_corruption() { Ok(Vec::new()) } else { Err(error) })?;
    let decode = |bytes: &[u8]| {
        let sequence = u64_at(bytes, 0)?;
        let subject = u32_at(bytes, 8)?;
        let kinds = [RecordKind::Data, RecordKind::Vote, RecordKind::DataAndVote];
        let kind = kinds.into_iter().find(|kind| *kind as u32 == subject >> 16)?;
        let identifier = Identifier { sequence: Sequence(sequence), partition: PartitionId(subject & 0xffff), kind };
        (u32_at(bytes, 12)? == checksum(generation, sequence, subject)).then_some(identifier)
    };
    Ok(bytes.chunks_exact(IDENTIFIER_BYTES).filter_map(decode).collect())
}

/// The segment's generation is included, so that the identifiers of another file are rejected.
fn checksum(generation: u64, sequence: u64, subject: u32) -> u32 {
    crc32c::crc32c([generation, sequence, subject.into()].map(u64::to_le_bytes).as_flattened())
}
