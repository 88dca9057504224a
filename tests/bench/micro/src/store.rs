//! Benchmarks of the log, the index and the partition table. They use real files but never fsync, so the speed of the
//! disk does not matter.

use super::samples::{actor, key, object, record};
use super::{Case, Operation, operation};
use dunlin::base::Key;
use dunlin::causal::{Dot, DotSet};
use dunlin::ring::PartitionId;
use dunlin::runtime::storage::disk::RealDisk;
use dunlin::store::{
    Body, DEFAULT_SEGMENT_BYTES, Durability, Index, OpenOptions, Opened, PartitionTable, PreviousEntry, Record,
    RecordLocation, open,
};
use std::hint::black_box;
use std::sync::Arc;
use tempfile::TempDir;

/// The cases of this group.
pub const CASES: &[Case] = &[
    case("append 1 record", 200, || append(1)),
    case("append 64 records", 50, || append(64)),
    case("read a cached record", 1000, read),
    case("index of 10,000: candidates of a key", 1000, candidates),
    case("index of 10,000: candidates of an absent key", 1000, candidates_of_absent),
    case("index of 10,000: replace a location", 1000, replace),
    case("table: publish an overwrite", 2000, publish),
];

/// Number of keys in the index.
const KEYS: u64 = 10_000;

/// Number of keys that the partition table benchmark overwrites in turn.
const BUSY_KEYS: u64 = 64;

const fn case(name: &'static str, rounds: u32, prepare: fn() -> Operation) -> Case {
    Case { group: "store", name, rounds, prepare }
}

/// Opens a store with the settings of `dunlin serve`, but without fsync.
fn store() -> (TempDir, Opened<RealDisk>) {
    let directory = tempfile::tempdir().expect("cannot create a temporary directory");
    let options = OpenOptions { durability: Durability::Os, ..OpenOptions::new(actor(0), DEFAULT_SEGMENT_BYTES) };
    let disk = RealDisk::open(directory.path()).expect("cannot open the directory");
    (directory, open(Arc::new(disk), options).expect("cannot open the store"))
}

fn append(records: u64) -> Operation {
    let (directory, mut store) = store();
    let batch: Vec<Record> = (0..records).map(|number| record(number, 1 + number)).collect();
    store.log.append(&batch).expect("cannot append to the log");
    operation(move || {
        // Capture the directory so that it lives as long as the operation.
        black_box(&directory);
        store.log.append(black_box(&batch)).expect("cannot append to the log")
    })
}

fn read() -> Operation {
    let (directory, mut store) = store();
    let batch: Vec<Record> = (0..64).map(|number| record(number, 1 + number)).collect();
    let places = store.log.append(&batch).expect("cannot append to the log");
    let (place, _) = places.last().copied().expect("the log returns one location per record");
    operation(move || {
        black_box((&directory, &store.log));
        let cached = store.reader.read_cached(black_box(place)).expect("cannot read the record");
        cached.expect("a record that was just written is in the page cache")
    })
}

/// Returns a record location for `number`. There are 16 times as many distinct locations as keys.
fn place(number: u64) -> RecordLocation {
    RecordLocation { segment: 1, offset: (number % (16 * KEYS)) as u32 * 256, length: 256 }
}

fn index() -> Index {
    let mut index = Index::default();
    (0..KEYS).for_each(|number| index.insert(key(number).hash64(), place(number)));
    index
}

fn candidates() -> Operation {
    look_up((0..KEYS).map(|number| key(number).hash64()).collect())
}

fn candidates_of_absent() -> Operation {
    look_up((KEYS..2 * KEYS).map(|number| key(number).hash64()).collect())
}

/// Cycles through all hashes, because probe sequences differ in length.
fn look_up(hashes: Vec<u64>) -> Operation {
    let index = index();
    let mut hashes = hashes.into_iter().cycle();
    operation(move || hashes.next().map(|hash| black_box(&index).candidates(hash).count()))
}

fn replace() -> Operation {
    let (mut index, mut number) = (index(), KEYS);
    let hashes: Vec<u64> = (0..KEYS).map(|number| key(number).hash64()).collect();
    let mut hashes = hashes.into_iter().cycle();
    operation(move || {
        let hash = hashes.next().unwrap_or_default();
        index.remove(hash, place(number - KEYS));
        index.insert(hash, place(number));
        number += 1;
    })
}

/// Publishes overwrites of one partition's keys in turn. Records are prebuilt, and only their dots are updated.
fn publish() -> Operation {
    let mut table = PartitionTable::default();
    let keys: Vec<Key> = (0..BUSY_KEYS).map(key).collect();
    let mut slots = vec![PreviousEntry::default(); keys.len()];
    let mut records: Vec<Record> = keys.iter().map(|key| next_record(key, 1)).collect();
    let mut counter = 0;
    let mut once = move || {
        let at = (counter % BUSY_KEYS) as usize;
        counter += 1;
        if let Some((record, slot)) = records.get_mut(at).zip(slots.get_mut(at)) {
            set_dot(record, counter);
            *slot = table.apply(black_box(record), place(counter), slot);
        }
    };
    // Warm up until the map of recent dots is full.
    (0..2048).for_each(|_| once());
    operation(once)
}

fn next_record(key: &Key, counter: u64) -> Record {
    let dot = Dot { actor: actor(0), counter };
    let body =
        Body::Object { key: key.clone(), object: object(dot), dots: DotSet::from(dot), allocated: Some(counter) };
    Record { partition: PartitionId(0), body }
}

fn set_dot(record: &mut Record, counter: u64) {
    let Body::Object { object, dots, allocated, .. } = &mut record.body else { return };
    let dot = Dot { actor: actor(0), counter };
    object.versions.iter_mut().for_each(|version| version.dot = dot);
    (*dots, *allocated) = (DotSet::from(dot), Some(counter));
}
