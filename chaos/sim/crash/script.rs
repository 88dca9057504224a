//! Random scripts for one store: appends, compaction steps, injected faults, shutdowns and restarts.

use super::history::{History, Interruption, ResetExpectation};
use super::model::{self, Model};
use super::{CompactionStatus, JobRunner, JobSchedule, StoreHarness};
use crate::SimDisk;
use crate::disk::Operation;
use dunlin_model::base::{NodeId, Random};
use dunlin_model::causal::Dot;
use dunlin_store::{AppendError, Body, CompactionError, Durability, OpenOptions, Record, Sequence};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of sessions per script. A session lasts from one recovery to the next shutdown or crash.
const SESSIONS: u64 = 4;

/// Maximum number of steps per session.
const STEPS: u64 = 30;

/// Number of partitions. Kept small so that keys are overwritten.
const PARTITIONS: u64 = 3;

/// Number of keys per partition.
const KEYS: u64 = 6;

/// Number of remote actors.
const PEERS: u64 = 3;

/// The state of a script at the power cut.
pub(super) struct Cut {
    /// The disk at the moment of the cut, with its unsynced changes.
    pub(super) disk: SimDisk,
    /// The history that the recovered state must match.
    pub(super) history: History,
    /// The interrupted step.
    pub(super) step: &'static str,
    /// The interrupted disk call, or `None` if the script finished first.
    pub(super) refused: Option<Operation>,
}

/// The reason a script stopped early.
enum Stop {
    /// The power was cut.
    Power,
    /// A guarantee was violated.
    Violation(String),
}

/// Runs the script for `seed`, cutting the power after `calls` mutating disk calls.
pub(super) fn play(seed: u64, calls: u64) -> Result<Cut, String> {
    let mut random = Random::from_seed(seed);
    let history = History::new(&mut random);
    let disk = Arc::new(SimDisk::default());
    let step = "open: first";
    let interruption = Interruption::Process;
    let mut runner = ScriptRunner { disk, history, random, left: calls, step, interruption, last: None };
    match runner.play() {
        Err(Stop::Violation(what)) => Err(what),
        Ok(()) | Err(Stop::Power) => Ok(Cut {
            disk: runner.disk.snapshot(),
            refused: runner.disk.interrupted_call(),
            step: runner.step,
            history: runner.history,
        }),
    }
}

struct ScriptRunner {
    disk: Arc<SimDisk>,
    history: History,
    random: Random,
    /// The mutating calls left before the power cut, as of the start of this session.
    left: u64,
    step: &'static str,
    /// The worst interruption since the last completed recovery.
    interruption: Interruption,
    /// The last acknowledged sequence number in this session.
    last: Option<u64>,
}

impl ScriptRunner {
    fn play(&mut self) -> Result<(), Stop> {
        for session in 0..SESSIONS {
            let harness = self.open()?;
            self.run_session(harness)?;
            if session + 1 < SESSIONS {
                self.end_session();
            }
        }
        Ok(())
    }

    /// Opens the store, sometimes after one or more interrupted recoveries.
    fn open(&mut self) -> Result<StoreHarness, Stop> {
        while self.history.recoveries > 0 && self.random.chance(0.25) {
            let calls = self.random.below(24);
            if calls >= self.left {
                break;
            }
            self.disk.cut_power_after(calls);
            let options = self.options();
            let opened = StoreHarness::open(&self.disk, options);
            self.left -= calls - self.disk.calls_until_power_loss().unwrap_or(0);
            if let Ok(harness) = opened {
                self.disk.cut_power_after(self.left);
                return self.opened(harness);
            }
            self.crash();
        }
        self.disk.cut_power_after(self.left);
        let options = self.options();
        match StoreHarness::open(&self.disk, options) {
            Ok(harness) => self.opened(harness),
            Err(error) => Err(self.stopped(&error)),
        }
    }

