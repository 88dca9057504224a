//! What the numbers of a run must be.

use super::summary::{ChangeReport, Latencies, Report};
use crate::live::checkers::convergence::CONVERGENCE_LIMIT;
use crate::live::cluster::memory::Usage;

/// The share of requests that may fail at living nodes (promise P6).
const MAX_FAILED_SHARE: f64 = 0.001;

/// How long after a kill they may fail (promise P6).
const MAX_WINDOW_MS: u64 = 2_000;

/// How many times as long as before puts may take, at the 99th percentile, while one node is slow (promise P6).
const MAX_SLOWDOWN: f64 = 3.0;

/// The same while the layout changes, against the mean of the quiet times before and after (issue 5).
const MAX_SLOWDOWN_BY_CHANGE: f64 = 1.5;

/// The share of the writes of quiet times that must go on under overload, and after it (promise P12).
const MIN_GOODPUT: f64 = 0.8;

/// The share of all requests that may end in doubt where clients give a node less time than others, while there is too much to
/// do: a node refuses what it will not be done with in time, as far as it can tell.
const MAX_IMPATIENT_SHARE: f64 = 0.01;

/// What is expected of requests to living nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strictness {
    /// Promise P6: a small share, for a short while.
    ShortWindow,
    /// None fails.
    NoFailures,
    /// A small share, at any time: whatever happens lasts, and nothing is killed.
    SmallShare,
    /// The same, and those at the nodes that are not slow take little longer than before.
    SteadyLatency,
    /// None fails, and those at the nodes that are not slow take little longer than before.
    SteadyLatencyNoFailures,
    /// A small share, and any may be refused (503, 429, 507): there is more to do than can be done.
    Refusals,
    /// Any may fail: there are not always enough replicas.
    AnyFailures,
}

impl Strictness {
    /// All that this expects, and that no request fails.
    pub(crate) fn without_failures(self) -> Strictness {
        if self.limits_slowdown() { Strictness::SteadyLatencyNoFailures } else { Strictness::NoFailures }
    }

    fn limits_slowdown(self) -> bool {
        matches!(self, Strictness::SteadyLatency | Strictness::SteadyLatencyNoFailures)
    }
}

/// The promises these numbers break.
pub(crate) fn check(report: &Report, strictness: Strictness) -> Vec<String> {
    let mut broken = Vec::new();
    broken.extend(failures(report, strictness));
    if strictness.limits_slowdown() {
        broken.extend(slowdown(report));
    }
    broken.extend(records(report));
    broken.extend(hints(report));
    broken.extend(convergence(report));
    broken.extend(corruption(report));
    broken.extend(overload(report));
    broken.extend(changes(report));
    broken.extend(memory(report));
    broken.extend(reads(report));
    broken
}

/// The same for a cluster that somebody else broke as he liked: only what was answered counts, not how often.
pub(crate) fn check_external(report: &Report) -> Vec<String> {
    let mut broken: Vec<String> = rejected(report).into_iter().chain(reads(report)).collect();
    if report.puts.acknowledged == 0 {
        broken.push("no write was acknowledged".into());
    }
    broken
}

fn reads(report: &Report) -> Vec<String> {
    let (reads, mut broken) = (&report.reads, Vec::new());
    if reads.reads != reads.expected || reads.expected == 0 {
        broken.push(format!("{} of {} final reads were made", reads.reads, reads.expected));
    }
    if report.convergence.is_empty() {
        broken.push("replicas were never compared".into());
    }
    broken
}

fn rejected(report: &Report) -> Option<String> {
    let rejected = report.failures.rejected;
    (rejected > 0).then(|| format!("{rejected} requests got an answer no write may get"))
}

fn overload(report: &Report) -> Vec<String> {
    let Some(overload) = &report.overload else { return Vec::new() };
    let mut broken = Vec::new();
    if overload.refused == 0 {
        broken.push("nobody was refused: that was no overload".into());
    }
    let in_doubt = report.failures.impatient;
    if in_doubt as f64 > MAX_IMPATIENT_SHARE * report.puts.requests as f64 {
        broken.push(format!("{in_doubt} of {} requests were in doubt instead of refused", report.puts.requests));
    }
    for (when, puts) in [("under", overload.during), ("after", overload.after)] {
        if puts.per_second < MIN_GOODPUT * overload.before.per_second {
            let (now, before) = (puts.per_second, overload.before.per_second);
            broken.push(format!("{now:.0} writes a second {when} overload, {before:.0} before"));
        }
    }
    broken
}

