//! Offline inspection of a data directory. Takes no lock and writes nothing.

pub(crate) mod audit;

use super::InitialState;
use crate::cipher::DataKeys;
use crate::codec::Codec;
use crate::format::manifest::Shutdown;
use crate::format::names::is_quarantine;
use crate::format::sealed::SealedSegment;
use crate::recovery::directory_scan::{DirectoryScan, FoundSegment};
use crate::recovery::plan::{RecoveryPlan, VerifyLevel};
use crate::scrub::verify::key_file_is_intact;
use crate::{
    Body, Compression, Disk, Durability, Encryption, FileName, Finding, FindingKind, OpenError, OpenOutcome, Record,
    Sequence,
};
use audit::{Audit, Inconsistency};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How much of the directory [`inspect`] reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InspectDepth {
    /// Reads what recovery reads: the manifest, the key files and the frames of the unsealed segments.
    Frames,
    /// Also verifies and decodes every record, and checks the files against each other.
    Records,
}

/// The contents of a data directory, and the outcome that opening it would have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inspection {
    /// The manifest, or `None` if it is missing or corrupt.
    pub manifest: Option<InspectedManifest>,
    /// The outcome of opening the directory, assuming that the machine has not rebooted.
    pub outcome: OpenOutcome,
    /// All records up to this one are known to be durable.
    pub durable: Sequence,
    /// The last valid sequence number.
    pub last: Sequence,
    /// The number of records lost to corruption over the life of the store.
    pub lost: u64,
    /// All records up to this one are in sealed segments.
    pub sealed_through: Sequence,
    /// The sealed segments, in ascending order.
    pub sealed: Vec<InspectedSealed>,
    /// The unsealed segments, in ascending order.
    pub segments: Vec<InspectedSegment>,
    /// Segments that were renamed because their headers were unreadable. The store no longer reads them.
    pub quarantined: Vec<FileName>,
    /// The files that could not be decrypted because no key was given.
    pub locked: LockedFiles,
    /// The problems that recovery would report.
    pub findings: Vec<Finding>,
    /// Record statistics. `None` unless the depth is [`InspectDepth::Records`].
    pub contents: Option<RecordCounts>,
    /// The first 100 inconsistencies. Empty unless the depth is [`InspectDepth::Records`].
    pub inconsistencies: Vec<Inconsistency>,
}

/// Counts of encrypted files whose data key is unavailable. [`InspectDepth::Records`] still verifies the checksums of
/// their records and of all key file parts except the blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LockedFiles {
    /// The number of segments.
    pub segments: u64,
    /// The number of key files.
    pub key_files: u64,
}

/// A summary of the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedManifest {
    /// The actor under which the store allocates dots.
    pub actor: Actor,
    /// The durability mode that the store was last opened with.
    pub durability: Durability,
    /// Whether the last process closed the log.
    pub closed: Closed,
}

/// Whether the last process closed the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closed {
    /// The log was synced and closed.
    Cleanly,
    /// The process is still running or has crashed.
    NotYet,
}

/// A sealed segment, as described by the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedSealed {
    /// The segment number.
    pub segment: u32,
    /// The number of valid records.
    pub records: u64,
    /// The total size of the valid records' frames.
    pub bytes: u64,
    /// The lowest and highest sequence number, or `None` if there are no records.
    pub sequences: Option<(Sequence, Sequence)>,
    /// The number of entries in the key file.
    pub entries: u64,
    /// The size of the key file in bytes.
    pub key_file_bytes: u64,
    /// The total size of the current records. The rest of the segment is garbage. `None` unless records were inspected
    /// and all key files were readable.
    pub current_bytes: Option<u64>,
    /// The data key of the segment and its key file, or 0 if they are not encrypted.
    pub data_key: u8,
}

/// An unsealed segment, which recovery must scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedSegment {
    /// The segment number.
    pub segment: u32,
    /// The number of valid frames.
    pub frames: u64,
    /// The total size of the valid frames.
    pub bytes: u64,
    /// The lowest and highest sequence number, or `None` if there are no frames.
    pub sequences: Option<(Sequence, Sequence)>,
    /// The segment's data key, or 0 if it is not encrypted.
    pub data_key: u8,
}

/// Statistics of the valid records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecordCounts {
    /// The number of records of each kind.
    pub kinds: BTreeMap<&'static str, u64>,
    /// The partitions that have at least one record.
    pub partitions: BTreeSet<PartitionId>,
    /// The number of records that have a valid checksum but cannot be decoded.
    pub undecodable: u64,
}

/// Inspects a data directory. If a node is writing to it, the newest batches may appear as a torn tail. For an
/// encrypted directory only the structure is checked; see [`inspect_encrypted`].
pub fn inspect<D: Disk>(disk: &Arc<D>, depth: InspectDepth) -> Result<Inspection, OpenError> {
    inspect_with_retry(disk, None, depth)
}

/// Like [`inspect`], but also decrypts and authenticates key files and records.
pub fn inspect_encrypted<D: Disk>(
    disk: &Arc<D>,
    encryption: &Encryption,
    depth: InspectDepth,
) -> Result<Inspection, OpenError> {
    inspect_with_retry(disk, Some(encryption), depth)
}

/// Retries once if a data key is missing. A running node may have deleted the key, and the last segment that used it,
/// after the segments were listed.
fn inspect_with_retry<D: Disk>(
    disk: &Arc<D>,
    encryption: Option<&Encryption>,
    depth: InspectDepth,
) -> Result<Inspection, OpenError> {
    match inspect_once(disk, encryption, depth) {
        Err(OpenError::MissingKey { .. }) => inspect_once(disk, encryption, depth),
        looked => looked,
    }
}

