use super::{Encryption, SecretKey};
use crate::format::names::{keys_name, segment_name};
use crate::segment::header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::scan::Scan;
use crate::{
    Body, CodecOptions, CompactionOptions, Disk, FaultyDisk, FileName, FindingKind, HintBody, InspectDepth, Linked,
    LockedFiles, MemoryDisk, OpenError, OpenOptions, OpenOutcome, Opened, Progress, Record, RecordCounts,
    RotationReason, back_up, inspect, inspect_encrypted, open,
};
use dunlin_model::base::{HybridTime, Key, NodeId};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Object, Version, WriteMode};
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::Arc;

const KEYS: u64 = 60;

fn master(byte: u8) -> SecretKey {
    SecretKey::new([byte; 32])
}

/// Returns encryption settings for these master keys. The fresh data key depends on the first of them.
fn under(masters: &[u8]) -> Option<Encryption> {
    let fresh_data_key = SecretKey::new([masters.first().copied()? ^ 0x80; 32]);
    Some(Encryption { master_keys: masters.iter().map(|byte| master(*byte)).collect(), fresh_data_key })
}

fn options(actor: u64, masters: &[u8]) -> OpenOptions {
    OpenOptions {
        codec: CodecOptions { encryption: under(masters), ..CodecOptions::default() },
        ..OpenOptions::new(Actor(actor), 4096)
    }
}

fn key(number: u64) -> Key {
    Key::new(format!("key-{number:04}-of-all")).unwrap()
}

