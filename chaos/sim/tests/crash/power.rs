//! Power cuts at every disk call of the standard workload, and behavior on a full disk.

use crate::crash::model::{ACTOR, Model, assert_same, options, put, workload};
use crate::sweep;
use dunlin_model::causal::Actor;
use dunlin_sim::SimDisk;
use dunlin_sim::crash::{JobRunner, JobSchedule};
use dunlin_sim::disk::CrashOutcome;
use dunlin_store::{AppendError, Durability, OpenOptions, OpenOutcome, Opened, Record, RotationReason, open};
use std::sync::Arc;

/// The result of running a workload until a power cut: the disk, the numbers of acknowledged and attempted records, and
/// whether the workload finished.
pub(crate) struct Run {
    pub(crate) disk: SimDisk,
    pub(crate) acknowledged: usize,
    pub(crate) tried: usize,
    pub(crate) finished: bool,
}

impl Run {
    /// Returns the number of key files, including incomplete ones.
    fn key_files(&self) -> usize {
        self.disk.file_names().iter().filter(|name| name.starts_with("keys-")).count()
    }
}

pub(crate) fn run(calls: u64, options: OpenOptions, schedule: JobSchedule) -> Run {
    let disk = Arc::new(SimDisk::default());
    disk.cut_power_after(calls);
    let (mut acknowledged, mut tried, mut finished) = (0, 0, false);
    if let Ok(mut store) = open(disk.clone(), options) {
        finished = true;
        let mut jobs = JobRunner::new(schedule);
        for batch in workload() {
            tried += batch.len();
            if store.log.append(&batch).is_err() {
                finished = false;
                break;
            }
            acknowledged += batch.len();
            if jobs.step(&mut store.log).is_err() {
                finished = false;
                break;
            }
        }
        finished = finished && jobs.end(&mut store.log).is_ok() && store.log.close().is_ok();
    }
    Run { disk: disk.snapshot(), acknowledged, tried, finished }
}

/// Returns the outcomes to try for the unsynced changes: all dropped, all kept, each one alone dropped or kept, and
/// torn writes.
pub(crate) fn crashes(unsynced: usize) -> Vec<Box<dyn Fn(usize) -> CrashOutcome>> {
    let mut crashes: Vec<Box<dyn Fn(usize) -> CrashOutcome>> =
        vec![Box::new(|_| CrashOutcome::Dropped), Box::new(|_| CrashOutcome::Kept)];
    for one in 0..unsynced {
        crashes.push(Box::new(move |at| if at == one { CrashOutcome::Dropped } else { CrashOutcome::Kept }));
        crashes.push(Box::new(move |at| if at == one { CrashOutcome::Kept } else { CrashOutcome::Dropped }));
    }
    for seed in 0..6u64 {
        crashes
            .push(Box::new(move |at| if at + 1 == unsynced { CrashOutcome::Torn(seed) } else { CrashOutcome::Kept }));
        crashes.push(Box::new(move |at| CrashOutcome::Torn(seed * 31 + at as u64)));
    }
    crashes
}

/// Recovers the store and checks that it equals a prefix of `records` that includes all acknowledged ones. Returns the
/// store and the prefix length.
pub(crate) fn check(disk: &Arc<SimDisk>, records: &[Record], run: &Run, actor: u64) -> (Opened<SimDisk>, usize) {
    let store = open(disk.clone(), options(actor)).unwrap();
    match store.recovered.outcome {
        OpenOutcome::New | OpenOutcome::SameActor | OpenOutcome::NewActor { reason: RotationReason::TornTail } => {}
        renewed => panic!("a plain crash was reported as {renewed:?}: {:?}", store.recovered.findings),
    }
    let model = Model::read(&store);
    let prefix = (run.acknowledged..=run.tried).find(|length| Model::of(records.iter().take(*length)) == model);
    let prefix = prefix.unwrap_or_else(|| {
        panic!(
            "no prefix of {}..={} records matches {model:#?}; {:?}",
            run.acknowledged, run.tried, store.recovered.findings
        )
    });
    assert!(store.recovered.complete_by_default);
    (store, prefix)
}

/// Checks that the recovered state survives a restart, and then a further append and crash.
pub(crate) fn check_repeatedly(disk: &Arc<SimDisk>, records: &[Record], run: &Run) {
    let (first, prefix) = check(disk, records, run, 8);
    disk.end_process();
    let (mut second, _) =
        check(disk, records, &Run { disk: disk.snapshot(), tried: prefix, acknowledged: prefix, ..*run }, 9);
    assert_same(&first.recovered, &second.recovered, "second recovery");
    assert_eq!(first.recovered.actor, second.recovered.actor);
    let mut longer: Vec<Record> = records.iter().take(prefix).cloned().collect();
    longer.push(put(2, "after", crate::crash::model::dot(1234, 1), 10));
    second.log.append(&longer[prefix..]).unwrap();
    disk.crash_with(|_| CrashOutcome::Dropped);
    let run = Run { disk: disk.snapshot(), acknowledged: prefix + 1, tried: prefix + 1, finished: false };
    check(disk, &longer, &run, 10);
}