fn inspect_once<D: Disk>(
    disk: &Arc<D>,
    encryption: Option<&Encryption>,
    depth: InspectDepth,
) -> Result<Inspection, OpenError> {
    let dir_scan = DirectoryScan::take(&**disk)?;
    let keys = match (encryption, depth) {
        (Some(_), _) => DataKeys::read(&**disk, encryption, &dir_scan.data_keys())?,
        (None, InspectDepth::Frames) => DataKeys::default(),
        (None, InspectDepth::Records) => DataKeys::locked(&**disk, &dir_scan.data_keys())?,
    };
    let codec = Arc::new(Codec::new(Arc::new(Compression::None), keys));
    let known = dir_scan.manifest.known();
    let plan = RecoveryPlan::new(&dir_scan, known.map_or(0, |manifest| manifest.boot), VerifyLevel::Minimal);
    let manifest = known.map(|manifest| InspectedManifest {
        actor: manifest.actor,
        durability: manifest.durability,
        closed: if manifest.shutdown == Shutdown::Clean { Closed::Cleanly } else { Closed::NotYet },
    });
    let mut inspection = Inspection {
        manifest,
        outcome: plan.outcome,
        durable: plan.durable,
        last: plan.last,
        lost: plan.lost.len(),
        sealed_through: plan.sealed.through,
        sealed: plan.sealed.segments.iter().map(InspectedSealed::of).collect(),
        segments: dir_scan.segments.values().map(summary).collect(),
        quarantined: disk.list()?.into_iter().filter(is_quarantine).collect(),
        locked: LockedFiles::of(codec.keys(), &dir_scan, &plan),
        findings: plan.findings.clone(),
        contents: None,
        inconsistencies: Vec::new(),
    };
    match depth {
        InspectDepth::Frames => inspection.check_key_files(disk, codec.keys(), &plan)?,
        InspectDepth::Records => {
            let initial_state = known.map_or(InitialState::Bootstrapping, |manifest| manifest.initial_state);
            inspection.add_audit(Audit::of(disk, codec, &dir_scan, &plan, initial_state)?);
        }
    }
    Ok(inspection)
}

impl Inspection {
    fn check_key_files<D: Disk>(
        &mut self,
        disk: &Arc<D>,
        keys: &DataKeys,
        plan: &RecoveryPlan,
    ) -> Result<(), OpenError> {
        for sealed in &plan.sealed.segments {
            if !key_file_is_intact(disk, keys, sealed)? {
                self.findings.push(Finding::of_segment(FindingKind::CorruptKeyFile, sealed.segment));
            }
        }
        Ok(())
    }

    fn add_audit<D: Disk>(&mut self, audit: Audit<'_, D>) {
        self.findings.extend(audit.findings);
        self.inconsistencies = audit.inconsistencies;
        self.contents = Some(audit.contents);
        for sealed in &mut self.sealed {
            let current = audit.current_bytes.as_ref();
            sealed.current_bytes = current.map(|current| current.get(&sealed.segment).copied().unwrap_or(0));
        }
    }

    /// Returns whether data is lost or inconsistent, or recovery would have to rebuild a file.
    pub fn is_corrupt(&self) -> bool {
        let is_corruption = |finding: &Finding| {
            use FindingKind::{CorruptCheckpoint, CorruptKeyFile, LostRecords, LostSegment};
            matches!(finding.kind, LostRecords | LostSegment | CorruptKeyFile | CorruptCheckpoint)
        };
        let resets = matches!(self.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks());
        resets || !self.inconsistencies.is_empty() || self.findings.iter().any(is_corruption)
    }
}

impl LockedFiles {
    fn of(keys: &DataKeys, dir_scan: &DirectoryScan, plan: &RecoveryPlan) -> LockedFiles {
        let count = |data_keys: &mut dyn Iterator<Item = u8>| {
            data_keys.filter(|data_key| keys.segment_key(*data_key).is_locked()).count() as u64
        };
        let key_files = count(&mut plan.sealed.segments.iter().map(|sealed| sealed.data_key));
        let tail = count(&mut dir_scan.segments.values().map(|found| found.header.data_key));
        LockedFiles { segments: key_files + tail, key_files }
    }
}

impl InspectedSealed {
    fn of(sealed: &SealedSegment) -> Self {
        InspectedSealed {
            segment: sealed.segment,
            records: sealed.records,
            bytes: sealed.bytes,
            sequences: sealed.sequences,
            entries: sealed.key_file.entries,
            key_file_bytes: sealed.key_file.bytes,
            current_bytes: None,
            data_key: sealed.data_key,
        }
    }
}

impl RecordCounts {
    pub(crate) fn count(&mut self, record: &Record) {
        *self.kinds.entry(kind_name(&record.body)).or_default() += 1;
        self.partitions.insert(record.partition);
    }
}

fn summary(found: &FoundSegment) -> InspectedSegment {
    let frames = &found.scan.frames;
    let sequences = frames.iter().map(|frame_ref| frame_ref.sequence);
    InspectedSegment {
        segment: found.header.segment,
        data_key: found.header.data_key,
        frames: frames.len() as u64,
        bytes: frames.iter().map(|frame_ref| u64::from(frame_ref.location.length)).sum(),
        sequences: sequences.clone().min().zip(sequences.max()),
    }
}

fn kind_name(body: &Body) -> &'static str {
    match body {
        Body::Object { .. } => "object",
        Body::Join { .. } => "join",
        Body::Abort { .. } => "abort",
        Body::Hint(_) => "hint",
        Body::HintDone { .. } => "hint done",
        Body::Complete => "complete",
        Body::Vote(_) => "vote",
        Body::Reset { .. } => "reset",
        Body::Drop => "drop",
    }
}
