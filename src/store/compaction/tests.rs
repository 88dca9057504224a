use super::output::MAX_SYNC_BYTES;
use super::{Compaction, CompactionError, CompactionOptions, Progress, RecordRef};
use crate::format::names::{key_file_name, segment_name, unfinished_name};
use crate::{
    Body, CodecOptions, Compression, Disk, DiskErrorKind, FaultyDisk, HintBody, InspectDepth, MemoryFile, OpenOptions,
    OpenOutcome, Opened, Record, RecordOwner, Relocation, Sequence, inspect, open,
};
use dunlin_model::base::{HybridTime, Key, NodeId, PartitionKey};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Object, Version, WriteMode};
use dunlin_model::ring::PartitionId;
use std::sync::Arc;

/// Options under which every segment qualifies for compaction.
const ALL: CompactionOptions = CompactionOptions { seed: 1, lowest_live_fraction: 2.0 };

fn options(actor: u64) -> OpenOptions {
    OpenOptions::new(Actor(actor), 4096)
}

fn dot(counter: u64) -> Dot {
    Dot { actor: Actor(7), counter }
}

fn version(counter: u64) -> Version {
    let content = Content {
        value: vec![counter as u8; 300].into(),
        content_type: String::new(),
        metadata: vec![],
        written_at: HybridTime(0),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    Version { dot: dot(counter), content: content.into() }
}

fn put(key: &str, counter: u64) -> Record {
    let object = Object { versions: [version(counter)].into(), residual: DotSet::EMPTY };
    let (key, dots) = (Key::new(key).unwrap(), dot(counter).into());
    Record { partition: PartitionId(0), body: Body::Object { key, object, dots } }
}

fn hint(counter: u64) -> Record {
    let body = HintBody {
        targets: vec![NodeId(1)],
        key: Key::new("held").unwrap(),
        state: Filled { versions: [version(counter)].into(), context: dot(counter).into() },
        dots: dot(counter).into(),
    };
    Record { partition: PartitionId(0), body: Body::Hint(body) }
}

/// Builds a store from `records`, sealing each finished segment.
fn store(records: &[Record]) -> (Arc<FaultyDisk>, Opened<FaultyDisk>) {
    let disk = Arc::new(FaultyDisk::default());
    let mut store = open(disk.clone(), options(7)).unwrap();
    for record in records {
        store.log.append(std::slice::from_ref(record)).unwrap();
        store.log.run_jobs().unwrap();
    }
    (disk, store)
}

fn copied(
    store: &mut Opened<FaultyDisk>,
    is_current: &mut dyn FnMut(&[RecordRef]) -> Vec<bool>,
) -> Compaction<FaultyDisk> {
    let mut compaction = store.log.begin_compaction(ALL);
    while compaction.step(1000, is_current).unwrap() == Progress::More {}
    compaction
}

fn moves(compaction: &mut Compaction<FaultyDisk>) -> Vec<Relocation> {
    let mut all = Vec::new();
    while let Some(moved) = compaction.relocations().unwrap() {
        all.extend(moved);
    }
    all
}

#[test]
fn unchecked_records_are_kept_and_every_relocation_is_reported() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (_, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    let moved = moves(&mut compaction);
    assert!(moved.len() > 5 && moved.is_sorted_by_key(|moved| moved.owner.clone()));
    for Relocation { owner, from, to, .. } in &moved {
        let record = store.reader.read(*from).unwrap();
        assert_eq!(store.reader.read(*to).unwrap(), record);
        assert_eq!(record.body.slot_key().cloned().map(RecordOwner::Key).as_ref(), Some(owner));
    }
    store.log.retire(&compaction).unwrap();
    assert!(
        moved.iter().all(|moved| store.reader.read(moved.from).is_ok()),
        "retired files must stay readable for reads in flight"
    );
    drop(compaction);
    store.log.begin_compaction(ALL);
    assert!(moved.iter().all(|moved| store.reader.read(moved.from).is_err() && store.reader.read(moved.to).is_ok()));
}

/// Builds a store whose sealed segments have been compacted and retired.
fn retired() -> (Arc<FaultyDisk>, Opened<FaultyDisk>) {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, mut store) = store(&records);
    let compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    store.log.retire(&compaction).unwrap();
    (disk, store)
}

#[test]
fn take_retired_returns_the_last_handle_of_each_file() {
    let (disk, mut store) = retired();
    let files = disk.list().unwrap().len();
    let mut next = store.log.begin_compaction(ALL);
    let taken = next.take_retired();
    assert!(taken.len() >= 2);
    assert_eq!(files - disk.list().unwrap().len(), taken.len());
    assert!(taken.iter().all(|file| file.handles() == 1));
}

