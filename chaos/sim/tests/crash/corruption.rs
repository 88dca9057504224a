//! Recovery from flipped bits, lost files and failed disk calls.

use crate::crash::model::{ACTOR, Model, assert_same, dot, options, put, workload};
use crate::sweep;
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, DotSet, Object};
use dunlin_model::register::{RegisterVote, VoterId};
use dunlin_model::ring::PartitionId;
use dunlin_sim::SimDisk;
use dunlin_sim::disk::CrashOutcome;
use dunlin_store::{
    AppendError, Body, Durability, FindingKind, InspectDepth, OpenError, OpenOptions, OpenOutcome, Opened, Record,
    RecordLocation, RotationReason, inspect, open,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Builds a store over two sessions and several segments. Returns it with its records and their locations.
fn written(clean: bool) -> (Arc<SimDisk>, Vec<Record>, Vec<RecordLocation>) {
    let disk = Arc::new(SimDisk::default());
    let (mut records, mut locations) = (Vec::new(), Vec::new());
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    for (at, batch) in workload().into_iter().enumerate() {
        locations.extend(store.log.append(&batch).unwrap().into_iter().map(|(location, _)| location));
        store.log.run_jobs().unwrap();
        records.extend(batch);
        if at == 6 {
            disk.end_process();
            store = open(disk.clone(), options(8)).unwrap();
        }
    }
    if clean {
        store.log.close().unwrap();
    }
    disk.crash_with(|_| CrashOutcome::Dropped);
    (disk, records, locations)
}

/// Returns every state that each key has had.
fn ever(records: &[Record]) -> BTreeMap<(PartitionId, Key), Vec<Object>> {
    let mut ever: BTreeMap<_, Vec<Object>> = BTreeMap::new();
    for record in records {
        if let Body::Object { key, object, .. } = &record.body {
            ever.entry((record.partition, key.clone())).or_default().push(object.clone());
        }
    }
    ever
}

/// Checks that a corrupt store opens, returns only data that was written, and has no clock entries for lost data.
/// Recovery does not read sealed records, so a corrupt one must fail when it is read later.
fn check_corrupt(disk: &Arc<SimDisk>, records: &[Record], what: &str) -> Opened<SimDisk> {
    let store = open(disk.clone(), options(70)).unwrap_or_else(|error| panic!("{what}: {error}"));
    let (model, unreadable) = Model::read_lossy(&store);
    let (ever, full) = (ever(records), Model::of(records));
    for (id, partition) in &model.partitions {
        for (key, object) in &partition.objects {
            assert!(
                ever[&(*id, key.clone())].contains(object),
                "{what}: {key} reads as {object:?}, which was never written"
            );
        }
    }
    match store.recovered.outcome {
        OpenOutcome::SameActor => {
            assert_eq!(
                model,
                without_unreadable(&full, &model, &unreadable),
                "{what}: data was lost without being reported"
            )
        }
        OpenOutcome::NewActor { reason: RotationReason::TornTail } => {
            let prefix =
                (records.len() - 3..=records.len()).any(|length| Model::of(records.iter().take(length)) == model);
            assert!(prefix, "{what}: a torn tail discarded more than the last batch");
        }
        OpenOutcome::NewActor { .. } => {
            assert_eq!(unreadable, [], "{what}: the index still points to unreadable records");
            let keeps_others = store.recovered.complete_by_default;
            assert!(!keeps_others || model.partitions.keys().eq(full.partitions.keys()), "{what}");
            for (id, partition) in &model.partitions {
                if keeps_others && !partition.bootstrapping {
                    assert_eq!(*partition, full.partitions[id], "{what}: a partition lost data but is complete");
                    continue;
                }
                let live: BTreeSet<_> =
                    partition.objects.values().flat_map(|object| object.versions.iter().map(|v| v.dot)).collect();
                assert_eq!(partition.clock, live, "{what}: the clock does not match the live versions");
                assert!(!store.recovered.tables[id].complete, "{what}");
            }
        }
        OpenOutcome::New => panic!("{what}: mistaken for a new directory"),
    }
    if store.recovered.outcome != OpenOutcome::SameActor {
        let fresh = [Actor(70), Actor(70).provisional()];
        assert!(fresh.contains(&store.recovered.actor), "{what}: the old actor was kept");
    }
    disk.end_process();
    if !unreadable.is_empty() && store.recovered.outcome == OpenOutcome::SameActor {
        // The failed read left a marker, so the next recovery must detect the corruption.
        let store = check_corrupt(disk, records, &format!("{what}, known"));
        assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Corruption }, "{what}");
        return store;
    }
    let again = open(disk.clone(), options(71)).unwrap();
    assert_eq!(again.recovered.outcome, OpenOutcome::SameActor, "{what}: {:?}", again.recovered.findings);
    assert_same(&again.recovered, &store.recovered, what);
    store
}

