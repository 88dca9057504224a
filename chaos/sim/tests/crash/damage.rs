//! Bits flip, files vanish, syncs fail.

use crate::crash::model::{ACTOR, Model, assert_same, dot, options, put, workload};
use dunlin_core::base::Key;
use dunlin_core::causal::{Actor, DotSet, Object};
use dunlin_core::ring::PartitionId;
use dunlin_core::store::{
    AppendError, Body, Durability, FindingKind, InspectDepth, OpenError, OpenOptions, OpenOutcome, Opened, Record,
    RecordLocation, RotationReason, inspect, open,
};
use dunlin_sim::SimDisk;
use dunlin_sim::disk::CrashOutcome;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A store of several segments and openings, and all it was told.
fn written(clean: bool) -> (Arc<SimDisk>, Vec<Record>, Vec<RecordLocation>) {
    let disk = Arc::new(SimDisk::new(1));
    let (mut records, mut places) = (Vec::new(), Vec::new());
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    for (at, batch) in workload().into_iter().enumerate() {
        places.extend(store.log.append(&batch).unwrap().into_iter().map(|(place, _)| place));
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
    (disk, records, places)
}

/// Every state each key ever had.
fn ever(records: &[Record]) -> BTreeMap<(PartitionId, Key), Vec<Object>> {
    let mut ever: BTreeMap<_, Vec<Object>> = BTreeMap::new();
    for record in records {
        if let Body::Object { key, object, .. } = &record.body {
            ever.entry((record.partition, key.clone())).or_default().push(object.clone());
        }
    }
    ever
}

/// A damaged store must open, give out nothing that was not written, and claim nothing that it has not. A
/// sealed record is not read at an opening: reading it later is an error, and never another record.
fn check_damaged(disk: &Arc<SimDisk>, records: &[Record], what: &str) -> Opened<SimDisk> {
    let store = open(disk.clone(), options(70)).unwrap_or_else(|error| panic!("{what}: {error}"));
    let (model, unreadable) = Model::read_what_is_readable(&store);
    let (ever, full) = (ever(records), Model::of(records));
    for (id, partition) in &model.partitions {
        for (key, object) in &partition.objects {
            assert!(ever[&(*id, key.clone())].contains(object), "{what}: {key} was never {object:?}");
        }
    }
    match store.recovered.outcome {
        OpenOutcome::SameActor => {
            assert_eq!(model, without_unreadable(&full, &model, &unreadable), "{what}: lost without a word")
        }
        OpenOutcome::NewActor { reason: RotationReason::TornTail } => {
            let prefix = (records.len() - 3..=records.len()).any(|length| {
                let mut expected = Model::of(records.iter().take(length));
                expected.partitions.values_mut().for_each(|partition| partition.minted = 0);
                expected == model
            });
            assert!(prefix, "{what}: a torn tail took more than the last batch");
        }
        OpenOutcome::NewActor { .. } => {
            assert_eq!(unreadable, [], "{what}: what cannot be read is still claimed");
            assert!(!store.recovered.complete_by_default, "{what}");
            for (id, partition) in &model.partitions {
                let live: BTreeSet<_> =
                    partition.objects.values().flat_map(|object| object.versions.iter().map(|v| v.dot)).collect();
                assert_eq!(partition.clock, live, "{what}: a clock without its data");
                assert!(!store.recovered.tables[id].complete && partition.minted == 0, "{what}");
            }
        }
        OpenOutcome::New => panic!("{what}: taken for new"),
    }
    if store.recovered.outcome != OpenOutcome::SameActor {
        let fresh = [Actor(70), Actor(70).provisional()];
        assert!(fresh.contains(&store.recovered.actor), "{what}: the actor is kept");
    }
    disk.end_process();
    if !unreadable.is_empty() && store.recovered.outcome == OpenOutcome::SameActor {
        // Now that it has been read, the next opening knows.
        let store = check_damaged(disk, records, &format!("{what}, known"));
        assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Damage }, "{what}");
        return store;
    }
    let again = open(disk.clone(), options(71)).unwrap();
    assert_eq!(again.recovered.outcome, OpenOutcome::SameActor, "{what}: {:?}", again.recovered.findings);
    assert_same(&again.recovered, &store.recovered, what);
    store
}

