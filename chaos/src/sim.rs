//! `chaos sim`: runs simulator seeds, optionally in parallel, and summarizes the results.

use clap::Args;
use dunlin_model::base::Random;
use dunlin_sim::{
    Counters, DunlinMachine, Part, Reduction, Report, Scenario, Shrunk, Verbosity, history, missing_coverage, ranges,
    restore_points, run_reduced, schema_changes, shrink, takeover,
};
use dunlin_store::Durability;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

/// Simulate whole clusters deterministically in virtual time, one cluster per seed
#[derive(Args)]
pub(crate) struct SimCommand {
    /// Run this seed
    #[arg(long, required_unless_present_any = ["seeds", "scenario"], conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run an inclusive range of seeds, such as 1..1000
    #[arg(long, value_parser = parse_range)]
    seeds: Option<(u64, u64)>,
    /// Print every event
    #[arg(long, conflicts_with = "jobs")]
    verbose: bool,
    /// Continue after a failure, and print only the first violation of each seed
    #[arg(long)]
    keep_going: bool,
    /// Run only the seeds that change the layout
    #[arg(long)]
    layout_changes: bool,
    /// Run only the seeds that request actor GC
    #[arg(long)]
    actor_gc: bool,
    /// Run only the seeds that use in-memory mode
    #[arg(long)]
    memory: bool,
    /// Run only the seeds that write values in chunks
    #[arg(long)]
    chunked: bool,
    /// Run only the seeds that use convergent counters
    #[arg(long)]
    counters: bool,
    /// Disable all faults
    #[arg(long)]
    no_faults: bool,
    /// Run this scenario file with each seed (default: seed 0)
    #[arg(long, value_name = "FILE", conflicts_with_all = REDUCING_OPTIONS, conflicts_with_all = RANDOM_RUN_OPTIONS)]
    scenario: Option<PathBuf>,
    /// Lose a majority of the nodes under load with each seed, and force a layout without them
    #[arg(long, conflicts_with = "scenario", conflicts_with_all = REDUCING_OPTIONS, conflicts_with_all = RANDOM_RUN_OPTIONS)]
    takeover: bool,
    /// Compare random listings and queries with a sorted map, with and without partition keys
    #[arg(long, conflicts_with_all = ["scenario", "takeover"], conflicts_with_all = REDUCING_OPTIONS, conflicts_with_all = RANDOM_RUN_OPTIONS)]
    ranges: bool,
    /// Run a continuous backup beside writers, and check each restore point
    #[arg(long, conflicts_with_all = ["scenario", "takeover", "ranges"], conflicts_with_all = REDUCING_OPTIONS, conflicts_with_all = RANDOM_RUN_OPTIONS)]
    restore_points: bool,
    /// Follow the history of a namespace beside writers, and compare it with their outcomes
    #[arg(long, conflicts_with_all = ["scenario", "takeover", "ranges", "restore_points"], conflicts_with_all = REDUCING_OPTIONS, conflicts_with_all = RANDOM_RUN_OPTIONS)]
    history: bool,
    /// Change the schema of a table beside writes, crashes and other changes
    #[arg(long, conflicts_with_all = ["scenario", "takeover", "ranges", "restore_points", "history"], conflicts_with_all = REDUCING_OPTIONS, conflicts_with_all = RANDOM_RUN_OPTIONS)]
    schemas: bool,
    /// Search for a smaller run that violates the same property, and print its replay command
    #[arg(long, requires = "seed", conflicts_with = "verbose")]
    shrink: bool,
    /// With --shrink: number of schedules to try for each smaller run
    #[arg(long, value_name = "COUNT", default_value_t = 20, requires = "shrink")]
    tries: u64,
    #[command(flatten)]
    reduction: ReductionArgs,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
}

#[derive(Args)]
struct ReductionArgs {
    /// Disable these features and faults (see `chaos list`)
    #[arg(long, value_name = "PART,PART...", value_delimiter = ',')]
    without: Vec<Part>,
    /// Maximum number of nodes; never fewer than the replication factor
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    nodes: Option<usize>,
    /// Maximum number of clients
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    clients: Option<usize>,
    /// Maximum number of keys
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    keys: Option<usize>,
    /// Maximum number of requests
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    operations: Option<usize>,
    /// Maximum duration of the safety phase in virtual milliseconds
    #[arg(long, value_name = "MILLISECONDS", value_parser = parse_count)]
    duration_ms: Option<usize>,
    /// Keep the seed's configuration, but use a different random schedule
    #[arg(long, value_name = "NUMBER", default_value_t = 0, hide_default_value = true)]
    schedule: u64,
}

