//! A store that was written and then damaged behind its back: what it gives out must still be right, or nothing.

use super::StoreHarness;
use super::enumeration::caught;
use super::model::{self, Model};
use crate::SimDisk;
use crate::disk::CrashOutcome;
use dunlin_core::base::{Key, Random};
use dunlin_core::causal::Object;
use dunlin_core::ring::PartitionId;
use dunlin_core::store::{Body, OpenOptions, OpenOutcome, Opened, Record, RecordLocation, open};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Sealed segments of the store.
const SEALED: usize = 3;

/// Records behind them, in the tail.
const TAIL: usize = 5;

/// Keys of each of the two partitions.
const KEYS: u64 = 12;

/// A segment's header: without it the whole segment is given up.
const HEADER_BYTES: usize = 64;

/// Who opens the store after the damage; and who after that.
const ACTORS: [u64; 2] = [70, 71];

/// How the store was left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownKind {
    /// The power went: there is a tail to be scanned.
    Crash,
    /// It was closed, and everything sealed.
    Close,
}

/// Whether the store is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncryptionMode {
    /// It is not.
    Plain,
    /// It is.
    Encrypted,
}

impl EncryptionMode {
    /// Both.
    pub const ALL: [EncryptionMode; 2] = [EncryptionMode::Plain, EncryptionMode::Encrypted];

    /// How such a store is opened, always under the same keys.
    pub(super) fn options(self, actor: u64) -> OpenOptions {
        match self {
            EncryptionMode::Plain => model::options(actor),
            EncryptionMode::Encrypted => model::encrypted(model::options(actor), &[1], 2),
        }
    }
}

/// Bytes of a file that are not as they were, or cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptRange {
    /// The file.
    pub file: String,
    /// Which bytes.
    pub bytes: Range<usize>,
}

/// What some damage came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impact {
    /// How the first opening took it.
    pub opening: OpenOutcome,
    /// Keys whose own record was hit, or its segment's header, and that could not be read, in both openings.
    pub gone: u64,
    /// Such keys of which an older state was read, to be set right by the other replicas.
    pub older: u64,
}

/// A store, and what is in it.
pub struct WrittenStore {
    disk: SimDisk,
    secrecy: EncryptionMode,
    /// Every record, and where it is.
    records: Vec<(Record, RecordLocation)>,
    /// What they amount to.
    full: Model,
}

impl WrittenStore {
    /// Writes one, drawn at random.
    pub fn new(random: &mut Random, leaving: ShutdownKind, secrecy: EncryptionMode) -> WrittenStore {
        let disk = Arc::new(SimDisk::new(1));
        let mut scene = StoreHarness::open(&disk, secrecy.options(model::ACTOR)).unwrap();
        let (mut records, mut counters) = (Vec::new(), [0u64; 2]);
        // A close seals the tail, too.
        let sealed = if leaving == ShutdownKind::Close { SEALED - 1 } else { SEALED };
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
            let places = scene.append(std::slice::from_ref(&record)).unwrap();
            records.extend(places.into_iter().map(|(place, _)| (record.clone(), place)));
            scene.step_jobs().unwrap();
            let key_files = disk.file_names().iter().filter(|name| name.starts_with("keys-")).count();
            behind += usize::from(key_files >= sealed);
        }
        if leaving == ShutdownKind::Close {
            scene.close().unwrap();
        }
        disk.crash_with(|_| CrashOutcome::Dropped);
        let full = Model::of(records.iter().map(|(record, _)| record));
        WrittenStore { disk: disk.snapshot(), secrecy, records, full }
    }

    /// The directory as it was left: a copy, to be damaged.
    pub fn disk(&self) -> SimDisk {
        self.disk.snapshot()
    }

    /// Opens a damaged copy twice, and reads everything each time.
    pub fn check(&self, damaged: SimDisk, hits: &[CorruptRange]) -> Result<Impact, String> {
        let disk = Arc::new(damaged);
        let mut harm: Option<Impact> = None;
        for actor in ACTORS {
            let opened = caught(|| open(disk.clone(), self.secrecy.options(actor)).map_err(|error| error.to_string()))?;
            let harm = harm.get_or_insert(Impact { opening: opened.recovered.outcome, gone: 0, older: 0 });
            caught(|| self.read_everything(&opened, hits, harm))?;
            disk.end_process();
        }
        harm.filter(|harm| harm.opening != OpenOutcome::New).ok_or_else(|| "taken for a new directory".into())
    }

    fn read_everything(
        &self,
        opened: &Opened<SimDisk>,
        hits: &[CorruptRange],
        harm: &mut Impact,
    ) -> Result<(), String> {
        let found = read(opened)?;
        let mut states: BTreeMap<(PartitionId, &Key), Vec<(&Object, RecordLocation)>> = BTreeMap::new();
        for (record, place) in &self.records {
            let Body::Object { key, object, .. } = &record.body else { continue };
            states.entry((record.partition, key)).or_default().push((object, *place));
        }
        for ((partition, key), states) in states {
            let right = self.full.partitions[&partition].objects.get(key);
            let read = found.get(&(partition, key.clone()));
            if read == right {
                continue;
            }
            let own = states.last().is_some_and(|(_, place)| hits.iter().any(|hit| hit.concerns(*place)));
            match read {
                _ if !own => return Err(format!("{key} of {partition:?} was not hit, and is {read:?}")),
                None => harm.gone += 1,
                Some(read) if states.iter().any(|(state, _)| *state == read) => harm.older += 1,
                Some(read) => return Err(format!("{key} was never {read:?}")),
            }
        }
        Ok(())
    }
}

impl CorruptRange {
    /// Is a byte of this record among them, or of the header of its segment?
    fn concerns(&self, place: RecordLocation) -> bool {
        let frame = place.offset as usize..(place.offset + place.length) as usize;
        let overlaps = |other: Range<usize>| self.bytes.start < other.end && other.start < self.bytes.end;
        self.file == format!("segment-{:08x}.log", place.segment) && (overlaps(0..HEADER_BYTES) || overlaps(frame))
    }
}

/// Everything that a store gives out.
fn read(opened: &Opened<SimDisk>) -> Result<BTreeMap<(PartitionId, Key), Object>, String> {
    let mut found = BTreeMap::new();
    for (partition, table) in &opened.recovered.tables {
        for (_, place) in table.index.from(0) {
            let Ok(record) = opened.reader.read(place) else { continue };
            let Body::Object { key, object, .. } = record.body else { return Err("a slot holds no object".into()) };
            if record.partition != *partition {
                return Err(format!("{key} lies in another partition"));
            }
            found.insert((*partition, key), object);
        }
    }
    Ok(found)
}