fn version(counter: u64) -> Version {
    let content = Content {
        value: format!("secret value {counter} ").repeat(9).into_bytes().into(),
        content_type: "secret/type".into(),
        metadata: vec![],
        written_at: HybridTime(0),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    Version { dot: Dot { actor: Actor(7), counter }, content: content.into() }
}

/// Builds a put, or a hint for every tenth counter.
fn record(counter: u64) -> Record {
    let (key, version) = (key(counter % KEYS), version(counter));
    let dots = DotSet::from(version.dot);
    let body = if counter.is_multiple_of(10) {
        let state = Filled { versions: [version].into(), context: dots.clone() };
        Body::Hint(HintBody { targets: vec![NodeId(1)], key, state, dots })
    } else {
        let object = Object { versions: [version].into(), residual: DotSet::EMPTY };
        Body::Object { key, object, dots }
    };
    Record { partition: PartitionId(0), body }
}

fn write(store: &mut Opened<MemoryDisk>, counters: std::ops::Range<u64>) {
    counters.for_each(|counter| drop(store.log.append(&[record(counter)]).unwrap()));
}

/// Compacts until no segment qualifies.
fn compact(store: &mut Opened<MemoryDisk>) {
    for seed in 0..100 {
        let mut compaction = store.log.begin_compaction(CompactionOptions { seed, lowest_live_fraction: 0.0 });
        let mut step = || compaction.step(1 << 20, &mut |_| Vec::new()).unwrap();
        let last = std::iter::repeat_with(&mut step).find(|progress| *progress != Progress::More);
        if last == Some(Progress::Nothing) {
            return;
        }
        store.log.install(&compaction).unwrap();
        while compaction.relocations().unwrap().is_some() {}
        store.log.retire(&compaction).unwrap();
    }
    panic!("compaction never finishes");
}

fn files(disk: &MemoryDisk) -> BTreeMap<FileName, Vec<u8>> {
    let bytes = |name: &FileName| {
        let file = disk.open(name).unwrap();
        disk.read_at(&file, 0, disk.len(&file).unwrap() as usize).unwrap()
    };
    disk.list().unwrap().into_iter().map(|name| (name.clone(), bytes(&name))).collect()
}

/// Returns the files that contain a key, value or content type in plaintext.
fn readable(disk: &MemoryDisk) -> Vec<FileName> {
    let secrets: [&[u8]; 4] = [b"key-00", b"-of-all", b"secret value", b"secret/type"];
    let holds = |bytes: &[u8]| secrets.iter().any(|secret| bytes.windows(secret.len()).any(|found| found == *secret));
    files(disk).into_iter().filter(|(_, bytes)| holds(bytes)).map(|(name, _)| name).collect()
}

/// Asserts that the store opens with these master keys and has all its keys.
fn assert_intact(disk: &Arc<MemoryDisk>, masters: &[u8]) {
    assert_intact_after(OpenOutcome::SameActor, disk, masters);
}

fn assert_intact_after(outcome: OpenOutcome, disk: &Arc<MemoryDisk>, masters: &[u8]) {
    let store = open(disk.clone(), options(90, masters)).unwrap();
    // An interrupted compaction may have left an obsolete segment.
    let mut found = store.recovered.findings.iter().map(|finding| finding.kind);
    assert!(store.recovered.outcome == outcome && found.all(|kind| kind == FindingKind::ObsoleteSegment));
    for number in (0..KEYS).filter(|number| number % 10 != 0) {
        let location = store.recovered.tables[&PartitionId(0)].index.candidates(key(number).hash64()).next().unwrap();
        let Body::Object { key: found, object, .. } = store.reader.read(location).unwrap().body else {
            panic!("expected an object record")
        };
        assert_eq!((found, object.versions[0].dot.counter % KEYS), (key(number), number));
    }
    store.log.close().unwrap();
}

/// Overwrites a segment's header with garbage.
fn corrupt_header(disk: &MemoryDisk, segment: u32) {
    let file = disk.open(&segment_name(segment)).unwrap();
    disk.write_at(&file, 0, &[0xff; SEGMENT_HEADER_BYTES]).unwrap();
}

/// Records every frame under its data key and nonce, and asserts that no nonce is reused for different bytes.
fn record_nonces(nonces: &mut BTreeMap<(u8, u64, u32), Vec<u8>>, disk: &MemoryDisk) {
    for (name, bytes) in files(disk) {
        let number = name.0.strip_prefix("segment-").and_then(|rest| u32::from_str_radix(rest.get(..8)?, 16).ok());
        let Some(header) = number.and_then(|number| SegmentHeader::decode(&bytes, number).ok()) else { continue };
        let scan = Scan::run(disk, &disk.open(&name).unwrap(), &header, bytes.len() as u64).unwrap();
        for location in scan.frames.iter().map(|frame| frame.location) {
            let frame = bytes[location.offset as usize..][..location.length as usize].to_vec();
            let nonce = (header.data_key, header.generation, location.offset);
            assert_eq!(*nonces.entry(nonce).or_insert(frame.clone()), frame, "{} at {}", name.0, location.offset);
        }
    }
}

fn data_keys(disk: &MemoryDisk) -> usize {
    super::file::read(disk).unwrap().map_or(0, |found| found.keys.len())
}

#[test]
fn no_file_contains_plaintext() {
    for (masters, encrypted) in [(&[][..], false), (&[1], true)] {
        let disk = Arc::new(MemoryDisk::default());
        let mut store = open(disk.clone(), options(7, masters)).unwrap();
        write(&mut store, 1..150);
        // Check three states: after a crash, during a compaction, and after a clean shutdown.
        let crashed = Arc::new(disk.copied());
        write(&mut store, 150..200);
        let mut all = store.log.begin_compaction(CompactionOptions { seed: 1, lowest_live_fraction: 2.0 });
        while all.step(1 << 20, &mut |_| Vec::new()).unwrap() == Progress::More {}
        let unfinished = Arc::new(disk.copied());
        store.log.install(&all).unwrap();
        store.log.close().unwrap();
        assert!(files(&disk).keys().filter(|name| name.0.ends_with(".idx")).count() > 5);
        for disk in [&crashed, &unfinished, &disk] {
            assert_eq!(readable(disk).is_empty(), encrypted);
            assert_intact(disk, masters);
            assert_eq!(readable(disk).is_empty(), encrypted);
        }
    }
}

#[test]
fn quarantined_file_contains_no_plaintext() {
    for (masters, encrypted) in [(&[][..], false), (&[1], true)] {
        let disk = Arc::new(MemoryDisk::default());
        write(&mut open(disk.clone(), options(7, masters)).unwrap(), 1..50);
        corrupt_header(&disk, 1);
        let store = open(disk.clone(), options(8, masters)).unwrap();
        assert!(matches!(store.recovered.outcome, OpenOutcome::NewActor { .. }));
        let quarantined = FileName("corrupt-00000001.log".into());
        assert!(disk.open(&quarantined).is_ok());
        assert_eq!(readable(&disk).contains(&quarantined), !encrypted);
        assert_eq!(readable(&disk).is_empty(), encrypted);
    }
}

#[test]
fn frame_nonces_are_unique_across_restarts_and_copies() {
    let disk = Arc::new(MemoryDisk::default());
    let mut nonces = BTreeMap::new();
    write(&mut open(disk.clone(), options(7, &[1])).unwrap(), 1..40);
    record_nonces(&mut nonces, &disk);
    let copy = Arc::new(disk.copied());
    for (session, disk) in [(8, &disk), (9, &copy), (10, &disk), (11, &copy)] {
        // Each round rewrites an unsynced tail during recovery and ends with an interrupted compaction.
        let mut store = open(disk.clone(), options(session, &[1])).unwrap();
        record_nonces(&mut nonces, disk);
        write(&mut store, session * 100..session * 100 + 50);
        record_nonces(&mut nonces, disk);
        let mut all = store.log.begin_compaction(CompactionOptions { seed: session, lowest_live_fraction: 2.0 });
        while all.step(1, &mut |_| Vec::new()).unwrap() == Progress::More {
            record_nonces(&mut nonces, disk);
        }
        record_nonces(&mut nonces, disk);
    }
    assert!(nonces.len() > 250, "{}", nonces.len());
    assert_eq!(data_keys(&disk), 1);
}

#[test]
fn wrong_or_missing_key_is_refused_without_changing_files() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[1])).unwrap();
    write(&mut store, 1..100);
    store.log.close().unwrap();
    let before = files(&disk);
    let refused = |masters: &[u8]| open(disk.clone(), options(8, masters)).err();
    assert_eq!(refused(&[]), Some(OpenError::KeyNeeded));
    assert_eq!(refused(&[2]), Some(OpenError::WrongKey { number: 1 }));
    assert_eq!(refused(&[2, 3]), Some(OpenError::WrongKey { number: 1 }));
    assert_eq!(files(&disk), before);
    let keys = keys_name();
    disk.remove(&keys).unwrap();
    assert_eq!(refused(&[1]), Some(OpenError::MissingKey { number: 1 }));
    assert_eq!(refused(&[]), Some(OpenError::KeyNeeded));
    disk.write_at(&disk.create(&keys).unwrap(), 0, &[0; 8192]).unwrap();
    assert_eq!(refused(&[1]), Some(OpenError::CorruptKeys));
    disk.write_at(&disk.open(&keys).unwrap(), 0, &before[&keys]).unwrap();
    assert_eq!(files(&disk), before);
    write(&mut open(disk.clone(), options(8, &[1])).unwrap(), 100..200);
}