/// Returns the expected state without the keys whose records are unreadable.
fn without_unreadable(full: &Model, read: &Model, unreadable: &[RecordLocation]) -> Model {
    let mut expected = full.clone();
    let mut gone = 0;
    for (id, partition) in &mut expected.partitions {
        let before = partition.objects.len();
        partition.objects.retain(|key, _| read.partitions[id].objects.contains_key(key));
        gone += before - partition.objects.len();
    }
    assert_eq!(gone, unreadable.len(), "a key with a readable record is missing");
    expected
}

fn every_flip(clean: bool) {
    let (disk, records, _) = written(clean);
    for name in disk.file_names() {
        let length = disk.contents(&name).unwrap().len();
        for at in (0..length).step_by(sweep::step()) {
            let flipped = Arc::new(disk.snapshot());
            assert!(flipped.flip_bit(&name, at, (at * 5 % 8) as u8));
            check_corrupt(&flipped, &records, &format!("{name}, byte {at}"));
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn every_flipped_byte_of_a_closed_store_is_detected_or_harmless() {
    every_flip(true);
}

#[test]
#[ignore = "slow tier"]
fn every_flipped_byte_of_a_crashed_store_is_detected_or_harmless() {
    every_flip(false);
}

#[test]
fn every_flipped_byte_of_a_record_fails_the_read() {
    let disk = Arc::new(SimDisk::default());
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    let batch = &workload()[8];
    for (record, (location, _)) in batch.iter().zip(store.log.append(batch).unwrap()) {
        for at in location.offset..location.offset + location.length {
            let name = format!("segment-{:08x}.log", location.segment);
            assert!(disk.flip_bit(&name, at as usize, 3));
            assert!(store.reader.read(location).is_err(), "byte {at}");
            disk.flip_bit(&name, at as usize, 3);
        }
        assert_eq!(&store.reader.read(location).unwrap(), record);
    }
}

#[test]
fn every_lost_file_is_detected() {
    let (disk, records, _) = written(false);
    // Older checkpoints are removed, but a crash may bring them back. Recovery ignores them.
    let checkpoint = disk.file_names().into_iter().filter(|name| name.starts_with("checkpoint-")).max();
    for name in disk.file_names() {
        if name.starts_with("checkpoint-") && Some(&name) != checkpoint.as_ref() {
            continue;
        }
        let lost = Arc::new(disk.snapshot());
        lost.lose_file(&name);
        let store = check_corrupt(&lost, &records, &name);
        if name.ends_with(".ids") {
            assert_eq!(store.recovered.outcome, OpenOutcome::SameActor, "{name}");
            continue;
        }
        let rewritten = if name.starts_with("keys-") {
            Some(FindingKind::CorruptKeyFile)
        } else {
            name.starts_with("checkpoint-").then_some(FindingKind::CorruptCheckpoint)
        };
        let Some(finding) = rewritten else {
            assert!(
                matches!(store.recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks()),
                "{name}"
            );
            continue;
        };
        assert_eq!(store.recovered.outcome, OpenOutcome::SameActor, "{name}");
        assert!(store.recovered.findings.iter().any(|found| found.kind == finding), "{name}");
    }
}

#[test]
fn every_unreadable_sector_is_detected_or_harmless() {
    let (disk, records, _) = written(true);
    for name in disk.file_names().into_iter().filter(|name| name != "manifest") {
        for at in (0..disk.contents(&name).unwrap().len()).step_by(512) {
            let bad = Arc::new(disk.snapshot());
            bad.make_unreadable(&name, at);
            check_corrupt(&bad, &records, &format!("{name}, sector at {at}"));
        }
    }
}

#[test]
fn torn_tail_is_distinguished_from_earlier_corruption() {
    let (disk, records, locations) = written(false);
    let flip = |at: usize| {
        let disk = Arc::new(disk.snapshot());
        let location = locations[at];
        disk.flip_bit(&format!("segment-{:08x}.log", location.segment), location.offset as usize + 30, 1);
        let store = check_corrupt(&disk, &records, &format!("record {at}"));
        (store.recovered.outcome, store.recovered.findings.iter().map(|f| f.kind).collect::<Vec<_>>())
    };
    let (last, before) = (flip(locations.len() - 1), flip(locations.len() - 2));
    assert_eq!(last, (OpenOutcome::NewActor { reason: RotationReason::TornTail }, vec![FindingKind::TornTail]));
    assert_eq!(before.0, OpenOutcome::NewActor { reason: RotationReason::Corruption });
    assert!(before.1.contains(&FindingKind::LostRecords) && before.1.contains(&FindingKind::CorruptBytes));
}

#[test]
fn recovery_rejects_a_misdirected_write() {
    let (disk, records, locations) = written(true);
    for (from, to) in locations.iter().flat_map(|from| locations.iter().map(move |to| (*from, *to))) {
        if from == to || from.length > to.length {
            continue;
        }
        let moved = Arc::new(disk.snapshot());
        let name = |location: RecordLocation| format!("segment-{:08x}.log", location.segment);
        let bytes = moved.contents(&name(from)).unwrap();
        let bytes = &bytes[from.offset as usize..(from.offset + from.length) as usize];
        moved.overwrite(&name(to), to.offset as usize, bytes);
        // This is harmless only if recovery has copied the overwritten record to a newer segment.
        check_corrupt(&moved, &records, &format!("{from:?} over {to:?}"));
    }
}

#[test]
fn reader_rejects_a_misdirected_write() {
    let disk = Arc::new(SimDisk::default());
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    let batch = [put(0, "one", dot(ACTOR, 1), 60), put(0, "two", dot(ACTOR, 2), 60)];
    let locations = store.log.append(&batch).unwrap();
    let (from, to) = (locations[0].0, locations[1].0);
    let bytes = disk.contents("segment-00000001.log").unwrap();
    assert_eq!(from.length, to.length);
    let stale = &bytes[from.offset as usize..(from.offset + from.length) as usize];
    disk.overwrite("segment-00000001.log", to.offset as usize, stale);
    assert_eq!(store.reader.read(from).unwrap(), batch[0]);
    assert!(store.reader.read(to).is_err(), "the read returned another key's record");
}

/// After a failed sync, the kernel drops the dirty pages and reports the next sync as successful.
#[test]
fn nothing_is_acknowledged_after_a_failed_sync() {
    for nth in 0..40 {
        let disk = Arc::new(SimDisk::default());
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        disk.fail_sync(nth);
        let mut acknowledged = Vec::new();
        for batch in workload() {
            match store.log.append(&batch) {
                Ok(locations) => acknowledged.extend(locations.into_iter().map(|(location, _)| location).zip(batch)),
                Err(_) => break,
            }
        }
        // The workload may have ended before the failing sync.
        disk.clear_pending_faults();
        disk.crash_with(|_| CrashOutcome::Dropped);
        let store = open(disk.clone(), options(8)).unwrap();
        for (location, record) in acknowledged {
            assert_eq!(store.reader.read(location).as_ref(), Ok(&record), "after failing sync {nth}");
        }
    }
}

#[test]
fn failed_sync_or_write_makes_recovery_reset_the_clocks() {
    for (nth, fail) in (0..40).flat_map(|nth| [(nth, true), (nth, false)]) {
        let disk = Arc::new(SimDisk::default());
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        if fail {
            disk.fail_sync(nth)
        } else {
            disk.fail_write(nth)
        }
        let (mut records, mut failed) = (Vec::new(), false);
        for batch in workload() {
            records.extend(batch.clone());
            match store.log.append(&batch).and_then(|_| store.log.run_jobs()) {
                Ok(()) => assert!(!failed, "a poisoned log accepted a batch"),
                Err(error) => failed = matches!(error, AppendError::Poisoned(_)),
            }
        }
        assert_eq!(failed, !disk.has_pending_faults(), "call {nth}");
        if failed {
            assert!(store.log.close().is_err());
            disk.end_process();
            let store = check_corrupt(&disk, &records, &format!("failed call {nth}"));
            assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Poisoned });
        }
    }
}

/// Some failed directory operations only postpone work. Those that poison the log must also make the next recovery
/// reset the clocks.
#[test]
fn failed_directory_operation_keeps_acknowledged_writes() {
    let mut poisoned = 0;
    for (nth, outcome) in (0..40).flat_map(|nth| [(nth, CrashOutcome::Kept), (nth, CrashOutcome::Dropped)]) {
        let disk = Arc::new(SimDisk::default());
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        disk.fail_directory_call(nth);
        let (mut acknowledged, mut failed) = (Vec::new(), false);
        for batch in workload() {
            match store.log.append(&batch) {
                Ok(_) if failed => panic!("a poisoned log accepted a batch"),
                Ok(locations) => acknowledged.extend(locations.into_iter().map(|(location, _)| location).zip(batch)),
                Err(error) => failed |= matches!(error, AppendError::Poisoned(_)),
            }
            failed |= matches!(store.log.run_jobs(), Err(AppendError::Poisoned(_)));
        }
        disk.clear_pending_faults();
        disk.crash_with(|_| outcome);
        let store = open(disk, options(8)).unwrap();
        for (location, record) in acknowledged {
            assert_eq!(store.reader.read(location).as_ref(), Ok(&record), "after failing call {nth}");
        }
        let distrusted = matches!(store.recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks());
        assert_eq!(distrusted, failed, "after failing call {nth}");
        poisoned += u32::from(failed);
    }
    assert!(poisoned > 3, "only {poisoned} failures poisoned the log");
}

#[test]
fn copied_directory_keeps_its_data_and_clocks() {
    let (disk, records, _) = written(true);
    let store = open(Arc::new(disk.copied()), options(70)).unwrap();
    assert_eq!((store.recovered.outcome, Model::read(&store)), (OpenOutcome::SameActor, Model::of(&records)));
}

/// Flips one bit of a record.
fn flip(disk: &SimDisk, location: RecordLocation) {
    assert!(disk.flip_bit(&format!("segment-{:08x}.log", location.segment), location.offset as usize + 30, 1));
}

/// Builds a store with two corrupt records. The one in the tail triggers full verification, which then finds the sealed
/// one.
fn corrupt() -> (Arc<SimDisk>, Vec<Record>, [RecordLocation; 2]) {
    let (disk, records, locations) = written(false);
    assert!(disk.file_names().contains(&format!("keys-{:08x}.idx", locations[3].segment)));
    let flipped = [locations[3], locations[locations.len() - 2]];
    flipped.iter().for_each(|location| flip(&disk, *location));
    (disk, records, flipped)
}

#[test]
fn interrupted_corruption_repair_is_repeated() {
    let (disk, records, flipped) = corrupt();
    for inside in 0.. {
        for style in
            [CrashOutcome::Dropped, CrashOutcome::Kept, CrashOutcome::Torn(inside), CrashOutcome::Torn(inside + 1)]
        {
            let again = Arc::new(disk.snapshot());
            again.cut_power_after(inside);
            let opened = open(again.clone(), options(69)).is_ok();
            again.crash_with(|_| style);
            if opened {
                assert_eq!(open(again, options(70)).unwrap().recovered.outcome, OpenOutcome::SameActor);
                return;
            }
            let settled = Arc::new(again.snapshot());
            let store = open(settled, options(70)).unwrap();
            if store.recovered.outcome == OpenOutcome::SameActor {
                // The interrupted recovery had already written the new manifest.
                assert_eq!(store.recovered.actor, Actor(69));
                assert!(store.recovered.tables.values().all(|table| !table.complete));
                continue;
            }
            // Even if the sectors become readable again, the old clocks must not return.
            let healed = Arc::new(again.snapshot());
            if healed.file_names().contains(&"poisoned".to_owned()) {
                flipped.iter().for_each(|location| flip(&healed, *location));
                check_corrupt(&healed, &records, "healed");
            }
            let store = check_corrupt(&again, &records, &format!("call {inside}"));
            assert!(matches!(store.recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks()));
        }
    }
}

#[test]
fn lost_sealed_record_is_removed_from_its_key_file() {
    let (disk, records, flipped) = corrupt();
    let store = check_corrupt(&disk, &records, "both");
    let lost = |found: &&dunlin_store::Finding| found.kind == FindingKind::LostRecords;
    let segments: BTreeSet<u32> = store.recovered.findings.iter().filter(lost).map(|found| found.segment).collect();
    assert!(segments.contains(&flipped[0].segment), "{segments:?}");
    disk.end_process();
    // The record must stay lost even if it becomes readable again, because the clocks have been reset since.
    flipped.iter().for_each(|location| flip(&disk, *location));
    let again = open(disk, options(72)).unwrap();
    assert_same(&again.recovered, &store.recovered, "healed");
}

#[test]
fn corrupt_key_file_and_segment_reset_the_clocks() {
    let (disk, records, locations) = written(true);
    let location = locations[3];
    flip(&disk, location);
    assert!(disk.flip_bit(&format!("keys-{:08x}.idx", location.segment), 40, 1));
    let store = check_corrupt(&disk, &records, "both");
    assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Corruption });
}

