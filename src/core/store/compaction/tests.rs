use super::output::MAX_SYNC_BYTES;
use super::{Compaction, CompactionError, CompactionOptions, Progress, RecordRef};
use crate::base::{HybridTime, Key, NodeId};
use crate::causal::{Actor, Content, Dot, DotSet, Filled, Object, Version};
use crate::ring::PartitionId;
use crate::store::key_file::key_file_name;
use crate::store::memory::MemoryDisk;
use crate::store::segment::{segment_name, unfinished_name};
use crate::store::{
    Body, CodecOptions, Compression, Durability, HintBody, InitialState, OpenOptions, OpenOutcome, Opened, Record,
    RecordOwner, Relocation, Sequence, inspect, open,
};
use crate::store::{Disk, InspectDepth};
use std::sync::Arc;

/// Whatever is in them, all segments are worth it.
const ALL: CompactionOptions = CompactionOptions { seed: 1, lowest_live_share: 2.0 };

fn options(actor: u64) -> OpenOptions {
    OpenOptions {
        fresh_actor: Actor(actor),
        segment_bytes: 4096,
        durability: Durability::Fsync,
        boot: 1,
        initial_state: InitialState::Complete,
        codec: CodecOptions::default(),
    }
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
    };
    Version { dot: dot(counter), content: content.into() }
}

fn put(key: &str, counter: u64) -> Record {
    let object = Object { versions: [version(counter)].into(), residual: DotSet::EMPTY };
    let (key, dots) = (Key::new(key).unwrap(), dot(counter).into());
    Record { partition: PartitionId(0), body: Body::Object { key, object, dots, allocated: Some(counter) } }
}

fn hint(counter: u64) -> Record {
    let body = HintBody {
        targets: vec![NodeId(1)],
        key: Key::new("held").unwrap(),
        state: Filled { versions: [version(counter)].into(), context: dot(counter).into() },
        dots: dot(counter).into(),
        allocated: Some(counter),
    };
    Record { partition: PartitionId(0), body: Body::Hint(body) }
}

/// A store whose first segments are sealed.
fn store(records: &[Record]) -> (Arc<MemoryDisk>, Opened<MemoryDisk>) {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7)).unwrap();
    for record in records {
        store.log.append(std::slice::from_ref(record)).unwrap();
        store.log.run_jobs().unwrap();
    }
    (disk, store)
}

fn copied(store: &mut Opened<MemoryDisk>, ask: &mut dyn FnMut(&[RecordRef]) -> Vec<bool>) -> Compaction<MemoryDisk> {
    let mut compaction = store.log.begin_compaction(ALL);
    while compaction.step(1000, ask).unwrap() == Progress::More {}
    compaction
}

fn moves(compaction: &mut Compaction<MemoryDisk>) -> Vec<Relocation> {
    let mut all = Vec::new();
    while let Some(moved) = compaction.relocations().unwrap() {
        all.extend(moved);
    }
    all
}

#[test]
fn what_is_not_answered_is_kept_and_every_move_is_told() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (_, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    let moved = moves(&mut compaction);
    assert!(moved.len() > 5 && moved.is_sorted_by_key(|moved| moved.owner.clone()));
    for Relocation { owner: holder, from, to, .. } in &moved {
        let record = store.reader.read(*from).unwrap();
        assert_eq!(store.reader.read(*to).unwrap(), record);
        assert_eq!(record.body.slot_key().cloned().map(RecordOwner::Key).as_ref(), Some(holder));
    }
    store.log.retire(&compaction).unwrap();
    assert!(moved.iter().all(|moved| store.reader.read(moved.from).is_ok()), "files stay for reads under way");
    drop(compaction);
    store.log.begin_compaction(ALL);
    assert!(moved.iter().all(|moved| store.reader.read(moved.from).is_err() && store.reader.read(moved.to).is_ok()));
}

