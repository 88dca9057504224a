//! What a write changes.

use crate::replication::{Condition, CounterOperation, NewContent, Operation};
use dunlin_model::causal::DotSet;

#[derive(Debug)]
pub(super) struct Change {
    pub(super) kind: ChangeKind,
    /// The client's context. Without one, the write supersedes every version that the coordinator sees.
    pub(super) seen: Option<DotSet>,
}

#[derive(Debug)]
pub(super) enum ChangeKind {
    /// The new value, or `None` for a delete. Moved into the version when it is created.
    Value(Option<NewContent>),
    Counter(CounterOperation),
}

impl Change {
    /// Returns `None` unless `operation` is a write without a condition. The register decides conditions (update rule).
    pub(super) fn of(operation: Operation) -> Option<Change> {
        match operation {
            Operation::Write { content, seen, condition: Condition::Always } => {
                Some(Change { kind: ChangeKind::Value(content), seen })
            }
            Operation::Counter(operation) => {
                let seen = match &operation {
                    CounterOperation::Delete { seen, condition: Condition::Always } => seen.clone(),
                    CounterOperation::Delete { .. } => return None,
                    _ => None,
                };
                Some(Change { kind: ChangeKind::Counter(operation), seen })
            }
            _ => None,
        }
    }

    pub(super) fn into_operation(self) -> Operation {
        match self.kind {
            ChangeKind::Value(content) => Operation::Write { content, seen: self.seen, condition: Condition::Always },
            ChangeKind::Counter(operation) => Operation::Counter(operation),
        }
    }

    /// Returns the value of a put whose version has not been created yet.
    pub(super) fn content(&self) -> Option<&NewContent> {
        match &self.kind {
            ChangeKind::Value(content) => content.as_ref(),
            ChangeKind::Counter(_) => None,
        }
    }
}