/// What a store should give out some of whose records cannot be read.
fn without_unreadable(full: &Model, read: &Model, unreadable: &[RecordLocation]) -> Model {
    let mut expected = full.clone();
    let mut gone = 0;
    for (id, partition) in &mut expected.partitions {
        let before = partition.objects.len();
        partition.objects.retain(|key, _| read.partitions[id].objects.contains_key(key));
        gone += before - partition.objects.len();
    }
    assert_eq!(gone, unreadable.len(), "a key is gone whose record can be read");
    expected
}

fn every_flip(clean: bool) {
    let (disk, records, _) = written(clean);
    for name in disk.file_names() {
        let length = disk.contents(&name).unwrap().len();
        for at in 0..length {
            let flipped = Arc::new(disk.snapshot());
            assert!(flipped.flip_bit(&name, at, (at * 5 % 8) as u8));
            check_damaged(&flipped, &records, &format!("{name}, byte {at}"));
        }
    }
}

#[test]
pub(crate) fn every_flipped_byte_of_a_closed_store_is_noticed_or_harmless() {
    every_flip(true);
}

#[test]
pub(crate) fn every_flipped_byte_of_a_crashed_store_is_noticed_or_harmless() {
    every_flip(false);
}

#[test]
pub(crate) fn every_flipped_byte_under_an_open_reader_is_an_error() {
    let disk = Arc::new(SimDisk::new(1));
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    let batch = &workload()[8];
    for (record, (place, _)) in batch.iter().zip(store.log.append(batch).unwrap()) {
        for at in place.offset..place.offset + place.length {
            let name = format!("segment-{:08x}.log", place.segment);
            assert!(disk.flip_bit(&name, at as usize, 3));
            assert!(store.reader.read(place).is_err(), "byte {at}");
            disk.flip_bit(&name, at as usize, 3);
        }
        assert_eq!(&store.reader.read(place).unwrap(), record);
    }
}

