//! Repeated restarts of one store, with random batches, compactions, backups and crashes.

use crate::crash::model::{Model, delete_by, options, put_by};
use crate::sweep;
use dunlin_model::base::Random;
use dunlin_sim::SimDisk;
use dunlin_sim::crash::{JobRunner, JobSchedule, StoreHarness};
use dunlin_store::{
    AppendError, CompactionError, Durability, InspectDepth, Linked, OpenOptions, OpenOutcome, Opened, Record,
    RotationReason, back_up as back_up_between, inspect, open,
};
use std::collections::BTreeSet;
use std::sync::Arc;

const SESSIONS: u64 = 8;

/// Takes a few seconds. Raise it temporarily after changing recovery.
const SEEDS: u64 = 400;

#[derive(Default)]
struct History {
    /// The number of machine boots so far.
    boot: u64,
    records: Vec<Record>,
    acknowledged: usize,
    /// All acknowledged dots, to detect duplicates.
    allocated: BTreeSet<(u64, u32, u64)>,
    /// The number of completed compactions.
    compactions: usize,
    /// The number of restored backups.
    backups: usize,
}

impl History {
    fn crash(&mut self, disk: &SimDisk, random: &mut Random, seed: u64) {
        disk.crash(random);
        self.boot += 1;
        if seed.is_multiple_of(5) {
            // Without fsync, a crash may lose acknowledged records.
            self.acknowledged = 0;
        }
    }
}

/// Runs one session: recovers, checks the state, and appends until the session ends.
fn run_session(disk: &Arc<SimDisk>, random: &mut Random, history: &mut History, session: u64, seed: u64) {
    let durability = if seed.is_multiple_of(5) { Durability::Os } else { Durability::Fsync };
    let fresh = OpenOptions { durability, boot: history.boot, ..options(1000 + session) };
    let mut harness =
        StoreHarness::open(disk, fresh).unwrap_or_else(|error| panic!("seed {seed}, session {session}: {error}"));
    compare(&harness.store, history, seed, session);
    let actor = harness.store.recovered.actor.0;
    let mut next = [harness.store.log.last_sequence().0; 2];
    disk.cut_power_after(random.below(200));
    harness.jobs = JobRunner::new(*random.pick(&JobSchedule::ALL).unwrap());
    for _ in 0..random.below(12) {
        let mut batch = Vec::new();
        for _ in 0..random.between(1, 4) {
            let partition = random.below(2) as u32;
            next[partition as usize] += 1;
            let (key, counter) = (format!("k{}", random.below(6)), next[partition as usize]);
            batch.push(match random.below(5) {
                0 => delete_by(actor, partition, &key, counter),
                _ => put_by(actor, partition, &key, counter, random.below(1500) as usize),
            });
        }
        history.records.extend(batch.clone());
        match harness.append(&batch) {
            Ok(_) => history.acknowledged = history.records.len(),
            Err(AppendError::Full) => panic!("seed {seed}: append reported a full disk, but space is unlimited"),
            Err(AppendError::Poisoned(_)) => return,
        }
        for record in &batch {
            if let dunlin_store::Body::Object { dots, .. } = &record.body {
                let dots = dots.dots().map(|dot| (dot.actor.0, record.partition.0, dot.counter));
                dots.for_each(|dot| assert!(history.allocated.insert(dot), "seed {seed}: {dot:?} was allocated twice"));
            }
        }
        if harness.step_jobs().is_err() {
            return;
        }
        for _ in 0..random.below(8) {
            match harness.step_compaction() {
                Ok(_) => {}
                Err(CompactionError::Failed(_)) => return,
                Err(error) => panic!("seed {seed}, session {session}: {error}"),
            }
        }
    }
    history.compactions += harness.retired;
    if random.chance(0.3) {
        let _ = harness.close();
    }
}

