//! The report as one page that needs nothing else: what was broken when, and what clients felt of it.

use super::faults::{Fault, FaultKind};
use super::summary::{DisturbanceReport, Latencies, Report};
use super::timeline::Interval;
use std::fmt::Write;

/// Pixels from the left edge to the beginning of time: room for the names of nodes and scales.
const LEFT: f64 = 80.0;

/// Pixels from there to the end of the run.
const LENGTH: f64 = 1_000.0;

/// Height of a plot.
const PLOT: f64 = 110.0;

/// Height of a node's row.
const ROW: f64 = 18.0;

/// Between two parts, with room for a title.
const GAP: f64 = 30.0;

/// The least that can be seen and pointed at.
const SLIVER: f64 = 2.0;

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:70rem;padding:0 1rem;color:#222}\
h1 span{padding:0 .6rem;border-radius:.3rem;color:#fff}.held{background:#2e7d32}.broken{background:#c62828}.void{background:#757575}\
table{border-collapse:collapse;margin:1rem 0}td,th{padding:.15rem .8rem .15rem 0;border-bottom:1px solid #ddd;text-align:left;\
vertical-align:top}td.n{text-align:right;font-variant-numeric:tabular-nums}svg{width:100%;height:auto;font-size:11px}\
svg .t{font-weight:600}svg .f{fill:#fafafa;stroke:#ddd}svg .e{stroke:#999;stroke-dasharray:2 3}code{background:#f2f2f2;padding:0 .2rem;\
overflow-wrap:anywhere}li{overflow-wrap:anywhere}";

/// The page.
pub(crate) fn page(report: &Report) -> String {
    let Report { scenario, verdict, nodes, replicas, connections, seed, .. } = report;
    let violations: String = report.violations.iter().map(|what| format!("<li>{}", escaped(what))).collect();
    let broken = if violations.is_empty() { String::new() } else { format!("<h2>Broken</h2><ul>{violations}</ul>") };
    let void = if report.void { "<p><b>Too few operations: this run proves nothing.</b>" } else { "" };
    format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>{name}: {verdict}</title><style>{STYLE}</style>\
         <h1>{name} <span class=\"{verdict}\">{verdict}</span></h1>{void}<p>{nodes} nodes, {replicas} replicas, {connections} \
         clients, seed {seed}.</p>{broken}{}{}{}<p>Again: <code>{}</code></p></html>\n",
        timeline(report),
        figures(report),
        events(report),
        escaped(&report.replay),
        name = escaped(scenario),
    )
}

fn figures(report: &Report) -> String {
    let Report { puts, reads, failures, registers, hints, .. } = report;
    let converged = report.convergence.last().and_then(|last| last.since_mended_ms);
    let felt = |of: fn(DisturbanceReport) -> [Latencies; 2]| {
        report.disturbance.map(of).map_or("not measured".into(), |[puts, gets]| {
            format!("{puts}; gets: p50 {:.1} ms, p99 {:.1} ms", gets.p50_ms, gets.p99_ms)
        })
    };
    let or_never = |ms: Option<u64>| ms.map_or("never".into(), |ms| format!("{ms} ms"));
    let rows = [
        ("records written", format!("{}, {:.0} a second", puts.acknowledged, puts.per_second)),
        ("latency", format!("p50 {:.1} ms, p99 {:.1} ms, at most {:.0} ms", puts.p50_ms, puts.p99_ms, puts.max_ms)),
        ("before anything was broken", felt(|felt| [felt.before, felt.gets_before])),
        ("from then until all was mended", felt(|felt| [felt.during, felt.gets_during])),
        (
            "failed at killed or leaving nodes",
            (failures.at_killed + failures.passed_to_killed + failures.at_leaving).to_string(),
        ),
        ("failed otherwise", format!("{} ({:.3} %)", failures.other, failures.other_share * 100.0)),
        ("last of them after a fault", format!("{} ms", failures.window_ms)),
        (
            "registers",
            format!(
                "{}: {} puts, {} deletes, {} reads; {} elements added to sets; {} requests failed at living nodes",
                registers.registers,
                registers.puts,
                registers.deletes,
                registers.reads,
                registers.additions,
                registers.failed
            ),
        ),
        ("no hint left, since all was mended", or_never(hints.none_after_ms)),
        ("replicas equal, since all was mended", or_never(converged)),
        ("memory of a node, at most", memory(report)),
        ("read back", format!("{} of {}, {} wrong", reads.reads, reads.expected, reads.wrong)),
    ];
    let rows: String = rows.iter().map(|(what, how)| format!("<tr><th>{what}<td>{how}")).collect();
    format!("<table>{rows}</table>")
}

fn memory(report: &Report) -> String {
    let most = report.memory.nodes.iter().max_by_key(|(_, usage)| usage.most_bytes);
    most.map_or("not known".into(), |(name, usage)| {
        let allowed = report.memory.allowed_bytes >> 20;
        format!("{} MiB ({}); {allowed} are allowed", usage.most_bytes >> 20, escaped(name))
    })
}

