//! Changes policies as the admin API does, and checks each acknowledgement (policy-quorum rule).

use crate::checkers::Property;
use crate::engine::Context;
use crate::node::{Nodes, SimNode};
use dunlin_core::control::{ControlInput, PeerState, PolicyInput, PolicyQuorum, RESPONSIVE_TIME};
use dunlin_model::base::Time;
use dunlin_model::policy::{PolicyEdit, PolicyEntries, PolicyError};
use std::collections::BTreeMap;

/// The changes of all operators, by request id.
#[derive(Default)]
pub(crate) struct PolicyClients {
    /// The names of the entries that are being written on their first node.
    writing: BTreeMap<u64, Vec<String>>,
    confirming: BTreeMap<u64, Change>,
    last_response: Option<Result<(), PolicyError>>,
}

/// A change that waits for other nodes.
struct Change {
    entries: PolicyEntries,
    started: Time,
    /// How often the disk of each node had been replaced at that time.
    replacements: Vec<usize>,
}

impl PolicyClients {
    pub(crate) fn write(&mut self, cx: &mut Context, node: &SimNode, request: u64, edits: Vec<(String, PolicyEdit)>) {
        self.writing.insert(request, edits.iter().map(|(name, _)| name.clone()).collect());
        node.send_control(cx, ControlInput::Policies(PolicyInput::Write { request, edits }));
    }

    /// Returns the last response that an operator has received, once.
    pub(crate) fn take_response(&mut self) -> Option<Result<(), PolicyError>> {
        self.last_response.take()
    }

    pub(super) fn on_written(
        &mut self,
        cx: &mut Context,
        nodes: &mut Nodes,
        node: usize,
        request: u64,
        result: Result<(), PolicyError>,
    ) {
        cx.record(node, "policy written", request, u64::from(result.is_ok()));
        if let Some(change) = self.confirming.remove(&request) {
            self.last_response = Some(result);
            match result {
                Ok(()) => change.check(cx, nodes, node),
                Err(_) => cx.count("policy: not durable"),
            }
            return;
        }
        if let Err(error) = result {
            return cx.fail(Property::ValidEffects, format!("node {node} rejected a policy: {error}"));
        }
        cx.count("policy: written");
        nodes[node].metadata.acknowledge_policies();
        if let Some(names) = self.writing.remove(&request) {
            let entries = nodes[node].metadata.policies().select(&names);
            let replacements = nodes.iter().map(|node| node.metadata.replacements()).collect();
            self.confirming.insert(request, Change { entries, started: cx.now(), replacements });
            nodes[node].send_control(
                cx,
                ControlInput::Policies(PolicyInput::Confirm { request, names, quorum: PolicyQuorum::Majority }),
            );
        }
    }
}

impl Change {
    /// Checks the disks of all nodes at the time when `writer` acknowledges the change.
    fn check(&self, cx: &mut Context, nodes: &Nodes, writer: usize) {
        cx.count("policy: acknowledged");
        let Some(view) = nodes[writer].view() else { return };
        let may_have_saved = |node: &&SimNode| {
            node.metadata.policies().contains(&self.entries)
                || node.metadata.replacements() > self.replacements[node.index()]
        };
        if view.layouts.newest().nodes.len() > 1 && nodes.iter().filter(may_have_saved).count() < 2 {
            cx.fail(
                Property::Durability,
                format!("only node {writer} has the acknowledged policies {:?}", self.entries),
            );
        }
        // The writer's clock may run fast.
        if cx.now().since(self.started) > RESPONSIVE_TIME / 2 {
            return;
        }
        for node in nodes.iter().filter(|node| !may_have_saved(node)) {
            if matches!(view.peers.get(&node.id()), Some(PeerState::Up { .. })) {
                let detail = format!("node {writer} acknowledged {:?} before node {}", self.entries, node.index());
                cx.fail(Property::ReadYourWrites, detail);
            }
        }
    }
}
