//! Tests key files against a sorted list as the model, and under corruption and I/O errors.

use super::block::BLOCK_BYTES;
use super::layout::{FOOTER_BYTES, Footer, HEADER_BYTES};
use super::{Descriptor, EntryKind, KeyCursor, KeyEntry, KeyFile, KeyFileError, KeyRun, Merge, write_key_file};
use crate::cipher::SegmentKey;
use crate::format::names::{key_file_name, segment_of_key_file};
use crate::{Disk, DiskError, DiskErrorKind, FaultyDisk, MemoryDisk, Sequence};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{Key, Random};
use dunlin_model::ring::PartitionId;
use proptest::prelude::*;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

const SEGMENT: u32 = 7;
const GENERATION: u64 = 1 << 60;

const KINDS: [EntryKind; 5] = [
    EntryKind::Live,
    EntryKind::LiveWithResidual,
    EntryKind::Tombstone,
    EntryKind::TombstoneWithResidual,
    EntryKind::Hint,
];

fn key(bytes: impl Into<Vec<u8>>) -> Key {
    let bytes: Vec<u8> = bytes.into();
    Key::new(bytes).unwrap()
}

/// Builds an entry whose other fields, including extreme values, are derived from `sequence`.
fn entry(key: Key, sequence: u64) -> KeyEntry {
    let mut random = Random::from_seed(sequence);
    let edge = |random: &mut Random, usual: u32| *random.pick(&[usual, usual, usual, 0, 1, u32::MAX]).unwrap();
    let partition = random.below(1024) as u32;
    let (offset, length) = (random.below(1 << 23) as u32 * 8, 8 + random.below(500) as u32 * 8);
    KeyEntry {
        partition: PartitionId(edge(&mut random, partition)),
        key,
        sequence: Sequence(sequence),
        offset: edge(&mut random, offset),
        length: edge(&mut random, length),
        content_bytes: random.u64() % 300,
        entry_hash: if random.chance(0.2) { 0 } else { random.u64() },
        kind: *random.pick(&KINDS).unwrap(),
        summary: random.chance(0.1).then(|| super::Summary::from_bytes(&sequence.to_le_bytes())),
    }
}

fn run_of(segment: u32, entries: &[KeyEntry]) -> KeyRun {
    let mut run = KeyRun::new(segment, GENERATION, SegmentKey::default());
    entries.iter().for_each(|entry| run.push(entry.clone()));
    run
}

fn sorted(mut entries: Vec<KeyEntry>) -> Vec<KeyEntry> {
    entries.sort_by_key(|entry| (entry.key.clone(), Reverse((entry.sequence, entry.offset))));
    entries
}

/// Writes `entries` to a key file and opens it.
fn file_of(entries: &[KeyEntry]) -> KeyFile<MemoryDisk> {
    let disk = Arc::new(MemoryDisk::default());
    let summary = write_key_file(&*disk, &run_of(SEGMENT, entries)).unwrap();
    let file = KeyFile::open(disk, SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept).unwrap();
    assert_eq!((file.summary(), file.iter_from(&[]).segment()), (summary, SEGMENT));
    file
}

fn drained<D: Disk>(mut cursor: KeyCursor<D>) -> Result<Vec<KeyEntry>, KeyFileError> {
    let mut entries = Vec::new();
    while let Some(entry) = cursor.next()? {
        entries.push(entry);
    }
    Ok(entries)
}

/// Returns the footer of a key file with `entries`.
fn footer_of(entries: &[KeyEntry]) -> Footer {
    let disk = MemoryDisk::default();
    write_key_file(&disk, &run_of(SEGMENT, entries)).unwrap();
    let bytes = contents(&disk);
    Footer::decode(&bytes[bytes.len() - FOOTER_BYTES..]).unwrap()
}

/// Opens the key file and reads all entries.
fn read_all<D: Disk>(disk: Arc<D>) -> Result<Vec<KeyEntry>, KeyFileError> {
    drained(KeyFile::open(disk, SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept)?.iter_from(&[]))
}