fn events(report: &Report) -> String {
    let row = |event: &super::summary::Event| {
        format!("<tr><td class=\"n\">{:.1} s<td>{}", event.at_ms as f64 / 1e3, escaped(&event.what))
    };
    let rows: String = report.events.iter().map(row).collect();
    format!("<h2>What happened</h2><table>{rows}</table>")
}

/// Everything over time, one part below the other.
fn timeline(report: &Report) -> String {
    let ends = report.events.iter().map(|event| event.at_ms).chain(report.timeline.iter().map(|moment| moment.to_ms));
    let scale = Scale { end_ms: ends.max().unwrap_or(0).max(1) };
    let lines = |of: fn(&Interval) -> f64| -> Vec<(u64, f64)> {
        report.timeline.iter().map(|moment| (moment.to_ms, of(moment))).collect()
    };
    let writes =
        scale.plot("records written a second", Steps::Even, &[("#0b62a4", lines(|moment| moment.puts.per_second))]);
    let latency = [("#0b62a4", lines(|moment| moment.puts.p50_ms)), ("#e07b00", lines(|moment| moment.puts.p99_ms))];
    let latency = scale.plot("latency, ms, logarithmic: p50 blue, p99 orange", Steps::Logarithmic, &latency);
    let failed =
        [("#9e9e9e", lines(|moment| moment.excused as f64)), ("#c62828", lines(|moment| moment.failed as f64))];
    let failed = scale.plot("failed requests: at killed or leaving nodes grey, others red", Steps::Even, &failed);
    let hints = scale.plot("hints held", Steps::Even, &[("#6a1b9a", lines(|moment| moment.hints.unwrap_or(0) as f64))]);
    let mut parts = vec![(PLOT, writes), (PLOT, latency), (PLOT, failed), (PLOT, hints)];
    parts.push(scale.faults(&report.faults.0));
    let (mut drawn, mut top) = (String::new(), GAP);
    for (height, part) in parts {
        let _ = write!(drawn, "<g transform=\"translate(0,{top})\">{part}</g>");
        top += height + GAP;
    }
    let marks: String = report.events.iter().map(|event| scale.mark(event.at_ms, &event.what, top)).collect();
    let seconds = scale.seconds(top);
    format!("<svg viewBox=\"0 0 {} {}\" role=\"img\">{marks}{drawn}{seconds}</svg>", LEFT + LENGTH + 10.0, top + GAP)
}

/// From the run's time to the page.
struct Scale {
    end_ms: u64,
}

impl Scale {
    fn x(&self, at_ms: u64) -> f64 {
        LEFT + at_ms as f64 / self.end_ms as f64 * LENGTH
    }

    /// Lines over time; the greatest value is at the top.
    fn plot(&self, title: &str, steps: Steps, lines: &[(&str, Vec<(u64, f64)>)]) -> String {
        let values = lines.iter().flat_map(|(_, line)| line.iter().map(|(_, value)| *value));
        let greatest = values.fold(0.0, f64::max);
        let mut drawn = format!(
            "<text class=\"t\" x=\"{LEFT}\" y=\"-5\">{title}</text><rect class=\"f\" x=\"{LEFT}\" y=\"0\" width=\"{LENGTH}\" \
             height=\"{PLOT}\"/><text x=\"{0}\" y=\"10\" text-anchor=\"end\">{greatest:.0}</text><text x=\"{0}\" y=\"{PLOT}\" \
             text-anchor=\"end\">0</text>",
            LEFT - 5.0
        );
        for (color, line) in lines {
            let place = |(at_ms, value): &(u64, f64)| {
                format!("{:.1},{:.1}", self.x(*at_ms), PLOT - steps.share(*value, greatest) * (PLOT - 4.0))
            };
            let points: Vec<String> = line.iter().map(place).collect();
            let _ = write!(
                drawn,
                "<polyline fill=\"none\" stroke=\"{color}\" stroke-width=\"1.5\" points=\"{}\"/>",
                points.join(" ")
            );
        }
        drawn
    }

