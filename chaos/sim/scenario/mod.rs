//! Stories: small text files that say what happens to a cluster, and what must be seen.
//!
//! ```text
//!  file --> sentences --> stage: World --> the ordinary checkers, and what the story says is seen
//! ```
//!
//! Owns: the language, and how each sentence is carried out. Must not know: how the core keeps its promises. Invariant: what a story
//! leaves open (identities, delays, pages, segments) is drawn from the seed, so one story is many runs.

mod runner;
mod step;

pub use step::example_steps;

use crate::engine::Verbosity;
use crate::run::Report;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use step::Step;

/// A story that can be played.
#[derive(Debug, Clone)]
pub struct Scenario {
    path: PathBuf,
    nodes: usize,
    replicas: usize,
    keys: Vec<String>,
    lines: Vec<Line>,
}

/// A sentence and where it stands.
#[derive(Debug, Clone)]
struct Line {
    number: usize,
    text: String,
    step: Step,
}

/// Why a file is no story.
#[derive(Debug)]
pub enum ScenarioError {
    /// It cannot be read.
    File(PathBuf, std::io::Error),
    /// This line, counted from 1, is wrong, for this reason.
    Line(PathBuf, usize, String),
}

impl Scenario {
    /// Reads a story from a file: a sentence on each line, but for empty ones and those that begin with `#`.
    pub fn read(path: &Path) -> Result<Scenario, ScenarioError> {
        let text = std::fs::read_to_string(path).map_err(|error| ScenarioError::File(path.into(), error))?;
        Scenario::parse(path, &text)
    }

    fn parse(path: &Path, text: &str) -> Result<Scenario, ScenarioError> {
        let wrong = |number: usize, why: String| ScenarioError::Line(path.into(), number, why);
        let told = text.lines().enumerate().map(|(at, text)| (at + 1, text.trim()));
        let told = told.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
        let mut lines = Vec::new();
        for (number, text) in told {
            let step = Step::parse(text).map_err(|why| wrong(number, format!("{text:?}: {why}")))?;
            lines.push(Line { number, text: text.into(), step });
        }
        let Some(&Line { step: Step::Cluster { nodes, replicas }, number, .. }) = lines.first() else {
            let first = lines.first().map_or(1, |line| line.number);
            return Err(wrong(first, "a story begins with its cluster: \"4 nodes keep 3 copies.\"".into()));
        };
        if replicas > nodes {
            return Err(wrong(number, format!("{nodes} nodes cannot keep {replicas} copies")));
        }
        for (at, line) in lines.iter().enumerate().skip(1) {
            check_order(&lines[..at], &line.step, nodes).map_err(|why| wrong(line.number, why))?;
        }
        if !lines.iter().any(|line| matches!(line.step, Step::End { .. })) {
            let last = lines.last().map_or(1, |line| line.number);
            return Err(wrong(last, "a story says how it ends: \"At the end apple is red.\"".into()));
        }
        let keys: BTreeSet<&str> = lines.iter().filter_map(|line| line.step.key()).collect();
        let keys = keys.into_iter().map(str::to_owned).collect();
        Ok(Scenario { path: path.into(), nodes, replicas, keys, lines })
    }

    /// Plays it with the dice of a seed. What the story says is judged, and every promise besides.
    pub fn run(&self, seed: u64, voice: Verbosity) -> Report {
        runner::run(self, seed, voice)
    }
}

/// May this sentence follow those?
fn check_order(before: &[Line], step: &Step, nodes: usize) -> Result<(), String> {
    let is_end = |step: &Step| matches!(step, Step::End { .. });
    let is_setting = |s: &Step| matches!(s, Step::Cluster { .. } | Step::Spare(_) | Step::Placement { .. });
    if let Some(stranger) = step.nodes().into_iter().find(|node| *node >= nodes) {
        return Err(format!("there is no node {}: there are {nodes} nodes", letter(stranger)));
    }
    if matches!(step, Step::Cluster { .. }) {
        return Err("the cluster has been described".into());
    }
    if before.last().is_some_and(|last| is_end(&last.step)) && !is_end(step) {
        return Err("after the end nothing happens".into());
    }
    if is_setting(step) && !before.iter().all(|line| is_setting(&line.step)) {
        return Err("where keys are and who waits outside is said before anything happens".into());
    }
    Ok(())
}

/// What a node is called.
fn letter(node: usize) -> char {
    char::from(b'a' + node as u8)
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ScenarioError::File(path, error) => write!(f, "{}: {error}", path.display()),
            ScenarioError::Line(path, number, why) => write!(f, "{}, line {number}: {why}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Property;

    fn parse(text: &str) -> Result<Scenario, ScenarioError> {
        Scenario::parse(Path::new("story.txt"), text)
    }

    #[test]
    fn an_error_names_its_line() {
        let cases = [
            ("", 1, "begins with its cluster"),
            ("# A title.\n\nAnn deletes apple at a.\n", 3, "begins with its cluster"),
            ("3 nodes keep 5 copies.", 1, "cannot keep"),
            ("3 nodes keep 3 copies.\nBob sings.", 2, "Ann writes red to apple at a."),
            ("3 nodes keep 3 copies.\n\nd goes down.", 3, "no node d"),
            ("3 nodes keep 3 copies.\na goes down.", 2, "how it ends"),
            ("3 nodes keep 3 copies.\na goes down.\nc waits outside.\n", 3, "before anything happens"),
            ("3 nodes keep 3 copies.\nAt the end apple is gone.\na goes down.", 3, "after the end"),
        ];
        for (text, line, why) in cases {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(&format!("story.txt, line {line}: ")) && error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_story_that_is_not_true_is_reported() {
        let lies = [
            ("Ann writes red to apple at a.\nBob reads apple at b and sees green.\nAt the end apple is red.", 3),
            ("Ann cannot write red to apple at a.\nAt the end apple is gone.", 2),
            ("A hint waits for b.\nAt the end apple is gone.", 2),
            ("b goes down.\nAnn writes red to apple at b.\nAt the end apple is gone.", 3),
            ("a and b are cut off.\n9 seconds pass.\nAnn writes red to apple at c.\nAt the end apple is red.", 4),
            ("Ann writes red to apple at a.\nAt the end apple is gone.", 3),
        ];
        for (text, line) in lies {
            let report = parse(&format!("3 nodes keep 3 copies.\n{text}")).expect(text).run(1, Verbosity::Quiet);
            let broken = report.violations.first().expect(text);
            assert!(
                broken.property == Property::Scenario && broken.detail.starts_with(&format!("line {line}: ")),
                "{broken:?}"
            );
        }
    }
}