#[test]
fn compaction_encrypts_a_plaintext_directory() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[])).unwrap();
    write(&mut store, 1..200);
    store.log.close().unwrap();
    let mut store = open(disk.clone(), options(8, &[1])).unwrap();
    assert!(!readable(&disk).is_empty());
    write(&mut store, 200..220);
    compact(&mut store);
    store.log.close().unwrap();
    assert_eq!(readable(&disk), []);
    assert_intact(&disk, &[1]);
}

#[test]
fn recovery_repairs_a_corrupt_copy_of_the_data_keys() {
    let disk = Arc::new(MemoryDisk::default());
    write(&mut open(disk.clone(), options(7, &[1])).unwrap(), 1..9);
    let (keys, before) = (keys_name(), files(&disk));
    disk.write_at(&disk.open(&keys).unwrap(), 30, &[0xff; 9]).unwrap();
    assert_ne!(files(&disk)[&keys], before[&keys]);
    drop(open(disk.clone(), options(8, &[1])).unwrap());
    assert_eq!(files(&disk)[&keys], before[&keys]);
}

#[test]
fn master_key_rotation_adds_a_data_key_and_later_removes_the_old_one() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[1])).unwrap();
    write(&mut store, 1..200);
    store.log.close().unwrap();
    assert_intact(&disk, &[1]);
    assert_eq!(data_keys(&disk), 1);
    let mut store = open(disk.clone(), options(8, &[2, 1])).unwrap();
    assert_eq!(data_keys(&disk), 2);
    write(&mut store, 200..220);
    store.log.close().unwrap();
    // The old master key is no longer needed, but the old data key still is.
    let mut store = open(disk.clone(), options(9, &[2])).unwrap();
    assert_eq!(data_keys(&disk), 2);
    compact(&mut store);
    assert_eq!(data_keys(&disk), 1);
    store.log.close().unwrap();
    assert_intact(&disk, &[2]);
    assert_eq!(open(disk, options(10, &[1])).err(), Some(OpenError::WrongKey { number: 2 }));
}