#[test]
fn store_is_locked_and_writable_after_corruption() {
    let (disk, records, _) = corrupt();
    let mut store = open(disk.clone(), options(70)).unwrap();
    assert_eq!(open(disk.clone(), options(71)).err(), Some(OpenError::Locked));
    let new = put(0, "key-0", dot(70, 1), 10);
    store.log.append(std::slice::from_ref(&new)).unwrap();
    disk.crash_with(|_| CrashOutcome::Dropped);
    let store = open(disk, options(72)).unwrap();
    assert_eq!((store.recovered.outcome, store.recovered.actor), (OpenOutcome::SameActor, Actor(70)));
    let model = Model::read(&store);
    assert!(model.partitions[&PartitionId(0)].clock.contains(&dot(70, 1)));
    assert!(model.partitions.len() <= Model::of(&records).partitions.len());
}

#[test]
fn record_is_readable_when_the_following_sector_is_not() {
    let (disk, records, locations) = written(true);
    let store = open(disk.clone(), options(8)).unwrap();
    for (record, location) in records.iter().zip(locations) {
        // Lengths from the index are rounded up.
        let rounded = RecordLocation { length: location.length + 1024, ..location };
        let behind = (location.offset + location.length).next_multiple_of(512) as usize;
        disk.make_unreadable(&format!("segment-{:08x}.log", location.segment), behind);
        assert_eq!(store.reader.read(rounded).as_ref(), Ok(record));
        assert_eq!(store.reader.read(location).as_ref(), Ok(record));
        let short = RecordLocation { length: location.length - 8, ..location };
        assert!(store.reader.read(short).is_err());
        disk.clear_read_errors();
    }
}

