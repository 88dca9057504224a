//! A reference model of the store built on plain maps, and builders for test records.

use crate::SimDisk;
use dunlin_model::base::{HybridTime, Key, NodeId};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Object, Version, WriteMode};
use dunlin_model::ring::PartitionId;
use dunlin_store::{
    Body, CodecOptions, Encryption, HintBody, OpenOptions, Opened, PartitionTable, Record, RecordLocation, Recovered,
    RecoveredHint, ResidualContext, SecretKey, Sequence,
};
use std::collections::{BTreeMap, BTreeSet};

/// The actor of the standard workload.
pub const ACTOR: u64 = 7;

/// Returns the options for crash tests. Segments are small so that they roll over often.
pub fn options(actor: u64) -> OpenOptions {
    OpenOptions::new(Actor(actor), 4096)
}

/// Adds encryption to `options`, with the current master key first and `fresh` as the new data key. Encryption stays
/// off if `masters` is empty.
pub fn encrypted(options: OpenOptions, masters: &[u8], fresh: u8) -> OpenOptions {
    let key = |byte: u8| SecretKey::new([byte; 32]);
    let encryption = (!masters.is_empty())
        .then(|| Encryption { master_keys: masters.iter().copied().map(key).collect(), fresh_data_key: key(fresh) });
    OpenOptions { codec: CodecOptions { encryption, ..options.codec }, ..options }
}

/// Builds a dot.
pub fn dot(actor: u64, counter: u64) -> Dot {
    Dot { actor: Actor(actor), counter }
}

fn content(dot: Dot, bytes: usize) -> Content {
    let mut value = format!("{dot}:").into_bytes();
    value.resize(value.len() + bytes, dot.counter as u8);
    Content {
        value: value.into(),
        content_type: "text/plain".into(),
        metadata: vec![],
        written_at: HybridTime(1),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    }
}

/// Builds a put without a residual context. It advances the local counter if the dot belongs to [`ACTOR`].
pub fn put(partition: u32, key: &str, dot: Dot, bytes: usize) -> Record {
    let versions = [Version { dot, content: content(dot, bytes).into() }].into();
    let object = Object { versions, residual: DotSet::EMPTY };
    let key = Key::new(key).unwrap();
    Record { partition: PartitionId(partition), body: Body::Object { key, object, dots: dot.into() } }
}

/// Builds a put with a residual context.
pub fn put_with_residual(partition: u32, key: &str, dot: Dot, residual: impl IntoIterator<Item = Dot>) -> Record {
    let mut record = put(partition, key, dot, 20);
    if let Body::Object { object, .. } = &mut record.body {
        object.residual = residual.into_iter().collect();
    }
    record
}

/// Builds a tombstone with a residual context.
pub fn delete_with_residual(partition: u32, key: &str, own: Dot, residual: Dot) -> Record {
    let mut record = delete(partition, key, own);
    if let Body::Object { object, .. } = &mut record.body {
        object.residual = residual.into();
    }
    record
}

/// Builds a put whose dot `actor` allocated locally.
pub fn put_by(actor: u64, partition: u32, key: &str, counter: u64, bytes: usize) -> Record {
    put(partition, key, dot(actor, counter), bytes)
}

/// Builds a tombstone whose dot `actor` allocated locally.
pub fn delete_by(actor: u64, partition: u32, key: &str, counter: u64) -> Record {
    delete(partition, key, dot(actor, counter))
}

/// Builds a tombstone with a locally allocated dot.
pub fn delete(partition: u32, key: &str, dot: Dot) -> Record {
    let key = Key::new(key).unwrap();
    let body = Body::Object { key, object: Object::default(), dots: dot.into() };
    Record { partition: PartitionId(partition), body }
}

/// Builds a hint for `targets`.
pub fn hint(partition: u32, key: &str, dot: Dot, targets: &[u64]) -> Record {
    let state = Filled { versions: [Version { dot, content: content(dot, 80).into() }].into(), context: dot.into() };
    let body = HintBody {
        targets: targets.iter().copied().map(NodeId).collect(),
        key: Key::new(key).unwrap(),
        state,
        dots: dot.into(),
    };
    Record { partition: PartitionId(partition), body: Body::Hint(body) }
}

