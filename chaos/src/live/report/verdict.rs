//! Checks the numbers in a report against the limits that the guarantees set.

use super::summary::{ChangeReport, Latencies, Report};
use crate::live::checkers::convergence::CONVERGENCE_LIMIT;
use crate::live::cluster::memory::Usage;

/// Fraction of requests that may fail at running nodes (availability guarantee).
const MAX_FAILED_FRACTION: f64 = 0.001;

/// Time after a kill during which requests may fail (availability guarantee).
const MAX_WINDOW_MS: u64 = 2_000;

/// Factor by which p99 latency may grow while one node is slow (availability guarantee).
const MAX_SLOWDOWN: f64 = 3.0;

/// Factor by which p99 put latency may grow during a layout change, relative to the mean of the baselines before and
/// after it.
const MAX_SLOWDOWN_BY_CHANGE: f64 = 2.0;

/// Fraction of the baseline write rate required during and after overload (bounded-resources guarantee).
const MIN_GOODPUT: f64 = 0.8;

/// Fraction of all requests that may time out with an unknown outcome under overload. A node should instead refuse
/// requests that it cannot finish in time.
const MAX_TIMEOUT_FRACTION: f64 = 0.01;

/// The availability that a scenario requires of running nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strictness {
    /// Up to [`MAX_FAILED_FRACTION`] of requests may fail, within [`MAX_WINDOW_MS`] of a fault.
    ShortWindow,
    /// No request may fail, whatever its quorum.
    NoFailures,
    /// Up to [`MAX_FAILED_FRACTION`] of requests may fail at any time.
    SmallFraction,
    /// Like `SmallFraction`, and p99 latency at the healthy nodes may grow by at most [`MAX_SLOWDOWN`].
    SteadyLatency,
    /// Like `NoFailures`, and p99 latency at the healthy nodes may grow by at most [`MAX_SLOWDOWN`].
    SteadyLatencyNoFailures,
    /// Like `SmallFraction`, but refusals (429, 503 or 507) do not count, because the cluster is overloaded.
    Refusals,
    /// Any request may fail, because a quorum is not always available.
    AnyFailures,
}

impl Strictness {
    /// Returns the same requirements, but with no failed requests allowed.
    pub(crate) fn without_failures(self) -> Strictness {
        if self.limits_slowdown() { Strictness::SteadyLatencyNoFailures } else { Strictness::NoFailures }
    }

    fn limits_slowdown(self) -> bool {
        matches!(self, Strictness::SteadyLatency | Strictness::SteadyLatencyNoFailures)
    }
}

/// Returns a message for each limit that the report violates.
pub(crate) fn check(report: &Report, strictness: Strictness) -> Vec<String> {
    let mut violations = Vec::new();
    violations.extend(failures(report, strictness));
    if strictness.limits_slowdown() {
        violations.extend(slowdown(report));
    }
    violations.extend(outage(report));
    violations.extend(records(report));
    violations.extend(hints(report));
    violations.extend(convergence(report));
    violations.extend(corruption(report));
    violations.extend(overload(report));
    violations.extend(changes(report));
    violations.extend(memory(report));
    violations.extend(reads(report));
    violations
}

/// Checks the report of an external cluster. Its faults are unknown, so availability is not checked.
pub(crate) fn check_external(report: &Report) -> Vec<String> {
    let mut violations: Vec<String> = rejected(report).into_iter().chain(reads(report)).collect();
    if report.puts.acknowledged == 0 {
        violations.push("no write was acknowledged".into());
    }
    violations
}

fn reads(report: &Report) -> Vec<String> {
    let reads = &report.reads;
    let mut violations = Vec::new();
    if reads.reads != reads.expected || reads.expected == 0 {
        violations.push(format!("only {} of {} final reads were made", reads.reads, reads.expected));
    }
    if report.convergence.is_empty() {
        violations.push("convergence was never checked".into());
    }
    violations
}

fn rejected(report: &Report) -> Option<String> {
    let rejected = report.failures.rejected;
    (rejected > 0).then(|| format!("accurate errors: {rejected} writes got an unexpected status"))
}

