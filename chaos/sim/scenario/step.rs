//! The sentences of a story.

use std::time::Duration;

/// One of each kind, as they are written. Names of nodes are letters, `a` being the first; clients, keys and values are any words.
const EXAMPLES: &[&str] = &[
    "4 nodes keep 3 copies.",
    "d waits outside.",
    "apple is on a, b and c.",
    "Ann writes red to apple at a.",
    "Ann cannot write red to apple at a.",
    "Ann deletes apple at a.",
    "Ann reads apple at a and sees red and green.",
    "b and c go down.",
    "b and c come back.",
    "b loses its disk.",
    "b stands still for 30 seconds.",
    "a and b are cut off.",
    "The network heals.",
    "The clock of b jumps by 5 minutes.",
    "The clock of b jumps back by 5 minutes.",
    "10 seconds pass.",
    "d joins.",
    "c leaves.",
    "d replaces c.",
    "A hint waits for b.",
    "No hint waits.",
    "At the end apple is red and green.",
    "At the end apple is gone.",
];

/// What a story may say, an example of each.
pub fn example_steps() -> impl Iterator<Item = &'static str> {
    EXAMPLES.iter().copied()
}

/// What is said. Nodes are numbers here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Cluster { nodes: usize, replicas: usize },
    Spare(Vec<usize>),
    Placement { key: String, nodes: Vec<usize> },
    Request { client: String, key: String, node: usize, action: Action },
    Crash(Vec<usize>),
    Restart(Vec<usize>),
    DiskLost(usize),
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

/// What a client wants, and what must come of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Write(String),
    /// It is refused, and nothing is written.
    RejectedWrite(String),
    Delete,
    /// These values are shown.
    Read(Vec<String>),
}

impl Step {
    /// Understands a sentence, its full stop included; otherwise says what is wrong with it.
    pub(super) fn parse(text: &str) -> Result<Step, String> {
        let text = text.strip_suffix('.').ok_or("a sentence ends with a full stop")?;
        let words: Vec<&str> = text.split_whitespace().collect();
        Ok(match words.as_slice() {
            [nodes, "nodes", "keep", replicas, "copies" | "copy"] => {
                Step::Cluster { nodes: count(nodes)?, replicas: count(replicas)? }
            }
            [nodes @ .., "wait" | "waits", "outside"] => Step::Spare(nodes_of(nodes)?),
            ["At", "the", "end", key, "is", values @ ..] => {
                Step::End { key: name(key), values: values_of(values, "gone") }
            }
            [key, "is", "on", nodes @ ..] => Step::Placement { key: name(key), nodes: nodes_of(nodes)? },
            [client, "writes", value, "to", key, "at", node] => ask(client, key, node, Action::Write(name(value)))?,
            [client, "cannot", "write", value, "to", key, "at", node] => {
                ask(client, key, node, Action::RejectedWrite(name(value)))?
            }
            [client, "deletes", key, "at", node] => ask(client, key, node, Action::Delete)?,
            [client, "reads", key, "at", node, "and", "sees", values @ ..] => {
                ask(client, key, node, Action::Read(values_of(values, "nothing")))?
            }
            [nodes @ .., "go" | "goes", "down"] => Step::Crash(nodes_of(nodes)?),
            [nodes @ .., "come" | "comes", "back"] => Step::Restart(nodes_of(nodes)?),
            [node, "loses", "its", "disk"] => Step::DiskLost(node_of(node)?),
            [nodes @ .., "stand" | "stands", "still", "for", length, unit] => {
                Step::Pause(nodes_of(nodes)?, time(length, unit)?)
            }
            [nodes @ .., "is" | "are", "cut", "off"] => Step::Isolate(nodes_of(nodes)?),
            ["The", "network", "heals"] => Step::Heal,
            ["The", "clock", "of", node, "jumps", back @ .., "by", length, unit] if matches!(back, [] | ["back"]) => {
                let size = time(length, unit)?.as_millis() as i64;
                Step::ClockJumps(node_of(node)?, if back.is_empty() { size } else { -size })
            }
            [length, unit, "pass" | "passes"] => Step::Wait(time(length, unit)?),
            [node, "joins"] => Step::Change { joins: Some(node_of(node)?), leaves: None },
            [node, "leaves"] => Step::Change { joins: None, leaves: Some(node_of(node)?) },
            [new, "replaces", old] => Step::Change { joins: Some(node_of(new)?), leaves: Some(node_of(old)?) },
            ["A", "hint", "waits", "for", node] => Step::HintFor(node_of(node)?),
            ["No", "hint", "waits"] => Step::NoHint,
            _ => return Err(format!("no sentence of a story. These are:\n  {}", EXAMPLES.join("\n  "))),
        })
    }