#[test]
fn copy_from_before_a_rotation_opens_with_the_old_master_key() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[1])).unwrap();
    write(&mut store, 1..200);
    store.log.close().unwrap();
    let copy = Arc::new(disk.copied());
    let mut store = open(disk, options(8, &[2, 1])).unwrap();
    compact(&mut store);
    drop(store);
    assert_intact(&copy, &[1]);
}

#[test]
fn data_key_is_kept_while_an_unsealed_segment_uses_it() {
    let disk = Arc::new(MemoryDisk::default());
    write(&mut open(disk.clone(), options(7, &[1])).unwrap(), 1..12);
    // The previous run's tail still has to be sealed with the old data key.
    let mut store = open(disk.clone(), options(8, &[2, 1])).unwrap();
    write(&mut store, 200..212);
    let mut sealed_after_a_compaction = 0;
    while let Some(mut job) = store.log.next_job() {
        compact(&mut store);
        let is_tail = store.log.writer().tails().any(|tail| tail.run.segment_key().number == 1);
        assert_eq!(data_keys(&disk), if is_tail { 2 } else { 1 });
        sealed_after_a_compaction += usize::from(is_tail);
        job.run();
        store.log.finish_job(job).unwrap();
    }
    assert!(sealed_after_a_compaction > 0);
    compact(&mut store);
    assert_eq!(data_keys(&disk), 1);
    store.log.close().unwrap();
    let store = open(disk, options(9, &[2])).unwrap();
    assert_eq!((store.recovered.outcome, store.recovered.findings), (OpenOutcome::SameActor, vec![]));
}

#[test]
fn data_key_is_kept_while_a_quarantined_file_exists() {
    let disk = Arc::new(MemoryDisk::default());
    write(&mut open(disk.clone(), options(7, &[1])).unwrap(), 1..50);
    corrupt_header(&disk, 1);
    let mut store = open(disk.clone(), options(8, &[2, 1])).unwrap();
    while let Some(mut job) = store.log.next_job() {
        job.run();
        store.log.finish_job(job).unwrap();
    }
    compact(&mut store);
    assert_eq!(data_keys(&disk), 2);
    disk.remove(&FileName("corrupt-00000001.log".into())).unwrap();
    compact(&mut store);
    assert_eq!(data_keys(&disk), 1);
}

#[test]
fn inspection_needs_the_key_only_for_record_contents() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[1])).unwrap();
    write(&mut store, 1..100);
    store.log.close().unwrap();
    let without_key = inspect(&disk, InspectDepth::Records).unwrap();
    let with_key = inspect_encrypted(&disk, &under(&[1]).unwrap(), InspectDepth::Records).unwrap();
    assert!(without_key.sealed.iter().all(|sealed| sealed.data_key == 1 && sealed.current_bytes.is_none()));
    assert!(with_key.sealed.iter().all(|sealed| sealed.data_key == 1 && sealed.current_bytes.is_some()));
    let sealed = without_key.sealed.len() as u64;
    let locked = LockedFiles { segments: sealed, key_files: sealed };
    assert_eq!((without_key.locked, with_key.locked), (locked, LockedFiles::default()));
    assert!(!without_key.is_corrupt() && !with_key.is_corrupt());
    assert_eq!(without_key.contents.unwrap().kinds, BTreeMap::new());
    assert_eq!(with_key.contents.unwrap().kinds, BTreeMap::from([("hint", 9), ("object", 90)]));
    let wrong = inspect_encrypted(&disk, &under(&[2]).unwrap(), InspectDepth::Records);
    assert_eq!(wrong.err(), Some(OpenError::WrongKey { number: 1 }));
}