    fn opened(&mut self, harness: StoreHarness) -> Result<StoreHarness, Stop> {
        let model = Model::read(&harness.store);
        self.history.check(&harness.store, &model, self.interruption).map_err(Stop::Violation)?;
        self.history.restart_from(&harness.store, model);
        self.last = None;
        self.interruption = Interruption::Process;
        Ok(harness)
    }

    /// Returns the options for the next recovery, with a new actor.
    fn options(&mut self) -> OpenOptions {
        self.history.recoveries += 1;
        self.history.options()
    }

    /// Runs one session of random steps, which may end with a clean shutdown.
    fn run_session(&mut self, mut harness: StoreHarness) -> Result<(), Stop> {
        let mut counters = self.counters(&harness);
        harness.jobs = JobRunner::new(*self.random.pick(&JobSchedule::ALL).unwrap());
        for _ in 0..self.random.between(STEPS / 3, STEPS) {
            if self.random.chance(0.4) {
                self.step = harness.stage.next();
                match harness.step_compaction() {
                    Ok(CompactionStatus::Running | CompactionStatus::Finished) => {}
                    Err(CompactionError::Failed(error)) => return self.failed(&error),
                    Err(error) => return Err(self.stopped(&error)),
                }
                continue;
            }
            if self.history.reset_expectation == ResetExpectation::None && self.random.chance(0.02) {
                self.inject_fault();
            }
            let batch = self.random_batch(&harness, &mut counters);
            self.history.submit(self.last.unwrap_or(0), &batch);
            match harness.append(&batch) {
                Ok(locations) => {
                    self.last = locations.last().map(|(_, sequence)| sequence.0);
                    self.history.acknowledge().map_err(Stop::Violation)?;
                }
                Err(AppendError::Poisoned(error)) => return self.failed(&error),
                Err(AppendError::Full) => {
                    return Err(Stop::Violation("append reported a full disk, but space is unlimited".into()));
                }
            }
            self.step = "job";
            // An armed fault is meant for the log.
            if !self.disk.has_pending_faults() {
                harness.step_merge();
            }
            if let Err(AppendError::Poisoned(error)) = harness.step_jobs() {
                return self.failed(&error);
            }
        }
        if self.random.chance(0.3) {
            self.step = "close";
            if harness.close().is_err() && self.disk.interrupted_call().is_some() {
                return Err(Stop::Power);
            }
        }
        Ok(())
    }

    /// Handles a failed call, which must be due to the power cut or an injected fault.
    fn failed(&mut self, error: &dyn std::fmt::Display) -> Result<(), Stop> {
        if self.disk.interrupted_call().is_some() {
            return Err(Stop::Power);
        }
        if self.history.reset_expectation == ResetExpectation::None {
            return Err(Stop::Violation(format!("{} failed without an injected fault: {error}", self.step)));
        }
        self.history.reset_expectation = ResetExpectation::Certain;
        Ok(())
    }

    fn stopped(&self, error: &dyn std::fmt::Display) -> Stop {
        match self.disk.interrupted_call() {
            Some(_) => Stop::Power,
            None => Stop::Violation(format!("{}: {error}", self.step)),
        }
    }

    /// Makes one of the next few syncs, writes or directory operations fail.
    fn inject_fault(&mut self) {
        self.history.reset_expectation = ResetExpectation::Possible;
        let nth = self.random.below(6);
        match self.random.below(3) {
            0 => self.disk.fail_sync(nth),
            1 => self.disk.fail_write(nth),
            _ => self.disk.fail_directory_call(nth),
        }
    }

    /// Ends a session with a random kind of interruption and names the next step.
    fn end_session(&mut self) {
        self.left = self.disk.calls_until_power_loss().unwrap_or(self.left);
        self.disk.clear_pending_faults();
        if self.random.chance(0.3) {
            self.history.change_master();
        }
        let unsynced = self.history.durability == Durability::Os;
        match (self.random.below(10), self.history.reset_expectation) {
            (0, ResetExpectation::None) => {
                self.disk = Arc::new(self.disk.copied());
                self.step = "open: copied directory";
            }
            (_, ResetExpectation::Certain) => {
                self.disk.end_process();
                self.step = "open: after an I/O error";
            }
            (1..5, _) => {
                self.disk.end_process();
                self.step = "open: after a kill or close";
            }
            _ => {
                self.crash();
                self.step = if unsynced { "open: crash without fsync" } else { "open: after a crash" };
            }
        }
    }

