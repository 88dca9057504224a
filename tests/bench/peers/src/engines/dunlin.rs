//! Dunlin's storage engine, driven as a shard and the storage thread drive it.

use crate::data::{Values, key_of};
use crate::engine::{Committer, Durable, Engine};
use dunlin::base::{HybridTime, Key};
use dunlin::causal::{Actor, Content, Dot, DotSet, Object, Version, entry_hash, WriteMode};
use dunlin::ring::{PartitionId, Partitioning};
use dunlin::runtime::storage::disk::RealDisk;
use dunlin::runtime::storage::log_jobs::LogJobs;
use dunlin::store::{
    InitialState, Body, CodecOptions, DEFAULT_SEGMENT_BYTES, Durability, Log, OpenOptions, PartitionTable, RecordLocation, PreviousEntry,
    Reader, Record, Sequence, open,
};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

/// The driver side, which holds the state that a shard owns.
pub struct Dunlin {
    partitioning: Partitioning,
    tables: BTreeMap<PartitionId, PartitionTable>,
    reader: Reader<RealDisk>,
    actor: Actor,
    /// The highest dot counter allocated in each partition.
    allocated: HashMap<PartitionId, u64>,
    /// Appends in flight, oldest first.
    appends: VecDeque<Record>,
    /// For each key with appends in flight: its current index entry, its newest dot and the number of appends.
    pending: HashMap<Key, (PreviousEntry, Dot, usize)>,
}

impl Dunlin {
    /// Looks up the current record of a key through the index, as a shard does.
    fn find(&self, key: &Key) -> Option<(RecordLocation, Record)> {
        let table = self.tables.get(&self.partitioning.of(key))?;
        for location in table.index.candidates(key.hash64()) {
            let cached = self.reader.read_cached(location).expect("cannot read the record");
            let record = cached.unwrap_or_else(|| self.reader.read(location).expect("cannot read the record"));
            if record.body.slot_key() == Some(key) {
                return Some((location, record));
            }
        }
        None
    }

    /// Returns the current index entry of a key.
    fn entry_of(&self, key: &Key) -> PreviousEntry {
        match self.find(key) {
            Some((location, Record { body: Body::Object { object, .. }, .. })) => {
                PreviousEntry { location: Some(location), entry_hash: entry_hash(key, &object.versions) }
            }
            _ => PreviousEntry::default(),
        }
    }

    /// Returns whether the index entry of `key` points to the given location.
    pub fn is_current(&self, partition: PartitionId, key: &Key, location: RecordLocation) -> bool {
        self.tables.get(&partition).is_some_and(|table| table.index.holds(key.hash64(), location))
    }

    /// Updates the index after compaction has moved a record.
    pub fn relocate(&mut self, partition: PartitionId, key: &Key, from: RecordLocation, to: RecordLocation) {
        if let Some(table) = self.tables.get_mut(&partition) {
            table.relocate(key, from, to);
        }
        let location = self.pending.get_mut(key).and_then(|(slot, ..)| slot.location.as_mut());
        if let Some(location) = location.filter(|location| location.is_same_record(&from)) {
            *location = to;
        }
    }
}

/// Returns the options that `dunlin serve` uses, with the given durability.
pub fn options(durable: Durable) -> OpenOptions {
    OpenOptions {
        fresh_actor: Actor(u64::from(std::process::id()) << 32 | 0xd0_7a11),
        segment_bytes: DEFAULT_SEGMENT_BYTES,
        durability: if durable == Durable::EachCommit { Durability::Fsync } else { Durability::Os },
        boot: 1,
        initial_state: InitialState::Complete,
        codec: CodecOptions::default(),
    }
}

impl Engine for Dunlin {
    type Committer = LogCommitter;