fn changes(report: &Report) -> Vec<String> {
    let Some(layout) = &report.layout else { return Vec::new() };
    let felt = |(number, ChangeReport { what, puts, .. }): (usize, &ChangeReport)| {
        let quiet = match layout.quiet.get(number..number + 2) {
            Some([before, after]) if puts.count > 0 => before.p99_ms.midpoint(after.p99_ms),
            _ => return Some(format!("{what}: nobody measured the puts before, during and after it")),
        };
        (puts.p99_ms > MAX_SLOWDOWN_BY_CHANGE * quiet)
            .then(|| format!("{what}: 99 % of the puts took up to {:.1} ms, {quiet:.1} ms around it", puts.p99_ms))
    };
    layout.changes.iter().enumerate().filter_map(felt).collect()
}

fn memory(report: &Report) -> Vec<String> {
    let allowed = report.memory.allowed_bytes;
    let excess = |(name, usage): (&String, &Usage)| match usage.most_bytes {
        0 => Some(format!("nobody knows how much memory {name} had")),
        most if most > allowed => {
            Some(format!("{name} had {} MiB of memory, {} are allowed", most >> 20, allowed >> 20))
        }
        _ => None,
    };
    report.memory.nodes.iter().filter_map(excess).collect()
}

fn corruption(report: &Report) -> Option<String> {
    let rot = report.rot?;
    let sound = rot.damaged > 0 && rot.repaired == rot.damaged;
    (!sound).then(|| format!("{} of {} damaged records were repaired", rot.repaired, rot.damaged))
}

fn failures(report: &Report, strictness: Strictness) -> Vec<String> {
    let failures = &report.failures;
    let mut broken: Vec<String> = rejected(report).into_iter().collect();
    let (puts, registers) = (report.puts.requests, &report.registers);
    let (counted, requests) = match strictness {
        Strictness::AnyFailures => (0, puts),
        // Of registers nobody notes which failures were refusals.
        Strictness::Refusals => (failures.other.saturating_sub(failures.not_written), puts),
        Strictness::ShortWindow
        | Strictness::NoFailures
        | Strictness::SmallShare
        | Strictness::SteadyLatency
        | Strictness::SteadyLatencyNoFailures => (failures.other + registers.failed, puts + registers.sloppy),
    };
    let share = counted as f64 / requests.max(1) as f64;
    let in_time = failures.window_ms <= MAX_WINDOW_MS || strictness != Strictness::ShortWindow;
    let none_may = matches!(strictness, Strictness::NoFailures | Strictness::SteadyLatencyNoFailures);
    if counted > 0 && (none_may || share > MAX_FAILED_SHARE || !in_time) {
        let allowed = match strictness {
            Strictness::NoFailures | Strictness::SteadyLatencyNoFailures => "none may".into(),
            Strictness::SmallShare | Strictness::SteadyLatency | Strictness::Refusals | Strictness::AnyFailures => {
                format!("{:.1} % may", MAX_FAILED_SHARE * 100.0)
            }
            Strictness::ShortWindow => format!("{:.1} % may, for {MAX_WINDOW_MS} ms", MAX_FAILED_SHARE * 100.0),
        };
        broken.push(format!(
            "{counted} requests ({:.3} %) failed at living nodes, the last {} ms after a kill; {allowed}",
            share * 100.0,
            failures.window_ms
        ));
    }
    broken
}

fn slowdown(report: &Report) -> Vec<String> {
    let Some(felt) = report.disturbance else {
        return vec!["nobody measured how slow one node makes the others".into()];
    };
    let slower = |(what, before, during): (&str, Latencies, Latencies)| {
        if before.count == 0 || during.count == 0 {
            return Some(format!("nobody measured the {what} at the other nodes"));
        }
        let (before, during) = (before.p99_ms, during.p99_ms);
        (during > MAX_SLOWDOWN * before)
            .then(|| format!("99 % of the {what} at the other nodes took up to {during:.1} ms, {before:.1} ms before"))
    };
    let gets = (report.register_clients > 0).then_some(("gets", felt.gets_before, felt.gets_during));
    [("puts", felt.before, felt.during)].into_iter().chain(gets).filter_map(slower).collect()
}