#[test]
pub(crate) fn every_lost_file_is_noticed() {
    let (disk, records, _) = written(false);
    // Older checkpoints are removed, but a crash may bring them back: they count for nothing.
    let checkpoint = disk.file_names().into_iter().filter(|name| name.starts_with("checkpoint-")).max();
    for name in disk.file_names() {
        if name.starts_with("checkpoint-") && Some(&name) != checkpoint.as_ref() {
            continue;
        }
        let lost = Arc::new(disk.snapshot());
        lost.lose_file(&name);
        let store = check_damaged(&lost, &records, &name);
        let rewritten = if name.starts_with("keys-") {
            Some(FindingKind::DamagedKeyFile)
        } else {
            name.starts_with("checkpoint-").then_some(FindingKind::DamagedCheckpoint)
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
pub(crate) fn every_unreadable_sector_is_noticed_or_harmless() {
    let (disk, records, _) = written(true);
    for name in disk.file_names().into_iter().filter(|name| name != "identity") {
        for at in (0..disk.contents(&name).unwrap().len()).step_by(512) {
            let bad = Arc::new(disk.snapshot());
            bad.make_unreadable(&name, at);
            check_damaged(&bad, &records, &format!("{name}, sector at {at}"));
        }
    }
}

#[test]
pub(crate) fn a_torn_tail_is_told_from_damage_in_the_midst() {
    let (disk, records, places) = written(false);
    let flip = |at: usize| {
        let disk = Arc::new(disk.snapshot());
        let place = places[at];
        disk.flip_bit(&format!("segment-{:08x}.log", place.segment), place.offset as usize + 30, 1);
        let store = check_damaged(&disk, &records, &format!("record {at}"));
        (store.recovered.outcome, store.recovered.findings.iter().map(|f| f.kind).collect::<Vec<_>>())
    };
    let (last, before) = (flip(places.len() - 1), flip(places.len() - 2));
    assert_eq!(last, (OpenOutcome::NewActor { reason: RotationReason::TornTail }, vec![FindingKind::TornTail]));
    assert_eq!(before.0, OpenOutcome::NewActor { reason: RotationReason::Damage });
    assert!(before.1.contains(&FindingKind::LostRecords) && before.1.contains(&FindingKind::DamagedBytes));
}

#[test]
pub(crate) fn a_block_that_belongs_elsewhere_is_not_believed() {
    let (disk, records, places) = written(true);
    for (from, to) in places.iter().flat_map(|from| places.iter().map(move |to| (*from, *to))) {
        if from == to || from.length > to.length {
            continue;
        }
        let moved = Arc::new(disk.snapshot());
        let name = |place: RecordLocation| format!("segment-{:08x}.log", place.segment);
        let bytes = moved.contents(&name(from)).unwrap();
        let bytes = &bytes[from.offset as usize..(from.offset + from.length) as usize];
        moved.overwrite(&name(to), to.offset as usize, bytes);
        // Harmless only over a record that recovery has copied to a newer segment.
        check_damaged(&moved, &records, &format!("{from:?} over {to:?}"));
    }
}

#[test]
pub(crate) fn a_block_that_belongs_elsewhere_is_an_error_to_a_reader() {
    let disk = Arc::new(SimDisk::new(1));
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    let batch = [put(0, "one", dot(ACTOR, 1), 60), put(0, "two", dot(ACTOR, 2), 60)];
    let places = store.log.append(&batch).unwrap();
    let (from, to) = (places[0].0, places[1].0);
    let bytes = disk.contents("segment-00000001.log").unwrap();
    assert_eq!(from.length, to.length);
    let stale = &bytes[from.offset as usize..(from.offset + from.length) as usize];
    disk.overwrite("segment-00000001.log", to.offset as usize, stale);
    assert_eq!(store.reader.read(from).unwrap(), batch[0]);
    assert!(store.reader.read(to).is_err(), "another key's record was read");
}

/// The system has forgotten what it could not write, and calls the next sync a success.
#[test]
pub(crate) fn after_a_failed_sync_nothing_is_answered() {
    for nth in 0..40 {
        let disk = Arc::new(SimDisk::new(1));
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        disk.fail_sync(nth);
        let mut answered = Vec::new();
        for batch in workload() {
            match store.log.append(&batch) {
                Ok(places) => answered.extend(places.into_iter().map(|(place, _)| place).zip(batch)),
                Err(_) => break,
            }
        }
        // It may not have come to that sync.
        disk.clear_pending_faults();
        disk.crash_with(|_| CrashOutcome::Dropped);
        let store = open(disk.clone(), options(8)).unwrap();
        for (place, record) in answered {
            assert_eq!(store.reader.read(place).as_ref(), Ok(&record), "sync {nth} has failed");
        }
    }
}

#[test]
pub(crate) fn after_a_failed_sync_or_write_the_next_opening_trusts_nothing() {
    for (nth, fail) in (0..40).flat_map(|nth| [(nth, true), (nth, false)]) {
        let disk = Arc::new(SimDisk::new(1));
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
                Ok(()) => assert!(!failed, "a poisoned log took a batch"),
                Err(error) => failed = matches!(error, AppendError::Poisoned(_)),
            }
        }
        assert_eq!(failed, !disk.has_pending_faults(), "call {nth}");
        if failed {
            assert!(store.log.close().is_err());
            disk.end_process();
            let store = check_damaged(&disk, &records, &format!("failed call {nth}"));
            assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Poisoned });
        }
    }
}

/// Some of these only put something off. What poisons the log does so for the next opening, too.
#[test]
pub(crate) fn after_a_failed_call_for_a_name_all_that_was_answered_is_there() {
    let mut poisoned = 0;
    for (nth, fate) in (0..40).flat_map(|nth| [(nth, CrashOutcome::Kept), (nth, CrashOutcome::Dropped)]) {
        let disk = Arc::new(SimDisk::new(1));
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        disk.fail_directory_call(nth);
        let (mut answered, mut failed) = (Vec::new(), false);
        for batch in workload() {
            match store.log.append(&batch) {
                Ok(_) if failed => panic!("a poisoned log took a batch"),
                Ok(places) => answered.extend(places.into_iter().map(|(place, _)| place).zip(batch)),
                Err(error) => failed |= matches!(error, AppendError::Poisoned(_)),
            }
            failed |= matches!(store.log.run_jobs(), Err(AppendError::Poisoned(_)));
        }
        disk.clear_pending_faults();
        disk.crash_with(|_| fate);
        let store = open(disk, options(8)).unwrap();
        for (place, record) in answered {
            assert_eq!(store.reader.read(place).as_ref(), Ok(&record), "call {nth} has failed");
        }
        let distrusted = matches!(store.recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks());
        assert_eq!(distrusted, failed, "call {nth} has failed");
        poisoned += u32::from(failed);
    }
    assert!(poisoned > 3, "{poisoned} calls counted");
}

