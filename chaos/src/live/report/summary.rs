//! The report of a run, which is serialized as JSON.

use super::faults::FaultLog;
use super::timeline::Interval;
use crate::live::checkers::convergence::Converged;
use crate::live::checkers::read_back::ReadBack;
use crate::live::cluster::memory::MemoryReport;
use crate::live::cluster::probe::Transferred;
use crate::live::workload::outcome::FailureClass;
use crate::live::workload::records::Skipped;
use crate::live::workload::registers::RegisterReport;
use crate::live::workload::stats::{Failure, LoadStats, RecordState};
use crate::live::workload::strong::StrongReport;
use crate::live::workload::tally::Tally;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// A run with fewer successful operations of any kind is too short to be meaningful, and is reported as inconclusive.
const MIN_OPERATIONS: u64 = 1_000;

/// The report of one run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    pub(crate) build: BuildReport,
    pub(crate) scenario: String,
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) replicas: usize,
    pub(crate) connections: usize,
    /// Number of register clients.
    pub(crate) register_clients: usize,
    pub(crate) input: InputReport,
    pub(crate) events: Vec<Event>,
    /// The injected faults.
    pub(crate) faults: FaultLog,
    /// Throughput, latency, failures and hints over time.
    pub(crate) timeline: Vec<Interval>,
    pub(crate) puts: PutReport,
    /// Latencies before and during the fault. `None` if the scenario measures no baseline.
    pub(crate) disturbance: Option<DisturbanceReport>,
    /// All requests to running nodes during the load.
    pub(crate) requests: Tally,
    /// The requests to running nodes while one node was down. `None` in scenarios other than `outage`.
    pub(crate) outage: Option<Tally>,
    pub(crate) failures: FailureReport,
    pub(crate) hints: HintReport,
    /// One entry per convergence check.
    pub(crate) convergence: Vec<ConvergenceReport>,
    pub(crate) reads: ReadReport,
    /// Results of the register and set workload.
    pub(crate) registers: RegisterReport,
    /// Results of the clients of strong keys. `None` if the scenario has none.
    pub(crate) strong: Option<StrongReport>,
    /// The number of convergent counters that the scenario has created.
    pub(crate) counter_keys: u64,
    /// Injected corruption and its repair. `None` if the scenario corrupts nothing.
    pub(crate) rot: Option<CorruptionReport>,
    /// Layout changes. `None` if the scenario measures none.
    pub(crate) layout: Option<LayoutReport>,
    /// Results of the overload scenario. `None` in other scenarios.
    pub(crate) overload: Option<OverloadReport>,
    /// The phases of the hostile-user scenario, starting with the baseline. Empty in other scenarios.
    pub(crate) attacks: Vec<AttackReport>,
    /// Memory usage of the nodes.
    pub(crate) memory: MemoryReport,
    /// Whether the run had too few operations to be meaningful.
    pub(crate) inconclusive: bool,
    pub(crate) violations: Vec<String>,
    /// `passed` if all checks passed, `failed` if one failed, or `inconclusive` if the run was too short to be meaningful.
    pub(crate) verdict: &'static str,
    /// The command that repeats the run. The result may differ, because timing is not deterministic.
    pub(crate) replay: String,
}

/// Identifies the build under test.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct BuildReport {
    /// XXH3 hash of the binary under test. `None` for an external cluster.
    pub(crate) binary: Option<String>,
}

/// An action of the scenario.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Event {
    pub(crate) at_ms: u64,
    pub(crate) what: String,
}

/// The source of the records.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct InputReport {
    pub(crate) from: String,
    /// Number of records to write. `None` if the run is limited by time.
    pub(crate) records: Option<usize>,
    /// Input records skipped because of a duplicate key.
    pub(crate) repeated: usize,
    /// Input records skipped because they have no key or exceed a size limit.
    pub(crate) unusable: usize,
}