    /// A row for each node that suffered, and how high all are.
    fn faults(&self, faults: &[Fault]) -> (f64, String) {
        let mut nodes: Vec<&str> = faults.iter().map(|fault| fault.node.as_str()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let mut drawn = format!("<text class=\"t\" x=\"{LEFT}\" y=\"-5\">faults</text>");
        for (row, node) in nodes.iter().enumerate() {
            let top = row as f64 * ROW;
            let _ = write!(
                drawn,
                "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>",
                LEFT - 5.0,
                top + 12.0,
                escaped(node)
            );
            for fault in faults.iter().filter(|fault| fault.node == *node) {
                drawn.push_str(&self.fault(fault, top));
            }
        }
        (nodes.len() as f64 * ROW, drawn)
    }

    fn fault(&self, fault: &Fault, top: f64) -> String {
        let to_ms = fault.to_ms.unwrap_or(self.end_ms);
        let (color, name) = shown(fault.kind);
        let (left, width) = (self.x(fault.from_ms), (self.x(to_ms) - self.x(fault.from_ms)).max(SLIVER));
        // A name only where there is room for it; pointing at it tells the rest.
        let label = if width > 8.0 * name.len() as f64 { name } else { "" };
        format!(
            "<rect x=\"{left:.1}\" y=\"{top}\" width=\"{width:.1}\" height=\"{}\" fill=\"{color}\"><title>{name}, {:.1} s to {:.1} \
             s</title></rect><text x=\"{:.1}\" y=\"{}\" fill=\"#fff\">{label}</text>",
            ROW - 3.0,
            fault.from_ms as f64 / 1e3,
            to_ms as f64 / 1e3,
            left + 4.0,
            top + 11.0
        )
    }

    /// Something that happened, through all parts.
    fn mark(&self, at_ms: u64, what: &str, height: f64) -> String {
        let x = self.x(at_ms);
        format!(
            "<line class=\"e\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{}\" y2=\"{}\"><title>{:.1} s: {}</title></line>",
            GAP / 2.0,
            height - GAP / 2.0,
            at_ms as f64 / 1e3,
            escaped(what)
        )
    }

    /// Round numbers of seconds below everything.
    fn seconds(&self, top: f64) -> String {
        let seconds = self.end_ms as f64 / 1e3;
        let magnitude = 10f64.powf((seconds / 10.0).log10().floor());
        let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * magnitude);
        let step = steps.into_iter().find(|step| seconds / step <= 12.0).unwrap_or(seconds);
        let text = |count: u32| {
            let at = f64::from(count) * step;
            let digits = usize::from(step < 1.0);
            format!(
                "<text x=\"{:.1}\" y=\"{top}\" text-anchor=\"middle\">{at:.digits$} s</text>",
                self.x((at * 1e3) as u64)
            )
        };
        (0..=(seconds / step) as u32).map(text).collect()
    }
}

/// How values become heights.
#[derive(Debug, Clone, Copy)]
enum Steps {
    Even,
    /// So that one slow second leaves something to be seen of the others.
    Logarithmic,
}

impl Steps {
    /// How high a value is, of the greatest.
    fn share(self, value: f64, greatest: f64) -> f64 {
        match self {
            _ if greatest <= 0.0 => 0.0,
            Steps::Even => value / greatest,
            Steps::Logarithmic => value.ln_1p() / greatest.ln_1p(),
        }
    }
}

fn shown(kind: FaultKind) -> (&'static str, &'static str) {
    match kind {
        FaultKind::Killed => ("#c62828", "killed"),
        FaultKind::Stopped => ("#8d6e63", "stopped"),
        FaultKind::Returning => ("#90a4ae", "returning"),
        FaultKind::Paused => ("#ef6c00", "paused"),
        FaultKind::Cut => ("#6a1b9a", "cut off"),
        FaultKind::Slow => ("#0277bd", "slow links"),
        FaultKind::Lossy => ("#00838f", "lossy links"),
        FaultKind::Throttled => ("#f9a825", "slow processor"),
        FaultKind::SlowDisk => ("#6d4c41", "slow disk"),
        FaultKind::SyncFailed => ("#ad1457", "sync failed"),
        FaultKind::WrongClock => ("#558b2f", "wrong clock"),
        FaultKind::DiskFull => ("#5d4037", "disk full"),
        FaultKind::Rotten => ("#827717", "rotten"),
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::report::faults::FaultLog;
    use crate::live::report::summary::Latencies;

    fn report() -> Report {
        let mut report = Report { scenario: "kill-one".into(), verdict: "held", ..Report::default() };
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
    fn the_page_shows_everything_and_fetches_nothing() {
        let page = page(&report());
        assert!(page.contains("&lt;node2&gt;") && !page.contains("<node2>"));
        assert!(!page.contains("http") && !page.contains("src=") && !page.contains("<script"));
        assert!(page.contains("<title>killed, 1.5 s to 3.0 s</title>"), "{page}");
        assert_eq!(page.matches("<polyline").count(), 6);
        assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
    }

    #[test]
    fn a_run_without_anything_has_a_page_too() {
        let page = page(&Report::default());
        assert!(!page.contains("NaN") && !page.contains("inf") && page.contains("</svg>"), "{page}");
    }

    #[test]
    fn what_was_broken_comes_first() {
        let page = page(&Report { verdict: "broken", violations: vec!["lost & gone".into()], ..report() });
        assert!(page.find("lost &amp; gone") < page.find("<svg"), "{page}");
    }
}