#[test]
pub(crate) fn a_copied_directory_claims_only_what_it_has() {
    let (disk, records, _) = written(true);
    check_damaged(&Arc::new(disk.copied(2)), &records, "copy");
    let store = open(Arc::new(disk.copied(2)), options(70)).unwrap();
    assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Copied });
    let full = Model::of(&records);
    let model = Model::read(&store);
    assert_eq!(model.hints, full.hints);
    for (id, partition) in &model.partitions {
        // A clock that shrinks brings back what keys had seen beyond it, values apart.
        let mut objects = partition.objects.clone();
        objects.retain(|_, object| !object.versions.is_empty());
        let mut expected = full.partitions[id].objects.clone();
        expected.retain(|_, object| !object.versions.is_empty());
        assert_eq!(objects, expected);
    }
}

/// Flips a bit of a record.
fn flip(disk: &SimDisk, place: RecordLocation) {
    assert!(disk.flip_bit(&format!("segment-{:08x}.log", place.segment), place.offset as usize + 30, 1));
}

/// A store with a record of the tail damaged, which every opening notices, and one of a sealed segment,
/// which only that makes recovery look at.
fn damaged() -> (Arc<SimDisk>, Vec<Record>, [RecordLocation; 2]) {
    let (disk, records, places) = written(false);
    assert!(disk.file_names().contains(&format!("keys-{:08x}.idx", places[3].segment)));
    let flipped = [places[3], places[places.len() - 2]];
    flipped.iter().for_each(|place| flip(&disk, *place));
    (disk, records, flipped)
}

#[test]
pub(crate) fn damage_cut_short_by_a_crash_is_dealt_with_again() {
    let (disk, records, flipped) = damaged();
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
                // Only the last steps, after the new identity, were missing.
                assert_eq!(store.recovered.actor, Actor(69));
                assert!(store.recovered.tables.values().all(|table| !table.complete && table.allocated == 0));
                continue;
            }
            // The sectors may read well now: that must not bring the old claims back.
            let healed = Arc::new(again.snapshot());
            if healed.file_names().contains(&"poisoned".to_owned()) {
                flipped.iter().for_each(|place| flip(&healed, *place));
                check_damaged(&healed, &records, "healed");
            }
            let store = check_damaged(&again, &records, &format!("call {inside}"));
            assert!(matches!(store.recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks()));
        }
    }
}

#[test]
pub(crate) fn a_sealed_record_that_is_gone_is_off_its_key_file_after_a_reset() {
    let (disk, records, flipped) = damaged();
    let store = check_damaged(&disk, &records, "both");
    let lost = |found: &&dunlin_core::store::Finding| found.kind == FindingKind::LostRecords;
    let segments: BTreeSet<u32> = store.recovered.findings.iter().filter(lost).map(|found| found.segment).collect();
    assert!(segments.contains(&flipped[0].segment), "{segments:?}");
    disk.end_process();
    // Mended by itself, the record must not come back: other claims have been made since.
    flipped.iter().for_each(|place| flip(&disk, *place));
    let again = open(disk, options(72)).unwrap();
    assert_same(&again.recovered, &store.recovered, "healed");
}

#[test]
pub(crate) fn a_key_file_and_its_segment_damaged_together_reset_the_clocks() {
    let (disk, records, places) = written(true);
    let place = places[3];
    flip(&disk, place);
    assert!(disk.flip_bit(&format!("keys-{:08x}.idx", place.segment), 40, 1));
    let store = check_damaged(&disk, &records, "both");
    assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Damage });
}