pub(crate) fn every_crash(durability: Durability, schedule: JobSchedule) {
    let records: Vec<Record> = workload().into_iter().flatten().collect();
    let options = OpenOptions { durability, ..options(ACTOR) };
    let mut sealing = 0;
    for calls in 0.. {
        let mut run = run(calls, options.clone(), schedule);
        if durability == Durability::Os && !run.finished {
            run.acknowledged = 0;
        }
        for crash in crashes(run.disk.unsynced()).into_iter().filter(|_| calls % sweep::step() as u64 == 0) {
            let disk = Arc::new(run.disk.snapshot());
            disk.crash_with(crash);
            check_repeatedly(&disk, &records, &run);
        }
        let unnamed = run.disk.file_names().contains(&"manifest.new".to_owned());
        sealing += usize::from(!run.finished && unnamed && run.key_files() > 0);
        if run.finished {
            assert!(sealing > 10, "only {sealing} crashes while a manifest with sealed segments was replaced");
            assert!(run.key_files() >= 3, "only {} segments were sealed", run.key_files());
            return;
        }
    }
}

#[test]
fn every_crash_keeps_acknowledged_writes() {
    every_crash(Durability::Fsync, JobSchedule::Immediate);
}

#[test]
fn every_crash_with_interleaved_jobs_keeps_acknowledged_writes() {
    every_crash(Durability::Fsync, JobSchedule::StepByStep);
}

#[test]
fn every_crash_without_background_jobs_keeps_acknowledged_writes() {
    every_crash(Durability::Fsync, JobSchedule::Never);
}

#[test]
fn every_crash_without_fsync_leaves_a_prefix() {
    every_crash(Durability::Os, JobSchedule::StepByStep);
}

#[test]
#[ignore = "slow tier"]
fn crash_during_recovery_keeps_acknowledged_writes() {
    let records: Vec<Record> = workload().into_iter().flatten().collect();
    for calls in (0..).step_by(sweep::step()) {
        let run = run(calls, options(ACTOR), JobSchedule::Immediate);
        for style in [CrashOutcome::Dropped, CrashOutcome::Kept, CrashOutcome::Torn(calls)] {
            let disk = run.disk.snapshot();
            disk.crash_with(|_| style);
            for inside in 0.. {
                let again = Arc::new(disk.snapshot());
                again.cut_power_after(inside);
                let opened = open(again.clone(), options(8)).is_ok();
                for crash in crashes(again.unsynced()) {
                    let last = Arc::new(again.snapshot());
                    last.crash_with(crash);
                    check(&last, &records, &run, 9);
                }
                if opened {
                    break;
                }
            }
        }
        if run.finished {
            return;
        }
    }
}

#[test]
fn records_recovered_from_the_page_cache_are_made_durable() {
    let records: Vec<Record> = workload().into_iter().flatten().collect();
    for calls in 0.. {
        let run = run(calls, options(ACTOR), JobSchedule::Immediate);
        let disk = Arc::new(run.disk.snapshot());
        disk.end_process();
        let (store, prefix) = check(&disk, &records, &run, 8);
        drop(store);
        // Recovered records must now survive a power cut, although the killed process never synced them.
        disk.crash_with(|_| CrashOutcome::Dropped);
        check(&disk, &records, &Run { disk: disk.snapshot(), acknowledged: prefix, ..run }, 9);
        if run.finished {
            return;
        }
    }
}

#[test]
fn reboot_without_fsync_replaces_the_actor() {
    let disk = Arc::new(SimDisk::default());
    let lazy = OpenOptions { durability: Durability::Os, ..options(ACTOR) };
    let mut store = open(disk.clone(), lazy.clone()).unwrap();
    store.log.append(&workload()[0]).unwrap();
    disk.crash_with(|_| CrashOutcome::Dropped);
    let store = open(disk.clone(), OpenOptions { boot: 2, ..options(8) }).unwrap();
    assert_eq!(store.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::MachineRestart });
    assert_eq!(store.recovered.actor, Actor(8));
    store.log.close().unwrap();
    disk.end_process();
    assert_eq!(open(disk, OpenOptions { boot: 3, ..lazy }).unwrap().recovered.outcome, OpenOutcome::SameActor);
}