fn compare(store: &Opened<SimDisk>, history: &mut History, seed: u64, session: u64) {
    let model = Model::read(store);
    let lowest = match store.recovered.outcome {
        OpenOutcome::NewActor { reason } if reason.resets_clocks() => {
            panic!("seed {seed}, session {session}: {reason:?} after a crash")
        }
        _ => history.acknowledged,
    };
    let prefix =
        (lowest..=history.records.len()).find(|length| Model::of(history.records.iter().take(*length)) == model);
    let prefix = prefix.unwrap_or_else(|| panic!("seed {seed}, session {session}: {:?}", store.recovered.findings));
    history.records.truncate(prefix);
    history.acknowledged = prefix;
}

/// Backs up `disk`. Returns `None` if the backup fails.
fn back_up(disk: &SimDisk) -> Option<Arc<SimDisk>> {
    let target = SimDisk::default();
    back_up_between(disk, &target, &[], &mut |_| Ok(Linked::No)).ok().map(|_| Arc::new(target.copied()))
}

/// Checks that a restored backup equals a prefix of the history that includes all acknowledged records.
fn compare_restored(backup: &Arc<SimDisk>, history: &History, seed: u64, session: u64) {
    let store = open(backup.clone(), options(3000 + session)).unwrap();
    let restored = OpenOutcome::NewActor { reason: RotationReason::Restored };
    assert_eq!(store.recovered.outcome, restored, "seed {seed}, session {session}: {:?}", store.recovered.findings);
    let kept = |model: Model| -> Vec<_> {
        model.partitions.into_iter().map(|(id, found)| (id, found.clock, found.objects)).collect()
    };
    let model = Model::read(&store);
    assert!(model.partitions.values().all(|found| found.bootstrapping), "seed {seed}, session {session}");
    let found = kept(model);
    let mut prefixes = (history.acknowledged..=history.records.len()).map(|length| history.records.iter().take(length));
    assert!(prefixes.any(|records| kept(Model::of(records)) == found), "seed {seed}, session {session}");
    assert_eq!(inspect(backup, InspectDepth::Records).unwrap().inconsistencies, [], "seed {seed}, session {session}");
}

#[test]
fn restarts_lose_no_acknowledged_write_and_reuse_no_dot() {
    let (seeds, mut compactions, mut backups) = (sweep::size(20, SEEDS), 0, 0);
    for seed in 0..seeds {
        let (disk, mut random) = (Arc::new(SimDisk::default()), Random::from_seed(seed));
        let mut history = History::default();
        for session in 0..SESSIONS {
            run_session(&disk, &mut random, &mut history, session, seed);
            let backup = back_up(&disk);
            if random.chance(0.6) {
                history.crash(&disk, &mut random, seed)
            } else {
                disk.end_process()
            }
            let inspection = inspect(&disk, InspectDepth::Records).unwrap();
            assert_eq!(inspection.inconsistencies, [], "seed {seed}, session {session}");
            if let Some(backup) = backup {
                history.backups += 1;
                compare_restored(&backup, &history, seed, session);
            }
            if random.chance(0.2) {
                // Interrupt a recovery as well.
                disk.cut_power_after(random.below(14));
                let _ = open(disk.clone(), OpenOptions { boot: history.boot, ..options(2000 + session) });
                history.crash(&disk, &mut random, seed);
            }
        }
        compactions += history.compactions;
        backups += history.backups;
    }
    assert!(compactions > seeds as usize, "only {compactions} compactions completed");
    assert!(backups > 2 * seeds as usize, "only {backups} backups");
}

#[test]
fn same_seed_gives_same_disk() {
    let run = || {
        let (disk, mut random) = (Arc::new(SimDisk::default()), Random::from_seed(3));
        let mut history = History::default();
        disk.record();
        for session in 0..3 {
            run_session(&disk, &mut random, &mut history, session, 3);
            disk.crash(&mut random);
        }
        let files: Vec<_> = disk.file_names().into_iter().map(|name| (disk.contents(&name), name)).collect();
        (disk.recorded(), files)
    };
    assert_eq!(run(), run());
}