fn overload(report: &Report) -> Vec<String> {
    let Some(overload) = &report.overload else { return Vec::new() };
    let mut violations = Vec::new();
    if overload.refused == 0 {
        violations.push("no request was refused, so the cluster was not overloaded".into());
    }
    let in_doubt = report.failures.short_timeout;
    if in_doubt as f64 > MAX_TIMEOUT_FRACTION * report.puts.requests as f64 {
        violations.push(format!(
            "bounded resources: {in_doubt} of {} requests timed out instead of being refused",
            report.puts.requests
        ));
    }
    for (when, puts) in [("during", overload.during), ("after", overload.after)] {
        if puts.per_second < MIN_GOODPUT * overload.before.per_second {
            let now = puts.per_second;
            let before = overload.before.per_second;
            violations.push(format!("bounded resources: {now:.0} writes/s {when} overload, {before:.0} before"));
        }
    }
    violations
}

fn changes(report: &Report) -> Vec<String> {
    let Some(layout) = &report.layout else { return Vec::new() };
    let measured = |(number, ChangeReport { what, puts, .. }): (usize, &ChangeReport)| {
        let quiet = match layout.quiet.get(number..number + 2) {
            Some([before, after]) if puts.count > 0 => before.p99_ms.midpoint(after.p99_ms),
            _ => return Some(format!("{what}: put latency was not measured before, during and after the change")),
        };
        (puts.p99_ms > MAX_SLOWDOWN_BY_CHANGE * quiet).then(|| {
            format!("{what}: p99 put latency was {:.1} ms during the change and {quiet:.1} ms around it", puts.p99_ms)
        })
    };
    layout.changes.iter().enumerate().filter_map(measured).collect()
}

fn memory(report: &Report) -> Vec<String> {
    let allowed = report.memory.allowed_bytes;
    let excess = |(name, usage): (&String, &Usage)| match usage.peak_bytes {
        0 => Some(format!("the memory usage of {name} was not measured")),
        peak if peak > allowed => Some(format!(
            "bounded resources: {name} used {} MiB of memory; the limit is {} MiB",
            peak >> 20,
            allowed >> 20
        )),
        _ => None,
    };
    report.memory.nodes.iter().filter_map(excess).collect()
}

fn corruption(report: &Report) -> Option<String> {
    let rot = report.rot?;
    let repaired = rot.damaged > 0 && rot.repaired == rot.damaged;
    (!repaired).then(|| format!("integrity: {} of {} corrupt records were repaired", rot.repaired, rot.damaged))
}

fn failures(report: &Report, strictness: Strictness) -> Vec<String> {
    let failures = &report.failures;
    let mut violations: Vec<String> = rejected(report).into_iter().collect();
    let puts = report.puts.requests.saturating_sub(failures.at_killed + failures.at_leaving);
    let registers = &report.registers;
    let (counted, requests) = match strictness {
        Strictness::AnyFailures => (0, puts),
        // Register clients do not count refusals separately, so only record writes are considered.
        Strictness::Refusals => (failures.other.saturating_sub(failures.not_written), puts),
        Strictness::NoFailures | Strictness::SteadyLatencyNoFailures => {
            (report.requests.failed(), report.requests.requests())
        }
        Strictness::ShortWindow | Strictness::SmallFraction | Strictness::SteadyLatency => {
            (failures.other + registers.failed, puts + registers.sloppy)
        }
    };
    let window_ms = failures.window_ms.max(registers.window_ms);
    let fraction = counted as f64 / requests.max(1) as f64;
    let in_time = window_ms <= MAX_WINDOW_MS || strictness != Strictness::ShortWindow;
    let none_may = matches!(strictness, Strictness::NoFailures | Strictness::SteadyLatencyNoFailures);
    if counted > 0 && (none_may || fraction > MAX_FAILED_FRACTION || !in_time) {
        let allowed = match strictness {
            Strictness::NoFailures | Strictness::SteadyLatencyNoFailures => "the limit is 0".into(),
            Strictness::SmallFraction | Strictness::SteadyLatency | Strictness::Refusals | Strictness::AnyFailures => {
                format!("the limit is {:.1} %", MAX_FAILED_FRACTION * 100.0)
            }
            Strictness::ShortWindow => {
                format!("the limit is {:.1} % within {MAX_WINDOW_MS} ms", MAX_FAILED_FRACTION * 100.0)
            }
        };
        violations.push(format!(
            "availability: {counted} of {requests} requests ({:.3} %) failed at running nodes, up to {window_ms} ms \
             after a fault; {allowed}",
            fraction * 100.0
        ));
    }
    violations
}

