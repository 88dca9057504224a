//! A prebuilt store for corruption tests. After corruption, it may lose affected records but must never return wrong
//! data.

use super::StoreHarness;
use super::enumeration::catch_panic;
use super::model::{self, Model};
use crate::SimDisk;
use crate::disk::CrashOutcome;
use dunlin_model::base::{Key, Random};
use dunlin_model::causal::Object;
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, OpenOptions, OpenOutcome, Opened, Record, RecordLocation, open};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Number of sealed segments.
const SEALED: usize = 3;

/// Number of records in the tail.
const TAIL: usize = 5;

/// Number of keys in each of the two partitions.
const KEYS: u64 = 12;

/// Size of a segment header. A corrupt header may lose the whole segment.
const HEADER_BYTES: usize = 64;

/// The actors offered to the first and second recovery.
const ACTORS: [u64; 2] = [70, 71];

/// How the store was shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownKind {
    /// The power was cut, so recovery must scan a tail.
    Crash,
    /// The log was closed cleanly and all segments are sealed.
    Close,
}

/// Whether the store is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncryptionMode {
    /// Not encrypted.
    Plain,
    /// Encrypted.
    Encrypted,
}

impl EncryptionMode {
    /// Both modes.
    pub const ALL: [EncryptionMode; 2] = [EncryptionMode::Plain, EncryptionMode::Encrypted];

    /// Returns the options for this mode, with fixed keys.
    pub(super) fn options(self, actor: u64) -> OpenOptions {
        match self {
            EncryptionMode::Plain => model::options(actor),
            EncryptionMode::Encrypted => model::encrypted(model::options(actor), &[1], 2),
        }
    }
}

/// A corrupted or unreadable byte range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptRange {
    /// The file name.
    pub file: String,
    /// The byte offsets.
    pub bytes: Range<usize>,
}

/// The effect of corruption on a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impact {
    /// The outcome of the first recovery.
    pub opening: OpenOutcome,
    /// Keys that became unreadable because their record or its segment header was corrupted, summed over both
    /// recoveries.
    pub gone: u64,
    /// Keys that reverted to an older state for the same reason. Other replicas would repair them.
    pub older: u64,
}

/// A store's files and the records written to them.
pub struct WrittenStore {
    disk: SimDisk,
    encryption: EncryptionMode,
    /// All records with their locations.
    records: Vec<(Record, RecordLocation)>,
    /// The expected state without corruption.
    full: Model,
}

impl WrittenStore {
    /// Builds a store from random records.
    pub fn new(random: &mut Random, shutdown: ShutdownKind, encryption: EncryptionMode) -> WrittenStore {
        let disk = Arc::new(SimDisk::default());
        let mut harness = StoreHarness::open(&disk, encryption.options(model::ACTOR)).unwrap();
        let mut records = Vec::new();
        let mut counters = [0u64; 2];
        // Closing the log seals one more segment.
        let sealed = if shutdown == ShutdownKind::Close { SEALED - 1 } else { SEALED };
        let mut behind = 0;
        while behind < TAIL {
            let partition = random.below(2) as u32;
            let key = format!("key-{}", random.below(KEYS));
            let counter = &mut counters[partition as usize];
            *counter += 1;
            let dot = model::dot(model::ACTOR, *counter);
            let record = match random.below(6) {
                0 => model::delete(partition, &key, dot),
                _ => model::put(partition, &key, dot, random.below(700) as usize),
            };
            let locations = harness.append(std::slice::from_ref(&record)).unwrap();
            records.extend(locations.into_iter().map(|(location, _)| (record.clone(), location)));
            harness.step_jobs().unwrap();
            let key_files = disk.file_names().iter().filter(|name| name.starts_with("keys-")).count();
            if key_files >= sealed {
                behind += 1;
            }
        }
        if shutdown == ShutdownKind::Close {
            harness.close().unwrap();
        }
        disk.crash_with(|_| CrashOutcome::Dropped);
        let full = Model::of(records.iter().map(|(record, _)| record));
        WrittenStore { disk: disk.snapshot(), encryption, records, full }
    }

    /// Returns a copy of the files for the caller to corrupt.
    pub fn disk(&self) -> SimDisk {
        self.disk.snapshot()
    }

    /// Recovers a corrupted copy twice and checks every key each time. Only keys whose newest record overlaps `hits`
    /// may be missing or stale.
    pub fn check(&self, corrupt: SimDisk, hits: &[CorruptRange]) -> Result<Impact, String> {
        let disk = Arc::new(corrupt);
        let mut impact: Option<Impact> = None;
        for actor in ACTORS {
            let opened =
                catch_panic(|| open(disk.clone(), self.encryption.options(actor)).map_err(|error| error.to_string()))?;
            let impact = impact.get_or_insert(Impact { opening: opened.recovered.outcome, gone: 0, older: 0 });
            catch_panic(|| self.read_everything(&opened, hits, impact))?;
            disk.end_process();
        }
        impact
            .filter(|impact| impact.opening != OpenOutcome::New)
            .ok_or_else(|| "recovery mistook the store for a new directory".into())
    }

    fn read_everything(
        &self,
        opened: &Opened<SimDisk>,
        hits: &[CorruptRange],
        impact: &mut Impact,
    ) -> Result<(), String> {
        let found = read(opened)?;
        let mut states: BTreeMap<(PartitionId, &Key), Vec<(&Object, RecordLocation)>> = BTreeMap::new();
        for (record, location) in &self.records {
            let Body::Object { key, object, .. } = &record.body else { continue };
            states.entry((record.partition, key)).or_default().push((object, *location));
        }
        for ((partition, key), states) in states {
            let right = self.full.partitions[&partition].objects.get(key);
            let read = found.get(&(partition, key.clone()));
            if read == right {
                continue;
            }
            let own = states.last().is_some_and(|(_, location)| hits.iter().any(|hit| hit.concerns(*location)));
            match read {
                _ if !own => return Err(format!("{key} in {partition:?} was not corrupted but reads as {read:?}")),
                None => impact.gone += 1,
                Some(read) if states.iter().any(|(state, _)| *state == read) => impact.older += 1,
                Some(read) => return Err(format!("{key} reads as {read:?}, which was never written")),
            }
        }
        Ok(())
    }
}

impl CorruptRange {
    /// Returns whether this range overlaps the record or its segment's header.
    fn concerns(&self, location: RecordLocation) -> bool {
        let frame = location.offset as usize..(location.offset + location.length) as usize;
        let overlaps = |other: Range<usize>| self.bytes.start < other.end && other.start < self.bytes.end;
        self.file == format!("segment-{:08x}.log", location.segment) && (overlaps(0..HEADER_BYTES) || overlaps(frame))
    }
}

/// Reads all readable objects of a store.
fn read(opened: &Opened<SimDisk>) -> Result<BTreeMap<(PartitionId, Key), Object>, String> {
    let mut found = BTreeMap::new();
    for (partition, table) in &opened.recovered.tables {
        for (_, location) in table.index.from(0) {
            let Ok(record) = opened.reader.read(location) else { continue };
            let Body::Object { key, object, .. } = record.body else {
                return Err("the index points to a record that is not an object".into());
            };
            if record.partition != *partition {
                return Err(format!("{key} is indexed in the wrong partition"));
            }
            found.insert((*partition, key), object);
        }
    }
    Ok(found)
}
