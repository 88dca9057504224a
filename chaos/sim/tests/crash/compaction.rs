//! Power cuts and disk faults during compaction.

use crate::crash::model::{ACTOR, Model, delete, dot, hint, options, plain, put, workload};
use crate::crash::power::{Run, check, check_repeatedly, crashes};
use crate::sweep;
use dunlin_model::ring::PartitionId;
use dunlin_sim::SimDisk;
use dunlin_sim::crash::{JobRunner, JobSchedule, Stage, StoreHarness};
use dunlin_sim::disk::CrashOutcome;
use dunlin_store::{
    AppendError, Body, CompactionError, Durability, FindingKind, OpenOptions, OpenOutcome, Record, RotationReason, open,
};
use std::sync::Arc;

/// Returns the standard workload followed by overwrites, deletes, drops and hints over many segments.
fn overwrites() -> Vec<Vec<Record>> {
    let mut batches = workload();
    for n in 0..24u64 {
        let own = |more| dot(ACTOR, 100 + 3 * n + more);
        let partition = (n % 2) as u32;
        let mut batch = vec![put(partition, &format!("key-{}", n % 5), own(0), 300)];
        match n % 8 {
            1 => batch.push(put(partition, &format!("once-{n}"), own(1), 900)),
            3 => batch.push(delete(partition, &format!("once-{}", n - 2), own(1))),
            4 => batch.push(plain(1, Body::Drop)),
            5 => batch.push(hint(2, &format!("held-{n}"), own(1), &[1])),
            6 => batch.push(delete(partition, "key-2", own(1))),
            _ => {}
        }
        batches.push(batch);
    }
    batches
}

/// Runs the workload with `compaction_steps` after each batch, until the power cut. Also returns the number of
/// completed compactions.
fn run(calls: u64, options: OpenOptions, compaction_steps: usize, schedule: JobSchedule) -> (Run, usize) {
    let disk = Arc::new(SimDisk::default());
    disk.cut_power_after(calls);
    let (mut acknowledged, mut tried, mut finished, mut retired) = (0, 0, false, 0);
    if let Ok(mut harness) = StoreHarness::open(&disk, options) {
        finished = true;
        harness.jobs = JobRunner::new(schedule);
        for batch in overwrites() {
            tried += batch.len();
            if harness.append(&batch).is_err() {
                finished = false;
                break;
            }
            acknowledged += batch.len();
            if harness.step_jobs().is_err() || (0..compaction_steps).any(|_| harness.step_compaction().is_err()) {
                finished = false;
                break;
            }
        }
        retired = harness.retired;
        finished = finished && harness.close().is_ok();
    }
    (Run { disk: disk.snapshot(), acknowledged, tried, finished }, retired)
}