/// Generates keys of 1 to 1,024 bytes, many with shared prefixes.
fn any_key() -> impl Strategy<Value = Key> {
    prop_oneof![
        6 => "user:[ab]{1,3}:[0-9]{1,4}".prop_map(key),
        2 => proptest::collection::vec(0u8..3, 1..8).prop_map(key),
        1 => any::<u8>().prop_map(|byte| key([byte])),
        1 => (any::<u8>(), MAX_KEY_BYTES - 2..=MAX_KEY_BYTES).prop_map(|(byte, length)| key(vec![byte; length])),
        1 => proptest::collection::vec(any::<u8>(), MAX_KEY_BYTES).prop_map(key),
    ]
}

fn any_entries(max_entries: usize) -> impl Strategy<Value = Vec<KeyEntry>> {
    // Sequence numbers are distinct, as in a real store, but shuffled.
    (proptest::collection::vec(any_key(), 0..max_entries), any::<u32>(), any::<u64>()).prop_map(
        |(keys, first, seed)| {
            let mut sequences: Vec<u64> = (0..keys.len() as u64).map(|n| u64::from(first) * n.min(2) + n + 1).collect();
            Random::from_seed(seed).shuffle(&mut sequences);
            keys.into_iter().zip(sequences).map(|(key, sequence)| entry(key, sequence)).collect()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    #[ignore = "slow tier"]
    fn key_file_round_trips(entries in any_entries(600), starts in proptest::collection::vec(any_key(), 8)) {
        let file = file_of(&entries);
        let model = sorted(entries.clone());
        prop_assert_eq!(&drained(file.iter_from(&[])).unwrap(), &model);
        prop_assert_eq!(&run_of(SEGMENT, &entries).entries::<MemoryDisk>().collect::<Vec<_>>(), &model);
        let picked = entries.iter().step_by(37).map(|entry| entry.key.clone());
        for start in picked.chain(starts) {
            let from = |at: &[u8]| model.iter().filter(|entry| entry.key.as_bytes() >= at).cloned().collect::<Vec<_>>();
            let behind = [start.as_bytes(), &[0]].concat();
            for at in [start.as_bytes(), &behind, &start.as_bytes()[1..]] {
                prop_assert_eq!(drained(file.iter_from(at)).unwrap(), from(at));
                let run = run_of(SEGMENT, &entries);
                let of_run = run.cursors_from::<MemoryDisk>(at).flat_map(|cursor| drained(cursor).unwrap());
                prop_assert_eq!(sorted(of_run.collect()), from(at));
            }
            let of_key: Vec<_> = model.iter().filter(|entry| entry.key == start).cloned().collect();
            prop_assert!(of_key.is_empty() || file.may_contain(start.as_bytes()));
            prop_assert_eq!(file.get(&start).unwrap(), of_key);
        }
    }

    #[test]
    fn summary_matches_the_entries(entries in any_entries(60)) {
        let disk = MemoryDisk::default();
        let summary = write_key_file(&disk, &run_of(SEGMENT, &entries)).unwrap();
        let sequences = || entries.iter().map(|entry| entry.sequence);
        prop_assert_eq!(summary.entries, entries.len() as u64);
        prop_assert_eq!(summary.bytes, contents(&disk).len() as u64);
        let footer = footer_of(&entries);
        prop_assert_eq!(footer.lowest, sequences().min().unwrap_or_default());
        prop_assert_eq!(footer.highest, sequences().max().unwrap_or_default());
    }

    #[test]
    #[ignore = "slow tier"]
    fn merge_equals_sort(runs in proptest::collection::vec(any_entries(60), 1..=20), in_files in any::<u32>()) {
        let disk = Arc::new(MemoryDisk::default());
        // A record may be in several segments, because copies made by recovery or compaction keep their sequence
        // number.
        let mut model: Vec<(u32, KeyEntry)> =
            runs.iter().zip(1..).flat_map(|(run, segment)| run.iter().map(move |entry| (segment, entry.clone()))).collect();
        model.sort_by_key(|(segment, entry)| (entry.key.clone(), Reverse((entry.sequence, *segment, entry.offset))));
        let runs: Vec<KeyRun> = runs.iter().zip(1..).map(|(run, segment)| run_of(segment, run)).collect();
        for run in &runs {
            write_key_file(&*disk, run).unwrap();
        }
        let sources = || runs.iter().flat_map(|run| match in_files >> run.segment() & 1 {
            1 => vec![KeyFile::open(disk.clone(), run.segment(), GENERATION, SegmentKey::default(), Descriptor::Kept).unwrap().iter_from(&[])],
            _ => run.cursors_from(&[]).collect(),
        }).collect();
        let mut merge = Merge::<MemoryDisk>::new(sources()).unwrap();
        let merged: Vec<_> = std::iter::from_fn(|| merge.next().unwrap()).collect();
        prop_assert_eq!(&merged, &model);
    }
}

/// Returns entries for many blocks, with keys that span several blocks.
fn many_entries() -> Vec<KeyEntry> {
    (1..20_000u64).map(|n| entry(key(format!("hot:{}", n * n % 97 % 11).into_bytes()), n)).collect()
}

#[test]
fn lookup_returns_entries_that_span_blocks() {
    let entries = many_entries();
    let file = file_of(&entries);
    assert!(file.summary().bytes > 10 * BLOCK_BYTES as u64);
    let model = sorted(entries);
    for wanted in model.iter().map(|entry| &entry.key).collect::<BTreeSet<_>>() {
        let of_key: Vec<_> = model.iter().filter(|entry| entry.key == *wanted).cloned().collect();
        assert!(file.may_contain(wanted.as_bytes()));
        assert_eq!(file.get(wanted).unwrap(), of_key);
    }
}

#[test]
fn empty_file_holds_no_key() {
    let file = file_of(&[]);
    let footer = footer_of(&[]);
    assert_eq!((file.summary().entries, footer.lowest, footer.highest), (0, Sequence(0), Sequence(0)));
    assert!(!file.may_contain(key("a").as_bytes()));
    assert_eq!((file.get(&key("a")), drained(file.iter_from(&[]))), (Ok(vec![]), Ok(vec![])));
    assert!(Merge::<MemoryDisk>::new(vec![]).unwrap().next().unwrap().is_none());
}

#[test]
fn filter_has_no_false_negatives_and_few_false_positives() {
    let named = |kind: &str, n: u64| key(format!("user:{kind}:{n:09}").into_bytes());
    let entries: Vec<_> = (1..=30_000).map(|n| entry(named("there", n), n)).collect();
    let file = file_of(&entries);
    assert!(entries.iter().all(|entry| file.may_contain(entry.key.as_bytes())));
    let wrong = (0..10_000).filter(|n| file.may_contain(named("absent", *n).as_bytes())).count();
    assert!(wrong <= 200, "{wrong} in 10,000");
}

#[test]
fn file_bytes_do_not_depend_on_insertion_order() {
    let mut entries = many_entries();
    let bytes = bytes_of(&entries);
    Random::from_seed(1).shuffle(&mut entries);
    assert!(bytes_of(&entries) == bytes);
}

#[test]
fn encoding_matches_the_documented_bytes() {
    let of = |text: &str, sequence, offset, entry_hash, kind| {
        let (key, sequence, partition) = (key(text), Sequence(sequence), PartitionId(300));
        KeyEntry { partition, key, sequence, offset, length: 168, entry_hash, content_bytes: 0, kind, summary: None }
    };
    let bytes = bytes_of(&[of("ab", 9, 64, 0x0102_0304, EntryKind::Live), of("aa", 5, 68, 0, EntryKind::Hint)]);
    // Shared length, suffix, kind, partition 300, sequence relative to 5, rotated offset and length, hash.
    let aa = [0, 2, b'a', b'a', 5, 0xac, 2, 0, 0x88, 0x80, 0x80, 0x80, 0x08, 21];
    let ab = [1, 1, b'b', 0x81, 0xac, 2, 4, 8, 21, 4, 3, 2, 1, 0, 0, 0, 0];
    let block = [aa.as_slice(), &ab].concat();
    let (index_at, filter_at) = (32 + block.len(), 32 + block.len() + 7);
    assert_eq!(bytes.len(), filter_at + 64 + 48);
    let checksum_at = |offset: usize, part: &[u8]| {
        let position = [&SEGMENT.to_le_bytes()[..], &GENERATION.to_le_bytes(), &(offset as u64).to_le_bytes()].concat();
        crc32c::crc32c(&[&position, part].concat()).to_le_bytes()
    };
    let header = [b"DUNLINKY".as_slice(), &[1, 0, 0, 0, 7, 0, 0, 0], &GENERATION.to_le_bytes(), &[0; 4]].concat();
    assert_eq!(bytes[..28], header);
    assert_eq!(bytes[28..32], crc32c::crc32c(&header).to_le_bytes());
    assert_eq!(bytes[32..index_at], block);
    assert_eq!(
        bytes[index_at..filter_at],
        [&[1, b'a', block.len() as u8], checksum_at(32, &block).as_slice()].concat()
    );
    let line = &bytes[filter_at..filter_at + 64];
    assert_eq!(line[60..], checksum_at(filter_at, &line[..60]));
    let (footer, sum) = bytes[filter_at + 64..].split_at(44);
    let numbers = [index_at as u64, filter_at as u64, 2, 5, 9].map(u64::to_le_bytes).concat();
    assert_eq!(*footer, [&numbers, [0; 4].as_slice()].concat());
    assert_eq!(*sum, crc32c::crc32c(&[&bytes[..32], &bytes[index_at..bytes.len() - 4]].concat()).to_le_bytes());
}

/// Covers both limits that end a chunk: the entry count and the total key size.
#[test]
fn run_with_many_chunks_reads_in_order_and_clones_are_unaffected_by_pushes() {
    let long = (1..1_000u64).map(|n| entry(key(format!("hot:{}{n:>999}", n % 11).into_bytes()), 20_000 + n));
    for (entries, chunks) in [(many_entries(), 9), (long.collect(), 3)] {
        let mut run = run_of(SEGMENT, &entries);
        let copy = run.clone();
        entries.iter().for_each(|entry| run.push(entry.clone()));
        assert_eq!((copy.len(), run.len()), (entries.len(), 2 * entries.len()));
        let model = sorted(entries);
        assert!(copy.entries::<MemoryDisk>().eq(model.iter().cloned()));
        for start in ["", "hot:1", "hot:10", "hot:4", "hot:5 ", "hot:9", "hou"].map(str::as_bytes) {
            let cursors: Vec<KeyCursor<MemoryDisk>> = copy.cursors_from(start).collect();
            assert!(copy.chunks() == chunks && cursors.iter().all(|cursor| cursor.segment() == SEGMENT));
            let found = sorted(cursors.into_iter().flat_map(|cursor| drained(cursor).unwrap()).collect());
            assert!(found.iter().eq(model.iter().filter(|entry| entry.key.as_bytes() >= start)));
        }
    }
}

/// Returns the bytes of the key file.
fn contents(disk: &MemoryDisk) -> Vec<u8> {
    let file = disk.open(&key_file_name(SEGMENT)).unwrap();
    disk.read_at(&file, 0, usize::MAX >> 1).unwrap()
}

/// Returns a disk whose only key file has these bytes.
fn disk_with(bytes: &[u8]) -> Arc<MemoryDisk> {
    let disk = MemoryDisk::default();
    let file = disk.create(&key_file_name(SEGMENT)).unwrap();
    disk.write_at(&file, 0, bytes).unwrap();
    Arc::new(disk)
}

fn small_entries() -> Vec<KeyEntry> {
    (1..12u64).map(|n| entry(key(format!("user:{}", n % 7).into_bytes()), n)).collect()
}

fn bytes_of(entries: &[KeyEntry]) -> Vec<u8> {
    let disk = MemoryDisk::default();
    write_key_file(&disk, &run_of(SEGMENT, entries)).unwrap();
    contents(&disk)
}

fn small_file() -> Vec<u8> {
    bytes_of(&small_entries())
}

fn is_corrupt<T>(result: &Result<T, KeyFileError>) -> bool {
    matches!(result, Err(KeyFileError::Corrupt { segment: SEGMENT, .. }))
}

#[test]
fn every_bit_flip_is_detected() {
    let bytes = small_file();
    assert_eq!(read_all(disk_with(&bytes)), Ok(sorted(small_entries())));
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(is_corrupt(&read_all(disk_with(&flipped))), "bit {bit}");
    }
}

#[test]
fn bit_flip_after_opening_is_detected_or_harmless() {
    let bytes = small_file();
    let model = sorted(small_entries());
    for bit in 0..bytes.len() * 8 {
        let disk = disk_with(&bytes);
        let file = KeyFile::open(disk.clone(), SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept).unwrap();
        let handle = disk.open(&key_file_name(SEGMENT)).unwrap();
        disk.write_at(&handle, bit as u64 / 8, &[bytes[bit / 8] ^ 1 << (bit % 8)]).unwrap();
        let read = drained(file.iter_from(&[]));
        assert!(is_corrupt(&read) || read.as_ref() == Ok(&model), "bit {bit}");
        assert!(model.iter().all(|entry| file.may_contain(entry.key.as_bytes())), "bit {bit}");
        let found = file.get(&model[0].key);
        assert_eq!(is_corrupt(&found), is_corrupt(&read), "bit {bit}");
    }
}

#[test]
fn truncated_or_extended_file_is_corrupt() {
    let bytes = small_file();
    for length in 0..bytes.len() {
        assert!(is_corrupt(&read_all(disk_with(&bytes[..length]))), "{length} bytes");
    }
    let longer = |more: usize, with: u8| [bytes.as_slice(), &vec![with; more]].concat();
    for more in [1, 8, FOOTER_BYTES, 4096] {
        assert!(is_corrupt(&read_all(disk_with(&longer(more, 0)))), "{more} more");
    }
    let doubled = [bytes.as_slice(), &bytes[bytes.len() - FOOTER_BYTES..]].concat();
    assert!(is_corrupt(&read_all(disk_with(&doubled))));
}

#[test]
fn stale_block_is_detected() {
    let entries = many_entries();
    let flip = |entry: &KeyEntry| KeyEntry { entry_hash: entry.entry_hash.saturating_sub(1).max(1), ..entry.clone() };
    let with_hash: Vec<_> = entries.into_iter().filter(|entry| entry.entry_hash > 2).collect();
    let (mut bytes, stale) = (bytes_of(&with_hash), bytes_of(&with_hash.iter().map(flip).collect::<Vec<_>>()));
    let block = HEADER_BYTES..HEADER_BYTES + BLOCK_BYTES;
    assert_eq!(bytes.len(), stale.len());
    bytes[block.clone()].copy_from_slice(&stale[block]);
    assert!(is_corrupt(&read_all(disk_with(&bytes))));
}

#[test]
fn file_of_another_segment_or_generation_is_corrupt() {
    let disk = disk_with(&small_file());
    assert!(is_corrupt(&KeyFile::open(disk.clone(), SEGMENT, GENERATION + 1, SegmentKey::default(), Descriptor::Kept)));
    disk.rename(&key_file_name(SEGMENT), &key_file_name(SEGMENT + 1)).unwrap();
    let opened = KeyFile::open(disk.clone(), SEGMENT + 1, GENERATION, SegmentKey::default(), Descriptor::Kept);
    assert!(matches!(opened, Err(KeyFileError::Corrupt { segment, .. }) if segment == SEGMENT + 1));
    let missing = KeyFile::open(disk, SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept);
    assert!(matches!(missing, Err(KeyFileError::Disk(DiskError { kind: DiskErrorKind::NotFound, .. }))));
}

#[test]
fn unknown_format_is_not_reported_as_corruption() {
    let mut bytes = small_file();
    bytes[8] = 3;
    let sum = crc32c::crc32c(&bytes[..HEADER_BYTES - 4]).to_le_bytes();
    bytes[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&sum);
    let unknown = KeyFileError::UnknownFormat { segment: SEGMENT, format: 3 };
    // A future format may have a different footer, so only the header may be read.
    for length in [bytes.len(), bytes.len() - 1, HEADER_BYTES] {
        assert_eq!(read_all(disk_with(&bytes[..length])), Err(unknown.clone()));
    }
}

#[test]
fn failed_write_deletes_the_file_and_can_be_retried() {
    let entries = many_entries();
    let run = run_of(SEGMENT, &entries);
    let mut refused = 0;
    for call in 0.. {
        let disk = Arc::new(FaultyDisk::default());
        disk.fail_calls(call..call + 1, DiskErrorKind::Full);
        let written = write_key_file(&*disk, &run);
        let Err(error) = written else { break };
        assert_eq!(error.kind, DiskErrorKind::Full);
        assert_eq!(disk.list().unwrap(), [], "after a failed {}", error.operation);
        disk.intercept(|_, _| None);
        write_key_file(&*disk, &run).unwrap();
        assert!(read_all(disk).unwrap() == sorted(entries.clone()));
        refused += 1;
    }
    assert!(refused >= 4, "expected remove, create, write and sync to fail, but got {refused} failures");
}

#[test]
fn write_replaces_an_incomplete_file() {
    let disk = Arc::new(FaultyDisk::default());
    disk.fail_calls(2..11, DiskErrorKind::Failed);
    assert!(write_key_file(&*disk, &run_of(SEGMENT, &many_entries())).is_err());
    let left: Vec<_> = disk.list().unwrap().iter().map(segment_of_key_file).collect();
    assert_eq!(left, [Some(SEGMENT)], "the incomplete file must remain when deletion fails");
    disk.intercept(|_, _| None);
    write_key_file(&*disk, &run_of(SEGMENT, &small_entries())).unwrap();
    assert_eq!(read_all(disk), Ok(sorted(small_entries())));
}

#[test]
fn failed_read_is_reported_and_skips_no_entry() {
    let entries = many_entries();
    let model = sorted(entries.clone());
    let disk = Arc::new(FaultyDisk::default());
    write_key_file(&*disk, &run_of(SEGMENT, &entries)).unwrap();
    disk.fail_calls(0..u64::MAX, DiskErrorKind::Failed);
    assert!(matches!(
        KeyFile::open(disk.clone(), SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept),
        Err(KeyFileError::Disk(_))
    ));
    disk.intercept(|_, _| None);
    let file = KeyFile::open(disk.clone(), SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept).unwrap();
    let mut cursor = file.iter_from(&[]);
    let mut read = Vec::new();
    disk.fail_calls(3..5, DiskErrorKind::Failed);
    let mut failures = 0;
    loop {
        match cursor.next() {
            Ok(Some(entry)) => read.push(entry),
            Ok(None) => break,
            Err(error) => failures += i32::from(matches!(error, KeyFileError::Disk(_))),
        }
    }
    assert_eq!(failures, 2);
    assert!(read == model);
    disk.fail_calls(0..u64::MAX, DiskErrorKind::Failed);
    assert!(matches!(file.get(&model[0].key), Err(KeyFileError::Disk(_))));
    assert!(file.may_contain(key("certainly absent").as_bytes()), "an unreadable filter must not rule out any key");
}

#[test]
fn merge_repeats_its_first_error() {
    let entries = many_entries();
    let disk = Arc::new(FaultyDisk::default());
    write_key_file(&*disk, &run_of(SEGMENT, &entries)).unwrap();
    let file = KeyFile::open(disk.clone(), SEGMENT, GENERATION, SegmentKey::default(), Descriptor::Kept).unwrap();
    let own = run_of(SEGMENT + 1, &small_entries());
    let mut merge = Merge::new([file.iter_from(&[])].into_iter().chain(own.cursors_from(&[])).collect()).unwrap();
    disk.fail_calls(2..3, DiskErrorKind::Failed);
    let mut before = 0;
    while merge.next().is_ok() {
        before += 1;
    }
    assert!(before > 100);
    let error = merge.next().unwrap_err();
    assert_eq!(merge.next(), Err(error));
    disk.fail_calls(0..1, DiskErrorKind::Failed);
    let begun = Merge::new(vec![file.clone().iter_from(&[])]);
    assert!(matches!(begun, Err(KeyFileError::Disk(_))));
}
