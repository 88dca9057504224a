//! The operations on strong keys as their clients observed them.

use dunlin_sim::checkers::ValueId;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

/// The strong namespace of a run.
pub(crate) const STRONG_PREFIX: &str = "strong/";

/// A value is a serial number times this, plus an amount such as a balance.
const AMOUNT_LIMIT: u64 = 100_000_000;

/// Clients move to a new group when the cost of its operations reaches this. It bounds the checkers' searches.
const MAX_GROUP_COST: u64 = 1_000;

/// The cost of an operation with an unknown outcome, which can double a search. Any other costs 1.
const UNKNOWN_COST: u64 = 125;

/// A run needs this many acknowledged writes, and as many increments if it has a counter.
pub(super) const MIN_WRITES: usize = 50;

/// A key's index in its group, and its value.
pub(super) type Entry = (usize, ValueId);

/// A set of keys that is checked as one object. Its keys start without values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "String")]
pub(super) enum Group {
    Register(u64),
    Counter,
    Bank(u64),
}

/// A request or transaction that took effect or may have. This is one line of the history file.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Operation {
    pub(super) group: Group,
    /// The node that received the first request, counted from 1.
    pub(super) node: usize,
    pub(super) start_us: u64,
    /// `None` if the outcome is unknown.
    pub(super) end_us: Option<u64>,
    /// The values that the keys had before the operation.
    pub(super) reads: Vec<Entry>,
    /// The value that a key did not have, according to a failed compare-and-set.
    pub(super) mismatch: Option<Entry>,
    pub(super) writes: Vec<Entry>,
    /// The revision of a single write, if its response arrived.
    pub(super) revision: Option<u64>,
}

/// Everything that the clients have observed.
#[derive(Debug)]
pub(super) struct History {
    started: Instant,
    last_serial: u64,
    /// The number of the current register or bank, and the cost of its operations so far.
    current: (u64, u64),
    pub(super) groups: BTreeMap<Group, Vec<Operation>>,
    /// The number of writes that certainly had no effect. They are not in `groups`, so reading one of their values
    /// is a violation.
    pub(super) refused: u64,
    /// Responses that are wrong whatever the other clients did.
    pub(super) violations: Vec<String>,
}

/// Returns the balance or count that a value holds.
pub(super) fn amount_of(value: u64) -> u64 {
    value % AMOUNT_LIMIT
}

impl Group {
    pub(super) fn key(self, index: usize) -> String {
        format!("{self}{index}")
    }
}

/// Formats the common prefix of the group's keys.
impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Group::Register(number) => write!(f, "{STRONG_PREFIX}register/{number}/"),
            Group::Counter => write!(f, "{STRONG_PREFIX}counter/"),
            Group::Bank(number) => write!(f, "{STRONG_PREFIX}bank/{number}/"),
        }
    }
}

impl From<Group> for String {
    fn from(group: Group) -> String {
        group.to_string()
    }
}

impl Operation {
    /// Returns an operation without reads or writes, whose outcome is not known yet.
    pub(super) fn new(group: Group, node: usize, start_us: u64) -> Operation {
        Operation {
            group,
            node,
            start_us,
            end_us: None,
            reads: Vec::new(),
            mismatch: None,
            writes: Vec::new(),
            revision: None,
        }
    }
}

impl History {
    pub(super) fn new() -> History {
        History {
            started: Instant::now(),
            last_serial: 0,
            current: (0, 0),
            groups: BTreeMap::new(),
            refused: 0,
            violations: Vec::new(),
        }
    }

    pub(super) fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Returns a value that holds `amount` and has never been written.
    pub(super) fn new_value(&mut self, amount: u64) -> u64 {
        self.last_serial += 1;
        self.last_serial * AMOUNT_LIMIT + amount
    }

    /// Returns the number of the register or bank that clients should use.
    pub(super) fn current_group(&self) -> u64 {
        self.current.0
    }

    pub(super) fn record(&mut self, operation: Operation) {
        let (number, cost) = self.current;
        if [Group::Register(number), Group::Bank(number)].contains(&operation.group) {
            let cost = cost + operation.end_us.map_or(UNKNOWN_COST, |_| 1);
            self.current = if cost < MAX_GROUP_COST { (number, cost) } else { (number + 1, 0) };
        }
        self.groups.entry(operation.group).or_default().push(operation);
    }

    pub(super) fn acknowledged_writes(&self) -> impl Iterator<Item = &Operation> {
        self.groups.values().flatten().filter(|write| write.end_us.is_some() && !write.writes.is_empty())
    }

    /// Returns whether enough writes were acknowledged for the checks to be meaningful.
    pub(super) fn is_conclusive(&self) -> bool {
        let writes = self.acknowledged_writes();
        let (increments, others): (Vec<_>, Vec<_>) = writes.partition(|write| write.group == Group::Counter);
        others.len() >= MIN_WRITES && (increments.len() >= MIN_WRITES || !self.groups.contains_key(&Group::Counter))
    }

    /// Returns the operations as JSON, one per line.
    pub(super) fn to_json_lines(&self) -> serde_json::Result<String> {
        self.groups.values().flatten().map(|operation| Ok(serde_json::to_string(operation)? + "\n")).collect()
    }
}
