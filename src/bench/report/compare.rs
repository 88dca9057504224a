//! Comparison of a run with a baseline result (`--compare`).

use super::{FORMAT, Report, StageReport};
use std::fmt::Write;
use std::path::Path;

/// Reads a result written by `--json`. Fails if its format version differs from the current one.
pub(crate) fn read(path: &Path) -> Result<Report, String> {
    let invalid = |error: &dyn std::fmt::Display| format!("--compare {}: {error}", path.display());
    let text = std::fs::read(path).map_err(|error| invalid(&error))?;
    let report: Report = serde_json::from_slice(&text).map_err(|error| invalid(&error))?;
    if report.format != FORMAT {
        return Err(invalid(&format!("unsupported result format {} (expected {FORMAT})", report.format)));
    }
    Ok(report)
}

/// Formats the ratios `now / then` for each stage that appears in both results.
pub(crate) fn text(now: &Report, then: &Report) -> String {
    let mut text = String::new();
    for stage in &now.stages {
        match then.stages.iter().find(|baseline| baseline.name == stage.name) {
            Some(baseline) => _ = writeln!(text, "{}", line(stage, baseline)),
            None => _ = writeln!(text, "{:<16} not in the baseline", stage.name),
        }
    }
    if now.machine.processor != then.machine.processor || now.machine.cores != then.machine.cores {
        text.push_str("note: the baseline was measured on a different machine\n");
    }
    if now.load.watched_nodes != then.load.watched_nodes {
        let (now, then) = (now.load.watched_nodes, then.load.watched_nodes);
        let _ = writeln!(text, "note: server cpu covers {now} nodes in this run and {then} in the baseline");
    }
    text
}

fn line(now: &StageReport, then: &StageReport) -> String {
    let mut line = format!("{:<16}", now.name);
    let figures = [
        ("rate", Some(now.per_second), Some(then.per_second)),
        ("p50", Some(now.latency.p50_us), Some(then.latency.p50_us)),
        ("p99", Some(now.latency.p99_us), Some(then.latency.p99_us)),
        ("server cpu", now.server_cpu_us_per_request, then.server_cpu_us_per_request),
    ];
    for (name, now, then) in figures {
        if let Some((now, then)) = now.zip(then.filter(|then| *then > 0.0)) {
            let _ = write!(line, "   {name} x {:.2}", now / then);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::tests::report;

    #[test]
    fn stages_are_compared_by_name() {
        let (now, mut then) = (report(&["put", "get"]), report(&["put"]));
        then.stages[0].per_second /= 2.0;
        then.stages[0].server_cpu_us_per_request = None;
        then.load.watched_nodes = 3;
        let text = text(&now, &then);
        assert!(text.ends_with("server cpu covers 1 nodes in this run and 3 in the baseline\n"), "{text}");
        assert_eq!(text.lines().next(), Some("put                rate x 2.00   p50 x 1.00   p99 x 1.00"));
        assert!(text.contains("get              not in the baseline"), "{text}");
    }

    #[test]
    fn unknown_format_version_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let other = Report { format: 9, ..report(&[]) };
        std::fs::write(file.path(), serde_json::to_vec(&other).unwrap()).unwrap();
        assert!(read(file.path()).unwrap_err().contains("unsupported result format 9"));
        assert!(read(Path::new("/nonexistent")).is_err());
    }
}