/// The options that restrict a run.
const REDUCING_OPTIONS: [&str; 8] =
    ["no_faults", "without", "nodes", "clients", "keys", "operations", "duration_ms", "schedule"];

/// The other options that do not apply to scenarios, takeovers, ranges and restore points.
const RANDOM_RUN_OPTIONS: [&str; 6] = ["layout_changes", "actor_gc", "memory", "chunked", "counters", "shrink"];

/// The combined results of all seeds.
struct Summary {
    start: Instant,
    runs: u64,
    failed: u64,
    successes: u64,
    /// The wrapping sum of all trace hashes, which is independent of their order.
    traces: u64,
    counters: Counters,
    /// The counters that this many seeds should have produced, but did not.
    missing: Vec<String>,
}

impl SimCommand {
    /// Runs the seeds and prints a summary. Fails on any violation or missing coverage.
    pub(crate) fn run(self) -> ExitCode {
        if let (true, Some(seed)) = (self.shrink, self.seed) {
            return self.shrink(seed);
        }
        let scenario = match self.scenario.as_deref().map(Scenario::read).transpose() {
            Ok(scenario) => scenario,
            Err(error) => return fail(&error),
        };
        let summary = self.run_all(scenario.as_ref());
        println!("{summary}");
        if summary.failed == 0 && summary.missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn reduction(&self) -> Reduction {
        let ReductionArgs { nodes, clients, keys, operations, duration_ms, schedule, .. } = self.reduction;
        let mut without = self.reduction.without.clone();
        if self.no_faults {
            without.extend(Reduction::without_faults().without);
        }
        Reduction { without, nodes, clients, keys, operations, duration_ms, schedule }
    }

    fn shrink(&self, seed: u64) -> ExitCode {
        let mut on_progress =
            |smaller: &Shrunk| eprintln!("after {} runs: --seed {seed}{}", smaller.runs, smaller.reduction);
        let Some(shrunk) = shrink(seed, &self.reduction(), &DunlinMachine::build, self.tries, &mut on_progress) else {
            println!("seed {seed} passes, so there is nothing to shrink");
            return ExitCode::FAILURE;
        };
        println!("{}\nThis is the smallest failure found in {} runs.", shrunk.report, shrunk.runs);
        ExitCode::SUCCESS
    }

    fn run_all(&self, scenario: Option<&Scenario>) -> Summary {
        let (first, last) = self.seeds.or(self.seed.map(|seed| (seed, seed))).unwrap_or((0, 0));
        let seeds = Seeds { rest: (first..=last).filter(|seed| self.selects_seed(*seed)), running: BTreeSet::new() };
        let seeds = Mutex::new(seeds);
        let next = || lock(&seeds).next();
        let (done, reports) = sync_channel(0);
        thread::scope(|scope| {
            for _ in 0..self.jobs {
                let done = done.clone();
                let next = &next;
                scope.spawn(
                    move || while next().is_some_and(|seed| done.send(self.run_seed(seed, scenario)).is_ok()) {},
                );
            }
            drop(done);
            self.summarize(in_order(reports, &seeds))
        })
    }

    /// Sums up the reports. Dropping `reports` on return stops the worker threads.
    fn summarize(&self, reports: impl Iterator<Item = Report>) -> Summary {
        let mut summary = Summary::new();
        for report in reports {
            summary.add(&report);
            if !report.passed() {
                print_failure(&report, self.keep_going);
            }
            if !report.passed() && !self.keep_going {
                break;
            }
        }
        if self.is_unrestricted() && (summary.failed == 0 || self.keep_going) {
            summary.missing = missing_coverage(&summary.counters, summary.runs);
        }
        summary
    }

    /// Returns whether all seeds run without restrictions, which the coverage assertions require.
    fn is_unrestricted(&self) -> bool {
        let selects = self.layout_changes
            || self.actor_gc
            || self.memory
            || self.chunked
            || self.counters
            || self.scenario.is_some();
        let is_specialized = self.takeover || self.ranges || self.restore_points || self.history || self.schemas;
        !selects && !is_specialized && self.reduction() == Reduction::default()
    }

    fn selects_seed(&self, seed: u64) -> bool {
        let config = self.reduction().draw(&mut Random::from_seed(seed));
        (!self.layout_changes || config.layout_changes.is_some())
            && (!self.actor_gc || config.actor_gc_requests.is_some())
            && (!self.memory || config.durability == Durability::Memory)
            && (!self.chunked || config.chunked.is_some())
            && (!self.counters || config.counters > 0)
    }

    fn run_seed(&self, seed: u64, scenario: Option<&Scenario>) -> Report {
        let verbosity = if self.verbose { Verbosity::Verbose } else { Verbosity::Quiet };
        match scenario {
            Some(scenario) => scenario.run(seed, verbosity),
            None if self.ranges => ranges(seed, verbosity),
            None if self.restore_points => restore_points(seed, verbosity),
            None if self.history => history(seed, verbosity),
            None if self.schemas => schema_changes(seed, verbosity),
            None if self.takeover => takeover(seed, verbosity),
            None => run_reduced(seed, &self.reduction(), &DunlinMachine::build, verbosity),
        }
    }
}

/// The seeds that have not started, in order, and the seeds that are running.
struct Seeds<I> {
    rest: I,
    running: BTreeSet<u64>,
}

impl<I: Iterator<Item = u64>> Seeds<I> {
    fn next(&mut self) -> Option<u64> {
        let seed = self.rest.next()?;
        self.running.insert(seed);
        Some(seed)
    }
}

fn lock<T>(seeds: &Mutex<T>) -> MutexGuard<'_, T> {
    seeds.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the reports in the order of their seeds, so that the output does not depend on the number of jobs.
fn in_order<I: Iterator<Item = u64>>(
    reports: Receiver<Report>,
    seeds: &Mutex<Seeds<I>>,
) -> impl Iterator<Item = Report> {
    let mut early: BTreeMap<u64, Report> = BTreeMap::new();
    std::iter::from_fn(move || {
        loop {
            let before = lock(seeds).running.first().copied();
            if let Some(next) = early.first_entry().filter(|next| before.is_none_or(|before| *next.key() < before)) {
                return Some(next.remove());
            }
            let report = reports.recv().ok()?;
            lock(seeds).running.remove(&report.seed);
            early.insert(report.seed, report);
        }
    })
}

impl Summary {
    fn new() -> Self {
        let start = Instant::now();
        Self { start, runs: 0, failed: 0, successes: 0, traces: 0, counters: Counters::default(), missing: Vec::new() }
    }