#[test]
fn inspection_without_key_detects_checksum_mismatches() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[1])).unwrap();
    write(&mut store, 1..100);
    store.log.close().unwrap();
    let found_with = |file: &str, at: &dyn Fn(usize) -> usize| {
        let flipped = Arc::new(disk.copied());
        let file = flipped.open(&FileName(file.into())).unwrap();
        let at = at(flipped.len(&file).unwrap() as usize) as u64;
        let byte = flipped.read_at(&file, at, 1).unwrap();
        flipped.write_at(&file, at, &[byte[0] ^ 1]).unwrap();
        let inspection = inspect(&flipped, InspectDepth::Records).unwrap();
        (inspection.is_corrupt(), inspection.findings.iter().map(|finding| finding.kind).collect::<Vec<_>>())
    };
    let lost = vec![FindingKind::CorruptBytes, FindingKind::LostRecords];
    assert_eq!(found_with("segment-00000001.log", &|_| SEGMENT_HEADER_BYTES + 50), (true, lost));
    assert_eq!(found_with("keys-00000001.idx", &|bytes| bytes - 10), (true, vec![FindingKind::CorruptKeyFile]));
    // Block checksums are stored in the encrypted block index, so this flip goes undetected.
    assert_eq!(found_with("keys-00000001.idx", &|_| 40), (false, vec![]));
    let keyless = Arc::new(disk.copied());
    keyless.remove(&FileName("keys".into())).unwrap();
    assert_eq!(inspect(&keyless, InspectDepth::Records).err(), Some(OpenError::MissingKey { number: 1 }));
}

#[test]
fn inspection_without_key_reads_the_plaintext_segments() {
    let disk = Arc::new(MemoryDisk::default());
    let mut store = open(disk.clone(), options(7, &[])).unwrap();
    write(&mut store, 1..100);
    store.log.close().unwrap();
    // In the first round only the tail is encrypted, in the second some sealed segments too.
    let mut store = open(disk.clone(), options(8, &[1])).unwrap();
    for (counters, is_sealed) in [(100..105, false), (105..150, true)] {
        let written = counters.end - 1;
        write(&mut store, counters);
        store.log.run_jobs().unwrap();
        let without_key = inspect(&disk, InspectDepth::Records).unwrap();
        let with_key = inspect_encrypted(&disk, &under(&[1]).unwrap(), InspectDepth::Records).unwrap();
        assert_eq!(without_key.sealed.iter().any(|sealed| sealed.data_key == 1), is_sealed);
        assert!(without_key.locked.segments > 0 && with_key.locked == LockedFiles::default());
        assert!(!without_key.is_corrupt() && !with_key.is_corrupt());
        let count = |contents: Option<RecordCounts>| contents.unwrap().kinds.values().sum::<u64>();
        assert_eq!((count(without_key.contents), count(with_key.contents)), (99, written));
    }
}

#[test]
#[ignore = "slow tier"]
fn backup_during_data_key_removal_contains_all_needed_keys() {
    for at in 1..12 {
        let disk = Arc::new(MemoryDisk::default());
        let mut store = open(disk.clone(), options(7, &[1])).unwrap();
        write(&mut store, 1..200);
        store.log.close().unwrap();
        let mut store = open(disk.clone(), options(8, &[2, 1])).unwrap();
        write(&mut store, 200..220);
        let (target, mut calls) = (Arc::new(MemoryDisk::default()), 0);
        let mut link = |name: &FileName| {
            calls += 1;
            if calls == at {
                compact(&mut store);
                assert_eq!(data_keys(&disk), 1);
            }
            disk.open(name)?;
            disk.link_to(&target, name);
            Ok(Linked::Yes)
        };
        back_up(&*disk, &*target, &[], &mut link).unwrap();
        assert!(calls > at && data_keys(&target) == 1 && readable(&target).is_empty());
        let refused = open(Arc::new(target.copied()), options(90, &[1])).err();
        assert_eq!(refused, Some(OpenError::WrongKey { number: 2 }));
        assert_intact_after(OpenOutcome::NewActor { reason: RotationReason::Restored }, &target, &[2]);
    }
}

#[test]
fn inspection_retries_when_a_data_key_is_removed() {
    let inspected = Arc::new(FaultyDisk::default());
    let disk = inspected.inner().clone();
    let mut store = open(disk.clone(), options(7, &[1])).unwrap();
    write(&mut store, 1..200);
    store.log.close().unwrap();
    let mut store = open(disk.clone(), options(8, &[2, 1])).unwrap();
    write(&mut store, 200..220);
    let mut store = Some(store);
    inspected.intercept(move |operation, file| {
        if let Some(mut store) = store.take_if(|_| (operation, file) == ("open", "keys")) {
            compact(&mut store);
        }
        None
    });
    let inspection = inspect_encrypted(&inspected, &under(&[2]).unwrap(), InspectDepth::Records).unwrap();
    assert!(!inspection.is_corrupt() && inspection.locked == LockedFiles::default());
    assert!(inspection.sealed.iter().all(|sealed| sealed.data_key == 2) && data_keys(&disk) == 1);
}