/// Builds a record from its body.
pub fn plain(partition: u32, body: Body) -> Record {
    Record { partition: PartitionId(partition), body }
}

/// Returns the standard workload: batches of different sizes with objects, hints and clock updates, spanning several
/// segments.
pub fn workload() -> Vec<Vec<Record>> {
    let mut next = [0u64; 3];
    let mut allocate = |partition: u32| {
        next[partition as usize] += 1;
        dot(ACTOR, next[partition as usize])
    };
    let mut batches: Vec<Vec<Record>> = Vec::new();
    for n in 0..14u32 {
        let partition = n % 2;
        let mut batch = vec![put(partition, &format!("key-{}", n % 5), allocate(partition), 90 * n as usize)];
        match n {
            2 => batch.push(hint(2, "held", allocate(2), &[1, 2])),
            3 => batch.extend([
                delete_with_residual(0, "seen", allocate(0), dot(99, 3)),
                delete_with_residual(1, "unseen", allocate(1), dot(66, 2)),
                plain(0, Body::Join { dots: (1..4).map(|c| dot(99, c)).collect() }),
            ]),
            5 => batch.push(plain(2, Body::HintDone { hint: Sequence(4), target: NodeId(1) })),
            4 => batch.push(put_with_residual(0, "ahead", allocate(0), [dot(88, 5), dot(99, 1)])),
            6 => batch.push(delete(0, "key-0", allocate(0))),
            8 => batch.extend([put(1, "key-1", dot(55, 1), 3000), put(1, "key-3", dot(55, 2), 700)]),
            9 => batch.push(plain(2, Body::HintDone { hint: Sequence(4), target: NodeId(2) })),
            10 => batch.push(hint(2, "held too", allocate(2), &[3])),
            11 => {
                let aborted = allocate(1);
                batch.push(plain(1, Body::Abort { dots: aborted.into() }));
            }
            _ => {}
        }
        batches.push(batch);
    }
    batches
}

/// The logical state of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Partition {
    /// The dots of all applied writes.
    pub clock: BTreeSet<Dot>,
    /// The keys that have a live version or a residual context.
    pub objects: BTreeMap<Key, Object>,
    /// Whether the partition is incomplete.
    pub bootstrapping: bool,
}

/// The logical state of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Model {
    /// The partitions that have at least one record.
    pub partitions: BTreeMap<PartitionId, Partition>,
    /// The remaining targets of each pending hint, by sequence number.
    pub hints: BTreeMap<u64, BTreeSet<NodeId>>,
    /// Whether partitions without a record are incomplete.
    pub bootstrapping_by_default: bool,
}

impl Model {
    /// Returns the state after `records`, numbered from 1.
    pub fn of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Model {
        let mut model = Model::default();
        for (at, record) in records.into_iter().enumerate() {
            model.play(at as u64 + 1, record);
        }
        model
    }

    /// Applies one record.
    pub fn play(&mut self, sequence: u64, record: &Record) {
        let initial = Partition { bootstrapping: self.bootstrapping_by_default, ..Partition::default() };
        let partition = self.partitions.entry(record.partition).or_insert(initial);
        match &record.body {
            Body::Object { key, object, dots } => {
                partition.clock.extend(dots.dots());
                partition.objects.insert(key.clone(), object.clone());
            }
            Body::Join { dots } | Body::Abort { dots } => partition.clock.extend(dots.dots()),

            Body::Hint(hint) => {
                self.hints.insert(sequence, hint.targets.iter().copied().collect());
            }
            Body::HintDone { hint, target } => {
                self.hints.entry(hint.0).and_modify(|targets| {
                    targets.remove(target);
                });
                self.hints.retain(|_, targets| !targets.is_empty());
            }
            Body::Complete => partition.bootstrapping = false,
            Body::Reset { .. } | Body::Vote(_) => {}
            Body::Drop => {
                partition.objects.clear();
                partition.clock = Default::default();
                partition.bootstrapping = true;
            }
        }
        let Partition { objects, clock, .. } = partition;
        objects
            .retain(|_, object| !object.versions.is_empty() || object.residual.dots().any(|dot| !clock.contains(&dot)));
    }

