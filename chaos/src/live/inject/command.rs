//! The `chaos inject` command: draws the injection points and runs them.

use super::disk_full;
use super::point::{Outcome, Point};
use super::strace::{Fault, count_syscalls};
use super::table::Table;
use crate::live::cluster::directory::{Keep, RunDirectory};
use crate::live::cluster::local::find_binary;
use crate::live::cluster::run_error::RunError;
use crate::live::faults::sync_injector::require_strace;
use dunlin::base::Random;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Load duration for most points.
const SHORT: Duration = Duration::from_secs(2);

/// Load duration for points that should reach compaction, which first runs ten seconds after the start.
const LONG: Duration = Duration::from_secs(14);

/// About one in this many points uses the long load.
const LONG_EVERY: u64 = 6;

/// Faults, system calls and their relative weights. Calls that the dry run did not make are skipped.
const MIX: &[(Fault, &str, u64)] = &[
    (Fault::Error, "fdatasync", 5),
    (Fault::Error, "fsync", 3),
    (Fault::Kill, "pwrite64", 5),
    (Fault::Kill, "pwritev2", 2),
    (Fault::Kill, "fdatasync", 3),
    (Fault::Kill, "fsync", 2),
    (Fault::Kill, "rename", 3),
    (Fault::Kill, "renameat2", 1),
    (Fault::Kill, "unlink", 3),
    (Fault::Kill, "ftruncate", 1),
    (Fault::Kill, "fallocate", 1),
    (Fault::Kill, "write", 2),
];

/// Inject faults into the system calls of a real node, then restart it and verify its data
///
/// Prints a table of results by fault and system call. The exit status is 0 if all checks passed, 1 if one failed, and
/// 77 if strace is missing or mounting is not permitted.
#[derive(Debug, Clone, clap::Args)]
pub struct Inject {
    /// Number of injection points
    #[arg(long, default_value_t = 200)]
    points: u64,
    /// Seed for choosing the points
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of points to run in parallel
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Instead, fill the node's disk and free it again (requires root)
    #[arg(long)]
    disk_full: bool,
    /// The binary to test [default: dunlin next to this executable]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Keep the run's directory
    #[arg(long)]
    keep: bool,
}

impl Inject {
    /// Runs all points, prints the results and returns the exit status.
    pub fn run(&self) -> ExitCode {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return failed(&format!("cannot start the runtime: {error}")),
        };
        let keep = if self.keep { Keep::Everything } else { Keep::Nothing };
        let directory = match RunDirectory::create(keep) {
            Ok(directory) => directory,
            Err(error) => return failed(&error),
        };
        let ended = runtime.block_on(self.execute(directory.path()));
        drop(runtime);
        drop(directory);
        match ended {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => error.report(),
        }
    }

    async fn execute(&self, directory: &Path) -> Result<(), RunError> {
        let binary = find_binary(self.binary.as_deref())?;
        if self.disk_full {
            return disk_full::run(&binary, directory, self.seed).await;
        }
        require_strace().map_err(RunError::Skipped)?;
        let begun = Instant::now();
        let short = count_syscalls(&binary, &directory.join("short"), FLAGS, SHORT).await?;
        let long = count_syscalls(&binary, &directory.join("long"), FLAGS, LONG).await?;
        eprintln!("chaos: system calls of the busiest thread: {short:?}; with compaction: {long:?}");
        let points = draw(self.seed, self.points, &short, &long);
        let table = self.run_points(&binary, directory, points).await?;
        print!("{table}");
        let (reached, violations) = (table.reached(), table.violations.len());
        println!(
            "{reached} points reached, {violations} violations, {:.0} s, seed {}",
            begun.elapsed().as_secs_f64(),
            self.seed
        );
        if violations == 0 { Ok(()) } else { Err(RunError::Failed(table.violations.join("\n"))) }
    }

    async fn run_points(&self, binary: &Path, directory: &Path, points: Vec<Point>) -> Result<Table, String> {
        let at_once = Arc::new(tokio::sync::Semaphore::new(self.jobs as usize));
        let mut running = tokio::task::JoinSet::new();
        for (number, point) in points.into_iter().enumerate() {
            let (at_once, binary, home) =
                (at_once.clone(), binary.to_owned(), directory.join(format!("point{number}")));
            let keep = self.keep;
            running.spawn(async move {
                let _turn = at_once.acquire_owned().await;
                let mut point = point;
                let mut outcome = point.run(&binary, &home, FLAGS).await;
                // The node made fewer calls than in the dry run, so retry with an earlier call.
                while point.nth > 1 && outcome.as_ref().is_ok_and(Outcome::is_miss) {
                    point.nth = (point.nth / 4).max(1);
                    let _ = std::fs::remove_dir_all(&home);
                    outcome = point.run(&binary, &home, FLAGS).await;
                }
                if !keep && outcome.as_ref().is_ok_and(|outcome| outcome.violations.is_empty()) {
                    // Free the space of points that passed. Anything left is removed with the run's directory.
                    let _ = std::fs::remove_dir_all(&home);
                }
                (point, outcome)
            });
        }
        let mut table = Table::default();
        while let Some(ended) = running.join_next().await {
            let (point, outcome) = ended.map_err(|error| format!("an injection task failed: {error}"))?;
            table.note(&point, outcome.map_err(|error| format!("{point:?}: {error}"))?);
        }
        Ok(table)
    }
}

/// Disables the disk reserve, so that a nearly full shared disk does not make the node refuse writes.
const FLAGS: &[&str] = &["--storage-reserve-bytes", "0"];

/// Draws injection points from `seed`. Points with a long load target calls that a short load does not reach.
fn draw(seed: u64, points: u64, short: &BTreeMap<&'static str, u64>, long: &BTreeMap<&'static str, u64>) -> Vec<Point> {
    let mut random = Random::from_seed(seed);
    let mix: Vec<(Fault, &'static str)> = MIX
        .iter()
        .filter(|(_, call, _)| short.contains_key(call))
        .flat_map(|(fault, call, weight)| (0..*weight).map(|_| (*fault, *call)))
        .collect();
    let mut drawn = Vec::new();
    while let Some((fault, call)) = random.pick(&mix).copied().filter(|_| (drawn.len() as u64) < points) {
        // Halve the counts, because points run in parallel and are slower than the dry runs.
        let seen = |calls: &BTreeMap<&'static str, u64>| calls.get(call).map_or(1, |count| count.div_ceil(2));
        let (few, many) = (seen(short), seen(long));
        let is_long = random.below(LONG_EVERY) == 0 && many > few;
        let nth = if is_long { random.between(few + 1, many) } else { random.between(1, few) };
        drawn.push(Point { call, fault, nth, max_duration: if is_long { LONG } else { SHORT }, seed: random.u64() });
    }
    drawn
}

fn failed(error: &str) -> ExitCode {
    eprintln!("chaos: {error}");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_target_only_calls_made_in_the_dry_run() {
        let short = BTreeMap::from([("fsync", 10), ("rename", 4)]);
        let long = BTreeMap::from([("fsync", 40), ("rename", 20), ("unlink", 9)]);
        let points = draw(1, 100, &short, &long);
        assert_eq!((points.len(), &points), (100, &draw(1, 100, &short, &long)));
        assert!(points.iter().all(|point| point.call != "unlink" && point.nth >= 1 && point.nth <= 36));
        assert!(points.iter().any(|point| point.nth > 10 && point.max_duration == LONG));
        assert!(draw(1, 5, &BTreeMap::new(), &long).is_empty());
    }
}
