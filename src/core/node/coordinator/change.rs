//! What a write changes, and the state that it requires.

use super::superseded::{condition_holds, is_counter_newer};
use crate::replication::{Condition, ContentPatch, CounterOperation, NewContent, Operation};
use dunlin_model::base::WallTime;
use dunlin_model::causal::{DotSet, Filled};

#[derive(Debug)]
pub(super) struct Change {
    pub(super) kind: ChangeKind,
    /// The client's context. Without one, the write supersedes every version that the coordinator sees.
    pub(super) seen: Option<DotSet>,
    pub(super) condition: Condition,
}

#[derive(Debug)]
pub(super) enum ChangeKind {
    /// The new value, or `None` for a delete. Moved into the version when it is created.
    Value(Option<NewContent>),
    Counter(CounterOperation),
    Patch(ContentPatch),
}

impl Change {
    /// Returns `None` if `operation` is not a write.
    pub(super) fn of(operation: Operation) -> Option<Change> {
        let (kind, seen, condition) = match operation {
            Operation::Get | Operation::Authored(..) => return None,
            Operation::Write { content, seen, condition } => (ChangeKind::Value(content), seen, condition),
            Operation::Patch(patch, condition) => (ChangeKind::Patch(patch), None, condition),
            Operation::Counter(operation) => match operation.clone() {
                CounterOperation::Delete { seen, condition } => (ChangeKind::Counter(operation), seen, condition),
                _ => (ChangeKind::Counter(operation), None, Condition::Always),
            },
        };
        Some(Change { kind, seen, condition })
    }

    pub(super) fn into_operation(self) -> Operation {
        let Change { kind, seen, condition } = self;
        match kind {
            ChangeKind::Value(content) => Operation::Write { content, seen, condition },
            ChangeKind::Patch(patch) => Operation::Patch(patch, condition),
            ChangeKind::Counter(operation) => Operation::Counter(operation),
        }
    }

    /// Returns the value of a put whose version has not been created yet.
    pub(super) fn content(&self) -> Option<&NewContent> {
        match &self.kind {
            ChangeKind::Value(content) => content.as_ref(),
            ChangeKind::Counter(_) | ChangeKind::Patch(_) => None,
        }
    }

    /// Returns whether the write may replace `visible`. The `losers` have lost a race with versions in its context.
    pub(super) fn preconditions_hold(&self, visible: &Filled, losers: &DotSet, now: WallTime) -> bool {
        let is_counter = matches!(self.kind, ChangeKind::Counter(_));
        !(is_counter && is_counter_newer(self.seen.as_ref(), visible, now))
            && condition_holds(&self.condition, visible, losers, now)
    }
}
