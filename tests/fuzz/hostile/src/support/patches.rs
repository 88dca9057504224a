//! The messages that carry patches.

use super::messages::strong_key;
use dunlin_core::replication::{
    Command, Comparison, Condition, ContentPatch, Explain, Forwarding, KeyOperation, Message, Operation, Outcome,
    StrongMessage, StrongRequest, Transaction,
};
use dunlin_model::filter::{Filter, Operator, Patch, PatchFormat, Pointer, ValueCondition};

/// Returns a transaction with a condition on a field and an increment of it.
pub(super) fn field_message() -> Message {
    let (key, _) = strong_key();
    let field = Pointer::try_from("/left".to_owned()).unwrap();
    let condition = ValueCondition { field: Some(field.clone()), operator: Operator::Ge, operand: 1.into() };
    let comparison = Comparison::Where(Filter { value: None, conditions: vec![condition] }.into());
    let increment = ContentPatch { patch: Patch::increment(field, -1), expiry: None.into(), max_bytes: 100 };
    let then = vec![(key.clone(), KeyOperation::Patch(increment))];
    enqueue(Transaction { comparisons: vec![(key, comparison)], then, ..Transaction::default() })
}

fn enqueue(transaction: Transaction) -> Message {
    let request =
        StrongRequest::Enqueue { root: 0, may_move: false, transaction, timeout_ms: 500, explain: Explain::No };
    Message::Strong(StrongMessage::Request(1, request))
}

/// Returns a forwarded patch, its refusal, and a transaction with a patch.
pub fn patch_messages() -> Vec<Message> {
    let (key, _) = strong_key();
    let [merge, copy] = [r#"{"a":1}"#, r#"[{"op":"copy","from":"","path":"/a"}]"#].map(|text| {
        let patch = Patch::new(PatchFormat::infer(text.as_bytes()), text.into()).unwrap();
        ContentPatch { patch, expiry: Some(5).into(), max_bytes: 100 }
    });
    let outcome = Outcome::Failed(merge.apply(&key, None).unwrap_err().into());
    let operation = Operation::Patch(merge, Condition::Exists);
    let command = Command { key: key.clone(), operation, options: super::messages::options() };
    let transaction = Transaction { then: vec![(key, KeyOperation::Patch(copy))], ..Transaction::default() };
    vec![
        Message::Forward { request: 1, command: command.into(), forwarding: Forwarding::default() },
        Message::ForwardResponse { request: 1, outcome },
        enqueue(transaction),
    ]
}