    fn add(&mut self, report: &Report) {
        self.runs += 1;
        if !report.passed() {
            self.failed += 1;
        }
        self.successes += report.succeeded;
        self.traces = self.traces.wrapping_add(report.trace_hash);
        self.counters.merge(&report.counters);
    }
}

impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Summary { runs, failed, successes, traces, counters, .. } = self;
        let seconds = self.start.elapsed().as_secs_f64();
        let rate = *runs as f64 / seconds;
        writeln!(f, "Counters:\n{counters}")?;
        if !self.missing.is_empty() {
            writeln!(f, "MISSING COVERAGE (expected with this many seeds): {}", self.missing.join("; "))?;
        }
        write!(f, "{runs} seeds, {failed} failed, {successes} successful requests, ")?;
        write!(f, "{seconds:.1} s, {rate:.1} seeds/s, traces {traces:016x}")
    }
}

fn fail(error: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("chaos: {error}");
    ExitCode::FAILURE
}

fn print_failure(report: &Report, briefly: bool) {
    if !briefly {
        return println!("{report}");
    }
    for violation in report.violations.iter().take(1) {
        println!("seed {}: {violation}", report.seed);
    }
}

fn parse_count(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1".into()),
        Ok(count) => Ok(count),
        Err(error) => Err(format!("{error}")),
    }
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (first, last) = text.split_once("..").ok_or("expected an inclusive range of the form FIRST..LAST")?;
    let number = |text: &str| text.trim_start_matches('=').parse::<u64>().map_err(|error| format!("{text}: {error}"));
    let first = number(first)?;
    let last = number(last)?;
    if first > last { Err(format!("{first} is greater than {last}")) } else { Ok((first, last)) }
}
