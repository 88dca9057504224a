//! The self-contained HTML report (`--html`).

use super::stats::Second;
use super::{Percentiles, Report, StageReport};
use crate::plot::{self, Axis, Rgb, Scale, Series, escape};

/// Renders the report as an HTML page.
pub fn page(report: &Report) -> String {
    let Report { machine, load, .. } = report;
    let rows: String = report.stages.iter().map(row).collect();
    let charts: String = report.stages.iter().map(charts).collect();
    let caveat = load.caveat().map_or_else(String::new, |caveat| format!("<p>Note: {}.</p>", escape(&caveat)));
    let body = format!(
        "<h1>dunlin bench</h1><p><code>{}</code></p><p>Dunlin {}; {} cores, {}, Linux {}; {} connections, {} keys, \
         values of {} bytes, {} nodes.</p><table><tr><th>stage<th>offered/s<th>completed/s<th>failed\
         <th>p50 ms<th>p90 ms<th>p99 ms<th>p99.9 ms<th>p99.99 ms<th>max ms<th>server CPU µs<th>client CPU µs</tr>\
         {rows}</table>{caveat}{charts}",
        escape(&report.command.join(" ")),
        escape(&report.version),
        machine.cores,
        escape(&machine.processor),
        escape(&machine.kernel),
        load.connections,
        load.keys,
        escape(&load.value_size),
        load.nodes.len(),
    );
    plot::page("dunlin bench", &body)
}

fn row(stage: &StageReport) -> String {
    let Percentiles { p50_us, p90_us, p99_us, p99_9_us, p99_99_us, max_us, .. } = stage.latency;
    let latencies: String = [p50_us, p90_us, p99_us, p99_9_us, p99_99_us, max_us]
        .iter()
        .map(|us| format!("<td>{:.2}", us / 1000.0))
        .collect();
    let offered = stage.offered_per_second.map_or_else(|| "closed loop".into(), |offered| format!("{offered:.0}"));
    let cpu = stage.server_cpu_us_per_request.map_or_else(|| "-".into(), |us| format!("{us:.1}"));
    format!(
        "<tr><td>{}<td>{offered}<td>{:.0}<td>{}{latencies}<td>{cpu}<td>{:.1}</tr>",
        escape(&stage.name),
        stage.per_second,
        stage.failed,
        stage.own_cpu_us_per_request
    )
}

fn charts(stage: &StageReport) -> String {
    let per_second = |label, color, value: fn(&Second) -> f64| {
        let points = (1_u32..).zip(&stage.each_second).map(|(at, second)| (f64::from(at), value(second)));
        Series { label, color, points: points.collect() }
    };
    let time = Axis { label: "seconds", max: stage.each_second.len() as f64, events: &[] };
    let requests = [
        per_second("completed", Rgb::BLUE, |second| second.done as f64),
        per_second("failed", Rgb::RED, |second| second.failed as f64),
    ];
    let latency = [
        per_second("p50", Rgb::BLUE, |second| second.p50_us as f64 / 1000.0),
        per_second("p99", Rgb::ORANGE, |second| second.p99_us as f64 / 1000.0),
    ];

    // Plotting the number of nines instead of the percentile stretches the tail.
    let nines = |percentile: f64| -(1.0 - percentile / 100.0).max(1e-7).log10();
    let points: Vec<_> = stage.curve.iter().map(|(percentile, us)| (nines(*percentile), us / 1000.0)).collect();
    let max = points.last().map_or(0.0, |(nines, _)| *nines);
    let percentiles = Axis { label: "nines (1 = p90, 2 = p99, 3 = p99.9)", max, events: &[] };
    let distribution = [Series { label: "all operations", color: Rgb::BLUE, points }];
    format!(
        "<h2>{}: {}, {}</h2>{}{}{}",
        escape(&stage.name),
        escape(&stage.mix),
        escape(&stage.distribution),
        time.line_chart("Requests per second", Scale::Linear, &requests),
        time.line_chart("Latency (ms)", Scale::Linear, &latency),
        percentiles.line_chart("Latency by percentile (ms)", Scale::Linear, &distribution),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;

    #[test]
    fn page_is_escaped_and_self_contained() {
        let mut report = report(&["put"]);
        report.command = vec!["dunlin".into(), "<script>".into()];
        let page = page(&report);
        assert!(page.contains("&lt;script&gt;") && !page.contains("<script"));
        assert!(!page.contains("http://") && !page.contains("https://") && !page.contains("src="));
        assert_eq!(page.matches("</svg>").count(), 3);
        assert!(!page.contains("NaN"), "{page}");
    }
}