fn every_crash(durability: Durability, compaction_steps: usize, schedule: JobSchedule) {
    let records: Vec<Record> = overwrites().into_iter().flatten().collect();
    let options = OpenOptions { durability, ..options(ACTOR) };
    for calls in (0..).step_by(sweep::step()) {
        let (mut run, retired) = run(calls, options.clone(), compaction_steps, schedule);
        if durability == Durability::Os && !run.finished {
            run.acknowledged = 0;
        }
        for crash in crashes(run.disk.unsynced()) {
            let disk = Arc::new(run.disk.snapshot());
            disk.crash_with(crash);
            check_repeatedly(&disk, &records, &run);
        }
        if run.finished {
            assert!(retired >= 2, "only {retired} compactions completed");
            return;
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn every_crash_during_compaction_keeps_acknowledged_writes() {
    every_crash(Durability::Fsync, 3, JobSchedule::Immediate);
}

#[test]
#[ignore = "slow tier"]
fn every_crash_during_compaction_and_sealing_keeps_acknowledged_writes() {
    every_crash(Durability::Fsync, 4, JobSchedule::StepByStep);
}

#[test]
#[ignore = "slow tier"]
fn every_crash_during_slow_compaction_keeps_acknowledged_writes() {
    every_crash(Durability::Fsync, 1, JobSchedule::Immediate);
}

#[test]
#[ignore = "slow tier"]
fn every_crash_during_compaction_without_fsync_leaves_a_prefix() {
    every_crash(Durability::Os, 3, JobSchedule::Immediate);
}

#[test]
fn crash_during_recovery_of_a_compacted_log_keeps_acknowledged_writes() {
    let records: Vec<Record> = overwrites().into_iter().flatten().collect();
    for calls in (0..).step_by(3 * sweep::step()) {
        let (run, _) = run(calls, options(ACTOR), 3, JobSchedule::Immediate);
        let disk = run.disk.snapshot();
        disk.crash_with(|_| CrashOutcome::Kept);
        for inside in 0.. {
            let again = Arc::new(disk.snapshot());
            again.cut_power_after(inside);
            let opened = open(again.clone(), options(8)).is_ok();
            for outcome in [CrashOutcome::Dropped, CrashOutcome::Kept, CrashOutcome::Torn(inside)] {
                let last = Arc::new(again.snapshot());
                last.crash_with(|_| outcome);
                check(&last, &records, &run, 9);
            }
            if opened {
                break;
            }
        }
        if run.finished {
            return;
        }
    }
}

/// Builds a store from `batches`.
fn written(batches: &[Vec<Record>]) -> (Arc<SimDisk>, StoreHarness, Vec<Record>) {
    let disk = Arc::new(SimDisk::default());
    let mut harness = StoreHarness::open(&disk, options(ACTOR)).unwrap();
    for batch in batches {
        harness.append(batch).unwrap();
        harness.step_jobs().unwrap();
    }
    (disk, harness, batches.iter().flatten().cloned().collect())
}

/// Returns the total size of the segment files.
fn segment_bytes(disk: &SimDisk) -> usize {
    let segments = disk.file_names().into_iter().filter(|name| name.starts_with("segment-"));
    segments.map(|name| disk.contents(&name).unwrap().len()).sum()
}

/// Crashes a copy of the disk and checks that it recovers all `records`.
fn compare(disk: &SimDisk, records: &[Record]) -> Arc<SimDisk> {
    let crashed = Arc::new(disk.snapshot());
    crashed.crash_with(|_| CrashOutcome::Dropped);
    let run = Run { disk: disk.snapshot(), acknowledged: records.len(), tried: records.len(), finished: true };
    check_repeatedly(&crashed, records, &run);
    let again = Arc::new(disk.snapshot());
    again.crash_with(|_| CrashOutcome::Dropped);
    again
}

#[test]
fn tombstone_is_kept_while_an_older_record_exists() {
    // The put shares its segment with live records, and the tombstone shares its segment with garbage.
    let mut batches = vec![vec![put(0, "deleted", dot(ACTOR, 1), 100)]];
    batches.extend((2..6).map(|n| vec![put(0, &format!("stays {n}"), dot(ACTOR, n), 800)]));
    batches.extend((6..9).map(|n| vec![put(0, "overwritten", dot(ACTOR, n), 800)]));
    batches.push(vec![delete(0, "deleted", dot(ACTOR, 9))]);
    batches.extend((10..30).map(|n| vec![put(0, "overwritten", dot(ACTOR, n), 800)]));
    let (disk, mut harness, records) = written(&batches);
    harness.lowest_live_fraction = 0.5;
    harness.compact().unwrap();
    assert!(harness.retired > 0 && disk.contents("segment-00000001.log").is_some());
    compare(&disk, &records);
}

#[test]
fn tombstones_and_deleted_values_are_eventually_removed() {
    let mut batches: Vec<Vec<Record>> =
        (1..60).map(|n| vec![put(0, &format!("key {n}"), dot(ACTOR, n), 500)]).collect();
    batches.extend((1..60).map(|n| vec![delete(0, &format!("key {n}"), dot(ACTOR, 100 + n))]));
    batches.extend((1..12).map(|n| vec![put(0, "last", dot(ACTOR, 200 + n), 900)]));
    let (disk, mut harness, records) = written(&batches);
    let before = segment_bytes(&disk);
    for _ in 0..4 {
        harness.compact().unwrap();
    }
    harness.compact().unwrap();
    let after = segment_bytes(&disk);
    assert!(after * 3 < before, "{before} bytes became {after}");
    compare(&disk, &records);
    harness.store.log.close().unwrap();
    disk.end_process();
    let inspected = dunlin_store::inspect(&disk, dunlin_store::InspectDepth::Records).unwrap();
    assert!(!inspected.is_corrupt());
    assert!(inspected.contents.unwrap().kinds["object"] < 20, "tombstones were not removed");
}

#[test]
fn log_stays_readable_over_repeated_compactions() {
    let (disk, mut harness, mut records) = written(&overwrites());
    for round in 0..6u64 {
        harness.compact().unwrap();
        let model = Model::of(&records);
        for (id, table) in &harness.tables {
            for (_, location) in table.index.from(0) {
                let record = harness.store.reader.read(location).unwrap();
                let Body::Object { key, object, .. } = record.body else {
                    panic!("the index points to {:?}", record.body)
                };
                assert_eq!(model.partitions[id].objects[&key], object);
            }
        }
        for n in 0..12 {
            let batch = [put(0, &format!("key-{}", n % 5), dot(ACTOR, 1000 + 20 * round + n), 700)];
            harness.append(&batch).unwrap();
            harness.step_jobs().unwrap();
            records.extend(batch);
        }
        compare(&disk, &records);
    }
    let live = Model::of(&records).partitions.values().map(|partition| partition.objects.len()).sum::<usize>();
    assert!(live < 20 && segment_bytes(&disk) < 20 * 4096, "{} bytes", segment_bytes(&disk));
}

#[test]
fn full_disk_postpones_compaction() {
    let mut refused = 0;
    for spare in (0..9000).step_by(150) {
        let (disk, mut harness, mut records) = written(&overwrites());
        disk.set_capacity(disk.used() + spare);
        refused += u32::from(harness.compact().is_err());
        let made = |name: &&String| name.starts_with("segment-") && name.ends_with(".new");
        // One temporary file is allowed: the preallocated next segment.
        assert!(disk.file_names().iter().filter(made).count() <= 1, "an incomplete compaction output remains");
        disk.set_capacity(1 << 30);
        let more = [put(0, "more", dot(ACTOR, 1000), 10)];
        harness.append(&more).unwrap();
        harness.step_jobs().unwrap();
        records.extend(more);
        harness.compact().unwrap();
        assert!(harness.retired > 0);
        compare(&disk, &records);
    }
    assert!(refused > 3, "compaction failed only {refused} times");
}

/// Fails each call of one kind in turn and checks that the log is poisoned. Returns the number of calls.
fn every_failure(fail: fn(&SimDisk, u64)) -> u64 {
    let poisons = |nth: &u64| {
        let (disk, mut harness, _) = written(&overwrites());
        fail(&disk, *nth);
        let compacted = harness.compact();
        if disk.has_pending_faults() {
            assert_eq!((compacted, harness.retired), (Ok(()), 1));
            return false;
        }
        assert!(matches!(compacted, Err(CompactionError::Failed(_))), "after failing call {nth}: {compacted:?}");
        assert!(matches!(harness.append(&[put(0, "more", dot(ACTOR, 1000), 10)]), Err(AppendError::Poisoned(_))));
        disk.end_process();
        let store = open(disk, options(8)).unwrap();
        assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Poisoned });
        true
    };
    (0..).take_while(poisons).count() as u64
}

#[test]
fn io_error_during_compaction_poisons_the_log() {
    let (syncs, writes) = (every_failure(SimDisk::fail_sync), every_failure(SimDisk::fail_write));
    // The output is written and synced in pieces, followed by its header, its key file and two manifests.
    assert!(syncs >= 5 && writes >= 9, "{syncs} syncs, {writes} writes");
}

#[test]
fn compaction_skips_a_corrupt_segment() {
    let (disk, mut harness, records) = written(&overwrites());
    let (_, location) = harness.tables[&PartitionId(0)].index.from(0).min_by_key(|(_, location)| *location).unwrap();
    let name = format!("segment-{:08x}.log", location.segment);
    assert!(disk.flip_bit(&name, location.offset as usize + 30, 1));
    let mut found = None;
    for _ in 0..40 {
        if let Err(CompactionError::Corrupt(finding)) = harness.compact() {
            assert_eq!((finding.kind, finding.segment), (FindingKind::CorruptBytes, location.segment));
            found = Some(finding);
        }
    }
    assert!(found.is_some() && harness.retired > 0);
    assert!(disk.file_names().contains(&name));
    assert!(disk.flip_bit(&name, location.offset as usize + 30, 1));
    compare(&disk, &records);
}

#[test]
fn compacted_log_recovers_without_its_manifest_or_checkpoint() {
    let (disk, mut harness, records) = written(&overwrites());
    harness.compact().unwrap();
    harness.append(&[put(0, "more", dot(ACTOR, 1000), 10)]).unwrap();
    let full = Model::of(records.iter().chain(&[put(0, "more", dot(ACTOR, 1000), 10)]));
    let checkpoint = disk.file_names().into_iter().filter(|name| name.starts_with("checkpoint-")).max().unwrap();
    for name in ["manifest".to_owned(), checkpoint] {
        for inside in 0.. {
            let lost = Arc::new(disk.snapshot());
            lost.crash_with(|_| CrashOutcome::Dropped);
            lost.lose_file(&name);
            lost.cut_power_after(inside);
            let cut_short = open(lost.clone(), options(69)).is_err();
            if cut_short {
                lost.crash_with(|_| CrashOutcome::Torn(inside));
            } else {
                lost.end_process();
            }
            lost.cut_power_after(u64::MAX);
            let store = open(lost.clone(), options(70)).unwrap();
            if cut_short && store.recovered.outcome != OpenOutcome::SameActor {
                let resets =
                    matches!(store.recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks());
                assert!(resets, "{name}: {:?}", store.recovered.outcome);
            }
            let model = Model::read(&store);
            for (id, partition) in &full.partitions {
                let live = partition.objects.iter().filter(|(_, object)| !object.versions.is_empty());
                for (key, object) in live {
                    let found = model.partitions[id].objects.get(key);
                    assert_eq!(found, Some(object), "{name} lost, recovery interrupted at call {inside}: {key}");
                }
            }
            if !cut_short {
                break;
            }
        }
    }
}

#[test]
fn copies_keep_their_sequence_numbers() {
    // Overwrite each key after it was copied but before the index points to the copy.
    let (disk, mut harness, mut records) = written(&overwrites());
    while !matches!(harness.stage, Stage::Installed(_)) {
        harness.step_compaction().unwrap();
    }
    for n in 0..5 {
        let batch: Vec<Record> = (0..2).map(|p| put(p, &format!("key-{n}"), dot(ACTOR, 1000 + n), 20)).collect();
        harness.append(&batch).unwrap();
        records.extend(batch);
    }
    compare(&disk, &records);
    harness.compact().unwrap();
    compare(&disk, &records);
}
