//! Fails a system call of a single node with EIO, or kills the node during the call, and checks its recovery.
//!
//! Dry runs count the node's calls. Each injection point then targets one of them in a new node.

use crate::live::cluster::process::{SIGKILL, STORE_POISONED};
use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::faults::sync_injector::require_strace;
use crate::live::harness::single_node::{SingleNode, new_report};
use crate::live::report::faults::FaultKind;
use crate::live::report::summary::Report;
use dunlin_model::base::Random;
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const DEFAULT_POINTS: usize = 200;

const PARALLEL_POINTS: usize = 4;

/// Time allowed for the node to exit after a failed sync.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after the load in which background work may still make the targeted call.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// Exit status of `dunlin serve` for a general failure, which a restart may fix.
const FAILED: i32 = 1;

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

/// How often the busiest thread made each system call.
type CallCounts = BTreeMap<&'static str, u64>;

/// A fault injected into a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The call fails with EIO and has no effect.
    Error,
    /// The process receives SIGKILL during the call.
    Kill,
}

/// A fault to inject into one system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Point {
    call: &'static str,
    fault: Fault,
    /// Which call to hit, counted per thread from 1.
    nth: u64,
    /// How long the load runs if the fault is never triggered.
    max_duration: Duration,
    /// Seed of the load.
    seed: u64,
}

/// The phase in which the node's process exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Before the node became ready.
    Startup,
    /// Under load.
    Serving,
    /// The targeted call was never made, and the harness killed the node after the load.
    NotReached,
}

/// The state in which a restarted node found its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    New,
    Intact,
    TornTail,
    Reset,
}

pub(super) async fn run(options: &Options) -> Result<Report, RunError> {
    require_strace().map_err(RunError::Skipped)?;
    let mut report = new_report(options)?;
    let begun = Instant::now();
    let short = dry_run(options, SHORT).await?;
    let long = dry_run(options, LONG).await?;
    report.note(0, &format!("system calls of the busiest thread: {short:?}; with compaction: {long:?}"));
    let mut points = draw(report.seed, options.points.unwrap_or(DEFAULT_POINTS), &short, &long);
    let mut running = JoinSet::new();
    loop {
        while running.len() < PARALLEL_POINTS
            && let Some(point) = points.pop()
        {
            let mut node = SingleNode::create(options, point.seed)?;
            running.spawn(async move { (point, point.run(&mut node).await, node) });
        }
        let Some(joined) = running.join_next().await else { break };
        let (point, result, mut node) = joined.map_err(|error| format!("an injection task failed: {error}"))?;
        let at_ms = begun.elapsed().as_millis() as u64;
        if let Ok((phase, recovery)) = result {
            report.note(at_ms, &format!("{}: phase {phase:?}, recovery {recovery:?}", point.injection()));
            if phase != Phase::NotReached {
                let kind = if point.fault == Fault::Kill { FaultKind::Killed } else { FaultKind::SyncFailed };
                report.faults.begin(kind, at_ms, vec![node.process().name.clone()]);
                report.faults.end(&[kind], at_ms, None);
            } else if point.nth > 1 {
                // The node made fewer calls than in the dry run, so retry with an earlier call.
                points.push(Point { nth: (point.nth / 4).max(1), ..point });
            }
        }
        node.close(&point.injection(), result.err(), &mut report);
    }
    report.conclude();
    Ok(report)
}

impl Point {
    /// Injects the fault, restarts the node and reads all keys. Fails on an unexpected exit or recovery.
    async fn run(&self, node: &mut SingleNode) -> Result<(Phase, Recovery), String> {
        let phase = self.inject(node).await?;
        node.restart().await?;
        node.read_back().await;
        let log = node.process().log_since_start();
        let recovery = recovery(&log);
        let is_expected = match (self.fault, phase) {
            (Fault::Error, Phase::Serving) => recovery == Recovery::Reset,
            (_, Phase::Startup) => recovery != Recovery::TornTail,
            _ => matches!(recovery, Recovery::Intact | Recovery::TornTail),
        };
        if is_expected { Ok((phase, recovery)) } else { Err(format!("unexpected recovery {recovery:?}: {log}")) }
    }

    async fn inject(&self, node: &mut SingleNode) -> Result<Phase, String> {
        start_traced(node, self.call, Some(self))?;
        if let Some(status) = node.wait_until_ready().await? {
            return self.check_exit(node, status, Phase::Startup);
        }
        let mut status = node.run_load(self.max_duration).await;
        if status.is_none() {
            status = node.wait_for_exit(IDLE_TIME).await;
        }
        if status.is_none() && read_trace(node)?.contains("(INJECTED)") {
            status = Some(node.wait_for_exit(EXIT_TIMEOUT).await.ok_or("the node kept running after the call failed")?);
        }
        status.map_or(Ok(Phase::NotReached), |status| self.check_exit(node, status, Phase::Serving))
    }

