//! `chaos sim`: one seed after the other, or several at a time.

use clap::Args;
use dunlin_core::base::Random;
use dunlin_sim::{
    Counters, DunlinMachine, Reduction, Report, Scenario, Shrunk, Verbosity, missing_coverage, run_reduced, shrink,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

/// Run whole clusters in one thread, in virtual time, from a seed each.
#[derive(Args)]
pub(crate) struct SimCommand {
    /// One seed.
    #[arg(long, required_unless_present_any = ["seeds", "scenario"], conflicts_with = "seeds")]
    seed: Option<u64>,
    /// A range of seeds, both ends included: 1..1000.
    #[arg(long, value_parser = parse_range)]
    seeds: Option<(u64, u64)>,
    /// Print every event as it happens.
    #[arg(long, conflicts_with = "jobs")]
    loud: bool,
    /// Go on after a failure, and print only the violations.
    #[arg(long)]
    keep_going: bool,
    /// Leave out seeds whose layout never changes.
    #[arg(long)]
    layout_changes: bool,
    /// Leave out seeds that seal no dead actors.
    #[arg(long)]
    seals: bool,
    /// Leave out every fault, and let the network be fair.
    #[arg(long)]
    undisturbed: bool,
    /// Play this story instead (docs/testing.md): the seeds are its dice, 0 unless told otherwise.
    #[arg(long, value_name = "FILE", conflicts_with_all = LESS, conflicts_with_all = OF_SEEDS)]
    scenario: Option<PathBuf>,
    /// Look for a smaller run that breaks the same promise as this seed, and print what replays it.
    #[arg(long, requires = "seed", conflicts_with = "loud")]
    shrink: bool,
    /// With --shrink: play a smaller run so often before it counts as sound.
    #[arg(long, value_name = "COUNT", default_value_t = 20, requires = "shrink")]
    tries: u64,
    #[command(flatten)]
    reduction: Reduction,
    /// So many seeds at a time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
}

/// Options that take something away from runs.
const LESS: [&str; 8] = ["undisturbed", "without", "nodes", "clients", "keys", "operations", "storm_ms", "dice"];

/// Others that say nothing to a story.
const OF_SEEDS: [&str; 3] = ["layout_changes", "seals", "shrink"];

/// What the seeds of one run came to.
struct Sum {
    begun: Instant,
    runs: u64,
    broken: u64,
    successes: u64,
    /// The same whatever ended first.
    traces: u64,
    tally: Counters,
    /// What so many seeds should have seen.
    never_seen: Vec<&'static str>,
}

impl SimCommand {
    /// Prints what was seen; fails if a promise was broken, or if a long range has never seen what it should.
    pub(crate) fn run(mut self) -> ExitCode {
        if self.undisturbed {
            self.reduction.without.extend(Reduction::without_faults().without);
        }
        if let (true, Some(seed)) = (self.shrink, self.seed) {
            return self.shrink(seed);
        }
        let scenario = match self.scenario.as_deref().map(Scenario::read).transpose() {
            Ok(scenario) => scenario,
            Err(error) => return fail(&error),
        };
        let sum = self.play_all(scenario.as_ref());
        println!("{sum}");
        if sum.broken == 0 && sum.never_seen.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn shrink(&self, seed: u64) -> ExitCode {
        let mut tell = |smaller: &Shrunk| eprintln!("after {} runs: --seed {seed}{}", smaller.runs, smaller.reduction);
        let Some(shrunk) = shrink(seed, &self.reduction, &DunlinMachine::build, self.tries, &mut tell) else {
            println!("seed {seed} breaks no promise: there is nothing to shrink");
            return ExitCode::FAILURE;
        };
        println!("{}\nthe smallest of {} runs", shrunk.report, shrunk.runs);
        ExitCode::SUCCESS
    }

    fn play_all(&self, scenario: Option<&Scenario>) -> Sum {
        let (first, last) = self.seeds.or(self.seed.map(|seed| (seed, seed))).unwrap_or((0, 0));
        let seeds = Seeds { rest: (first..=last).filter(|seed| self.wants(*seed)), playing: BTreeSet::new() };
        let seeds = Mutex::new(seeds);
        let next = || lock(&seeds).next();
        let (done, reports) = sync_channel(0);
        thread::scope(|scope| {
            for _ in 0..self.jobs {
                let (done, next) = (done.clone(), &next);
                scope.spawn(move || while next().is_some_and(|seed| done.send(self.play(seed, scenario)).is_ok()) {});
            }
            drop(done);
            self.gather(in_order(reports, &seeds))
        })
    }

    /// Drops the reports at its end, so that nobody goes on for nothing.
    fn gather(&self, reports: impl Iterator<Item = Report>) -> Sum {
        let mut sum = Sum::new();
        for report in reports {
            sum.add(&report);
            if !report.passed() {
                print_broken(&report, self.keep_going);
            }
            if !report.passed() && !self.keep_going {
                break;
            }
        }
        if self.is_whole() && (sum.broken == 0 || self.keep_going) {
            sum.never_seen = missing_coverage(&sum.tally, sum.runs);
        }
        sum
    }

    /// Does it play whole runs, and all of them?
    fn is_whole(&self) -> bool {
        let selects = self.layout_changes || self.seals || self.scenario.is_some();
        !selects && self.reduction == Reduction::default()
    }

    fn wants(&self, seed: u64) -> bool {
        let swarm = self.reduction.draw(&mut Random::from_seed(seed));
        (!self.layout_changes || swarm.layout_changes.is_some()) && (!self.seals || swarm.actor_gc_requests.is_some())
    }

    fn play(&self, seed: u64, scenario: Option<&Scenario>) -> Report {
        let voice = if self.loud { Verbosity::Verbose } else { Verbosity::Quiet };
        match scenario {
            Some(scenario) => scenario.run(seed, voice),
            None => run_reduced(seed, &self.reduction, &DunlinMachine::build, voice),
        }
    }
}

/// Those still to be played, in order, and those that are being played.
struct Seeds<I> {
    rest: I,
    playing: BTreeSet<u64>,
}

impl<I: Iterator<Item = u64>> Seeds<I> {
    fn next(&mut self) -> Option<u64> {
        let seed = self.rest.next()?;
        self.playing.insert(seed);
        Some(seed)
    }
}

fn lock<T>(seeds: &Mutex<T>) -> MutexGuard<'_, T> {
    seeds.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reports by seed. So a seed that ends the process is never behind those that were counted.
fn in_order<I: Iterator<Item = u64>>(
    reports: Receiver<Report>,
    seeds: &Mutex<Seeds<I>>,
) -> impl Iterator<Item = Report> {
    let mut early: BTreeMap<u64, Report> = BTreeMap::new();
    std::iter::from_fn(move || {
        loop {
            let before = lock(seeds).playing.first().copied();
            if let Some(next) = early.first_entry().filter(|next| before.is_none_or(|before| *next.key() < before)) {
                return Some(next.remove());
            }
            let report = reports.recv().ok()?;
            lock(seeds).playing.remove(&report.seed);
            early.insert(report.seed, report);
        }
    })
}

impl Sum {
    fn new() -> Self {
        let begun = Instant::now();
        let (tally, never_seen) = (Counters::default(), Vec::new());
        Self { begun, runs: 0, broken: 0, successes: 0, traces: 0, tally, never_seen }
    }

    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.broken += u64::from(!report.passed());
        self.successes += report.succeeded;
        self.traces = self.traces.wrapping_add(report.trace_hash);
        self.tally.merge(&report.counters);
    }
}

impl std::fmt::Display for Sum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Sum { runs, broken, successes, traces, tally, .. } = self;
        let seconds = self.begun.elapsed().as_secs_f64();
        let rate = *runs as f64 / seconds;
        writeln!(f, "seen:\n{tally}")?;
        if !self.never_seen.is_empty() {
            writeln!(f, "NEVER SEEN, and should be in so many seeds: {}", self.never_seen.join("; "))?;
        }
        write!(f, "{runs} seeds, {broken} broken, {successes} successful requests, ")?;
        write!(f, "{seconds:.1} s, {rate:.1} seeds/s, traces {traces:016x}")
    }
}

fn fail(error: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("chaos: {error}");
    ExitCode::FAILURE
}

fn print_broken(report: &Report, briefly: bool) {
    if !briefly {
        return println!("{report}");
    }
    for broken in report.violations.iter().take(1) {
        println!("seed {}: {broken}", report.seed);
    }
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (first, last) = text.split_once("..").ok_or("a range is FIRST..LAST, both included")?;
    let number = |text: &str| text.trim_start_matches('=').parse::<u64>().map_err(|error| format!("{text}: {error}"));
    let (first, last) = (number(first)?, number(last)?);
    if first > last { Err(format!("{first} is above {last}")) } else { Ok((first, last)) }
}