/// Statistics of the record writes.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct PutReport {
    pub(crate) acknowledged: u64,
    pub(crate) requests: u64,
    /// Records that needed more than one request.
    pub(crate) retried: u64,
    /// Records whose write still had an unknown outcome at the end.
    pub(crate) in_doubt: u64,
    /// Records for which every response stated that nothing was written.
    pub(crate) not_written: u64,
    pub(crate) given_up: u64,
    pub(crate) seconds: f64,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// Counts of failed record writes by [`FailureClass`].
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct FailureReport {
    /// Requests in flight at a killed node.
    pub(crate) at_killed: u64,
    /// Requests refused by a node that was shutting down.
    pub(crate) at_leaving: u64,
    pub(crate) not_written: u64,
    pub(crate) unknown: u64,
    /// Requests with a deliberately short timeout that ended with 504.
    pub(crate) short_timeout: u64,
    pub(crate) rejected: u64,
    /// Unexcused failures: the sum of `not_written`, `unknown` and `rejected`.
    pub(crate) other: u64,
    /// The longest time between a fault and an unexcused failure after it.
    pub(crate) window_ms: u64,
    /// Details of the first unexcused failures.
    pub(crate) listed: Vec<Failure>,
}

/// Latencies before and during a fault, excluding requests sent directly to a slow node.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct DisturbanceReport {
    /// Puts acknowledged before the fault.
    pub(crate) before: Latencies,
    /// Puts acknowledged between the start of the fault and its end.
    pub(crate) during: Latencies,
    /// Register reads in the same two periods.
    pub(crate) gets_before: Latencies,
    pub(crate) gets_during: Latencies,
}

/// Hint counts, summed over all nodes.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct HintReport {
    /// The most hints observed while a node was down. `None` if the scenario does not check this.
    pub(crate) max_while_away: Option<u64>,
    /// Milliseconds from the end of the fault until no hints remained. `None` if hints remained.
    pub(crate) none_after_ms: Option<u64>,
}

/// Corruption injected into one node's data.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct CorruptionReport {
    pub(crate) segments: usize,
    pub(crate) bytes: u64,
    /// Number of corrupt records that the node detected.
    pub(crate) damaged: u64,
    /// Number of those records that the node repaired.
    pub(crate) repaired: u64,
    /// Upper bound on the time from the last read of a corrupt record to the last repair.
    pub(crate) repaired_after_ms: Option<u64>,
}

/// Layout changes under load.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct LayoutReport {
    /// Baseline put latencies, measured before each change and after the last one.
    pub(crate) quiet: Vec<Latencies>,
    pub(crate) changes: Vec<ChangeReport>,
}

/// One layout change.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct ChangeReport {
    pub(crate) what: String,
    /// Milliseconds from `cluster apply` until every node used only the new layout.
    pub(crate) ms: u64,
    /// Number of partition replicas that moved.
    pub(crate) moves: u64,
    /// Total number of partition replicas.
    pub(crate) copies: u64,
    /// The data sent to bootstrap the moved replicas.
    pub(crate) transferred: Transferred,
    /// Objects sent, divided by the objects that the moved replicas hold. The ideal is 1.
    pub(crate) objects_to_ideal: f64,
    /// Bytes sent, divided by the bytes that the moved replicas hold.
    pub(crate) bytes_to_ideal: f64,
    /// Put latencies during the change.
    pub(crate) puts: Latencies,
}

/// One phase of the hostile-user scenario.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct AttackReport {
    pub(crate) phase: String,
    /// All requests of the ordinary user.
    pub(crate) ordinary: Latencies,
    /// Their p99 divided by that of the baseline.
    pub(crate) slowdown: f64,
    /// The number of them that failed.
    pub(crate) errors: usize,
    /// The results of the hostile user by status. 0 stands for no response.
    pub(crate) statuses: BTreeMap<u16, u64>,
}

/// Results of the overload scenario.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct OverloadReport {
    /// Number of additional clients during the overload.
    pub(crate) clients: usize,
    /// Number of requests refused during the overload.
    pub(crate) refused: u64,
    /// Acknowledged puts before, during and right after the overload.
    pub(crate) before: Latencies,
    pub(crate) during: Latencies,
    pub(crate) after: Latencies,
}

/// Throughput and latency of the successful requests in a period.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Latencies {
    pub(crate) count: usize,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// The result of one convergence check.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct ConvergenceReport {
    /// Milliseconds from the start of the check until replicas were equal. `None` if they never were.
    pub(crate) ms: Option<u64>,
    /// Milliseconds from the end of the fault until replicas were equal. The load may have continued meanwhile.
    pub(crate) since_healed_ms: Option<u64>,
    /// Milliseconds from the end of both the fault and the load. The convergence guarantee limits this time.
    pub(crate) since_rest_ms: Option<u64>,
    pub(crate) partitions: usize,
    pub(crate) keys: u64,
}