fn records(report: &Report) -> Vec<String> {
    let puts = &report.puts;
    let mut broken = Vec::new();
    let open = puts.in_doubt + puts.not_written;
    if open > 0 || puts.given_up > 0 {
        broken.push(format!("{open} records were never acknowledged, {} of them given up", puts.given_up));
    }
    if puts.acknowledged == 0 {
        broken.push("no write was acknowledged".into());
    }
    if let Some(records) = report.input.records.filter(|records| *records as u64 != puts.acknowledged + open) {
        broken.push(format!("{} of {records} records were tried", puts.acknowledged + open));
    }
    // The last comparison was made when all was written.
    let last = report.convergence.last().filter(|last| last.ms.is_some());
    let least = puts.acknowledged + report.registers.held;
    if let Some(last) = last
        && !(least..=least + puts.in_doubt).contains(&last.keys)
    {
        broken.push(format!("nodes hold {} keys, and should hold {least}", last.keys));
    }
    broken
}

/// Hints are awaited first, so this one limit is for both.
fn convergence(report: &Report) -> Option<String> {
    let longest_ms = report.convergence.iter().filter_map(|found| found.since_rest_ms).max()?;
    let limit_ms = CONVERGENCE_LIMIT.as_millis() as u64;
    (longest_ms > limit_ms)
        .then(|| format!("replicas were equal after {longest_ms} ms of rest, {limit_ms} are allowed"))
}