#[test]
fn corrupt_record_resets_only_its_partition_and_keeps_the_vote() {
    let vote = RegisterVote { voter: Some(VoterId(5)), ..RegisterVote::default() };
    let voted = Record { partition: PartitionId(0), body: Body::Vote(vote.clone()) };
    let records = [voted, put(1, "b", dot(ACTOR, 1), 50), put(0, "a", dot(ACTOR, 1), 50)];
    for (corrupt, complete, voter) in
        [(0, [false, true], None), (1, [true, false], vote.voter), (2, [false, true], vote.voter)]
    {
        let disk = Arc::new(SimDisk::default());
        let locations = open(disk.clone(), options(ACTOR)).unwrap().log.append(&records).unwrap();
        disk.end_process();
        assert!(disk.flip_bit("segment-00000001.log", locations[corrupt].0.offset as usize + 30, 0));
        let tables = open(disk, options(8)).unwrap().recovered.tables;
        assert_eq!([0, 1].map(|partition| tables[&PartitionId(partition)].complete), complete, "record {corrupt}");
        assert_eq!(tables[&PartitionId(0)].vote.voter, voter, "record {corrupt}");
    }
}

/// Data returned by a recovery must survive the next power cut.
#[test]
fn original_that_replaces_its_corrupt_copy_is_made_durable() {
    let corruptions: [fn(&SimDisk, &str); 2] = [|disk, name| assert!(disk.flip_bit(name, 100, 0)), SimDisk::lose_file];
    for corrupt in corruptions {
        let disk = Arc::new(SimDisk::default());
        let unsynced = OpenOptions { durability: Durability::Os, ..options(ACTOR) };
        let records = [put(0, "a", dot(ACTOR, 1), 50), put(0, "b", dot(ACTOR, 2), 50)];
        open(disk.clone(), unsynced).unwrap().log.append(&records).unwrap();
        disk.end_process();
        drop(open(disk.clone(), options(8)).unwrap());
        disk.end_process();
        corrupt(&disk, "segment-00000002.log");
        let before = Model::read(&open(disk.clone(), options(9)).unwrap());
        assert_eq!(before.partitions[&PartitionId(0)].objects.len(), 2);
        disk.crash_with(|_| CrashOutcome::Dropped);
        let after = open(disk, options(10)).unwrap();
        assert_eq!((after.recovered.outcome, Model::read(&after)), (OpenOutcome::SameActor, before));
    }
}