#[test]
fn full_disk_rejects_whole_batches_until_space_is_freed() {
    let disk = Arc::new(SimDisk::default());
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    let (mut taken, mut refused): (Vec<Record>, u32) = (Vec::new(), 0);
    for (at, batch) in workload().into_iter().enumerate() {
        // Alternate between no space for the segment and no space for the manifest that follows it.
        disk.set_capacity(disk.used() + if at % 2 == 0 { 0 } else { 4112 });
        let mut outcome = store.log.append(&batch);
        if outcome.is_err() {
            assert_eq!(outcome, Err(AppendError::Full));
            refused += 1;
            let crashed = Arc::new(disk.snapshot());
            crashed.crash_with(|_| CrashOutcome::Kept);
            let run = Run { disk: disk.snapshot(), acknowledged: taken.len(), tried: taken.len(), finished: false };
            // Once space is available, recovery must return all acknowledged records.
            crashed.set_capacity(1 << 30);
            check(&crashed, &taken, &run, 8);
            // A smaller batch may still fit in the active segment.
            let small = put(2, "small", crate::crash::model::dot(77, at as u64 + 1), 1);
            if store.log.append(std::slice::from_ref(&small)).is_ok() {
                taken.push(small);
            }
            disk.set_capacity(1 << 30);
            outcome = store.log.append(&batch);
        }
        outcome.unwrap();
        taken.extend(batch);
        let crashed = Arc::new(disk.snapshot());
        crashed.crash_with(|_| CrashOutcome::Dropped);
        crashed.set_capacity(1 << 30);
        let run = Run { disk: disk.snapshot(), acknowledged: taken.len(), tried: taken.len(), finished: false };
        check(&crashed, &taken, &run, 8);
    }
    assert!(refused >= 3, "only {refused} batches were rejected");
}

#[test]
fn failed_rollover_does_not_truncate_the_active_segment() {
    for spare in [0, 4112] {
        let disk = Arc::new(SimDisk::default());
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        let mut records = vec![put(0, "first", crate::crash::model::dot(ACTOR, 1), 100)];
        store.log.append(&records).unwrap();
        disk.set_capacity(disk.used() + spare);
        let long = put(0, "long", crate::crash::model::dot(ACTOR, 2), 3900);
        assert_eq!(store.log.append(&[long]), Err(AppendError::Full));
        let small = put(0, "small", crate::crash::model::dot(ACTOR, 2), 10);
        store.log.append(std::slice::from_ref(&small)).unwrap();
        records.push(small);
        disk.set_capacity(1 << 30);
        store.log.close().unwrap();
        disk.crash_with(|_| CrashOutcome::Dropped);
        let run = Run { disk: disk.snapshot(), acknowledged: 2, tried: 2, finished: true };
        check_repeatedly(&disk, &records, &run);
    }
}

#[test]
fn clean_restart_does_not_need_sealed_objects() {
    let disk = Arc::new(SimDisk::default());
    let mut store = open(disk.clone(), options(ACTOR)).unwrap();
    let records: Vec<Record> = (1..40)
        .map(|n| put(n as u32 % 3, &format!("key {}", n % 17), crate::crash::model::dot(ACTOR, n), 700))
        .collect();
    records.iter().for_each(|record| drop(store.log.append(std::slice::from_ref(record)).unwrap()));
    store.log.close().unwrap();
    disk.end_process();
    let unreadable = Arc::new(disk.snapshot());
    for name in unreadable.file_names().iter().filter(|name| name.starts_with("segment-")) {
        (512..unreadable.contents(name).unwrap().len())
            .step_by(512)
            .for_each(|at| unreadable.make_unreadable(name, at));
    }
    let (without_records, normal) = (open(unreadable, options(8)).unwrap(), open(disk, options(8)).unwrap());
    assert_eq!(
        (without_records.recovered.outcome, &without_records.recovered.findings),
        (OpenOutcome::SameActor, &vec![])
    );
    assert_same(&without_records.recovered, &normal.recovered, "unreadable");
    assert_eq!(Model::read(&normal), Model::of(&records));
}

#[test]
fn full_disk_postpones_sealing() {
    let mut postponed = 0;
    for spare in (0..4000).step_by(40) {
        let disk = Arc::new(SimDisk::default());
        let mut store = open(disk.clone(), options(ACTOR)).unwrap();
        let records: Vec<Record> =
            (1..9).map(|n| put(0, &format!("key {n}"), crate::crash::model::dot(ACTOR, n), 1000)).collect();
        for (at, record) in records.iter().enumerate() {
            if at == 3 {
                // The fourth record starts the preallocated segment. Leave only a little space beyond it.
                disk.set_capacity(disk.used() + spare);
            }
            let taken = store.log.append(std::slice::from_ref(record));
            store.log.run_jobs().unwrap();
            if at == 3 {
                postponed += u32::from(taken.is_ok() && !disk.file_names().contains(&"keys-00000001.idx".to_owned()));
                disk.set_capacity(1 << 30);
            }
            if taken.is_err() {
                assert_eq!(taken, Err(AppendError::Full));
                store.log.append(std::slice::from_ref(record)).unwrap();
            }
        }
        assert!(disk.file_names().contains(&"keys-00000001.idx".to_owned()), "the segment was never sealed");
        disk.crash_with(|_| CrashOutcome::Dropped);
        let run = Run { disk: disk.snapshot(), acknowledged: 8, tried: 8, finished: true };
        check_repeatedly(&disk, &records, &run);
    }
    assert!(postponed > 3, "sealing was postponed only {postponed} times");
}
