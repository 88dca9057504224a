//! Power cuts during backup and restore.

use crate::crash::power::{crashes, run};
use crate::sweep;
use dunlin_sim::SimDisk;
use dunlin_sim::crash::JobSchedule;
use dunlin_sim::crash::model::{ACTOR, Model, encrypted, options, workload};
use dunlin_store::{
    Durability, Linked, Log, OpenError, OpenOptions, OpenOutcome, Opened, RotationReason, back_up as back_up_between,
    open,
};
use std::sync::Arc;

/// Runs the standard workload. Returns a snapshot of the disk and the still open log.
fn source() -> (SimDisk, Log<SimDisk>) {
    let disk = Arc::new(SimDisk::default());
    let mut store = open(disk.clone(), options(7)).unwrap();
    for batch in workload() {
        store.log.append(&batch).unwrap();
        store.log.run_jobs().unwrap();
    }
    (disk.snapshot(), store.log)
}

/// Runs a backup whose target loses power after `calls` calls. Returns the target and whether the backup finished.
fn back_up(source: &SimDisk, calls: u64) -> (SimDisk, bool) {
    let target = SimDisk::default();
    target.cut_power_after(calls);
    let done = back_up_between(source, &target, &[], &mut |_| Ok(Linked::No)).is_ok();
    (target, done)
}

#[test]
fn interrupted_backup_is_refused_or_complete_and_leaves_the_source_unchanged() {
    let (source, _log) = source();
    let before = source.digest();
    let whole = Model::read(&open(Arc::new(source.copied()), options(8)).unwrap());
    let (mut refused, mut opened) = (0, 0);
    for calls in 0.. {
        let (target, done) = back_up(&source, calls);
        assert_eq!(source.digest(), before);
        for outcome in crashes(target.unsynced()) {
            let target = Arc::new(target.snapshot());
            target.crash_with(&outcome);
            match open(target.clone(), options(9)) {
                Err(OpenError::UnfinishedBackup) if !done => refused += 1,
                Err(error) => panic!("{calls}: {error}"),
                // The cut came before even the marker was durable, so the directory is empty.
                Ok(store) if store.recovered.outcome == OpenOutcome::New => assert!(calls <= 2 && !done, "{calls}"),
                Ok(store) => {
                    let restored = OpenOutcome::NewActor { reason: RotationReason::Restored };
                    assert_eq!((store.recovered.outcome, &store.recovered.findings), (restored, &vec![]), "{calls}");
                    let model = Model::read(&store);
                    let keys = |model: &Model| -> Vec<_> {
                        let partitions = model.partitions.iter();
                        partitions.map(|(id, found)| (*id, found.clock.clone(), found.objects.clone())).collect()
                    };
                    assert_eq!((keys(&model), &model.hints), (keys(&whole), &whole.hints), "{calls}");
                    assert!(model.partitions.values().all(|found| found.bootstrapping));
                    opened += 1;
                }
            }
        }
        if done {
            break;
        }
    }
    assert!(refused > 100 && opened > 0, "{refused} refused, {opened} opened");
}

#[test]
fn interrupted_restore_can_be_repeated() {
    let (source, _log) = source();
    let (target, done) = back_up(&source, u64::MAX);
    assert!(done);
    let restored = OpenOutcome::NewActor { reason: RotationReason::Restored };
    let (mut again, mut over) = (0, 0);
    for calls in 0.. {
        let disk = Arc::new(target.copied());
        disk.cut_power_after(calls);
        let cut_short = open(disk.clone(), options(9)).is_err();
        for outcome in crashes(disk.unsynced().min(12)) {
            let disk = Arc::new(disk.snapshot());
            disk.crash_with(&outcome);
            let store = open(disk, options(10)).unwrap();
            assert!(
                store.recovered.tables.values().all(|table| !table.complete),
                "{calls}: a restored partition is marked complete"
            );
            match store.recovered.outcome {
                opening if opening == restored => again += 1,
                OpenOutcome::SameActor => over += 1,
                other => panic!("{calls}: {other:?}"),
            }
        }
        if !cut_short {
            break;
        }
    }
    assert!(again > 50 && over > 0, "{again} repeated restores, {over} completed ones");
}

/// Takes a backup between any two disk calls of the source, then cuts the source's power. The source must still have
/// everything in the backup, or it would allocate the same dots again (durable-state rule).
#[test]
fn backup_holds_only_durable_records() {
    let mut backups = 0;
    for durability in [Durability::Fsync, Durability::Os] {
        for calls in (0..).step_by(sweep::step()) {
            let run = run(calls, OpenOptions { durability, ..options(ACTOR) }, JobSchedule::StepByStep);
            // The source process is only paused, so restore power for the backup.
            run.disk.cut_power_after(u64::MAX);
            let (backup, done) = back_up(&run.disk, u64::MAX);
            if done {
                backups += 1;
                let restored = open(Arc::new(backup), options(9)).unwrap();
                crashes(run.disk.unsynced()).iter().for_each(|outcome| {
                    let crashed = Arc::new(run.disk.snapshot());
                    crashed.crash_with(outcome);
                    assert_has_all_of(&open(crashed, options(8)).unwrap(), &restored, calls);
                });
            }
            if run.finished {
                break;
            }
        }
    }
    assert!(backups > 100 / sweep::step(), "only {backups} backups");
}

fn assert_has_all_of(source: &Opened<SimDisk>, restored: &Opened<SimDisk>, calls: u64) {
    for (partition, table) in &restored.recovered.tables {
        let kept = source.recovered.tables.get(partition);
        let has_all = kept.is_some_and(|kept| table.clock.is_subset(&kept.clock));
        assert!(
            has_all || table.clock.is_empty(),
            "{calls}: the backup has dots of {partition:?} that the source lost"
        );
    }
}

#[test]
fn backup_uses_the_readable_copy_of_the_data_keys() {
    let disk = Arc::new(SimDisk::default());
    let mut store = open(disk.clone(), encrypted(options(ACTOR), &[1], 0x81)).unwrap();
    workload().iter().for_each(|batch| drop(store.log.append(batch).unwrap()));
    let keys = disk.contents("keys").unwrap();
    for unreadable in [0, keys.len() / 2] {
        disk.make_unreadable("keys", unreadable);
        let (target, done) = back_up(&disk, u64::MAX);
        assert!(done && target.contents("keys").as_ref() == Some(&keys), "{unreadable}");
        assert!(open(Arc::new(target), encrypted(options(9), &[1], 0x82)).is_ok());
        disk.clear_read_errors();
    }
    [0, keys.len() / 2].iter().for_each(|at| disk.make_unreadable("keys", *at));
    let refused = back_up_between(&*disk, &SimDisk::default(), &[], &mut |_| Ok(Linked::No)).err();
    assert_eq!(refused, Some(OpenError::CorruptKeys.into()));
}
