//! Samples of the messages about the history of a namespace.

use super::messages::{state, strong_key, vote};
use dunlin_core::replication::{
    Condition, Explain, KeyOperation, KeyUpdate, LogReport, Message, Options, Step, StepResult, StrongMessage,
    StrongRequest, StrongResponse, Transaction, VoteReport,
};
use dunlin_model::base::WallTime;
use dunlin_model::causal::Content;
use dunlin_model::register::{Attempt, Author, Change, ChangeKind, KeyChange, RecordedValue, Register};
use dunlin_model::ring::{History, Partitioning};
use std::sync::Arc;

const HISTORY: History = History { id: 7, retention_ms: 60_000, complete_from: WallTime(0) };

/// Returns the messages about histories.
pub fn history_messages() -> Vec<Message> {
    let (key, partition) = strong_key();
    let attempt = Attempt { started: 5, id: 6 };
    let author = Some(Author { caller: "user ann".into(), transaction: 8, is_restore: false, changes: None });
    let version = state().versions[0].clone();
    let change = Change {
        key: key.clone(),
        kind: ChangeKind::Put,
        revision: 3,
        time: WallTime(9),
        author: author.clone(),
        value: Some(RecordedValue::new(&version, usize::MAX)),
        previous: Some(RecordedValue::new(&version, 0)),
        shares_value: false,
    };
    let stored = Content { value: rmp_serde::to_vec(&change).unwrap().into(), ..Content::clone(&version.content) };
    let mut register = Register::clone(&vote().accepted.unwrap());
    let (position, _) = register.history.append(HISTORY, WallTime(9));
    let record = HISTORY.key_of(Partitioning::default(), partition, position);
    register.pending.entry(record).or_default().change = Some(KeyChange::new(4, Some(Arc::new(stored))));
    let log = register.history.get(HISTORY.id);
    let first = KeyChange::new(1, Some(version.content)).in_batch(None, 0, author.clone());
    let batched = KeyChange::new(2, None).in_batch(Some(first), 1, None);
    let steps = [
        Step::Write {
            key: key.clone(),
            content: None,
            condition: Condition::Always,
            author: author.clone().map(Box::new),
        },
        Step::Execute(Transaction { author, ..Transaction::default() }.into()),
        Step::ReleaseAll(attempt, [(key, Some(batched))].into()),
        Step::ReadLog(HISTORY.id),
    ];
    let detail = LogReport { log, writers: [attempt].into() };
    let report = VoteReport { voter: None, generation: 0, head: Default::default(), detail };
    let responses =
        [StrongResponse::Logs(vec![(partition, report)]), StrongResponse::Proposed(Ok(StepResult::Log(log)))];
    let proposals = steps.map(|step| StrongRequest::Propose { partition, step, timeout_ms: 500, explain: Explain::No });
    let others = [
        StrongRequest::Accept(partition, register.into()),
        StrongRequest::ReadLogs { history: HISTORY.id, prefix: "s/".into(), partitions: vec![partition] },
    ];
    let requests = proposals.into_iter().chain(others).map(|request| StrongMessage::Request(1, request));
    requests.chain(responses.map(|response| StrongMessage::Response(1, response))).map(Message::Strong).collect()
}

/// Returns messages with the fields that cluster version 6 has added to authors, changes and updates.
pub fn version_6_messages() -> Vec<Message> {
    let (key, partition) = strong_key();
    let author = |is_restore, changes| Author { caller: "user ann".into(), transaction: 8, is_restore, changes };
    let version = state().versions[0].clone();
    let mut touch = Change {
        key: key.clone(),
        kind: ChangeKind::Put,
        revision: 3,
        time: WallTime(9),
        author: Some(author(false, Some(2))),
        value: Some(RecordedValue::new(&version, usize::MAX)),
        previous: Some(RecordedValue::new(&version, usize::MAX)),
        shares_value: false,
    };
    touch.share_value();
    assert!(touch.shares_value);
    let stored = Content { value: rmp_serde::to_vec(&touch).unwrap().into(), ..Content::clone(&version.content) };
    let release = |content, author| {
        let change = KeyChange::new(1, content).in_batch(None, 0, author);
        Step::ReleaseAll(Attempt { started: 5, id: 6 }, [(key.clone(), Some(change))].into())
    };
    let increment = KeyOperation::Increment { by: -2, ttl_ms: Some(5) };
    let update = KeyUpdate::new(key.clone(), increment, Condition::Always, &Options::default());
    let steps = [
        release(None, Some(author(true, None))),
        release(None, Some(author(false, Some(2)))),
        release(None, Some(author(true, Some(128)))),
        release(Some(Arc::new(stored)), None),
        Step::Update(KeyUpdate { is_counted: true, ..update }.into()),
    ];
    let proposals = steps.map(|step| StrongRequest::Propose { partition, step, timeout_ms: 500, explain: Explain::No });
    proposals.map(|request| Message::Strong(StrongMessage::Request(1, request))).into()
}