    /// Returns the state after a clock reset: each clock holds exactly the dots of its live versions (clock-reset
    /// rule).
    pub fn reset(mut self) -> Model {
        self.bootstrapping_by_default = true;
        for partition in self.partitions.values_mut() {
            partition.objects.retain(|_, object| !object.versions.is_empty());
            let live = partition.objects.values().flat_map(|object| object.versions.iter().map(|version| version.dot));
            partition.clock = live.collect();
            partition.bootstrapping = true;
        }
        self
    }

    /// Reads the state of an open store, fetching every object through the index. Panics if a record is unreadable.
    pub fn read(store: &Opened<SimDisk>) -> Model {
        let (model, unreadable) = Model::read_lossy(store);
        assert_eq!(unreadable, []);
        model
    }

    /// Like [`Model::read`], but returns the locations of unreadable objects instead of panicking.
    pub fn read_lossy(store: &Opened<SimDisk>) -> (Model, Vec<RecordLocation>) {
        let mut model = Model::default();
        let mut unreadable = Vec::new();
        model.bootstrapping_by_default = !store.recovered.complete_by_default;
        for (id, table) in &store.recovered.tables {
            let partition = model.partitions.entry(*id).or_default();
            partition.clock = table.clock.dots().collect();
            partition.bootstrapping = !table.complete;
            let mut hash = 0;
            let mut corrupt = 0;
            for (_, location) in table.index.from(0) {
                let Ok(record) = store.reader.read(location) else {
                    unreadable.push(location);
                    corrupt += 1;
                    continue;
                };
                let Body::Object { key, object, .. } = record.body else { panic!("the index points to {record:?}") };
                hash ^= dunlin_model::causal::entry_hash(&key, &object.versions);
                assert_eq!(record.partition, *id);
                let missing = object.residual.difference(&table.clock);
                let residual = table.residuals.get(&key);
                assert!(
                    residual.is_none_or(|residual| residual.dots.is_subset(&object.residual)),
                    "the residual context of {key} has dots that its record lacks"
                );
                let residual = residual.map(|residual| residual.dots.difference(&table.clock));
                assert_eq!(
                    residual,
                    Some(missing).filter(|missing| !missing.is_empty()),
                    "wrong residual context for {key}"
                );
                assert_eq!(partition.objects.insert(key, object), None, "a key has two index entries");
            }
            assert!(corrupt > 0 || hash == table.hash, "wrong partition hash");
        }
        for (sequence, hint) in &store.recovered.hints {
            let record = store.reader.read(hint.location).unwrap();
            assert!(matches!(record.body, Body::Hint(body) if body.key == hint.key && body.dots == hint.dots));
            model.hints.insert(sequence.0, hint.targets.iter().copied().collect());
        }
        (model, unreadable)
    }
}

/// A table's state without the recent dots, which depend on the records that recovery scanned.
type DurableState<'a> = (BTreeSet<Dot>, bool, u64, Vec<(u64, RecordLocation)>, &'a BTreeMap<Key, ResidualContext>);

fn durable_state(table: &PartitionTable) -> DurableState<'_> {
    let PartitionTable { clock, complete, hash, index, residuals, .. } = table;
    (clock.dots().collect(), *complete, *hash, index.from(0).collect(), residuals)
}

/// Asserts that two recoveries produced the same tables and hints.
pub fn assert_same(first: &Recovered, second: &Recovered, what: &str) {
    let tables = |recovered: &Recovered| -> BTreeMap<PartitionId, String> {
        recovered.tables.iter().map(|(id, table)| (*id, format!("{:?}", durable_state(table)))).collect()
    };
    assert_eq!(tables(first), tables(second), "{what}");
    let hints = |recovered: &Recovered| -> BTreeMap<Sequence, RecoveredHint> { recovered.hints.clone() };
    assert_eq!(hints(first), hints(second), "{what}");
}