    /// The nodes it speaks of.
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

    /// The key it speaks of.
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Step::Placement { key, .. } | Step::Request { key, .. } | Step::End { key, .. } => Some(key),
            _ => None,
        }
    }
}

fn ask(client: &str, key: &str, node: &str, wish: Action) -> Result<Step, String> {
    Ok(Step::Request { client: name(client), key: name(key), node: node_of(node)?, action: wish })
}

fn name(word: &str) -> String {
    word.to_owned()
}

/// "a, b and c".
fn list<'a>(words: &'a [&'a str]) -> impl Iterator<Item = &'a str> {
    words.iter().filter(|word| **word != "and").map(|word| word.trim_end_matches(','))
}

/// In alphabetical order; none for the word that says so.
fn values_of(words: &[&str], none: &str) -> Vec<String> {
    let mut values: Vec<String> = list(words).filter(|word| *word != none).map(name).collect();
    values.sort_unstable();
    values
}

fn nodes_of(words: &[&str]) -> Result<Vec<usize>, String> {
    match list(words).map(node_of).collect::<Result<Vec<_>, _>>()? {
        nodes if nodes.is_empty() => Err("it says of no node what happens to it".into()),
        nodes => Ok(nodes),
    }
}

fn node_of(word: &str) -> Result<usize, String> {
    match word.as_bytes() {
        [letter @ b'a'..=b'i'] => Ok(usize::from(letter - b'a')),
        _ => Err(format!("{word:?} is no node: nodes are called a, b, c and so on, up to i")),
    }
}

fn count(word: &str) -> Result<usize, String> {
    word.parse()
        .ok()
        .filter(|count| (1..=9).contains(count))
        .ok_or_else(|| format!("{word:?} is no number from 1 to 9"))
}

fn time(length: &str, unit: &str) -> Result<Duration, String> {
    let length: u64 = length.parse().map_err(|_| format!("{length:?} is no whole number"))?;
    let seconds = match unit.trim_end_matches('s') {
        "second" => 1,
        "minute" => 60,
        "hour" => 3_600,
        "year" => 31_557_600,
        _ => return Err(format!("{unit:?} is no unit of time: seconds, minutes, hours and years are")),
    };
    Ok(Duration::from_secs(length.saturating_mul(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_is_understood_and_says_something_else() {
        let all: Vec<Step> = example_steps().map(|text| Step::parse(text).expect(text)).collect();
        assert!(all.iter().enumerate().all(|(at, one)| !all[..at].contains(one)), "{all:?}");
    }

    #[test]
    fn lists_and_times_are_read_as_they_are_said() {
        assert_eq!(Step::parse("b goes down."), Ok(Step::Crash(vec![1])));
        assert_eq!(Step::parse("a, b and d go down."), Ok(Step::Crash(vec![0, 1, 3])));
        assert_eq!(Step::parse("1 minute passes."), Ok(Step::Wait(Duration::from_secs(60))));
        let read = |text| match Step::parse(text) {
            Ok(Step::Request { action: Action::Read(values), .. }) => values,
            other => panic!("{other:?}"),
        };
        assert_eq!(read("Bob reads apple at a and sees nothing."), Vec::<String>::new());
        assert_eq!(read("Bob reads apple at a and sees red, green and blue."), ["blue", "green", "red"]);
    }

    #[test]
    fn whoever_is_not_understood_is_told_why() {
        let why = |text| Step::parse(text).unwrap_err();
        assert!(why("Bob sings.").contains("Ann writes red to apple at a."));
        assert!(why("b goes down").contains("full stop"));
        assert!(why("z goes down.").contains("\"z\""));
        assert!(why("go down.").contains("no node"));
        assert!(why("3 weeks pass.").contains("\"weeks\""));
        assert!(why("many nodes keep 3 copies.").contains("\"many\""));
    }
}
