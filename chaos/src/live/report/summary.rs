//! What a run saw, for people and programs.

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
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// A run with fewer acknowledged operations of a kind proves nothing (RELIABILITY section 5).
const MIN_OPERATIONS: u64 = 1_000;

/// The report of one run.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// What was run.
    pub(crate) build: BuildReport,
    pub(crate) scenario: String,
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) replicas: usize,
    pub(crate) connections: usize,
    /// Clients of registers.
    pub(crate) register_clients: usize,
    pub(crate) input: InputReport,
    pub(crate) events: Vec<Event>,
    /// What each node suffered, and when.
    pub(crate) faults: FaultLog,
    /// The load from moment to moment.
    pub(crate) timeline: Vec<Interval>,
    pub(crate) puts: PutReport,
    /// Puts before and while something was broken; none if the load was not stopped for it.
    pub(crate) disturbance: Option<DisturbanceReport>,
    pub(crate) failures: FailureReport,
    pub(crate) hints: HintReport,
    /// One for each time replicas were compared.
    pub(crate) convergence: Vec<ConvergenceReport>,
    pub(crate) reads: ReadReport,
    /// Keys that were overwritten and deleted meanwhile.
    pub(crate) registers: RegisterReport,
    /// What rotted, and what became of it; none if nothing was made to.
    pub(crate) rot: Option<CorruptionReport>,
    /// Changes of the layout; none if there were none.
    pub(crate) layout: Option<LayoutReport>,
    /// More clients than the nodes can carry; none if there never were.
    pub(crate) overload: Option<OverloadReport>,
    /// What nodes took of it.
    pub(crate) memory: MemoryReport,
    /// Too few operations to count as a run.
    pub(crate) void: bool,
    pub(crate) violations: Vec<String>,
    /// `held`, `broken` or `void`.
    pub(crate) verdict: &'static str,
    /// The command that does the same again. Timing is the machine's: it may end differently.
    pub(crate) replay: String,
}

/// Which programs took part.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct BuildReport {
    /// Hash (XXH3) of the binary under test; none of a cluster that exists.
    pub(crate) binary: Option<String>,
}

/// Something the scenario did.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Event {
    pub(crate) at_ms: u64,
    pub(crate) what: String,
}

/// Where the records came from.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct InputReport {
    pub(crate) from: String,
    /// Records that were to be written; none if that was a question of time.
    pub(crate) records: Option<usize>,
    /// Left out: the key had come before.
    pub(crate) repeated: usize,
    /// Left out: no key, or beyond a limit.
    pub(crate) unusable: usize,
}

/// The writes.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct PutReport {
    pub(crate) acknowledged: u64,
    pub(crate) requests: u64,
    /// Records that needed more than one request.
    pub(crate) retried: u64,
    /// Records still in doubt at the end.
    pub(crate) in_doubt: u64,
    /// Records tried and, by the answers, not written.
    pub(crate) not_written: u64,
    pub(crate) given_up: u64,
    pub(crate) seconds: f64,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// Failed requests.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct FailureReport {
    /// In flight at a killed node: expected.
    pub(crate) at_killed: u64,
    /// In flight at a killed node that another had passed them on to, answered 504 by that other, retried
    /// elsewhere.
    pub(crate) passed_to_killed: u64,
    /// At a node that was asked to end, and refused: another took them.
    pub(crate) at_leaving: u64,
    pub(crate) not_written: u64,
    pub(crate) unknown: u64,
    /// Answered 504 by a living node that was given little time.
    pub(crate) impatient: u64,
    pub(crate) rejected: u64,
    /// Those not written, unknown and rejected.
    pub(crate) other: u64,
    /// Of those told: asked of a node that is no primary of the key, while a killed node is one.
    pub(crate) passed_on: u64,
    /// Of all requests.
    pub(crate) other_share: f64,
    /// From a kill to the last other failure after it.
    pub(crate) window_ms: u64,
    /// The first of them.
    pub(crate) told: Vec<Failure>,
}

/// What clients felt of what was broken. Requests sent to a node with slow links are left out.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct DisturbanceReport {
    /// Puts acknowledged before.
    pub(crate) before: Latencies,
    /// Puts acknowledged from then until all was mended.
    pub(crate) during: Latencies,
    /// The same of gets: those of registers.
    pub(crate) gets_before: Latencies,
    pub(crate) gets_during: Latencies,
}

/// Hints on all nodes.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct HintReport {
    /// The most that was seen while a node was away; none if that was not looked for.
    pub(crate) max_while_away: Option<u64>,
    /// From the restart to the time from which on none was seen; none if some remained.
    pub(crate) none_after_ms: Option<u64>,
}

/// Damage to one node's data.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct CorruptionReport {
    pub(crate) segments: usize,
    pub(crate) bytes: u64,
    /// Records that the node found damaged, all counted.
    pub(crate) damaged: u64,
    /// Those of them that count no more.
    pub(crate) repaired: u64,
    /// From the last question that met damage to the last repair, at most.
    pub(crate) repaired_after_ms: Option<u64>,
}

