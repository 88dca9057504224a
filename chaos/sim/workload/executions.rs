//! Observes when coordinators execute plain writes. The values that a coordinator knows then bound what the write supersedes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_core::node::{Effect, Input};
use dunlin_core::replication::{CounterOperation, Message, Operation, Step, StrongMessage, StrongRequest};
use dunlin_model::base::{Key, NodeId, Time};
use dunlin_model::causal::{Actor, Dot};
use dunlin_model::register::Register;
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, HintBody, Record};

use super::known_values::KnownValues;
use crate::oracle::{Oracle, WriteId, write_of};

/// Follows deletes and conditional puts without a token from their clients to their coordinators or proposers. Any other put
/// needs no tracking, because the record of its value names it.
#[derive(Debug, Default)]
pub(super) struct Executions {
    open: Vec<OpenWrite>,
    /// The writes that a forwarded request may carry, by its sender and id. Duplicates would multiply with each forward.
    forwarded: BTreeMap<(NodeId, u64), BTreeSet<WriteId>>,
    /// The highest dot counter in any record so far. Only the coordinator of a write appends a higher one.
    counters: BTreeMap<(PartitionId, Actor), u64>,
    known: KnownValues,
}

/// A tracked write that a node has received and may still execute.
#[derive(Debug)]
struct OpenWrite {
    node: NodeId,
    key: Key,
    write: WriteId,
    deadline: Time,
}

impl Executions {
    /// Must be called before `node` handles `input`. `write` is the write of a client's request.
    pub(super) fn on_input(&mut self, now: Time, node: NodeId, input: &Input, write: Option<WriteId>) {
        self.known.on_input(node, input, write);
        let (key, timeout_ms, writes) = match input {
            Input::Command { command, .. } if is_tracked(&command.operation) => {
                (&command.key, command.options.timeout_ms, BTreeSet::from_iter(write))
            }
            Input::Message { from, message } => {
                let Some((request, key, timeout_ms)) = handed_over(message) else { return };
                (key, timeout_ms, self.forwarded.get(&(*from, request)).cloned().unwrap_or_default())
            }
            _ => return,
        };
        let deadline = now + Duration::from_millis(timeout_ms);
        self.open.extend(writes.into_iter().map(|write| OpenWrite { node, key: key.clone(), write, deadline }));
    }

    /// Must be called after `node` has fired its timers. A paused node can execute a request after its deadline.
    pub(super) fn on_timers_fired(&mut self, now: Time, node: NodeId) {
        self.open.retain(|open| open.node != node || open.deadline > now);
    }

    /// Returns whether the effect appends a write that `node` coordinates.
    pub(super) fn on_effect(&mut self, node: NodeId, effect: &Effect, oracle: &mut Oracle) -> bool {
        if let Effect::Send { message, .. } = effect
            && let Some((request, key, _)) = handed_over(message)
        {
            let writes = self.writes_of(node, key);
            self.forwarded.entry((node, request)).or_default().extend(writes);
        }
        for key in proposed(effect).iter().flat_map(|register| register.pending.keys()) {
            for write in self.writes_of(node, key) {
                oracle.record_execution(write, &self.known.of_proposer(node));
            }
        }
        let Effect::Append { record, .. } = effect else { return false };
        let (Body::Object { key, dots, .. } | Body::Hint(HintBody { key, dots, .. })) = &record.body else {
            return false;
        };
        let versions = record.body.versions();
        self.known.add_versions(node, versions);
        let is_new = |dot: &Dot| {
            ![Actor::STRONG, Actor::GC_WATERMARK].contains(&dot.actor)
                && self.counters.get(&(record.partition, dot.actor)) < Some(&dot.counter)
        };
        let Some(dot) = dots.iter().map(|(actor, counters)| Dot { actor, counter: counters.highest() }).find(is_new)
        else {
            return false;
        };
        self.counters.insert((record.partition, dot.actor), dot.counter);
        let known = self.known.of_coordinator(node);
        for put in versions.iter().filter_map(|version| write_of(&version.content.value)) {
            if !oracle.was_executed(put) {
                oracle.record_execution(put, &known);
            }
        }
        if versions.iter().all(|version| version.dot != dot || version.content.is_counter()) {
            for delete in self.writes_of(node, key) {
                oracle.record_execution(delete, &known);
            }
        }
        true
    }

    fn writes_of(&self, node: NodeId, key: &Key) -> BTreeSet<WriteId> {
        self.open.iter().filter(|open| open.node == node && open.key == *key).map(|open| open.write).collect()
    }
}

fn is_tracked(operation: &Operation) -> bool {
    match operation {
        Operation::Write { content, seen: None, .. } => content.is_none() || operation.is_conditional(),
        operation => matches!(operation, Operation::Counter(CounterOperation::Delete { .. })),
    }
}

/// Returns the id, the key and the timeout of a request that passes a tracked write to another node.
fn handed_over(message: &Message) -> Option<(u64, &Key, u64)> {
    match message {
        Message::Forward { request, command, .. } if is_tracked(&command.operation) => {
            Some((*request, &command.key, command.options.timeout_ms))
        }
        Message::Strong(StrongMessage::Request(id, StrongRequest::ProposeOnce { step, timeout_ms, .. })) => {
            match &**step {
                Step::Update(update) => Some((*id, &update.key, *timeout_ms)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Returns the register that a node proposes or accepts.
fn proposed(effect: &Effect) -> Option<&Register> {
    match effect {
        Effect::Send {
            message: Message::Strong(StrongMessage::Request(_, StrongRequest::Accept(_, register))),
            ..
        } => Some(register),
        Effect::Append { record: Record { body: Body::Vote(vote), .. }, .. } => vote.accepted.as_deref(),
        _ => None,
    }
}
