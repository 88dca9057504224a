//! The self-contained HTML report of a live run: the injected faults and their effect on clients.

use super::faults::{Fault, FaultKind};
use super::summary::{DisturbanceReport, Latencies, Report};
use super::timeline::Interval;
use dunlin_bench::plot::{self, Axis, Rgb, Scale, Series, Span, escape};

/// Colors of the verdict badge.
const VERDICT_STYLE: &str = "<style>h1 span{padding:0 .6rem;border-radius:.3rem;color:#fff}\
.passed{background:#2e7d32}.failed{background:#c62828}.inconclusive{background:#757575}</style>";

/// Renders the report as an HTML page.
pub(crate) fn page(report: &Report) -> String {
    let Report { scenario, verdict, nodes, replicas, connections, seed, .. } = report;
    let violations: String = report.violations.iter().map(|what| format!("<li>{}", escape(what))).collect();
    let broken =
        if violations.is_empty() { String::new() } else { format!("<h2>Violations</h2><ul>{violations}</ul>") };
    let inconclusive = if report.inconclusive { "<p><b>Inconclusive: too few operations completed.</b>" } else { "" };
    let body = format!(
        "{VERDICT_STYLE}<h1>{} <span class=\"{verdict}\">{verdict}</span></h1>{inconclusive}<p>{nodes} nodes, {replicas} \
         replicas, {connections} clients, seed {seed}.</p>{broken}{}{}{}<p>To reproduce: <code>{}</code></p>",
        escape(scenario),
        timeline(report),
        figures(report),
        events(report),
        escape(&report.replay),
    );
    plot::page(&format!("{scenario}: {verdict}"), &body)
}

fn figures(report: &Report) -> String {
    let Report { puts, reads, failures, registers, hints, .. } = report;
    let converged = report.convergence.last().and_then(|last| last.since_healed_ms);
    let latencies = |of: fn(DisturbanceReport) -> [Latencies; 2]| {
        report.disturbance.map(of).map_or("not measured".into(), |[puts, gets]| {
            format!("{puts}; gets: p50 {:.1} ms, p99 {:.1} ms", gets.p50_ms, gets.p99_ms)
        })
    };
    let or_never = |ms: Option<u64>| ms.map_or("never".into(), |ms| format!("{ms} ms"));
    let rows = [
        ("Records written", format!("{}, {:.0} per second", puts.acknowledged, puts.per_second)),
        ("Write latency", format!("p50 {:.1} ms, p99 {:.1} ms, max {:.0} ms", puts.p50_ms, puts.p99_ms, puts.max_ms)),
        ("Latency before the first fault", latencies(|phases| [phases.before, phases.gets_before])),
        ("Latency during the faults", latencies(|phases| [phases.during, phases.gets_during])),
        ("Failed writes on killed or leaving nodes", (failures.at_killed + failures.at_leaving).to_string()),
        ("Other failures", escape(&report.requests.to_string())),
        ("Time from a fault to the last such failure", format!("{} ms", failures.window_ms.max(registers.window_ms))),
        (
            "Registers",
            format!(
                "{}: {} puts, {} deletes, {} reads; {} elements added to sets",
                registers.registers, registers.puts, registers.deletes, registers.reads, registers.additions
            ),
        ),
        ("Time to deliver all hints after the faults", or_never(hints.none_after_ms)),
        ("Time to converge after the faults", or_never(converged)),
        ("Peak memory of a node", memory(report)),
        ("Records read back", format!("{} of {}, {} wrong", reads.reads, reads.expected, reads.wrong)),
    ];
    let rows: String = rows.iter().map(|(what, how)| format!("<tr><th>{what}<td>{how}")).collect();
    format!("<table>{rows}</table>")
}

fn memory(report: &Report) -> String {
    let peak = report.memory.nodes.iter().max_by_key(|(_, usage)| usage.peak_bytes);
    peak.map_or("unknown".into(), |(name, usage)| {
        let allowed = report.memory.allowed_bytes >> 20;
        format!("{} MiB ({}); the limit is {allowed} MiB", usage.peak_bytes >> 20, escape(name))
    })
}

fn events(report: &Report) -> String {
    let row =
        |event: &super::summary::Event| format!("<tr><td>{:.1} s<td>{}", seconds(event.at_ms), escape(&event.what));
    let rows: String = report.events.iter().map(row).collect();
    format!("<h2>Events</h2><table>{rows}</table>")
}