/// A store that has retired its sealed segments.
fn retired() -> (Arc<MemoryDisk>, Opened<MemoryDisk>) {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, mut store) = store(&records);
    let compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    store.log.retire(&compaction).unwrap();
    (disk, store)
}

#[test]
fn whoever_takes_retired_files_is_the_last_to_close_each_of_them() {
    let (disk, mut store) = retired();
    let files = disk.list().unwrap().len();
    let mut next = store.log.begin_compaction(ALL);
    let taken = next.take_retired();
    assert!(taken.len() >= 2);
    assert_eq!(files - disk.list().unwrap().len(), taken.len());
    assert!(taken.iter().all(|file| Arc::strong_count(file) == 1));
}

#[test]
fn retired_files_that_nobody_takes_are_closed_by_the_first_step() {
    let (disk, mut store) = retired();
    let file = Arc::downgrade(&disk.open(&segment_name(1)).unwrap());
    let mut next = store.log.begin_compaction(ALL);
    assert_eq!(file.strong_count(), 1);
    next.step(1000, &mut |_| Vec::new()).unwrap();
    assert_eq!(file.strong_count(), 0);
}

#[test]
fn a_copy_has_the_compression_that_the_rules_give_by_now() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, store) = store(&records);
    store.log.close().unwrap();
    let bytes =
        |disk: &Arc<MemoryDisk>| inspect(disk, InspectDepth::Frames).unwrap().sealed.iter().map(|s| s.bytes).sum();
    let mut lengths: Vec<u64> = vec![bytes(&disk)];
    for (life, compression) in [(8, Compression::Lz4), (9, Compression::Lz4), (10, Compression::None)] {
        let codec = CodecOptions { compression: compression.into(), encryption: None };
        let mut store = open(disk.clone(), OpenOptions { codec, segment_bytes: 1 << 20, ..options(life) }).unwrap();
        let compaction = copied(&mut store, &mut |_| Vec::new());
        store.log.install(&compaction).unwrap();
        store.log.retire(&compaction).unwrap();
        store.log.close().unwrap();
        lengths.push(bytes(&disk));
        let store = open(disk.clone(), options(20 + life)).unwrap();
        for record in &records {
            let key = record.body.slot_key().unwrap();
            let place = store.recovered.tables[&PartitionId(0)].index.candidates(key.hash64()).next().unwrap();
            assert_eq!(store.reader.read(place).unwrap(), *record);
        }
    }
    let [plain, short, same, again] = lengths[..] else { panic!("four lengths") };
    assert!(short * 2 < plain && same == short && again == plain, "{lengths:?}");
}

#[test]
fn a_hint_goes_once_the_checkpoint_has_it_closed() {
    let mut records = vec![hint(1), hint(2), put("a", 3)];
    let done = Body::HintDone { hint: Sequence(1), target: NodeId(1) };
    records.push(Record { partition: PartitionId(0), body: done });
    records.extend((4..30).map(|counter| put("b", counter)));
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |asked| vec![false; asked.len()]);
    store.log.install(&compaction).unwrap();
    let held: Vec<RecordOwner> = moves(&mut compaction).into_iter().map(|moved| moved.owner).collect();
    assert_eq!(held, [RecordOwner::Hint(Sequence(2))]);
    store.log.retire(&compaction).unwrap();
    store.log.close().unwrap();
    let recovered = open(disk, options(8)).unwrap().recovered;
    assert_eq!(recovered.outcome, OpenOutcome::SameActor);
    assert_eq!(recovered.hints.keys().copied().collect::<Vec<_>>(), [Sequence(2)]);
}

#[test]
fn nothing_is_retired_whose_copy_is_not_installed() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, mut store) = store(&records);
    let sealed = |disk: &Arc<MemoryDisk>| inspect(disk, InspectDepth::Frames).unwrap().sealed;
    let before = sealed(&disk);
    let compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.retire(&compaction).unwrap();
    assert_eq!(sealed(&disk), before);
    let output = unfinished_name(compaction.number.0);
    store.log.abandon(compaction, CompactionError::Full).unwrap();
    assert_eq!(sealed(&disk), before);
    assert!(!disk.list().unwrap().contains(&output));
}

