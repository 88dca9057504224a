//! The messages about policies, schemas and updates.

use super::messages::{documents, dots, layout_update, layouts, state, strong_key, vote};
use dunlin_core::replication::{
    CommitPause, Condition, Explain, Idempotency, IdempotencyKey, KeyOperation, KeyUpdate, LayoutMessage, Message,
    Options, PolicyMessage, ReplicateRequest, RequestId, Step, StepResult, StrongMessage, StrongRequest,
    StrongResponse, TimeMessage, Transaction, TransactionError,
};
use dunlin_model::base::{ClusterVersion, KeyPrefix};
use dunlin_model::register::{Receipts, Register, StepId};
use dunlin_model::ring::{KeySchema, Layout, SchemaChange};
use std::sync::Arc;

/// Returns the messages of a policy change, a schema change, a repeated step and a slow node.
pub fn metadata_messages() -> Vec<Message> {
    let [first, second] = documents();
    let layout = Layout { cluster_version: ClusterVersion(4), ..Layout::clone(&layouts()[0]) };
    let schema = KeySchema { partition_segments: Some(1), ..KeySchema::default() };
    let frozen = SchemaChange::begin(&layout, KeyPrefix::new("chat/"), schema, "{}".into()).unwrap();
    let applied = SchemaChange::apply(&frozen, 1 << 50).unwrap();
    let partition = strong_key().1;
    let id = StepId { sender: 7, number: 9, first_open: 8 };
    let mut receipts = Receipts::starting_after(5);
    receipts.insert(id, b"result");
    let mut register = Register { receipts: receipts.encode(), ..Register::clone(&vote().accepted.unwrap()) };
    register.head.commits = 3;
    let request = |request| Message::Strong(StrongMessage::Request(1, request));
    let response = |result| Message::Strong(StrongMessage::Response(1, StrongResponse::Proposed(Ok(result))));
    let mut transaction = Transaction { then: vec![(strong_key().0, KeyOperation::Delete)], ..Transaction::default() };
    let idempotency_key = IdempotencyKey { id: [1; 32], fingerprint: [2; 32], claim: None, is_automatic: false };
    transaction.idempotency = Idempotency::of_keys(idempotency_key, &[&strong_key().0], layout.partitioning);
    vec![
        Message::Policy(PolicyMessage::Replicate { id: 1, entries: second.changes_since(&first) }),
        Message::Policy(PolicyMessage::Acknowledge { id: 1, is_saved: true }),
        Message::Layout(LayoutMessage::Update(layout_update(&[frozen, applied].map(Arc::new), 3))),
        request(StrongRequest::ProposeOnce {
            id,
            partition,
            step: Step::Execute(transaction.into()).into(),
            timeout_ms: 500,
            explain: Explain::No,
        }),
        request(StrongRequest::Accept(partition, register.into())),
        response(StepResult::AlreadyApplied),
        response(StepResult::Expired(5)),
        Message::Time(TimeMessage::Lag { percent: 90, slow_for_ms: 100 }),
        request(StrongRequest::PauseCommits(CommitPause::Start)),
    ]
}

/// Returns the messages of an update and a conversion.
pub fn update_messages() -> Vec<Message> {
    let (key, partition) = strong_key();
    let layout = Layout { cluster_version: ClusterVersion::V5, ..Layout::clone(&layouts()[0]) };
    let schema = KeySchema { is_strong: true, ..KeySchema::default() };
    let pending = SchemaChange::begin(&layout, KeyPrefix::new("chat/"), schema, "{}".into()).unwrap();
    let further = vec![(KeyPrefix::new("b/"), schema)];
    let several = SchemaChange::begin_several(&layout, (KeyPrefix::new("a/"), schema), further, "{}".into()).unwrap();
    let mut update = KeyUpdate::new(key.clone(), KeyOperation::Touch(Some(5)), Condition::Exists, &Options::default());
    update.seen = Some(dots());
    let idempotency_key = IdempotencyKey { id: [1; 32], fingerprint: [2; 32], claim: None, is_automatic: false };
    update.idempotency = Idempotency::of_keys(idempotency_key, &[&key], layout.partitioning);
    let mut register = Register::clone(&vote().accepted.unwrap());
    register.pending.values_mut().for_each(|write| write.context = dots());
    let request = |request| Message::Strong(StrongMessage::Request(1, request));
    let response = |result| Message::Strong(StrongMessage::Response(1, StrongResponse::Proposed(result)));
    let id = StepId { sender: 7, number: 9, first_open: 8 };
    let step = Step::Update(update.into()).into();
    vec![
        Message::Layout(LayoutMessage::Update(layout_update(&[Arc::new(SchemaChange::catching_up(pending))], 2))),
        request(StrongRequest::ProposeOnce { id, partition, step, timeout_ms: 500, explain: Explain::No }),
        request(StrongRequest::Accept(partition, register.into())),
        response(Ok(StepResult::Siblings(state().into()))),
        response(Err(TransactionError::Siblings(KeyPrefix::new("k")).into())),
        Message::Replicate(ReplicateRequest {
            request: Some(RequestId::StrongChange(1)),
            key,
            state: state(),
            dots: dots(),
            hint_for: Vec::new(),
            layout: 1,
        }),
        super::patches::field_message(),
        Message::Layout(LayoutMessage::Update(layout_update(&[Arc::new(several)], 2))),
    ]
}