    fn open(directory: &Path, durable: Durable, _values: &Values) -> (Self, LogCommitter) {
        let disk = Arc::new(RealDisk::open(directory).expect("cannot open the directory"));
        let store = open(disk, options(durable)).expect("cannot open the store");
        let allocated = store.recovered.tables.iter().map(|(partition, table)| (*partition, table.allocated)).collect();
        let engine = Dunlin {
            partitioning: Partitioning::default(),
            tables: store.recovered.tables,
            reader: store.reader,
            actor: store.recovered.actor,
            allocated,
            appends: VecDeque::new(),
            pending: HashMap::new(),
        };
        let jobs = LogJobs::start().expect("cannot start the log's background thread");
        (engine, LogCommitter { log: store.log, jobs })
    }

    fn prepare(&mut self, number: u64, values: &Values) -> Record {
        let key = Key::new(key_of(number).to_vec()).expect("a 16-byte key is valid");
        let partition = self.partitioning.of(&key);
        let allocated = self.allocated.entry(partition).or_default();
        *allocated += 1;
        let dot = Dot { actor: self.actor, counter: *allocated };
        match self.pending.get_mut(&key) {
            Some((_, newest, appended)) => (*newest, *appended) = (dot, *appended + 1),
            None => {
                let slot = self.entry_of(&key);
                self.pending.insert(key.clone(), (slot, dot, 1));
            }
        }
        let content = Content {
            value: values.of(number).into(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime(number << 16),
            expires_at: None,
            mode: WriteMode::WithContext, chunks: None };
        let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
        let body = Body::Object { key, object, dots: DotSet::from(dot), allocated: Some(dot.counter) };
        let record = Record { partition, body };
        self.appends.push_back(record.clone());
        record
    }

    fn publish(&mut self, (location, _): (RecordLocation, Sequence)) {
        let record = self.appends.pop_front().expect("commits complete in append order");
        let key = record.body.slot_key().expect("every appended record has a key");
        let before = self.pending.get(key).map(|(slot, ..)| slot.clone()).unwrap_or_default();
        let now = self.tables.entry(record.partition).or_default().apply(&record, location, &before);
        let pending = self.pending.get_mut(key).expect("a key stays pending until its last append completes");
        (pending.0, pending.2) = (now, pending.2 - 1);
        if pending.2 == 0 {
            self.pending.remove(key);
        }
    }

    fn reader<'a>(&'a self, values: &'a Values) -> impl FnMut(u64) -> bool + 'a {
        |number| {
            let key = Key::new(key_of(number).to_vec()).expect("a 16-byte key is valid");
            match self.find(&key) {
                Some((_, Record { body: Body::Object { object, .. }, .. })) => {
                    object.versions.first().is_some_and(|version| values.fits(number, &version.content.value))
                }
                _ => false,
            }
        }
    }

    fn trim(&mut self) {
        self.tables.values_mut().for_each(|table| table.forget_recent(0));
    }
}

/// The committer side, which corresponds to the storage thread.
pub struct LogCommitter {
    log: Log<RealDisk>,
    /// Creates and seals segments in the background.
    jobs: LogJobs,
}

impl LogCommitter {
    /// Returns the log, for maintenance between batches.
    pub fn log(&mut self) -> &mut Log<RealDisk> {
        &mut self.log
    }
}

impl Committer for LogCommitter {
    type Put = Record;
    type Done = (RecordLocation, Sequence);

    fn commit(&mut self, batch: Vec<Record>) -> Vec<(RecordLocation, Sequence)> {
        while self.jobs.is_running() && self.log.is_behind() {
            self.jobs.wait(&mut self.log).expect("cannot seal a segment");
            self.jobs.poll(&mut self.log).expect("cannot seal a segment");
        }
        let locations = self.log.append(&batch).expect("cannot append to the log");
        self.jobs.poll(&mut self.log).expect("cannot create or seal a segment");
        locations
    }

    fn close(mut self) {
        self.jobs.wait(&mut self.log).expect("cannot create or seal a segment");
        self.log.close().expect("cannot close the log");
    }
}