/// Draws the charts over a shared time axis, with a vertical line at each event.
fn timeline(report: &Report) -> String {
    let ends = report.events.iter().map(|event| event.at_ms).chain(report.timeline.iter().map(|part| part.to_ms));
    let end_ms = ends.max().unwrap_or(0);
    let events: Vec<f64> = report.events.iter().map(|event| seconds(event.at_ms)).collect();
    let axis = Axis { label: "seconds", max: seconds(end_ms), events: &events };
    let series = |label, color, value: fn(&Interval) -> f64| {
        let points = report.timeline.iter().map(|part| (seconds(part.to_ms), value(part))).collect();
        Series { label, color, points }
    };
    let writes = [series("acknowledged", Rgb::BLUE, |part| part.puts.per_second)];
    let latency =
        [series("p50", Rgb::BLUE, |part| part.puts.p50_ms), series("p99", Rgb::ORANGE, |part| part.puts.p99_ms)];
    let failed = [
        series("on killed or leaving nodes", Rgb::GRAY, |part| part.excused as f64),
        series("on other nodes", Rgb::RED, |part| part.failed as f64),
    ];
    let hints = [series("all nodes", Rgb::BLUE, |part| part.hints.unwrap_or(0) as f64)];
    let faults: Vec<Span<'_>> = report.faults.0.iter().map(|fault| span(fault, end_ms)).collect();
    let charts = [
        axis.line_chart("Writes per second", Scale::Linear, &writes),
        axis.line_chart("Write latency (ms, log scale)", Scale::Logarithmic, &latency),
        axis.line_chart("Failed requests", Scale::Linear, &failed),
        axis.line_chart("Pending hints", Scale::Linear, &hints),
        axis.span_chart("Faults", &faults),
    ];
    let row = |Span { row, label, from, to, .. }: &Span<'_>| {
        format!("<li>{}: {label}, {from:.1} s to {to:.1} s", escape(row))
    };
    let rows: String = faults.iter().map(row).collect();
    format!("{}<details><summary>Fault times</summary><ul>{rows}</ul></details>", charts.concat())
}

/// Converts a fault into a bar. A fault that was never cleared lasts until `end_ms`.
fn span(fault: &Fault, end_ms: u64) -> Span<'_> {
    let (color, label) = appearance(fault.kind);
    let from = seconds(fault.from_ms);
    let to = seconds(fault.to_ms.unwrap_or(end_ms));
    Span { row: &fault.node, label, color, from, to }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

fn appearance(kind: FaultKind) -> (Rgb, &'static str) {
    match kind {
        FaultKind::Killed => (Rgb(0xc62828), "killed"),
        FaultKind::Stopped => (Rgb(0x8d6e63), "stopped"),
        FaultKind::Returning => (Rgb(0x90a4ae), "restarting"),
        FaultKind::Paused => (Rgb(0xef6c00), "paused"),
        FaultKind::Cut => (Rgb(0x6a1b9a), "partitioned"),
        FaultKind::Slow => (Rgb(0x0277bd), "slow links"),
        FaultKind::Lossy => (Rgb(0x00838f), "lossy links"),
        FaultKind::Throttled => (Rgb(0xf9a825), "slow CPU"),
        FaultKind::SlowDisk => (Rgb(0x6d4c41), "slow disk"),
        FaultKind::SyncFailed => (Rgb(0xad1457), "fsync failure"),
        FaultKind::WrongClock => (Rgb(0x558b2f), "clock skew"),
        FaultKind::DiskFull => (Rgb(0x5d4037), "disk full"),
        FaultKind::Rotten => (Rgb(0x827717), "corruption"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::report::faults::FaultLog;
    use crate::live::report::summary::Latencies;

    fn report() -> Report {
        let mut report = Report { scenario: "kill-one".into(), verdict: "passed", ..Report::default() };
        report.note(1_500, "SIGKILL of <node2>");
        let puts = Latencies { per_second: 900.0, p50_ms: 1.0, p99_ms: 9.0, ..Latencies::default() };
        let moment = |at: u64| Interval { from_ms: at * 100, to_ms: at * 100 + 100, puts, ..Interval::default() };
        report.timeline = (0..30).map(moment).collect();
        let mut faults = FaultLog::default();
        faults.begin(FaultKind::Killed, 1_500, vec!["node2".into()]);
        report.faults = faults;
        report
    }

    #[test]
    fn page_is_escaped_and_self_contained() {
        let page = page(&report());
        assert!(page.contains("&lt;node2&gt;") && !page.contains("<node2>"));
        assert!(!page.contains("http") && !page.contains("src=") && !page.contains("<script"));
        assert!(page.contains("node2: killed, 1.5 s to 3.0 s"), "{page}");
        assert_eq!(page.matches("stroke-width=\"2\"").count(), 6, "one line per series");
        assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
    }

    #[test]
    fn empty_report_renders() {
        let page = page(&Report::default());
        assert!(!page.contains("NaN") && !page.contains("inf") && page.contains("</svg>"), "{page}");
    }

    #[test]
    fn violations_precede_the_charts() {
        let page = page(&Report { verdict: "failed", violations: vec!["lost & gone".into()], ..report() });
        assert!(page.find("lost &amp; gone") < page.find("<svg"), "{page}");
    }
}