/// The sealed log ends at one sequence number, so a sealed segment must not hold a record newer than one in the tail.
#[test]
fn sealing_an_original_between_copies_loses_no_record() {
    let put = |(key, counter)| put(0, key, dot(ACTOR, counter), 50);
    let records = [("a", 1), ("b", 2), ("c", 3), ("d", 4)].map(put);
    for (corrupt, jobs) in (0..records.len()).flat_map(|corrupt| (0..4).map(move |jobs| (corrupt, jobs))) {
        let disk = with_corrupt_copy(&records, corrupt);
        let mut store = open(disk.clone(), options(9)).unwrap();
        for _ in 0..jobs {
            let Some(mut job) = store.log.next_job() else { break };
            job.run();
            store.log.finish_job(job).unwrap();
        }
        disk.crash_with(|_| CrashOutcome::Dropped);
        let after = open(disk, options(10)).unwrap();
        let found = (after.recovered.outcome, Model::read(&after));
        let all = Model::of(&records);
        assert_eq!(found, (OpenOutcome::SameActor, all), "copy {corrupt}, {jobs} jobs");
    }
}

/// If the drop were replayed before the preceding put, the clock would keep a dot without its key.
#[test]
fn original_between_copies_is_replayed_in_sequence_order() {
    let [drop, complete] = [Body::Drop, Body::Complete].map(|body| Record { partition: PartitionId(0), body });
    let records = [put(0, "a", dot(ACTOR, 1), 50), drop, put(0, "b", dot(ACTOR, 2), 50), complete];
    for corrupt in 0..records.len() {
        let disk = with_corrupt_copy(&records, corrupt);
        assert_eq!(inspect(&disk, InspectDepth::Records).unwrap().inconsistencies, [], "copy {corrupt}");
        let store = open(disk, options(9)).unwrap();
        assert_eq!(Model::read(&store), Model::of(&records), "copy {corrupt}");
    }
}