/// Changes of the layout under load.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct LayoutReport {
    /// Puts while nothing changed: before each change, and after the last.
    pub(crate) quiet: Vec<Latencies>,
    pub(crate) changes: Vec<ChangeReport>,
}

/// One change.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct ChangeReport {
    pub(crate) what: String,
    /// From the operator's command until every node went by the new version alone.
    pub(crate) ms: u64,
    /// Copies of partitions that moved.
    pub(crate) moves: u64,
    /// Copies there are.
    pub(crate) copies: u64,
    /// What was sent to fill them.
    pub(crate) transferred: Transferred,
    /// Objects sent, by those that the moved copies hold: 1 is ideal.
    pub(crate) objects_to_ideal: f64,
    /// The same of their bytes.
    pub(crate) bytes_to_ideal: f64,
    /// Puts meanwhile.
    pub(crate) puts: Latencies,
}

/// More clients than the nodes can carry.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct OverloadReport {
    /// How many more there were for a while.
    pub(crate) clients: usize,
    /// Requests refused meanwhile.
    pub(crate) refused: u64,
    /// Puts acknowledged before, meanwhile and right after.
    pub(crate) before: Latencies,
    pub(crate) during: Latencies,
    pub(crate) after: Latencies,
}

/// How long acknowledged requests of a stretch of time took.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Latencies {
    pub(crate) count: usize,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// Replicas compared.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct ConvergenceReport {
    /// How long it took from the question on; none if they still differ.
    pub(crate) ms: Option<u64>,
    /// From the time when all was mended until they were equal; the load may have gone on for a part of it.
    pub(crate) since_mended_ms: Option<u64>,
    /// The same from when clients were silent, too: what promise P4 limits.
    pub(crate) since_rest_ms: Option<u64>,
    pub(crate) partitions: usize,
    pub(crate) keys: u64,
}

/// The final reads.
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
    /// Did every promise hold?
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// One line for people.
    pub fn summary(&self) -> String {
        let Report { puts, reads, failures, registers, verdict, .. } = self;
        format!(
            "{}: {verdict}; {} writes acknowledged ({:.0}/s), {} reads ({:.0}/s, {} wrong), {} registers written {} times and \
             deleted {} times, {} elements added to sets ({} wrong), {} requests failed at \
             killed nodes, {} in flight at the killed node, answered 504, retried elsewhere, {} failed at living nodes, \
             {} violations",
            self.scenario,
            puts.acknowledged,
            puts.per_second,
            reads.reads,
            reads.per_second,
            reads.wrong,
            registers.registers,
            registers.puts,
            registers.deletes,
            registers.additions,
            registers.wrong,
            failures.at_killed,
            failures.passed_to_killed,
            failures.other,
            self.violations.len()
        )
    }

    /// Notes what happened, and says it.
    pub(crate) fn note(&mut self, at_ms: u64, what: &str) {
        self.events.push(Event { at_ms, what: what.into() });
        eprintln!("chaos: {:6.1} s  {what}", at_ms as f64 / 1e3);
    }

    pub(crate) fn set_skipped(&mut self, skipped: Skipped) {
        (self.input.repeated, self.input.unusable) = (skipped.repeated, skipped.unusable);
    }

    /// Replicas were compared, so long after all was mended and after clients had fallen silent.
    pub(crate) fn add_convergence(&mut self, mended_for_ms: u64, silent_for_ms: u64, found: Result<Converged, String>) {
        let converged = found.as_ref().ok();
        self.convergence.push(ConvergenceReport {
            ms: converged.map(|found| found.ms),
            since_mended_ms: converged.map(|found| mended_for_ms + found.ms),
            since_rest_ms: converged.map(|found| mended_for_ms.min(silent_for_ms) + found.ms),
            partitions: converged.map_or(0, |found| found.partitions),
            keys: converged.map_or(0, |found| found.keys),
        });
        self.violations.extend(found.err());
    }

    pub(crate) fn add_read_back(&mut self, reading: ReadBack, expected: u64) {
        let reads = &mut self.reads;
        reads.reads += reading.reads;
        reads.expected += expected;
        reads.retried += reading.retried;
        reads.wrong += reading.violations;
        reads.seconds += reading.seconds;
        reads.per_second = rate(reads.reads, reads.seconds);
        let untold = reading.violations.saturating_sub(reading.first_violations.len() as u64);
        self.violations.extend(reading.first_violations);
        if untold > 0 {
            self.violations.push(format!("and {untold} more reads found something wrong"));
        }
    }

    pub(crate) fn set_load(&mut self, book: &LoadStats, seconds: f64) {
        let Latencies { p50_ms, p99_ms, max_ms, .. } =
            Latencies::of(&book.latencies_us, Duration::from_secs_f64(seconds));
        self.puts = PutReport {
            acknowledged: book.acknowledged,
            requests: book.attempts,
            retried: book.retried,
            in_doubt: book.count(RecordState::InDoubt),
            not_written: book.count(RecordState::NotWritten),
            given_up: book.given_up,
            seconds,
            per_second: rate(book.acknowledged, seconds),
            p50_ms,
            p99_ms,
            max_ms,
        };
        let other = book.unexcused_failures();
        self.failures = FailureReport {
            at_killed: book.failures(FailureClass::AtKilled),
            passed_to_killed: book.failures(FailureClass::PassedToKilled),
            at_leaving: book.failures(FailureClass::AtLeaving),
            not_written: book.failures(FailureClass::NotWritten),
            unknown: book.failures(FailureClass::Unknown),
            impatient: book.failures(FailureClass::Impatient),
            rejected: book.failures(FailureClass::Rejected),
            other,
            other_share: if book.attempts == 0 { 0.0 } else { other as f64 / book.attempts as f64 },
            window_ms: book.window_ms(),
            passed_on: 0,
            told: book.told().to_vec(),
        };
    }

    /// To be called last.
    pub(crate) fn conclude(&mut self) {
        let few = [self.puts.acknowledged, self.reads.reads].into_iter().any(|count| count < MIN_OPERATIONS);
        self.void = few || (self.register_clients > 0 && self.registers.fewest() < MIN_OPERATIONS);
        self.verdict = match self.passed() {
            false => "broken",
            true if self.void => "void",
            true => "held",
        };
    }
}

