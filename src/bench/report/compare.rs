//! Comparison of a run with a baseline result (`--compare`) or with another cluster (`--peer`).

use super::{FORMAT, Report, StageReport};
use std::fmt::Write;
use std::path::Path;

/// The reason why a baseline cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BaselineError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] std::io::Error),
    /// The file is not a report.
    #[error(transparent)]
    Parse(#[from] serde_json::Error),
    /// The report has this unsupported format version.
    #[error("unsupported result format {0} (expected {FORMAT})")]
    Format(u32),
}

/// Reads a result written by `--json`. Fails if its format version differs from the current one.
pub fn read(path: &Path) -> Result<Report, BaselineError> {
    let report: Report = serde_json::from_slice(&std::fs::read(path)?)?;
    if report.format != FORMAT {
        return Err(BaselineError::Format(report.format));
    }
    Ok(report)
}

/// Formats the ratios `now / then` for each stage that appears in both results.
pub fn text(now: &Report, then: &Report) -> String {
    let mut text = ratios(&now.stages, &then.stages);
    if now.machine.processor != then.machine.processor || now.machine.cores != then.machine.cores {
        text.push_str("note: the baseline was measured on a different machine\n");
    }
    if now.load.watched_nodes != then.load.watched_nodes {
        let now = now.load.watched_nodes;
        let then = then.load.watched_nodes;
        let _ = writeln!(text, "note: server cpu covers {now} nodes in this run and {then} in the baseline");
    }
    text
}

/// Groups the turns of each stage.
pub(super) fn by_stage(turns: &[StageReport]) -> impl Iterator<Item = &[StageReport]> {
    turns.chunk_by(|first, second| first.name == second.name)
}

/// Formats one line for each stage, with the median and the quartiles of the ratios of corresponding turns.
pub(super) fn ratios(now: &[StageReport], then: &[StageReport]) -> String {
    let mut text = String::new();
    for turns in by_stage(now) {
        let name = turns.first().map_or("", |turn| &turn.name);
        let pairs = Vec::from_iter(turns.iter().zip(then.iter().filter(|turn| turn.name == name)));
        let ratio = |label: &str, figure: fn(&StageReport) -> Option<f64>| {
            let each =
                pairs.iter().filter_map(|(now, then)| Some(figure(now)? / figure(then).filter(|then| *then > 0.0)?));
            let Some([low, median, high]) = quartiles(each.collect()) else { return String::new() };
            let spread = if pairs.len() > 1 { format!(" ({low:.2} to {high:.2})") } else { String::new() };
            format!("   {label} x {median:.2}{spread}")
        };
        let figures = [
            ratio("rate", |turn| Some(turn.per_second)),
            ratio("p50", |turn| Some(turn.latency.p50_us)),
            ratio("p99", |turn| Some(turn.latency.p99_us)),
            ratio("server cpu", |turn| turn.server_cpu_us_per_request),
        ];
        let figures = if pairs.is_empty() { " not in the baseline".into() } else { figures.concat() };
        let _ = writeln!(text, "{name:<16}{figures}");
    }
    text
}

/// Returns the three quartiles by the nearest-rank method, or `None` if there are no values.
pub(super) fn quartiles(mut values: Vec<f64>) -> Option<[f64; 3]> {
    values.sort_unstable_by(f64::total_cmp);
    let at = |quarters: usize| values.get((values.len() * quarters).div_ceil(4).checked_sub(1)?).copied();
    Some([at(1)?, at(2)?, at(3)?])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;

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
    fn turns_are_compared_in_pairs() {
        let (mut now, mut then) = (report(&["put"; 5]).stages, report(&["put"; 5]).stages);
        for (turn, rates) in [(9.0, 1.0), (8.0, 8.0), (6.0, 2.0), (20.0, 5.0), (2.0, 1.0)].into_iter().enumerate() {
            (now[turn].per_second, then[turn].per_second) = rates;
        }
        let text = ratios(&now, &then);
        assert!(text.lines().count() == 1 && text.contains("rate x 3.00 (2.00 to 4.00)"), "{text}");
    }

    #[test]
    fn unknown_format_version_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let other = Report { format: 9, ..report(&[]) };
        std::fs::write(file.path(), serde_json::to_vec(&other).unwrap()).unwrap();
        assert!(read(file.path()).unwrap_err().to_string().contains("unsupported result format 9"));
        assert!(read(Path::new("/nonexistent")).is_err());
    }
}