    /// Returns `phase` if the node exited in the way that the fault requires.
    fn check_exit(&self, node: &mut SingleNode, status: ExitStatus, phase: Phase) -> Result<Phase, String> {
        let log = node.process().log_since_start();
        let is_expected = match (self.fault, phase) {
            (Fault::Kill, _) => status.signal() == Some(SIGKILL),
            (Fault::Error, Phase::Startup) => {
                matches!(status.code(), Some(FAILED | STORE_POISONED)) && reports_io_error(&log)
            }
            (Fault::Error, _) => status.code() == Some(STORE_POISONED) && log.contains("the store is poisoned: "),
        };
        if is_expected { Ok(phase) } else { Err(node.process().exit_message(status)) }
    }

    /// Returns the value of strace's `--inject` option.
    fn injection(&self) -> String {
        let action = if self.fault == Fault::Kill { "signal=SIGKILL" } else { "error=EIO" };
        format!("{}:{action}:when={}", self.call, self.nth)
    }
}

fn reports_io_error(log: &str) -> bool {
    log.lines().any(|line| line.starts_with("dunlin: ") && line.contains("os error 5"))
}

/// Determines from the node's log how the store recovered.
fn recovery(log: &str) -> Recovery {
    if log.contains("new data directory") {
        Recovery::New
    } else if log.contains("reason=TornTail") {
        Recovery::TornTail
    } else if log.contains("under a new actor") {
        Recovery::Reset
    } else {
        Recovery::Intact
    }
}

/// Starts the node under strace, which records the comma-separated `calls`.
fn start_traced(node: &mut SingleNode, calls: &str, point: Option<&Point>) -> Result<(), String> {
    let trace = node.cluster.directory().join("trace");
    // Do not add --seccomp-bpf: with it, strace 6.1 can send the signal only at the first call.
    let mut arguments = vec!["-fqq".into(), format!("--output={}", trace.display()), format!("--trace={calls}")];
    arguments.extend(point.map(|point| format!("--inject={}", point.injection())));
    node.process().start_traced(&arguments)
}

fn read_trace(node: &SingleNode) -> Result<String, String> {
    let trace = node.cluster.directory().join("trace");
    std::fs::read_to_string(&trace).map_err(|error| format!("{}: {error}", trace.display()))
}

/// Runs the load without faults and counts the node's system calls.
async fn dry_run(options: &Options, duration: Duration) -> Result<CallCounts, String> {
    let mut node = SingleNode::create(options, 0)?;
    let calls: Vec<&str> = MIX.iter().map(|(_, call, _)| *call).collect();
    start_traced(&mut node, &calls.join(","), None)?;
    let exited = node.wait_until_ready().await?.is_some() || node.run_load(duration).await.is_some();
    let counts = count(&read_trace(&node)?);
    if exited || counts.is_empty() {
        return Err(format!("the dry run failed; check the ptrace permission\n{}", node.process().log_since_start()));
    }
    Ok(counts)
}

/// Returns the highest per-thread count of each call, because strace counts injection points per thread.
fn count(trace: &str) -> CallCounts {
    let mut by_thread: BTreeMap<(&str, &'static str), u64> = BTreeMap::new();
    for line in trace.lines() {
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let called = rest.trim_start().split_once('(').map(|(call, _)| call);
        if let Some((_, call, _)) = MIX.iter().find(|(_, call, _)| Some(*call) == called) {
            *by_thread.entry((thread, call)).or_default() += 1;
        }
    }
    let mut counts: CallCounts = BTreeMap::new();
    for ((_, call), count) in by_thread {
        let entry = counts.entry(call).or_default();
        *entry = count.max(*entry);
    }
    counts
}

/// Draws injection points from `seed`. Points with a long load target calls that a short load does not reach.
fn draw(seed: u64, points: usize, short: &CallCounts, long: &CallCounts) -> Vec<Point> {
    let mut random = Random::from_seed(seed);
    let mix: Vec<(Fault, &'static str)> = MIX
        .iter()
        .filter(|(_, call, _)| short.contains_key(call))
        .flat_map(|(fault, call, weight)| (0..*weight).map(|_| (*fault, *call)))
        .collect();
    let mut drawn = Vec::new();
    while let Some((fault, call)) = random.pick(&mix).copied()
        && drawn.len() < points
    {
        // Halve the counts, because points run in parallel and are slower than the dry runs.
        let seen = |calls: &CallCounts| calls.get(call).map_or(1, |count| count.div_ceil(2));
        let few = seen(short);
        let many = seen(long);
        let is_long = random.below(LONG_EVERY) == 0 && many > few;
        let nth = if is_long { random.between(few + 1, many) } else { random.between(1, few) };
        drawn.push(Point { call, fault, nth, max_duration: if is_long { LONG } else { SHORT }, seed: random.u64() });
    }
    drawn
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

    #[test]
    fn count_is_taken_from_busiest_thread() {
        let trace = "7 fdatasync(3) = 0\n8 fdatasync(3 <unfinished ...>\n8 <... fdatasync resumed>) = 0\n8  fdatasync(3) = 0\n\
                     7 rename(\"a\", \"b\") = 0\n7 +++ killed by SIGKILL +++\n";
        assert_eq!(count(trace), BTreeMap::from([("fdatasync", 2), ("rename", 1)]));
    }

    #[test]
    fn injection_names_call_fault_and_index() {
        let point = Point { call: "fsync", fault: Fault::Error, nth: 7, max_duration: SHORT, seed: 0 };
        assert_eq!(point.injection(), "fsync:error=EIO:when=7");
    }
}
