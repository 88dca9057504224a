//! Checks a history from `chaos live --strong-history FILE` with [Porcupine](https://docs.rs/porcupine-rs).
//!
//! This program shares no code with Dunlin or its checkers. It only states the sequential specification: a group of
//! keys is one object, and a transaction is one operation on it. Linearizability of that object is strict
//! serializability of the transactions.

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

/// Time limit for one group. A search that exceeds it fails the check.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A key's index in its group, and its value if it has one.
type Entry = (usize, Option<u64>);

/// One line of the history.
#[derive(Debug, Clone, Deserialize)]
struct Transaction {
    group: String,
    start_us: i64,
    /// `None` if the outcome is unknown.
    end_us: Option<i64>,
    /// The values that the keys had.
    reads: Vec<Entry>,
    /// The value that a key did not have, according to a failed compare-and-set.
    mismatch: Option<Entry>,
    writes: Vec<Entry>,
}

#[derive(Debug, Clone)]
struct Keys;

impl Model for Keys {
    type State = BTreeMap<usize, u64>;
    type Op = Transaction;
    type Metadata = ();

    fn init() -> Self::State {
        BTreeMap::new()
    }

    fn step(state: &Self::State, transaction: &Transaction) -> (bool, Self::State) {
        let holds = |(key, value): &Entry| state.get(key) == value.as_ref();
        let mut next = state.clone();
        if !transaction.reads.iter().all(holds) || transaction.mismatch.as_ref().is_some_and(holds) {
            // A transaction with an unknown outcome may have failed its comparison.
            return (transaction.end_us.is_none(), next);
        }
        for (key, value) in &transaction.writes {
            match value {
                Some(value) => next.insert(*key, *value),
                None => next.remove(key),
            };
        }
        (true, next)
    }
}

/// Returns a summary if every group of `history` is linearizable.
fn check(history: &str) -> Result<String, Box<dyn Error>> {
    let mut groups = BTreeMap::<String, Vec<Operation<Keys>>>::new();
    for line in history.lines() {
        let op: Transaction = serde_json::from_str(line)?;
        // An operation that never returns can be ordered last, which is the same as having no effect.
        let call_time = op.start_us;
        let return_time = op.end_us.unwrap_or(i64::MAX);
        let operations = groups.entry(op.group.clone()).or_default();
        operations.push(Operation { client_id: None, call_time, return_time, op, metadata: None });
    }
    if groups.is_empty() {
        return Err("the history is empty".into());
    }
    for (group, operations) in &groups {
        match check_operations_timeout(operations, TIMEOUT) {
            CheckResult::Ok => {}
            CheckResult::Illegal => return Err(format!("{group} is not linearizable").into()),
            CheckResult::Unknown => return Err(format!("the search in {group} timed out").into()),
        }
    }
    Ok(format!("{} operations on {} groups of keys are linearizable", history.lines().count(), groups.len()))
}

fn run() -> Result<String, Box<dyn Error>> {
    let path = std::env::args().nth(1).ok_or("usage: porcupine HISTORY")?;
    check(&std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?)
}

fn main() -> ExitCode {
    match run() {
        Ok(summary) => println!("porcupine: {summary}"),
        Err(error) => {
            eprintln!("porcupine: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns whether the operations pass if they run one after another. Each overrides fields of an empty one.
    fn passes(operations: &[Value]) -> bool {
        let line = |(index, fields): (usize, &Value)| {
            let mut line =
                json!({"group": "g", "start_us": 2 * index, "end_us": 2 * index + 1, "reads": [], "writes": []});
            line.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            format!("{line}\n")
        };
        check(&operations.iter().enumerate().map(line).collect::<String>()).is_ok()
    }

    fn put(value: u64) -> Value {
        json!({"writes": [[0, value]]})
    }

    fn get(value: u64) -> Value {
        json!({"reads": [[0, value]]})
    }

    #[test]
    fn stale_read_and_wrongly_failed_comparison_are_rejected() {
        assert!(passes(&[put(1), put(2), get(2), json!({"mismatch": [0, 1]})]));
        assert!(!passes(&[put(1), put(2), get(1)]));
        assert!(!passes(&[put(1), json!({"mismatch": [0, 1]})]));
        assert!(!passes(&[]));
    }

    #[test]
    fn write_with_an_unknown_outcome_takes_effect_at_most_once() {
        let unknown = || json!({"writes": [[0, 1]], "end_us": null});
        assert!(passes(&[unknown(), put(2), get(2)]));
        assert!(passes(&[unknown(), put(2), get(1)]));
        assert!(!passes(&[unknown(), get(1), put(2), get(1)]));
    }

    #[test]
    fn partial_transaction_is_rejected() {
        let transfer = || json!({"writes": [[0, 1], [1, 2]]});
        assert!(passes(&[transfer(), json!({"reads": [[0, 1], [1, 2]]})]));
        assert!(!passes(&[transfer(), json!({"reads": [[0, 1], [1, null]]})]));
    }
}