/// Statistics of reading all records back.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct ReadReport {
    pub(crate) reads: u64,
    pub(crate) expected: u64,
    pub(crate) retried: u64,
    pub(crate) wrong: u64,
    pub(crate) seconds: f64,
    pub(crate) per_second: f64,
}

impl Report {
    /// Returns whether no guarantee was violated.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns a one-line summary.
    pub fn summary(&self) -> String {
        let Report { puts, reads, requests, registers, verdict, .. } = self;
        format!(
            "{}: {verdict}; {} writes acknowledged ({:.0}/s), {} reads ({:.0}/s, {} retried, {} wrong); {} registers \
             with {} puts and {} deletes, {} set additions ({} wrong); {requests}; {}{}{} violations",
            self.scenario,
            puts.acknowledged,
            puts.per_second,
            reads.reads,
            reads.per_second,
            reads.retried,
            reads.wrong,
            registers.registers,
            registers.puts,
            registers.deletes,
            registers.additions,
            registers.wrong,
            self.outage.as_ref().map(|outage| format!("during the outage {outage}; ")).unwrap_or_default(),
            self.strong.as_ref().map(|strong| format!("{strong}; ")).unwrap_or_default(),
            self.violations.len()
        )
    }

    /// Adds an event to the report and prints it on standard error.
    pub(crate) fn note(&mut self, at_ms: u64, what: &str) {
        self.events.push(Event { at_ms, what: what.into() });
        eprintln!("chaos: {:6.1} s  {what}", at_ms as f64 / 1e3);
    }

    pub(crate) fn set_skipped(&mut self, skipped: Skipped) {
        self.input.repeated = skipped.repeated;
        self.input.unusable = skipped.unusable;
    }

    /// Adds the result of a convergence check. The two durations are the times from the end of the fault and from the
    /// end of the load to the start of the check.
    pub(crate) fn add_convergence(&mut self, healed_for_ms: u64, idle_for_ms: u64, found: Result<Converged, String>) {
        let converged = found.as_ref().ok();
        self.convergence.push(ConvergenceReport {
            ms: converged.map(|found| found.ms),
            since_healed_ms: converged.map(|found| healed_for_ms + found.ms),
            since_rest_ms: converged.map(|found| healed_for_ms.min(idle_for_ms) + found.ms),
            partitions: converged.map_or(0, |found| found.partitions),
            keys: converged.map_or(0, |found| found.keys),
        });
        self.violations.extend(found.err());
    }

    pub(crate) fn add_read_back(&mut self, results: ReadBack, expected: u64) {
        let reads = &mut self.reads;
        reads.reads += results.reads;
        reads.expected += expected;
        reads.retried += results.retried;
        reads.wrong += results.violations;
        reads.seconds += results.seconds;
        reads.per_second = rate(reads.reads, reads.seconds);
        let omitted = results.violations.saturating_sub(results.first_violations.len() as u64);
        self.violations.extend(results.first_violations);
        if omitted > 0 {
            self.violations.push(format!("and {omitted} more reads returned a wrong result"));
        }
    }

    pub(crate) fn set_load(&mut self, stats: &LoadStats, seconds: f64) {
        let Latencies { p50_ms, p99_ms, max_ms, .. } =
            Latencies::of(&stats.latencies_us, Duration::from_secs_f64(seconds));
        self.puts = PutReport {
            acknowledged: stats.acknowledged,
            requests: stats.attempts,
            retried: stats.retried,
            in_doubt: stats.count(RecordState::InDoubt),
            not_written: stats.count(RecordState::NotWritten),
            given_up: stats.given_up,
            seconds,
            per_second: rate(stats.acknowledged, seconds),
            p50_ms,
            p99_ms,
            max_ms,
        };
        self.failures = FailureReport {
            at_killed: stats.failures(FailureClass::AtKilled),
            at_leaving: stats.failures(FailureClass::AtLeaving),
            not_written: stats.failures(FailureClass::NotWritten),
            unknown: stats.failures(FailureClass::Unknown),
            short_timeout: stats.failures(FailureClass::ShortTimeout),
            rejected: stats.failures(FailureClass::Rejected),
            other: stats.unexcused_failures(),
            window_ms: stats.window_ms(),
            listed: stats.first_failures().to_vec(),
        };
    }

