//! Runs stages on one cluster, reusing the same connections.

use super::connection::Connection;
use super::error::BenchError;
use super::progress::Progress;
use super::report::StageReport;
use super::report::stats::StageStats;
use super::report::usage::{Processes, StageUsage};
use super::scheduler::Scheduler;
use super::target::Target;
use super::workload::keys::Keys;
use super::workload::value::Values;
use super::workload::{Load, Pace, Plan, Stage, StagePace, StageRole};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::cell::RefCell;
use std::rc::Rc;
use tokio::task::{JoinHandle, spawn_local};

/// State shared by all connections during one stage. All of them run on one thread.
pub(super) struct StageState {
    pub(super) load: Load,
    pub(super) stage: Stage,
    pub(super) target: Rc<Target>,
    pub(super) values: Rc<Values>,
    pub(super) keys: RefCell<Keys>,
    pub(super) stats: RefCell<StageStats>,
}

/// State that persists across stages.
pub(super) struct Run {
    load: Load,
    target: Rc<Target>,
    values: Rc<Values>,
    connections: Vec<Connection>,
    keys: u64,
    /// Throughput of the last measured closed-loop stage, in requests per second.
    peak: f64,
    servers: Processes,
    reports: Vec<StageReport>,
}

impl Run {
    pub(super) fn new(plan: &Plan, target: Target) -> Run {
        let load = plan.load.clone();
        let mut random = SmallRng::seed_from_u64(load.seed);
        let values = Rc::new(Values::new(load.sizes, &mut random));
        let nodes = target.nodes.len();
        let connections =
            (0..load.connections).map(|index| Connection::new(index, nodes, SmallRng::from_rng(&mut random))).collect();
        let servers = Processes::listening_at(&target.addresses());
        let keys = load.keys;
        Run { load, target: Rc::new(target), values, connections, keys, peak: 0.0, servers, reports: Vec::new() }
    }

    /// Returns the number of node processes whose resource usage is measured.
    pub(super) fn servers(&self) -> usize {
        self.servers.len()
    }

    /// Returns the reports of the measured stages.
    pub(super) fn into_reports(self) -> Vec<StageReport> {
        self.reports
    }

    /// Runs one turn of a stage. Requires a `LocalSet`.
    pub(super) async fn stage(&mut self, stage: &Stage) -> Result<(), BenchError> {
        let pace = match stage.pace {
            StagePace::Fixed(pace) => pace,
            StagePace::FractionOfPeak(fraction) => Pace::Open { per_second: (self.peak * fraction).max(1.0) },
        };
        let state = Rc::new(StageState {
            load: self.load.clone(),
            stage: stage.clone(),
            target: Rc::clone(&self.target),
            values: Rc::clone(&self.values),
            keys: RefCell::new(Keys::new(stage.distribution, self.keys)),
            stats: RefCell::default(),
        });
        let before = self.servers.snapshot();
        let scheduler = Rc::new(Scheduler::new(pace, stage.length));
        let running = self.start(&state, &scheduler);
        let progress = Progress::start(Rc::clone(&state), scheduler.began());
        scheduler.release_on_schedule().await.map_err(BenchError::Timer)?;
        for connection in running {
            self.connections.push(connection.await?);
        }
        let elapsed = scheduler.began().elapsed();
        drop(progress);
        self.keys = state.keys.borrow().count();
        let usage = StageUsage::between(&before, &self.servers.snapshot());
        let report = StageReport::new(stage, &state.stats.borrow(), pace, elapsed, usage);
        if pace == Pace::Closed && stage.role == StageRole::Measure {
            self.peak = report.per_second;
        }
        eprintln!("{}", report.line());
        let stats = state.stats.borrow();
        if stage.role == StageRole::Prepare && stats.operations.is_empty() {
            return Err(BenchError::NoKeys(stats.failures.keys().cloned().collect()));
        }
        if stage.role == StageRole::Measure {
            self.reports.push(report);
        }
        Ok(())
    }

    fn start(&mut self, state: &Rc<StageState>, scheduler: &Rc<Scheduler>) -> Vec<JoinHandle<Connection>> {
        let connections = self.connections.drain(..);
        let run = |connection: Connection| {
            let state = Rc::clone(state);
            let scheduler = Rc::clone(scheduler);
            spawn_local(async move { connection.run(&state, &scheduler).await })
        };
        connections.map(run).collect()
    }
}