/// A compaction of all there is, up to the first sync of its output, which has failed.
fn refused(disk: &MemoryDisk, store: &mut Opened<MemoryDisk>) -> Compaction<MemoryDisk> {
    let mut compaction = store.log.begin_compaction(ALL);
    disk.lack_space_for_a_sync();
    let step = || compaction.step(1000, &mut |_| Vec::new());
    assert_eq!(std::iter::repeat_with(step).find(|step| *step != Ok(Progress::More)), Some(Err(CompactionError::Full)));
    compaction
}

#[test]
fn a_step_that_has_failed_is_not_made_up_for_by_another() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    // The sync that fails is in the middle of the output; then, with room for all of it in one piece, the last.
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
fn nothing_is_retired_if_the_node_could_not_be_told_what_has_moved() {
    let records: Vec<Record> = (1..40).map(|counter| put(&format!("key {counter:02}"), counter)).collect();
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    disk.remove(&key_file_name(compaction.number.0)).unwrap();
    assert!(compaction.relocations().is_err());
    store.log.retire(&compaction).unwrap();
    assert!(store.log.begin_compaction(ALL).take_retired().is_empty());
}

#[test]
fn a_long_output_is_synced_piece_by_piece() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), OpenOptions { segment_bytes: 8 * MAX_SYNC_BYTES, ..options(7) }).unwrap();
    let records: Vec<Record> = (1..=30_000).map(|counter| put(&format!("key {counter:05}"), counter)).collect();
    for batch in records.chunks(100) {
        store.log.append(batch).unwrap();
        store.log.run_jobs().unwrap();
    }
    let compaction = refused(&disk, &mut store);
    let written = disk.contents()[&unfinished_name(compaction.number.0)].len() as u32;
    assert_eq!(written / MAX_SYNC_BYTES, 1, "{written} bytes before the first sync");
    let held = compaction.open_output_files();
    store.log.abandon(compaction, CompactionError::Full).unwrap();
    assert_eq!(held.iter().map(Arc::strong_count).collect::<Vec<_>>(), [1], "its holder closes it last");
    let mut compaction = copied(&mut store, &mut |_| Vec::new());
    store.log.install(&compaction).unwrap();
    let moved = moves(&mut compaction);
    assert!(moved.iter().any(|moved| moved.to.offset > 3 * MAX_SYNC_BYTES));
    assert!(moved.iter().all(|moved| store.reader.read(moved.to).unwrap() == store.reader.read(moved.from).unwrap()));
}

#[test]
fn nothing_current_leaves_no_output() {
    let records: Vec<Record> = (1..40).map(|counter| put("same", counter)).collect();
    let (disk, mut store) = store(&records);
    let mut compaction = copied(&mut store, &mut |asked| vec![false; asked.len()]);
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
fn a_step_goes_on_until_its_budget_is_spent_whatever_it_drops() {
    const RECORDS: u64 = 3000;
    let roomy = OpenOptions { segment_bytes: 1 << 18, ..options(7) };
    let mut store = open(Arc::new(MemoryDisk::default()), roomy).unwrap();
    for counter in 1..=RECORDS {
        store.log.append(&[put("often", counter)]).unwrap();
        store.log.run_jobs().unwrap();
    }
    let mut compaction = store.log.begin_compaction(ALL);
    let (mut looked_at, mut steps) = (0, 0);
    let mut ask = |questions: &[RecordRef]| {
        looked_at += questions.len();
        vec![false; questions.len()]
    };
    while compaction.step(1 << 20, &mut ask).unwrap() == Progress::More {
        steps += usize::from(compaction.is_copying());
    }
    assert!(looked_at > 2000, "{looked_at}");
    assert!(steps <= 2, "{steps} steps of a mebibyte to drop a mebibyte");
}
