//! Scenarios: text files that script the requests and faults of a run and state the expected results.
//!
//! The seed determines everything that a scenario leaves open, such as node ids, delays and segment sizes, so each
//! scenario describes many runs. All the usual checkers apply. `chaos list` prints an example of each step.

mod runner;
mod step;

pub use step::example_steps;

use crate::engine::Verbosity;
use crate::run::Report;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use step::Step;

/// A parsed scenario.
#[derive(Debug, Clone)]
pub struct Scenario {
    path: PathBuf,
    nodes: usize,
    replicas: usize,
    keys: Vec<String>,
    lines: Vec<Line>,
}

/// A step with its position in the file.
#[derive(Debug, Clone)]
struct Line {
    number: usize,
    text: String,
    step: Step,
}

/// The reason why a scenario could not be loaded.
#[derive(Debug)]
pub enum ScenarioError {
    /// The file could not be read.
    File(PathBuf, std::io::Error),
    /// A line is invalid. Holds the line number, starting at 1, and the reason.
    Line(PathBuf, usize, String),
}

impl Scenario {
    /// Loads a scenario with one step per line. Empty lines and lines that start with `#` are ignored.
    pub fn read(path: &Path) -> Result<Scenario, ScenarioError> {
        let text = std::fs::read_to_string(path).map_err(|error| ScenarioError::File(path.into(), error))?;
        Scenario::parse(path, &text)
    }

    fn parse(path: &Path, text: &str) -> Result<Scenario, ScenarioError> {
        let wrong = |number: usize, reason: String| ScenarioError::Line(path.into(), number, reason);
        let numbered = text.lines().enumerate().map(|(at, text)| (at + 1, text.trim()));
        let numbered = numbered.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
        let mut lines = Vec::new();
        for (number, text) in numbered {
            let step = Step::parse(text).map_err(|reason| wrong(number, format!("{text:?}: {reason}")))?;
            lines.push(Line { number, text: text.into(), step });
        }
        let Some(&Line { step: Step::Cluster { nodes, replicas }, number, .. }) = lines.first() else {
            let first = lines.first().map_or(1, |line| line.number);
            return Err(wrong(
                first,
                "the first step must describe the cluster, as in \"4 nodes keep 3 replicas.\"".into(),
            ));
        };
        if replicas > nodes {
            return Err(wrong(number, format!("{nodes} nodes cannot keep {replicas} copies")));
        }
        for (at, line) in lines.iter().enumerate().skip(1) {
            check_order(&lines[..at], &line.step, nodes).map_err(|reason| wrong(line.number, reason))?;
        }
        if !lines.iter().any(|line| matches!(line.step, Step::End { .. })) {
            let last = lines.last().map_or(1, |line| line.number);
            return Err(wrong(
                last,
                "the last step must state a final value, as in \"At the end apple is red.\"".into(),
            ));
        }
        let keys: BTreeSet<&str> = lines.iter().filter_map(|line| line.step.key()).collect();
        let keys = keys.into_iter().map(str::to_owned).collect();
        Ok(Scenario { path: path.into(), nodes, replicas, keys, lines })
    }

    /// Runs the scenario with the given seed, and checks its expectations and all the usual properties.
    pub fn run(&self, seed: u64, verbosity: Verbosity) -> Report {
        runner::run(self, seed, verbosity)
    }
}

/// Checks that `step` may follow the lines in `before`.
fn check_order(before: &[Line], step: &Step, nodes: usize) -> Result<(), String> {
    let is_end = |step: &Step| matches!(step, Step::End { .. });
    let is_setting = |s: &Step| matches!(s, Step::Cluster { .. } | Step::Spare(_) | Step::Placement { .. });
    if let Some(unknown) = step.nodes().into_iter().find(|node| *node >= nodes) {
        return Err(format!("there is no node {} in a cluster of {nodes} nodes", letter(unknown)));
    }
    if matches!(step, Step::Cluster { .. }) {
        return Err("only the first step may describe the cluster".into());
    }
    if before.last().is_some_and(|last| is_end(&last.step)) && !is_end(step) {
        return Err("only other \"At the end\" steps may follow an \"At the end\" step".into());
    }
    if is_setting(step) && !before.iter().all(|line| is_setting(&line.step)) {
        return Err("spares and key placements must precede all requests and faults".into());
    }
    Ok(())
}

/// Returns the name of the node with this index.
fn letter(node: usize) -> char {
    char::from(b'a' + node as u8)
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ScenarioError::File(path, error) => write!(f, "{}: {error}", path.display()),
            ScenarioError::Line(path, number, reason) => write!(f, "{}, line {number}: {reason}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Property;

    fn parse(text: &str) -> Result<Scenario, ScenarioError> {
        Scenario::parse(Path::new("scenario.txt"), text)
    }

    #[test]
    fn parse_error_names_its_line() {
        let cases = [
            ("", 1, "must describe the cluster"),
            ("# A title.\n\nAnn deletes apple at a.\n", 3, "must describe the cluster"),
            ("3 nodes keep 5 replicas.", 1, "cannot keep"),
            ("3 nodes keep 3 replicas.\nBob sings.", 2, "Ann writes red to apple at a."),
            ("3 nodes keep 3 replicas.\n\nd crashes.", 3, "no node d"),
            ("3 nodes keep 3 replicas.\na crashes.", 2, "must state a final value"),
            ("3 nodes keep 3 replicas.\na crashes.\nc is a spare.\n", 3, "must precede all requests"),
            ("3 nodes keep 3 replicas.\nAt the end apple is gone.\na crashes.", 3, "may follow"),
        ];
        for (text, line, reason) in cases {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(&format!("scenario.txt, line {line}: ")) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn false_expectation_is_reported_with_its_line() {
        let cases = [
            ("Ann writes red to apple at a.\nBob reads apple at b and sees green.\nAt the end apple is red.", 3),
            ("Ann cannot write red to apple at a.\nAt the end apple is gone.", 2),
            ("A hint is pending for b.\nAt the end apple is gone.", 2),
            ("b crashes.\nAnn writes red to apple at b.\nAt the end apple is gone.", 3),
            ("a and b are isolated.\n9 seconds pass.\nAnn writes red to apple at c.\nAt the end apple is red.", 4),
            ("Ann writes red to apple at a.\nAt the end apple is gone.", 3),
        ];
        for (text, line) in cases {
            let report = parse(&format!("3 nodes keep 3 replicas.\n{text}")).expect(text).run(1, Verbosity::Quiet);
            let violation = report.violations.first().expect(text);
            assert!(
                violation.property == Property::Scenario && violation.detail.starts_with(&format!("line {line}: ")),
                "{violation:?}"
            );
        }
    }
}
