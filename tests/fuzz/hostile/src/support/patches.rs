//! The messages that carry patches.

use super::messages::strong_key;
use dunlin_core::replication::{
    Command, Condition, ContentPatch, Explain, Forwarding, KeyOperation, Message, Operation, Outcome, StrongMessage,
    StrongRequest, Transaction,
};
use dunlin_model::filter::{Patch, PatchFormat};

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
    let enqueue =
        StrongRequest::Enqueue { root: 0, may_move: false, transaction, timeout_ms: 500, explain: Explain::No };
    vec![
        Message::Forward { request: 1, command: command.into(), forwarding: Forwarding::default() },
        Message::ForwardResponse { request: 1, outcome },
        Message::Strong(StrongMessage::Request(1, enqueue)),
    ]
}