#[test]
pub(crate) fn the_directory_is_held_once_and_written_on_after_damage() {
    let (disk, records, _) = damaged();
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
fn a_record_is_read_though_the_bytes_behind_it_cannot_be() {
    let (disk, records, places) = written(true);
    let store = open(disk.clone(), options(8)).unwrap();
    for (record, place) in records.iter().zip(places) {
        // What an index says of a length is an upper bound.
        let rounded = RecordLocation { length: place.length + 1024, ..place };
        let behind = (place.offset + place.length).next_multiple_of(512) as usize;
        disk.make_unreadable(&format!("segment-{:08x}.log", place.segment), behind);
        assert_eq!(store.reader.read(rounded).as_ref(), Ok(record));
        assert_eq!(store.reader.read(place).as_ref(), Ok(record));
        let short = RecordLocation { length: place.length - 8, ..place };
        assert!(store.reader.read(short).is_err());
        disk.clear_read_errors();
    }
}

/// Seed 7016969: what an opening has handed out must not go with the next power failure.
#[test]
fn an_original_that_stands_in_for_its_damaged_copy_is_made_durable() {
    let damages: [fn(&SimDisk, &str); 2] = [|disk, name| assert!(disk.flip_bit(name, 100, 0)), SimDisk::lose_file];
    for damage in damages {
        let disk = Arc::new(SimDisk::new(1));
        let unsynced = OpenOptions { durability: Durability::Os, ..options(ACTOR) };
        let records = [put(0, "a", dot(ACTOR, 1), 50), put(0, "b", dot(ACTOR, 2), 50)];
        open(disk.clone(), unsynced).unwrap().log.append(&records).unwrap();
        disk.end_process();
        drop(open(disk.clone(), options(8)).unwrap());
        disk.end_process();
        damage(&disk, "segment-00000002.log");
        let before = Model::read(&open(disk.clone(), options(9)).unwrap());
        assert_eq!(before.partitions[&PartitionId(0)].objects.len(), 2);
        disk.crash_with(|_| CrashOutcome::Dropped);
        let after = open(disk, options(10)).unwrap();
        assert_eq!((after.recovered.outcome, Model::read(&after)), (OpenOutcome::SameActor, before));
    }
}

/// Seed 17149451: the sealed log ends at one sequence, so no segment may be sealed with a record later than one of the tail.
#[test]
fn an_original_between_copies_takes_none_of_them_away_when_it_is_sealed() {
    let put = |(key, counter)| put(0, key, dot(ACTOR, counter), 50);
    let records = [("a", 1), ("b", 2), ("c", 3), ("d", 4)].map(put);
    for (damaged, jobs) in (0..records.len()).flat_map(|damaged| (0..4).map(move |jobs| (damaged, jobs))) {
        let disk = with_a_damaged_copy(&records, damaged);
        let mut store = open(disk.clone(), options(9)).unwrap();
        for _ in 0..jobs {
            let Some(mut job) = store.log.next_job() else { break };
            job.run();
            store.log.finish_job(job).unwrap();
        }
        disk.crash_with(|_| CrashOutcome::Dropped);
        let after = open(disk, options(10)).unwrap();
        let found = (after.recovered.outcome, Model::read(&after));
        let all = Model::of_actor(after.recovered.actor, &records);
        assert_eq!(found, (OpenOutcome::SameActor, all), "copy {damaged}, {jobs} jobs");
    }
}

/// Played before the put that it follows, a drop would leave a dot in the clock without its key.
#[test]
fn an_original_between_copies_is_played_in_its_turn() {
    let [drop, complete] = [Body::Drop, Body::Complete].map(|body| Record { partition: PartitionId(0), body });
    let records = [put(0, "a", dot(ACTOR, 1), 50), drop, put(0, "b", dot(ACTOR, 2), 50), complete];
    for damaged in 0..records.len() {
        let disk = with_a_damaged_copy(&records, damaged);
        assert_eq!(inspect(&disk, InspectDepth::Records).unwrap().inconsistencies, [], "copy {damaged}");
        let store = open(disk, options(9)).unwrap();
        assert_eq!(Model::read(&store), Model::of_actor(store.recovered.actor, &records), "copy {damaged}");
    }
}

/// Without an identity the segments of an opening that was cut short count, synced or not.
#[test]
fn copies_of_an_opening_that_was_cut_short_are_not_taken_for_durable() {
    let records = [("a", 1), ("b", 2), ("c", 3)].map(|(key, counter)| put(0, key, dot(ACTOR, counter), 50));
    for calls in 0.. {
        let disk = with_a_damaged_copy(&records, 1);
        disk.lose_file("identity");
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

/// The first segment holds the records, the second an opening's copies of them, and behind these a marker that they are durable.
fn with_a_damaged_copy(records: &[Record], damaged: usize) -> Arc<SimDisk> {
    let disk = Arc::new(SimDisk::new(1));
    let places = open(disk.clone(), options(ACTOR)).unwrap().log.append(records).unwrap();
    disk.end_process();
    let nothing = Record { partition: PartitionId(0), body: Body::Join { dots: DotSet::EMPTY } };
    open(disk.clone(), options(8)).unwrap().log.append(&[nothing]).unwrap();
    disk.end_process();
    assert!(disk.flip_bit("segment-00000002.log", places[damaged].0.offset as usize + 10, 0));
    disk
}