#[test]
fn first_step_closes_retired_files_that_were_not_taken() {
    let (disk, mut store) = retired();
    let file = disk.open(&segment_name(1)).unwrap();
    let mut next = store.log.begin_compaction(ALL);
    assert_eq!(file.handles(), 2);
    next.step(1000, &mut |_| Vec::new()).unwrap();
    assert_eq!(file.handles(), 1);
}

#[test]
fn copies_use_the_current_compression_unless_they_would_grow() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, store) = store(&records);
    store.log.close().unwrap();
    let bytes =
        |disk: &Arc<FaultyDisk>| inspect(disk, InspectDepth::Frames).unwrap().sealed.iter().map(|s| s.bytes).sum();
    let mut lengths: Vec<u64> = vec![bytes(&disk)];
    for (session, compression) in [(8, Compression::Lz4), (9, Compression::Lz4), (10, Compression::None)] {
        let codec = CodecOptions { versions: Default::default(), compression: Arc::new(compression), encryption: None };
        let mut store = open(disk.clone(), OpenOptions { codec, segment_bytes: 1 << 20, ..options(session) }).unwrap();
        let compaction = copied(&mut store, &mut |_| Vec::new());
        store.log.install(&compaction).unwrap();
        store.log.retire(&compaction).unwrap();
        store.log.close().unwrap();
        lengths.push(bytes(&disk));
        let store = open(disk.clone(), options(20 + session)).unwrap();
        for record in &records {
            let key = record.body.slot_key().unwrap();
            let location = store.recovered.tables[&PartitionId(0)].index.candidates(key.hash64()).next().unwrap();
            assert_eq!(store.reader.read(location).unwrap(), *record);
        }
    }
    let [plain, short, same, again] = lengths[..] else { panic!("expected four lengths") };
    assert!(short * 2 < plain && same == short && again == short, "{lengths:?}");
}

#[test]
fn hint_is_dropped_once_the_checkpoint_has_it_delivered() {
    let mut records = vec![hint(1), hint(2), put("a", 3)];
    let done = Body::HintDone { hint: Sequence(1), target: NodeId(1) };
    records.push(Record { partition: PartitionId(0), body: done });
    records.extend((4..30).map(|counter| put("b", counter)));
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |to_check| vec![false; to_check.len()]);
    store.log.install(&compaction).unwrap();
    let owners: Vec<RecordOwner> = moves(&mut compaction).into_iter().map(|moved| moved.owner).collect();
    assert_eq!(owners, [RecordOwner::Hint(Sequence(2))]);
    store.log.retire(&compaction).unwrap();
    store.log.close().unwrap();
    let recovered = open(disk, options(8)).unwrap().recovered;
    assert_eq!(recovered.outcome, OpenOutcome::SameActor);
    assert_eq!(recovered.hints.keys().copied().collect::<Vec<_>>(), [Sequence(2)]);
}

#[test]
fn inputs_are_not_retired_before_the_output_is_installed() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, mut store) = store(&records);
    let sealed = |disk: &Arc<FaultyDisk>| inspect(disk, InspectDepth::Frames).unwrap().sealed;
    let before = sealed(&disk);
    let compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.retire(&compaction).unwrap();
    assert_eq!(sealed(&disk), before);
    let output = unfinished_name(compaction.output_segment());
    store.log.abandon(compaction, CompactionError::Full).unwrap();
    assert_eq!(sealed(&disk), before);
    assert!(!disk.list().unwrap().contains(&output));
}

/// Runs a compaction until the first sync of its output fails with `Full`.
fn refused(disk: &FaultyDisk, store: &mut Opened<FaultyDisk>) -> Compaction<FaultyDisk> {
    let mut compaction = store.log.begin_compaction(ALL);
    let mut error = Some(DiskErrorKind::Full);
    disk.intercept(move |operation, _| error.take_if(|_| operation == "sync"));
    let step = || compaction.step(1000, &mut |_| Vec::new());
    assert_eq!(std::iter::repeat_with(step).find(|step| *step != Ok(Progress::More)), Some(Err(CompactionError::Full)));
    compaction
}

#[test]
fn failed_compaction_cannot_be_resumed() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    // With small segments a sync in the middle of the output fails. With large ones the final sync fails.
    for segment_bytes in [4096, 1 << 20] {
        let (disk, store) = store(&records);
        store.log.close().unwrap();
        let mut store = open(disk.clone(), OpenOptions { segment_bytes, ..options(8) }).unwrap();
        let before = inspect(&disk, InspectDepth::Frames).unwrap().sealed;
        let mut compaction = refused(&disk, &mut store);
        let again = compaction.step(1000, &mut |_| Vec::new());
        store.log.install(&compaction).unwrap();
        store.log.retire(&compaction).unwrap();
        assert_eq!(inspect(&disk, InspectDepth::Frames).unwrap().sealed, before);
        assert_eq!(again, Err(CompactionError::Full));
    }
}

