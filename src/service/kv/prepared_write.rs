//! A write of one key that has passed the checks which do not need its value.

use super::mode::Mode;
use super::preconditions::WriteConditions;
use crate::auth::Caller;
use dunlin_core::replication::{CounterOperation, NewContent, Operation, Options};
use dunlin_model::base::Key;
use dunlin_model::register::Author;

#[derive(Debug)]
pub(super) struct PreparedWrite {
    pub(super) key: Key,
    pub(super) mode: Mode,
    pub(super) is_counter: bool,
    pub(super) options: Options,
    pub(super) conditions: WriteConditions,
    /// Set if the key has a history, unless the write is part of an interactive transaction.
    pub(super) author: Option<Author>,
}

impl PreparedWrite {
    pub(super) fn take_operation(&mut self, content: Option<NewContent>) -> Operation {
        let WriteConditions { seen, condition } = &mut self.conditions;
        if self.is_counter {
            return Operation::Counter(CounterOperation::Delete { seen: seen.take(), condition: condition.clone() });
        }
        Operation::Write { content, seen: seen.take(), condition: condition.clone() }.by(self.author.take())
    }
}

/// Returns the author of a new write or transaction of `caller`.
pub(super) fn new_author(caller: &Caller) -> Author {
    Author { caller: caller.name().into(), transaction: rand::random() }
}
