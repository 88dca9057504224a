//! The steps of a scenario and their parser.

use std::time::Duration;

/// An example of each kind of step. Nodes are named `a` to `i`. Clients, keys and values can be any single word.
const EXAMPLES: &[&str] = &[
    "4 nodes keep 3 replicas.",
    "d is a spare.",
    "apple is on a, b and c.",
    "Ann writes red to apple at a.",
    "Ann cannot write red to apple at a.",
    "Ann deletes apple at a.",
    "Ann reads apple at a and sees red and green.",
    "Ann cannot read apple at a.",
    "Ann uses sloppy quorums.",
    "b and c crash.",
    "b and c restart.",
    "b loses its disk.",
    "The cluster is backed up.",
    "The cluster is restored.",
    "b pauses for 30 seconds.",
    "a and b are isolated.",
    "The network heals.",
    "The clock of b jumps by 5 minutes.",
    "The clock of b jumps back by 5 minutes.",
    "10 seconds pass.",
    "d joins.",
    "c leaves.",
    "d replaces c.",
    "A hint is pending for b.",
    "No hint is pending.",
    "At the end apple is red and green.",
    "At the end apple is gone.",
];

/// Returns an example of each kind of scenario step.
pub fn example_steps() -> impl Iterator<Item = &'static str> {
    EXAMPLES.iter().copied()
}

/// One step of a scenario. Nodes are identified by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Cluster { nodes: usize, replicas: usize },
    Spare(Vec<usize>),
    Placement { key: String, nodes: Vec<usize> },
    Request { client: String, key: String, node: usize, action: Action },
    Sloppy(String),
    Crash(Vec<usize>),
    Restart(Vec<usize>),
    DiskLost(usize),
    BackUp,
    Restore,
    Pause(Vec<usize>, Duration),
    Isolate(Vec<usize>),
    Heal,
    ClockJumps(usize, i64),
    Wait(Duration),
    Change { joins: Option<usize>, leaves: Option<usize> },
    HintFor(usize),
    NoHint,
    End { key: String, values: Vec<String> },
}

/// A client request and its expected result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Write(String),
    /// A put that must fail without any effect.
    RejectedWrite(String),
    Delete,
    /// A read that must return exactly these values.
    Read(Vec<String>),
    /// A read that must fail.
    RejectedRead,
}

impl Step {
    /// Parses one line, including its final period.
    pub(super) fn parse(text: &str) -> Result<Step, String> {
        let text = text.strip_suffix('.').ok_or("a step must end with a period")?;
        let words: Vec<&str> = text.split_whitespace().collect();
        Ok(match words.as_slice() {
            [nodes, "nodes", "keep", replicas, "replicas" | "replica"] => {
                Step::Cluster { nodes: count(nodes)?, replicas: count(replicas)? }
            }
            [nodes @ .., "is", "a", "spare"] | [nodes @ .., "are", "spares"] => Step::Spare(nodes_of(nodes)?),
            ["At", "the", "end", key, "is", values @ ..] => {
                Step::End { key: name(key), values: values_of(values, "gone") }
            }
            [key, "is", "on", nodes @ ..] => Step::Placement { key: name(key), nodes: nodes_of(nodes)? },
            [client, "writes", value, "to", key, "at", node] => request(client, key, node, Action::Write(name(value)))?,
            [client, "cannot", "write", value, "to", key, "at", node] => {
                request(client, key, node, Action::RejectedWrite(name(value)))?
            }
            [client, "deletes", key, "at", node] => request(client, key, node, Action::Delete)?,
            [client, "reads", key, "at", node, "and", "sees", values @ ..] => {
                request(client, key, node, Action::Read(values_of(values, "nothing")))?
            }
            [client, "cannot", "read", key, "at", node] => request(client, key, node, Action::RejectedRead)?,
            [client, "uses", "sloppy", "quorums"] => Step::Sloppy(name(client)),
            ["The", "cluster", "is", "backed", "up"] => Step::BackUp,
            ["The", "cluster", "is", "restored"] => Step::Restore,
            [nodes @ .., "crash" | "crashes"] => Step::Crash(nodes_of(nodes)?),
            [nodes @ .., "restart" | "restarts"] => Step::Restart(nodes_of(nodes)?),
            [node, "loses", "its", "disk"] => Step::DiskLost(node_of(node)?),
            [nodes @ .., "pause" | "pauses", "for", length, unit] => Step::Pause(nodes_of(nodes)?, time(length, unit)?),
            [nodes @ .., "is" | "are", "isolated"] => Step::Isolate(nodes_of(nodes)?),
            ["The", "network", "heals"] => Step::Heal,
            ["The", "clock", "of", node, "jumps", back @ .., "by", length, unit] if matches!(back, [] | ["back"]) => {
                let size = time(length, unit)?.as_millis() as i64;
                Step::ClockJumps(node_of(node)?, if back.is_empty() { size } else { -size })
            }
            [length, unit, "pass" | "passes"] => Step::Wait(time(length, unit)?),
            [node, "joins"] => Step::Change { joins: Some(node_of(node)?), leaves: None },
            [node, "leaves"] => Step::Change { joins: None, leaves: Some(node_of(node)?) },
            [new, "replaces", old] => Step::Change { joins: Some(node_of(new)?), leaves: Some(node_of(old)?) },
            ["A", "hint", "is", "pending", "for", node] => Step::HintFor(node_of(node)?),
            ["No", "hint", "is", "pending"] => Step::NoHint,
            _ => return Err(format!("unknown step. Examples of valid steps:\n  {}", EXAMPLES.join("\n  "))),
        })
    }