fn hints(report: &Report) -> Vec<String> {
    let mut broken = Vec::new();
    if report.hints.max_while_away == Some(0) {
        broken.push("no hint was seen while a node was away".into());
    }
    let limit_ms = CONVERGENCE_LIMIT.as_millis() as u64;
    if report.hints.none_after_ms.is_none() {
        broken.push(format!("hints remain {limit_ms} ms after the load and the restart"));
    }
    broken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::cluster::memory::MemoryReport;
    use crate::live::report::summary::{
        ConvergenceReport, DisturbanceReport, FailureReport, HintReport, InputReport, LayoutReport, OverloadReport,
        PutReport, ReadReport,
    };

    fn good() -> Report {
        let keys = ConvergenceReport {
            ms: Some(1),
            since_mended_ms: Some(1),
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

    fn broken(spoil: impl Fn(&mut Report)) -> usize {
        let mut report = good();
        spoil(&mut report);
        check(&report, Strictness::ShortWindow).len()
    }

    #[test]
    fn a_good_run_breaks_nothing() {
        assert_eq!(check(&good(), Strictness::NoFailures), Vec::<String>::new());
    }

    #[test]
    fn every_bad_number_is_noticed() {
        let spoilers: [fn(&mut Report); 14] = [
            |report| report.failures.rejected = 1,
            |report| report.registers.failed = 4,
            |report| report.failures.other = 4,
            |report| (report.failures.other, report.failures.window_ms) = (1, 2_001),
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
        for (number, spoil) in spoilers.iter().enumerate() {
            assert!(broken(spoil) > 0, "spoiler {number}");
        }
        assert!(!check(&Report::default(), Strictness::ShortWindow).is_empty());
    }

    #[test]
    fn a_cluster_that_others_break_may_refuse_and_must_not_lie() {
        let mut report = good();
        (report.failures.other, report.puts.not_written) = (900, 7);
        assert_eq!(check_external(&report), Vec::<String>::new());
        let spoilers: [fn(&mut Report); 4] = [
            |report| report.failures.rejected = 1,
            |report| report.puts.acknowledged = 0,
            |report| report.reads.reads -= 1,
            |report| report.convergence.clear(),
        ];
        for (number, spoil) in spoilers.iter().enumerate() {
            let mut report = good();
            spoil(&mut report);
            assert_eq!(check_external(&report).len(), 1, "spoiler {number}");
        }
    }

    #[test]
    fn the_budget_excuses_little_and_strictness_nothing() {
        let mut report = good();
        (report.failures.other, report.failures.window_ms) = (3, 2_000);
        assert!(check(&report, Strictness::ShortWindow).is_empty());
        assert_eq!(check(&report, Strictness::NoFailures).len(), 1);
    }

    #[test]
    fn a_refusal_is_excused_only_where_it_is_expected() {
        let mut report = good();
        (report.failures.other, report.failures.not_written, report.failures.window_ms) = (900, 900, 9_000);
        let broken = |report: &Report, strictness| check(report, strictness).len();
        assert_eq!((broken(&report, Strictness::Refusals), broken(&report, Strictness::AnyFailures)), (0, 0));
        assert_eq!((broken(&report, Strictness::SmallShare), broken(&report, Strictness::ShortWindow)), (1, 1));
        report.failures.not_written = 800;
        assert_eq!((broken(&report, Strictness::Refusals), broken(&report, Strictness::AnyFailures)), (1, 0));
    }

    #[test]
    fn a_slow_node_that_slows_the_others_is_noticed() {
        let puts = |p99_ms| Latencies { count: 9, p99_ms, ..Latencies::default() };
        let judged = |during, gets_during| {
            let (before, gets_before) = (puts(10.0), puts(1.0));
            let felt = DisturbanceReport { before, during: puts(during), gets_before, gets_during: puts(gets_during) };
            check(&Report { disturbance: Some(felt), register_clients: 1, ..good() }, Strictness::SteadyLatency).len()
        };
        assert_eq!((judged(30.0, 3.0), judged(30.1, 3.0), judged(30.0, 3.1)), (0, 1, 1));
        assert_eq!(check(&good(), Strictness::SteadyLatency).len(), 1, "not measured");
    }

    #[test]
    fn who_allows_no_failure_still_allows_no_slowdown() {
        let mut report = good();
        report.failures.other = 1;
        let broken = |strictness: Strictness| check(&report, strictness.without_failures()).len();
        assert_eq!((broken(Strictness::SmallShare), broken(Strictness::SteadyLatency)), (1, 2));
    }

    #[test]
    fn a_node_with_too_much_memory_or_an_unknown_amount_is_noticed() {
        let judged = |most_bytes| {
            let nodes = [("node1".into(), Usage { most_bytes, last_bytes: 1 })].into();
            check(&Report { memory: MemoryReport { allowed_bytes: 100, nodes }, ..good() }, Strictness::ShortWindow)
                .len()
        };
        assert_eq!((judged(100), judged(101), judged(0)), (0, 1, 1));
    }

    #[test]
    fn an_overload_that_costs_goodput_or_refuses_nobody_is_noticed() {
        let puts = |per_second| Latencies { per_second, ..Latencies::default() };
        let judged = |refused, impatient, during, after| {
            let overload =
                OverloadReport { clients: 9, refused, before: puts(100.0), during: puts(during), after: puts(after) };
            let failures = FailureReport { impatient, ..FailureReport::default() };
            check(&Report { overload: Some(overload), failures, ..good() }, Strictness::Refusals).len()
        };
        assert_eq!(judged(1, 30, 80.0, 80.0), 0);
        assert_eq!((judged(0, 0, 80.0, 80.0), judged(1, 0, 79.0, 80.0), judged(1, 0, 80.0, 79.0)), (1, 1, 1));
        assert_eq!(judged(1, 31, 80.0, 80.0), 1, "of 3,030 requests");
    }

    #[test]
    fn a_change_of_the_layout_that_clients_feel_is_noticed() {
        let puts = |p99_ms| Latencies { count: 9, p99_ms, ..Latencies::default() };
        let judged = |quiet: &[f64], during: [f64; 2]| {
            let changes = during.map(|p99_ms| ChangeReport { puts: puts(p99_ms), ..ChangeReport::default() }).into();
            let layout = LayoutReport { quiet: quiet.iter().copied().map(puts).collect(), changes };
            check(&Report { layout: Some(layout), ..good() }, Strictness::SmallShare).len()
        };
        let quiet = [10.0, 30.0, 50.0];
        assert_eq!([[30.0, 60.0], [30.1, 60.0], [30.0, 60.1]].map(|during| judged(&quiet, during)), [0, 1, 1]);
        assert_eq!(judged(&quiet[..2], [1.0, 1.0]), 1, "not measured");
    }
}