    fn crash(&mut self) {
        self.disk.crash(&mut self.random);
        self.history.boot += 1;
        self.interruption = Interruption::Machine;
    }

    fn counters(&self, harness: &StoreHarness) -> BTreeMap<u32, u64> {
        // Each record has at most one new dot.
        (0..PARTITIONS as u32).map(|id| (id, harness.store.log.last_sequence().0)).collect()
    }

    fn random_batch(&mut self, harness: &StoreHarness, counters: &mut BTreeMap<u32, u64>) -> Vec<Record> {
        if self.random.chance(0.15) {
            self.step = "batch";
            return (0..self.random.between(2, 5)).map(|_| self.record(harness, counters).1).collect();
        }
        let (step, record) = self.record(harness, counters);
        self.step = step;
        vec![record]
    }

    /// Generates a random record and the name of its step.
    fn record(&mut self, harness: &StoreHarness, counters: &mut BTreeMap<u32, u64>) -> (&'static str, Record) {
        let partition = self.random.below(PARTITIONS) as u32;
        let key = format!("key-{}", self.random.below(KEYS));
        // Occasionally write a value large enough to need its own segment.
        let long = self.random.chance(0.03);
        let bytes = if long { 5000 } else { self.random.below(1200) as usize };
        let actor = self.history.actor;
        let mut allocate = || {
            let counter = counters.entry(partition).or_default();
            *counter += 1;
            model::dot(actor, *counter)
        };
        match self.random.below(20) {
            0..3 => ("delete", model::delete(partition, &key, allocate())),
            3 => ("replicated put", model::put(partition, &key, self.remote_dot(), bytes)),
            4 => ("abort", abort(partition, allocate())),
            5 => ("join", model::plain(partition, Body::Join { dots: (0..3).map(|_| self.remote_dot()).collect() })),
            6 if self.last.is_some() => {
                let targets: Vec<u64> = (1..=self.random.between(1, 3)).collect();
                ("hint", model::hint(partition, &key, allocate(), &targets))
            }
            7 | 8 => match self.open_hint() {
                Some((hint, target)) => {
                    ("hint done", model::plain(partition, Body::HintDone { hint: Sequence(hint), target }))
                }
                None => ("complete", model::plain(partition, Body::Complete)),
            },
            9 => {
                let residual = [self.remote_dot(), self.remote_dot()];
                ("put with residual context", model::put_with_residual(partition, &key, allocate(), residual))
            }
            10 => {
                let residual = self.remote_dot();
                ("delete with residual context", model::delete_with_residual(partition, &key, allocate(), residual))
            }
            11 if self.random.chance(0.4) => ("drop", model::plain(partition, Body::Drop)),
            _ => {
                let is_indexed = harness.is_indexed(partition, &key);
                (if is_indexed { "overwrite" } else { "put" }, model::put(partition, &key, allocate(), bytes))
            }
        }
    }

    /// Returns a random dot of a remote actor.
    fn remote_dot(&mut self) -> Dot {
        model::dot(1 + self.random.below(PEERS), 1 + self.random.below(40))
    }

    /// Returns a random pending hint with one of its targets.
    fn open_hint(&mut self) -> Option<(u64, NodeId)> {
        let mut model = Model { hints: self.history.base.hints.clone(), ..Model::default() };
        self.history.submitted.iter().for_each(|submitted| model.play(submitted.sequence, &submitted.record));
        let open: Vec<(u64, NodeId)> =
            model.hints.iter().flat_map(|(hint, targets)| targets.iter().map(|target| (*hint, *target))).collect();
        self.random.pick(&open).copied()
    }
}

fn abort(partition: u32, aborted: Dot) -> Record {
    model::plain(partition, Body::Abort { dots: aborted.into() })
}