#[test]
fn inputs_are_not_retired_if_listing_relocations_fails() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    disk.remove(&key_file_name(compaction.output_segment())).unwrap();
    assert!(compaction.relocations().is_err());
    store.log.retire(&compaction).unwrap();
    assert!(store.log.begin_compaction(ALL).take_retired().is_empty());
}

#[test]
fn large_output_is_synced_incrementally() {
    let disk = Arc::new(FaultyDisk::default());
    let mut store = open(disk.clone(), OpenOptions { segment_bytes: 8 * MAX_SYNC_BYTES, ..options(7) }).unwrap();
    let records: Vec<Record> = (1..=30_000).map(|counter| put(&format!("key {counter:05}"), counter)).collect();
    for batch in records.chunks(100) {
        store.log.append(batch).unwrap();
        store.log.run_jobs().unwrap();
    }
    let compaction = refused(&disk, &mut store);
    let written = disk.inner().contents()[&unfinished_name(compaction.output_segment())].len() as u32;
    assert_eq!(written / MAX_SYNC_BYTES, 1, "{written} bytes before the first sync");
    let handles = compaction.open_output_files();
    store.log.abandon(compaction, CompactionError::Full).unwrap();
    assert_eq!(
        handles.iter().map(MemoryFile::handles).collect::<Vec<_>>(),
        [1],
        "the caller must hold the last handle"
    );
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    let moved = moves(&mut compaction);
    assert!(moved.iter().any(|moved| moved.to.offset > 3 * MAX_SYNC_BYTES));
    assert!(moved.iter().all(|moved| store.reader.read(moved.to).unwrap() == store.reader.read(moved.from).unwrap()));
}

#[test]
fn no_output_is_written_if_nothing_is_current() {
    let records: Vec<Record> = (1..40).map(|counter| put("same", counter)).collect();
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |to_check| vec![false; to_check.len()]);
    store.log.install(&compaction).unwrap();
    assert_eq!(moves(&mut compaction), []);
    let segments = inspect(&disk, InspectDepth::Frames).unwrap().sealed.len();
    assert!(segments > 1);
    store.log.retire(&compaction).unwrap();
    assert_eq!(inspect(&disk, InspectDepth::Frames).unwrap().sealed, []);
    store.log.close().unwrap();
    let recovered = open(disk, options(8)).unwrap().recovered;
    assert_eq!((recovered.outcome, recovered.tables[&PartitionId(0)].index.len()), (OpenOutcome::SameActor, 1));
}

#[test]
fn step_uses_its_whole_budget_when_dropping_records() {
    const RECORDS: u64 = 3000;
    let large_segments = OpenOptions { segment_bytes: 1 << 18, ..options(7) };
    let mut store = open(Arc::new(FaultyDisk::default()), large_segments).unwrap();
    for counter in 1..=RECORDS {
        store.log.append(&[put("often", counter)]).unwrap();
        store.log.run_jobs().unwrap();
    }
    let mut compaction = store.log.begin_compaction(ALL);
    let (mut checked, mut steps) = (0, 0);
    let mut is_current = |records: &[RecordRef]| {
        checked += records.len();
        vec![false; records.len()]
    };
    while compaction.step(1 << 20, &mut is_current).unwrap() == Progress::More {
        steps += usize::from(compaction.is_copying());
    }
    assert!(checked > 2000, "{checked}");
    assert!(steps <= 2, "dropping 1 MiB took {steps} steps of 1 MiB");
}

#[test]
fn keys_that_differ_only_in_their_partition_key_survive_compaction_and_recovery() {
    let placed = Key::from_parts(b"a/b", PartitionKey::new(1, 10)).unwrap();
    let object = Object { versions: [version(1)].into(), residual: DotSet::EMPTY };
    let body = Body::Object { key: placed, object, dots: dot(1).into() };
    let mut records = vec![Record { partition: PartitionId(0), body }, put("a/b", 2)];
    records.extend((3..40).map(|counter| put("overwritten", counter)));
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    assert!(moves(&mut compaction).len() >= 2);
    store.log.retire(&compaction).unwrap();
    drop((compaction, store));
    let reopened = open(disk, options(8)).unwrap();
    let index = &reopened.recovered.tables[&PartitionId(0)].index;
    for record in &records[..2] {
        let found = index.candidates(record.body.key().unwrap().hash64());
        assert_eq!(Vec::from_iter(found.map(|at| reopened.reader.read(at).unwrap())), std::slice::from_ref(record));
    }
}