/// Without a manifest, recovery also accepts the segments of an interrupted recovery, which may be unsynced.
#[test]
fn copies_from_an_interrupted_recovery_are_not_assumed_durable() {
    let records = [("a", 1), ("b", 2), ("c", 3)].map(|(key, counter)| put(0, key, dot(ACTOR, counter), 50));
    for calls in 0.. {
        let disk = with_corrupt_copy(&records, 1);
        disk.lose_file("manifest");
        disk.cut_power_after(calls);
        if open(disk.clone(), options(10)).is_ok() {
            break;
        }
        disk.end_process();
        let mut store = open(disk.clone(), options(11)).unwrap();
        store.log.run_jobs().unwrap();
        disk.crash_with(|_| CrashOutcome::Dropped);
        let after = Model::read(&open(disk, options(12)).unwrap());
        assert_eq!(after.partitions[&PartitionId(0)].objects.len(), records.len(), "cut after {calls} calls");
    }
}

/// Builds a store whose first segment holds `records`. The second holds recovery's copies of them, one of them corrupt,
/// followed by a sync watermark.
fn with_corrupt_copy(records: &[Record], corrupt: usize) -> Arc<SimDisk> {
    let disk = Arc::new(SimDisk::default());
    let locations = open(disk.clone(), options(ACTOR)).unwrap().log.append(records).unwrap();
    disk.end_process();
    // Recovery copies only the records that are not known to be synced.
    disk.lose_file("records-00000001.ids");
    let nothing = Record { partition: PartitionId(0), body: Body::Join { dots: DotSet::EMPTY } };
    open(disk.clone(), options(8)).unwrap().log.append(&[nothing]).unwrap();
    disk.end_process();
    assert!(disk.flip_bit("segment-00000002.log", locations[corrupt].0.offset as usize + 10, 0));
    disk
}