impl Latencies {
    /// Of these, in microseconds, over so long.
    pub(crate) fn of(latencies_us: &[u32], length: Duration) -> Latencies {
        let mut sorted = latencies_us.to_vec();
        sorted.sort_unstable();
        let quantile = |share: f64| {
            let at = (sorted.len() as f64 * share) as usize;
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
        write!(f, "{per_second:.0} puts/s, p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, at most {max_ms:.0} ms")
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
    fn a_load_is_summed_up_with_its_failures_by_class() {
        let mut book = LoadStats::default();
        book.attempts = 10;
        for latency_us in 1..=100u32 {
            book.record_outcome(latency_us as usize, Ok(Latency { latency_us: latency_us * 1_000, node: 0 }));
        }
        book.record_outcome(0, Err(WriteEffect::InDoubt));
        book.note_fault(100);
        book.record_failure(FailureClass::AtKilled, 150, "node1".into(), "reset".into(), 3);
        book.record_failure(FailureClass::PassedToKilled, 160, "node2".into(), "504".into(), 5);
        book.record_failure(FailureClass::Unknown, 900, "node2".into(), "504".into(), 4);
        let mut report = Report::default();
        report.set_load(&book, 4.0);
        assert_eq!((report.puts.acknowledged, report.puts.in_doubt, report.puts.per_second), (100, 1, 25.0));
        assert_eq!((report.puts.p50_ms, report.puts.p99_ms, report.puts.max_ms), (51.0, 100.0, 100.0));
        let failures = &report.failures;
        assert_eq!((failures.at_killed, failures.passed_to_killed), (1, 1));
        assert_eq!((failures.unknown, failures.other), (1, 1));
        assert!(report.summary().contains("1 in flight at the killed node, answered 504, retried elsewhere"));
        assert_eq!((failures.other_share, failures.window_ms), (0.1, 800));
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["failures"]["told"][0]["class"], "at_killed");
    }

    #[test]
    fn rest_begins_when_all_is_mended_and_clients_are_silent() {
        let mut report = Report::default();
        for (mended_for_ms, silent_for_ms) in [(900, 50), (50, 900)] {
            report.add_convergence(mended_for_ms, silent_for_ms, Ok(Converged { ms: 7, partitions: 1, keys: 1 }));
        }
        assert!(report.convergence.iter().all(|found| found.since_rest_ms == Some(57)));
    }

    #[test]
    fn a_run_of_few_operations_is_void_and_one_violation_breaks_it() {
        let mut report = Report::default();
        report.conclude();
        assert_eq!((report.passed(), report.verdict), (true, "void"));
        (report.puts.acknowledged, report.reads.reads) = (1_000, 1_000);
        report.registers =
            RegisterReport { puts: 1_000, deletes: 999, reads: 1_000, additions: 1_000, ..RegisterReport::default() };
        report.conclude();
        assert_eq!(report.verdict, "held", "nobody was to write registers");
        report.register_clients = 1;
        report.conclude();
        assert_eq!(report.verdict, "void");
        report.registers.deletes += 1;
        report.conclude();
        assert_eq!(report.verdict, "held");
        report.violations.push("lost".into());
        report.conclude();
        assert_eq!((report.passed(), report.verdict), (false, "broken"));
    }
}