fn outage(report: &Report) -> Option<String> {
    let outage = report.outage.as_ref()?;
    (outage.requests() == 0 || outage.failed() as f64 > MAX_FAILED_FRACTION * outage.requests() as f64)
        .then(|| format!("availability: during the outage {outage}; the limit is {:.1} %", MAX_FAILED_FRACTION * 100.0))
}

fn slowdown(report: &Report) -> Vec<String> {
    let Some(measured) = report.disturbance else {
        return vec!["latency was not measured during the fault".into()];
    };
    let slower = |(what, before, during): (&str, Latencies, Latencies)| {
        if before.count == 0 || during.count == 0 {
            return Some(format!("no {what} were measured at the healthy nodes"));
        }
        let before = before.p99_ms;
        let during = during.p99_ms;
        (during > MAX_SLOWDOWN * before).then(|| {
            format!(
                "availability: p99 latency of {what} at the healthy nodes rose from {before:.1} ms to {during:.1} ms"
            )
        })
    };
    let gets = (report.register_clients > 0).then_some(("gets", measured.gets_before, measured.gets_during));
    [("puts", measured.before, measured.during)].into_iter().chain(gets).filter_map(slower).collect()
}

fn records(report: &Report) -> Vec<String> {
    let puts = &report.puts;
    let mut violations = Vec::new();
    let open = puts.in_doubt + puts.not_written;
    if open > 0 || puts.given_up > 0 {
        violations.push(format!("{open} records were never acknowledged; clients gave up on {}", puts.given_up));
    }
    if puts.acknowledged == 0 {
        violations.push("no write was acknowledged".into());
    }
    if let Some(records) = report.input.records.filter(|records| *records as u64 != puts.acknowledged + open) {
        violations.push(format!("only {} of {records} records were attempted", puts.acknowledged + open));
    }
    // The last convergence check ran after all writes, so it must count every key. The keys of attacks are not tracked.
    let last = report.convergence.last().filter(|last| last.ms.is_some() && report.attacks.is_empty());
    let min_keys = puts.acknowledged
        + report.registers.live_keys
        + report.counter_keys
        + report.strong.as_ref().map_or(0, |strong| strong.live_keys);
    if let Some(last) = last
        && !(min_keys..=min_keys + puts.in_doubt).contains(&last.keys)
    {
        violations.push(format!("the cluster holds {} keys; expected {min_keys}", last.keys));
    }
    violations
}

/// The time includes the wait for hinted handoff, so one limit covers both.
fn convergence(report: &Report) -> Option<String> {
    let longest_ms = report.convergence.iter().filter_map(|found| found.since_rest_ms).max()?;
    let limit_ms = CONVERGENCE_LIMIT.as_millis() as u64;
    if longest_ms <= limit_ms {
        return None;
    }
    Some(format!("convergence: replicas became equal after {longest_ms} ms; the limit is {limit_ms} ms"))
}