    /// Sets the verdict. Call it after all results and violations have been added.
    pub(crate) fn conclude(&mut self) {
        let few = [self.puts.acknowledged, self.reads.reads].into_iter().any(|count| count < MIN_OPERATIONS);
        self.inconclusive = match &self.strong {
            // The load on eventual keys is only a disturbance in these scenarios.
            Some(strong) => !strong.conclusive,
            // The single-node scenarios write no records.
            None if self.connections == 0 => self.faults.0.is_empty() || self.registers.puts < MIN_OPERATIONS,
            None => few || (self.register_clients > 0 && self.registers.min_operations() < MIN_OPERATIONS),
        };
        self.verdict = match self.passed() {
            false => "failed",
            true if self.inconclusive => "inconclusive",
            true => "passed",
        };
    }
}

impl BuildReport {
    pub(crate) fn of(binary: &Path) -> Result<BuildReport, String> {
        let program = std::fs::read(binary).map_err(|error| format!("{}: {error}", binary.display()))?;
        Ok(BuildReport { binary: Some(format!("{:016x}", xxh3_64(&program))) })
    }
}

impl Latencies {
    /// Summarizes latencies, given in microseconds, that were measured over a period of `length`.
    pub(crate) fn of(latencies_us: &[u32], length: Duration) -> Latencies {
        let mut sorted = latencies_us.to_vec();
        sorted.sort_unstable();
        let quantile = |fraction: f64| {
            let at = (sorted.len() as f64 * fraction) as usize;
            sorted.get(at).or(sorted.last()).map_or(0.0, |us| f64::from(*us) / 1e3)
        };
        Latencies {
            count: sorted.len(),
            per_second: rate(sorted.len() as u64, length.as_secs_f64()),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            max_ms: quantile(1.0),
        }
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Latencies { per_second, p50_ms, p99_ms, max_ms, .. } = self;
        write!(f, "{per_second:.0} puts/s, p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, max {max_ms:.0} ms")
    }
}

fn rate(count: u64, seconds: f64) -> f64 {
    if seconds > 0.0 { count as f64 / seconds } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::workload::outcome::WriteEffect;
    use crate::live::workload::stats::Latency;

    #[test]
    fn load_summary_counts_failures_by_class() {
        let mut stats = LoadStats::default();
        stats.attempts = 10;
        for latency_us in 1..=100u32 {
            stats.record_outcome(latency_us as usize, Ok(Latency { latency_us: latency_us * 1_000, node: 0 }));
        }
        stats.record_outcome(0, Err(WriteEffect::InDoubt));
        for class in [FailureClass::AtKilled, FailureClass::Unknown] {
            let (node, what) = Default::default();
            stats.record_failure(Failure { class, at_ms: 900, since_fault_ms: 800, node, what, record: 0 });
        }
        let mut report = Report::default();
        report.set_load(&stats, 4.0);
        assert_eq!((report.puts.acknowledged, report.puts.in_doubt, report.puts.per_second), (100, 1, 25.0));
        assert_eq!((report.puts.p50_ms, report.puts.p99_ms, report.puts.max_ms), (51.0, 100.0, 100.0));
        let failures = &report.failures;
        assert_eq!((failures.at_killed, failures.unknown, failures.other, failures.window_ms), (1, 1, 1, 800));
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["failures"]["listed"][0]["class"], "unknown");
    }

    #[test]
    fn convergence_is_timed_from_later_of_fault_end_and_load_end() {
        let mut report = Report::default();
        for (healed_for_ms, idle_for_ms) in [(900, 50), (50, 900)] {
            report.add_convergence(healed_for_ms, idle_for_ms, Ok(Converged { ms: 7, partitions: 1, keys: 1 }));
        }
        assert!(report.convergence.iter().all(|found| found.since_rest_ms == Some(57)));
    }

    #[test]
    fn verdict_is_inconclusive_with_few_operations_and_failed_with_a_violation() {
        let mut report = Report { connections: 1, ..Report::default() };
        report.conclude();
        assert_eq!((report.passed(), report.verdict), (true, "inconclusive"));
        (report.puts.acknowledged, report.reads.reads) = (1_000, 1_000);
        report.registers =
            RegisterReport { puts: 1_000, deletes: 999, reads: 1_000, additions: 1_000, ..RegisterReport::default() };
        report.conclude();
        assert_eq!(report.verdict, "passed", "the run has no register clients");
        report.register_clients = 1;
        report.conclude();
        assert_eq!(report.verdict, "inconclusive");
        report.registers.deletes += 1;
        report.conclude();
        assert_eq!(report.verdict, "passed");
        report.violations.push("lost".into());
        report.conclude();
        assert_eq!((report.passed(), report.verdict), (false, "failed"));
    }
}