    /// Returns the nodes that the step names.
    pub(super) fn nodes(&self) -> Vec<usize> {
        match self {
            Step::Spare(nodes)
            | Step::Placement { nodes, .. }
            | Step::Crash(nodes)
            | Step::Restart(nodes)
            | Step::Pause(nodes, _)
            | Step::Isolate(nodes) => nodes.clone(),
            Step::Request { node, .. } | Step::DiskLost(node) | Step::ClockJumps(node, _) | Step::HintFor(node) => {
                vec![*node]
            }
            Step::Change { joins, leaves } => joins.iter().chain(leaves).copied().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the key that the step names.
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Step::Placement { key, .. } | Step::Request { key, .. } | Step::End { key, .. } => Some(key),
            _ => None,
        }
    }
}

fn request(client: &str, key: &str, node: &str, action: Action) -> Result<Step, String> {
    Ok(Step::Request { client: name(client), key: name(key), node: node_of(node)?, action })
}

fn name(word: &str) -> String {
    word.to_owned()
}

/// Splits a list of the form "a, b and c".
fn list<'a>(words: &'a [&'a str]) -> impl Iterator<Item = &'a str> {
    words.iter().filter(|word| **word != "and").map(|word| word.trim_end_matches(','))
}

/// Returns the sorted values of a list. The word `none` stands for the empty list.
fn values_of(words: &[&str], none: &str) -> Vec<String> {
    let mut values: Vec<String> = list(words).filter(|word| *word != none).map(name).collect();
    values.sort_unstable();
    values
}

fn nodes_of(words: &[&str]) -> Result<Vec<usize>, String> {
    match list(words).map(node_of).collect::<Result<Vec<_>, _>>()? {
        nodes if nodes.is_empty() => Err("the step names no node".into()),
        nodes => Ok(nodes),
    }
}

fn node_of(word: &str) -> Result<usize, String> {
    match word.as_bytes() {
        [letter @ b'a'..=b'i'] => Ok(usize::from(letter - b'a')),
        _ => Err(format!("{word:?} is not a node name; use the letters a to i")),
    }
}

fn count(word: &str) -> Result<usize, String> {
    word.parse()
        .ok()
        .filter(|count| (1..=9).contains(count))
        .ok_or_else(|| format!("{word:?} is not a number from 1 to 9"))
}

fn time(length: &str, unit: &str) -> Result<Duration, String> {
    let length: u64 = length.parse().map_err(|_| format!("{length:?} is not a whole number"))?;
    let seconds = match unit.trim_end_matches('s') {
        "second" => 1,
        "minute" => 60,
        "hour" => 3_600,
        "year" => 31_557_600,
        _ => return Err(format!("{unit:?} is not a unit of time; use seconds, minutes, hours or years")),
    };
    Ok(Duration::from_secs(length.saturating_mul(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_parses_to_a_different_step() {
        let all: Vec<Step> = example_steps().map(|text| Step::parse(text).expect(text)).collect();
        assert!(all.iter().enumerate().all(|(at, one)| !all[..at].contains(one)), "{all:?}");
    }

    #[test]
    fn lists_and_durations_are_parsed() {
        assert_eq!(Step::parse("b crashes."), Ok(Step::Crash(vec![1])));
        assert_eq!(Step::parse("a, b and d crash."), Ok(Step::Crash(vec![0, 1, 3])));
        assert_eq!(Step::parse("1 minute passes."), Ok(Step::Wait(Duration::from_secs(60))));
        let read = |text| match Step::parse(text) {
            Ok(Step::Request { action: Action::Read(values), .. }) => values,
            other => panic!("{other:?}"),
        };
        assert_eq!(read("Bob reads apple at a and sees nothing."), Vec::<String>::new());
        assert_eq!(read("Bob reads apple at a and sees red, green and blue."), ["blue", "green", "red"]);
    }

    #[test]
    fn parse_error_states_the_problem() {
        let reason = |text| Step::parse(text).unwrap_err();
        assert!(reason("Bob sings.").contains("Ann writes red to apple at a."));
        assert!(reason("b crashes").contains("period"));
        assert!(reason("z crashes.").contains("\"z\""));
        assert!(reason("crash.").contains("no node"));
        assert!(reason("3 weeks pass.").contains("\"weeks\""));
        assert!(reason("many nodes keep 3 replicas.").contains("\"many\""));
    }
}
