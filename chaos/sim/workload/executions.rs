//! Observes when coordinators execute plain writes. Even without a response, that bounds what a write supersedes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_core::node::{Effect, Input};
use dunlin_core::replication::{Command, CounterOperation, Message, Operation};
use dunlin_model::base::{Key, NodeId, Time};
use dunlin_model::causal::{Actor, Dot};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, HintBody};

use crate::oracle::{Oracle, WriteId, write_of};

/// Follows plain deletes from their clients to their coordinators. A put needs no tracking, because its value names it.
#[derive(Debug, Default)]
pub(super) struct Executions {
    open: Vec<OpenDelete>,
    /// The deletes that a forwarded request may carry, by its sender and id. Duplicates would multiply with each forward.
    forwarded: BTreeMap<(NodeId, u64), BTreeSet<WriteId>>,
    /// The highest dot counter in any record so far. Only the coordinator of a write appends a higher one.
    counters: BTreeMap<(PartitionId, Actor), u64>,
}

/// A plain delete that a node has received and may still execute.
#[derive(Debug)]
struct OpenDelete {
    node: NodeId,
    key: Key,
    write: WriteId,
    deadline: Time,
}

impl Executions {
    /// Must be called before `node` handles `input`. `write` is the write of a client's request.
    pub(super) fn on_input(&mut self, now: Time, node: NodeId, input: &Input, write: Option<WriteId>) {
        let (command, writes) = match input {
            Input::Command { command, .. } if is_plain_delete(command) => (command, BTreeSet::from_iter(write)),
            Input::Message { from, message: Message::Forward { request, command, .. } } => {
                (command, self.forwarded.get(&(*from, *request)).cloned().unwrap_or_default())
            }
            _ => return,
        };
        let deadline = now + Duration::from_millis(command.options.timeout_ms);
        self.open.extend(writes.into_iter().map(|write| OpenDelete {
            node,
            key: command.key.clone(),
            write,
            deadline,
        }));
    }

    /// Must be called after `node` has fired its timers. A paused node can execute a request after its deadline.
    pub(super) fn on_timers_fired(&mut self, now: Time, node: NodeId) {
        self.open.retain(|open| open.node != node || open.deadline > now);
    }

    /// Returns whether the effect appends a write that `node` coordinates.
    pub(super) fn on_effect(&mut self, now: Time, node: NodeId, effect: &Effect, oracle: &mut Oracle) -> bool {
        if let Effect::Send { message: Message::Forward { request, command, .. }, .. } = effect
            && is_plain_delete(command)
        {
            let writes = self.deletes_of(node, &command.key);
            self.forwarded.entry((node, *request)).or_default().extend(writes);
        }
        let Effect::Append { record, .. } = effect else { return false };
        let (Body::Object { key, dots, .. } | Body::Hint(HintBody { key, dots, .. })) = &record.body else {
            return false;
        };
        let is_new = |dot: &Dot| {
            ![Actor::STRONG, Actor::GC_WATERMARK].contains(&dot.actor)
                && self.counters.get(&(record.partition, dot.actor)) < Some(&dot.counter)
        };
        let Some(dot) = dots.iter().map(|(actor, counters)| Dot { actor, counter: counters.highest() }).find(is_new)
        else {
            return false;
        };
        self.counters.insert((record.partition, dot.actor), dot.counter);
        let versions = record.body.versions();
        for put in versions.iter().filter_map(|version| write_of(&version.content.value)) {
            if oracle.executed_at(put).is_none() {
                oracle.record_execution(put, now);
            }
        }
        if versions.iter().all(|version| version.dot != dot || version.content.is_counter()) {
            self.deletes_of(node, key).into_iter().for_each(|delete| oracle.record_execution(delete, now));
        }
        true
    }

    fn deletes_of(&self, node: NodeId, key: &Key) -> BTreeSet<WriteId> {
        self.open.iter().filter(|open| open.node == node && open.key == *key).map(|open| open.write).collect()
    }
}

fn is_plain_delete(command: &Command) -> bool {
    matches!(
        command.operation,
        Operation::Write { content: None, seen: None, .. } | Operation::Counter(CounterOperation::Delete { .. })
    )
}
