//! Observes which values each node has stored or received. It looks only at versions, never at contexts.

use crate::oracle::{WriteId, WriteSet, write_of};
use dunlin_core::node::Input;
use dunlin_core::replication::{Message, Operation, Outcome, ReadReply, StrongMessage, StrongResponse};
use dunlin_model::base::NodeId;
use dunlin_model::causal::{Dot, Outline, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The writes that a node can have read when it executes a plain write. A node never forgets one, even with its disk.
#[derive(Debug, Default)]
pub(super) struct KnownValues {
    by_node: BTreeMap<NodeId, WriteSet>,
    /// The puts with each dot, because an outline has no values. Each partition has its own dots, so there can be several.
    by_dot: BTreeMap<Dot, BTreeSet<WriteId>>,
    /// The conditional writes. A register can replace one before any replica has stored it.
    conditional: WriteSet,
    /// The writes of counters. A counter's version does not name them, so every node may know them.
    counters: WriteSet,
}

impl KnownValues {
    /// Must be called before `node` handles `input`. `write` is the write of a client's request.
    pub(super) fn on_input(&mut self, node: NodeId, input: &Input, write: Option<WriteId>) {
        match (input, write) {
            (Input::Command { command, .. }, Some(write)) if matches!(command.operation, Operation::Counter(_)) => {
                self.counters.insert(write);
            }
            (Input::Command { command, .. }, Some(write)) if command.operation.is_conditional() => {
                self.conditional.insert(write);
            }
            (Input::Message { message, .. }, _) => self.on_message(node, message),
            _ => {}
        }
    }

    fn on_message(&mut self, node: NodeId, message: &Message) {
        match message {
            Message::ReadResponse { reply: ReadReply::State(state), .. } => self.add_versions(node, &state.versions),
            Message::ReadResponse { reply: ReadReply::Outline(outline), .. } => self.add_outline(node, outline),
            Message::Forward { forwarding, .. } => {
                for (_, outline) in &forwarding.contexts {
                    self.add_outline(node, outline);
                }
            }
            Message::ForwardResponse { outcome, .. } => self.add_outcome(node, outcome),
            Message::Strong(StrongMessage::Response(_, response)) => self.add_response(node, response),
            _ => {}
        }
    }

    fn add_response(&mut self, node: NodeId, response: &StrongResponse) {
        match response {
            StrongResponse::Explained(response, _) => self.add_response(node, response),
            StrongResponse::Outcome(outcome) => self.add_outcome(node, outcome),
            StrongResponse::Read(report) => {
                if let Some(state) = &report.detail.stored {
                    self.add_versions(node, &state.versions);
                }
            }
            _ => {}
        }
    }

    fn add_outcome(&mut self, node: NodeId, outcome: &Outcome) {
        if let Outcome::Read(result) = outcome {
            self.add_versions(node, &result.state.versions);
        }
    }

    /// Records that `node` has stored or received `versions`.
    pub(super) fn add_versions(&mut self, node: NodeId, versions: &[Version]) {
        for version in versions {
            let Some(write) = write_of(&version.content.value) else { continue };
            self.by_node.entry(node).or_default().insert(write);
            self.by_dot.entry(version.dot).or_default().insert(write);
        }
    }

    fn add_outline(&mut self, node: NodeId, outline: &Outline) {
        for write in outline.versions.iter().filter_map(|version| self.by_dot.get(&version.dot)).flatten() {
            self.by_node.entry(node).or_default().insert(*write);
        }
    }

    /// Returns the writes that `node` can have read as a coordinator.
    pub(super) fn of_coordinator(&self, node: NodeId) -> WriteSet {
        let mut known = self.by_node.get(&node).cloned().unwrap_or_default();
        known.union(&self.counters);
        known
    }

    /// Returns the writes that `node` can have read as the proposer of a register.
    pub(super) fn of_proposer(&self, node: NodeId) -> WriteSet {
        let mut known = self.of_coordinator(node);
        known.union(&self.conditional);
        known
    }
}