fn hints(report: &Report) -> Vec<String> {
    let mut violations = Vec::new();
    if report.hints.max_while_away == Some(0) {
        violations.push("no hint was stored while a node was down".into());
    }
    let limit_ms = CONVERGENCE_LIMIT.as_millis() as u64;
    if report.hints.none_after_ms.is_none() {
        violations.push(format!("convergence: hints remain {limit_ms} ms after the fault and the load ended"));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::cluster::memory::MemoryReport;
    use crate::live::report::summary::{
        ConvergenceReport, DisturbanceReport, FailureReport, HintReport, InputReport, LayoutReport, OverloadReport,
        PutReport, ReadReport,
    };
    use crate::live::workload::tally::Tally;

    fn tally(failed: u64, requests: u64) -> Tally {
        let mut tally = Tally::default();
        (0..requests).for_each(|request| tally.count((request < failed).then(String::new)));
        tally
    }

    fn good() -> Report {
        let keys = ConvergenceReport {
            ms: Some(1),
            since_healed_ms: Some(1),
            since_rest_ms: Some(60_000),
            partitions: 1_024,
            keys: 3_000,
        };
        Report {
            input: InputReport { records: Some(3_000), ..InputReport::default() },
            puts: PutReport { acknowledged: 3_000, requests: 3_030, ..PutReport::default() },
            failures: FailureReport { at_killed: 30, ..FailureReport::default() },
            hints: HintReport { max_while_away: Some(9), none_after_ms: Some(5) },
            convergence: vec![keys],
            reads: ReadReport { reads: 15_000, expected: 15_000, ..ReadReport::default() },
            ..Report::default()
        }
    }

    fn violations(modify: impl Fn(&mut Report)) -> usize {
        let mut report = good();
        modify(&mut report);
        check(&report, Strictness::ShortWindow).len()
    }

    #[test]
    fn healthy_report_has_no_violations() {
        assert_eq!(check(&good(), Strictness::NoFailures), Vec::<String>::new());
    }

    #[test]
    fn each_exceeded_limit_is_a_violation() {
        let cases: [fn(&mut Report); 15] = [
            |report| report.failures.rejected = 1,
            |report| report.registers.failed = 4,
            |report| report.failures.other = 4,
            |report| (report.failures.other, report.failures.window_ms) = (1, 2_001),
            |report| (report.registers.failed, report.registers.window_ms) = (1, 2_001),
            |report| report.puts.given_up = 1,
            |report| report.puts.not_written = 1,
            |report| report.puts.in_doubt = 1,
            |report| report.input.records = Some(3_001),
            |report| report.convergence[0].keys = 2_999,
            |report| report.convergence[0].since_rest_ms = Some(60_001),
            |report| report.hints.max_while_away = Some(0),
            |report| report.hints.none_after_ms = None,
            |report| report.reads.reads -= 1,
            |report| report.convergence.clear(),
        ];
        for (number, modify) in cases.iter().enumerate() {
            assert!(violations(modify) > 0, "case {number}");
        }
        assert!(!check(&Report::default(), Strictness::ShortWindow).is_empty());
    }

    #[test]
    fn external_cluster_is_checked_for_correctness_but_not_availability() {
        let mut report = good();
        (report.failures.other, report.puts.not_written) = (900, 7);
        assert_eq!(check_external(&report), Vec::<String>::new());
        let cases: [fn(&mut Report); 4] = [
            |report| report.failures.rejected = 1,
            |report| report.puts.acknowledged = 0,
            |report| report.reads.reads -= 1,
            |report| report.convergence.clear(),
        ];
        for (number, modify) in cases.iter().enumerate() {
            let mut report = good();
            modify(&mut report);
            assert_eq!(check_external(&report).len(), 1, "case {number}");
        }
    }

    #[test]
    fn short_window_allows_few_failures_and_strict_allows_none() {
        let mut report = good();
        (report.failures.other, report.failures.window_ms) = (3, 2_000);
        report.requests = tally(3, 3_000);
        assert!(check(&report, Strictness::ShortWindow).is_empty());
        assert_eq!(check(&report, Strictness::NoFailures).len(), 1);
    }

    #[test]
    fn outage_allows_one_failure_in_a_thousand_requests() {
        let checked = |(failed, requests)| violations(|report| report.outage = Some(tally(failed, requests)));
        assert_eq!([(1, 1_000), (1, 999), (0, 0)].map(checked), [0, 1, 1]);
    }

    #[test]
    fn refusals_are_allowed_only_where_expected() {
        let mut report = good();
        (report.failures.other, report.failures.not_written, report.failures.window_ms) = (900, 900, 9_000);
        let violations = |report: &Report, strictness| check(report, strictness).len();
        assert_eq!((violations(&report, Strictness::Refusals), violations(&report, Strictness::AnyFailures)), (0, 0));
        assert_eq!(
            (violations(&report, Strictness::SmallFraction), violations(&report, Strictness::ShortWindow)),
            (1, 1)
        );
        report.failures.not_written = 800;
        assert_eq!((violations(&report, Strictness::Refusals), violations(&report, Strictness::AnyFailures)), (1, 0));
    }

    #[test]
    fn slowdown_at_healthy_nodes_is_a_violation() {
        let puts = |p99_ms| Latencies { count: 9, p99_ms, ..Latencies::default() };
        let checked = |during, gets_during| {
            let (before, gets_before) = (puts(10.0), puts(1.0));
            let measured =
                DisturbanceReport { before, during: puts(during), gets_before, gets_during: puts(gets_during) };
            check(&Report { disturbance: Some(measured), register_clients: 1, ..good() }, Strictness::SteadyLatency)
                .len()
        };
        assert_eq!((checked(30.0, 3.0), checked(30.1, 3.0), checked(30.0, 3.1)), (0, 1, 1));
        assert_eq!(check(&good(), Strictness::SteadyLatency).len(), 1, "not measured");
    }

    #[test]
    fn strict_mode_keeps_the_latency_limit() {
        let mut report = good();
        (report.failures.other, report.requests) = (1, tally(1, 3_000));
        let violations = |strictness: Strictness| check(&report, strictness.without_failures()).len();
        assert_eq!((violations(Strictness::SmallFraction), violations(Strictness::SteadyLatency)), (1, 2));
    }

    #[test]
    fn excessive_or_unmeasured_memory_is_a_violation() {
        let checked = |peak_bytes| {
            let nodes = [("node1".into(), Usage { peak_bytes, last_bytes: 1 })].into();
            check(&Report { memory: MemoryReport { allowed_bytes: 100, nodes }, ..good() }, Strictness::ShortWindow)
                .len()
        };
        assert_eq!((checked(100), checked(101), checked(0)), (0, 1, 1));
    }

    #[test]
    fn overload_must_refuse_requests_and_keep_goodput() {
        let puts = |per_second| Latencies { per_second, ..Latencies::default() };
        let checked = |refused, short_timeout, during, after| {
            let overload =
                OverloadReport { clients: 9, refused, before: puts(100.0), during: puts(during), after: puts(after) };
            let failures = FailureReport { short_timeout, ..FailureReport::default() };
            check(&Report { overload: Some(overload), failures, ..good() }, Strictness::Refusals).len()
        };
        assert_eq!(checked(1, 30, 80.0, 80.0), 0);
        assert_eq!((checked(0, 0, 80.0, 80.0), checked(1, 0, 79.0, 80.0), checked(1, 0, 80.0, 79.0)), (1, 1, 1));
        assert_eq!(checked(1, 31, 80.0, 80.0), 1, "of 3,030 requests");
    }

    #[test]
    fn slowdown_during_layout_change_is_a_violation() {
        let puts = |p99_ms| Latencies { count: 9, p99_ms, ..Latencies::default() };
        let checked = |quiet: &[f64], during: [f64; 2]| {
            let changes = during.map(|p99_ms| ChangeReport { puts: puts(p99_ms), ..ChangeReport::default() }).into();
            let layout = LayoutReport { quiet: quiet.iter().copied().map(puts).collect(), changes };
            check(&Report { layout: Some(layout), ..good() }, Strictness::SmallFraction).len()
        };
        let quiet = [10.0, 30.0, 50.0];
        assert_eq!([[40.0, 80.0], [40.1, 80.0], [40.0, 80.1]].map(|during| checked(&quiet, during)), [0, 1, 1]);
        assert_eq!(checked(&quiet[..2], [1.0, 1.0]), 1, "not measured");
    }
}
