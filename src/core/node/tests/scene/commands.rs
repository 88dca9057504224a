//! Builds client commands, and extracts the results from their outcomes.

use crate::replication::{
    Command, Condition, CounterOperation, Failure, NewContent, Operation, Options, Outcome, Quorum, Sloppiness,
    WriteResult,
};
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;

pub(in crate::node::tests) fn get(key: &'static str) -> Command {
    Command { key: Key::new(key).unwrap(), operation: Operation::Get, options: Options::default() }
}

/// Returns a put without a context or condition.
pub(in crate::node::tests) fn put(key: &'static str, value: &'static str) -> Command {
    let content = NewContent {
        value: value.into(),
        content_type: String::new(),
        metadata: Vec::new(),
        expiry: None.into(),
        chunks: None,
    };
    write(key, Some(content))
}

/// Returns a put with an empty context, which adds a sibling to any existing versions.
pub(in crate::node::tests) fn put_sibling(key: &'static str, value: bytes::Bytes) -> Command {
    let content =
        NewContent { value, content_type: String::new(), metadata: Vec::new(), expiry: None.into(), chunks: None };
    write(key, Some(content)).with_context(&DotSet::EMPTY)
}

/// Returns a delete without a context or condition.
pub(in crate::node::tests) fn delete(key: &'static str) -> Command {
    write(key, None)
}

/// Returns an increment of a convergent counter, without a TTL.
pub(in crate::node::tests) fn increment(key: &'static str, by: i64) -> Command {
    Command { operation: Operation::Counter(CounterOperation::Increment { by, ttl_ms: None }), ..get(key) }
}

fn write(key: &'static str, content: Option<NewContent>) -> Command {
    let operation = Operation::Write { content, seen: None, condition: Condition::Always };
    Command { key: Key::new(key).unwrap(), operation, options: Options::default() }
}

/// Builder methods for commands.
pub(in crate::node::tests) trait CommandExt {
    /// Sets the client's context.
    fn with_context(self, context: &DotSet) -> Self;
    /// Sets the precondition.
    fn only_if(self, condition: Condition) -> Self;
    /// Sets `r=1`, so that a write asks no other node before it appends its record.
    fn unread(self) -> Self;
    /// Lets fallbacks count.
    fn sloppy(self) -> Self;
    /// Changes the options.
    fn with(self, change: impl FnOnce(&mut Options)) -> Self;
}

impl CommandExt for Command {
    fn with_context(mut self, context: &DotSet) -> Self {
        if let Operation::Write { seen, .. } = &mut self.operation {
            *seen = Some(context.clone());
        }
        self
    }

    fn only_if(mut self, wanted: Condition) -> Self {
        if let Operation::Write { condition, .. } = &mut self.operation {
            *condition = wanted;
        }
        self
    }

    fn unread(self) -> Self {
        self.with(|options| options.r = Quorum::Count(1))
    }

    fn sloppy(self) -> Self {
        self.with(|options| options.sloppiness = Sloppiness::Sloppy)
    }

    fn with(mut self, change: impl FnOnce(&mut Options)) -> Self {
        change(&mut self.options);
        self
    }
}

/// Returns the values of a successful read, sorted.
pub(in crate::node::tests) fn values(outcome: &Outcome) -> Vec<String> {
    let Outcome::Read(result) = outcome else { panic!("expected a successful read: {outcome:?}") };
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
    let mut values: Vec<String> = result.state.versions.iter().map(|v| text(&v.content.value)).collect();
    values.sort();
    values
}

pub(in crate::node::tests) fn written(outcome: Outcome) -> WriteResult {
    let Outcome::Written(result) = outcome else { panic!("expected a successful write: {outcome:?}") };
    result
}

pub(in crate::node::tests) fn failure(outcome: Option<Outcome>) -> Failure {
    let Some(Outcome::Failed(failure)) = outcome else { panic!("expected a failure: {outcome:?}") };
    failure
}
