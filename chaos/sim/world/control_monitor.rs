//! Checks and counts the output of the nodes' control planes.

use super::saves::SaveMeter;
use crate::checkers::{KnownLayouts, Property};
use crate::engine::Context;
use crate::node::{Death, Nodes, SimNode};
use dunlin_core::control::{ApplyError, LayoutEvent, LayoutState, StoreCheck, View};
use dunlin_core::membership::MemberEvent;
use dunlin_model::base::NodeId;
use dunlin_store::Durability;
use std::collections::BTreeSet;

/// The history of all layouts that became durable on any node.
#[derive(Default)]
pub(crate) struct ControlMonitor {
    known_layouts: KnownLayouts,
    /// Nodes that a durable layout has declared dead since their last permanent failure.
    declared_dead: BTreeSet<NodeId>,
    /// Nodes that a durable layout has removed.
    removed: BTreeSet<NodeId>,
    was_upgrade_requested: bool,
    saves: SaveMeter,
}

/// The reason why a node exits after a [`LayoutEvent::Removed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// The node was declared dead. Writes that only this node has acknowledged since then are lost.
    DeclaredDead,
    /// The node was restored from a backup or snapshot that was taken before it left the cluster.
    RestoredAfterLeaving,
}

impl ControlMonitor {
    /// Forgets all layouts, because the whole cluster was restored and may reuse version numbers.
    pub(crate) fn forget_layouts(&mut self) {
        self.known_layouts = KnownLayouts::default();
    }

    /// Forgets earlier declarations about a node that fails permanently again.
    pub(crate) fn node_died(&mut self, id: NodeId) {
        self.declared_dead.remove(&id);
    }

    pub(crate) fn saves(&mut self) -> &mut SaveMeter {
        &mut self.saves
    }

    pub(super) fn note_upgrade_request(&mut self) {
        self.was_upgrade_requested = true;
    }

    pub(super) fn was_upgrade_requested(&self) -> bool {
        self.was_upgrade_requested
    }

    pub(super) fn layouts_durable(&mut self, cx: &mut Context, node: usize, state: &LayoutState) {
        cx.record(node, "layouts durable", state.newest().version, 0);
        self.saves.on_layouts(node, state);
        for layout in state.versions() {
            cx.report(self.known_layouts.check(node, layout.version, layout.hash()));
            self.declared_dead.extend(&layout.dead);
            self.removed
                .extend(layout.nodes.iter().map(|node| node.id).filter(|id| state.newest().node(*id).is_none()));
        }
    }

    /// Checks a layout event. Returns the reason if the node must exit.
    pub(super) fn layout_event(&self, cx: &mut Context, node: &SimNode, event: LayoutEvent) -> Option<Removal> {
        let (label, version) = match event {
            LayoutEvent::Adopted { version } => ("layout: adopted", version),
            LayoutEvent::Ended { version } => ("layout: ended", version),
            LayoutEvent::ReadsSwitched { version } => ("layout: reads switched", version),
            LayoutEvent::Removed { .. } => return self.removal(cx, node),
            LayoutEvent::RolledBack if node.metadata.was_rolled_back() => {
                cx.count("layout: rollback detected");
                return None;
            }
            LayoutEvent::Conflict { .. } | LayoutEvent::RolledBack => {
                cx.fail(Property::SafeMembershipChanges, format!("node {} reported {event:?}", node.index()));
                return None;
            }
        };
        cx.record(node.index(), label, version, 0);
        cx.count(label);
        None
    }

    fn removal(&self, cx: &mut Context, node: &SimNode) -> Option<Removal> {
        let is_declared = self.declared_dead.contains(&node.id());
        let is_restored = node.metadata.layouts().is_recovering() || node.metadata.was_rolled_back();
        match node.death() {
            Some(death) if death == Death::Returned || (death == Death::ReturnedUnaware && is_declared) => {
                cx.count("layout: dead node restarted and was rejected");
                Some(Removal::DeclaredDead)
            }
            None if is_restored && self.removed.contains(&node.id()) => {
                cx.count("backup: restored on a node that had left");
                Some(Removal::RestoredAfterLeaving)
            }
            _ => {
                let detail = format!("node {} wrongly considers itself declared dead", node.index());
                cx.fail(Property::SafeMembershipChanges, detail);
                None
            }
        }
    }
}

/// Checks that a node which reports a rollback can have lost records. A false report would cost a full bootstrap.
pub(super) fn check_rollback(cx: &mut Context, nodes: &mut Nodes, node: usize) {
    cx.count("rollback: detected");
    nodes[node].metadata.note_rollback_detected();
    // In in-memory mode, the files that a rollback could affect are never lost.
    let durability = cx.config().durability;
    if durability == Durability::Memory || (nodes.disk_losses() == 0 && durability == Durability::Fsync) {
        cx.fail(Property::ValidEffects, format!("node {node} reported a rollback, but no disk has lost data"));
    }
}

/// Checks that a node does not count toward strict reads after a rollback of which every peer has evidence. Clients
/// would rarely notice, because anti-entropy repairs the few keys of a run within a second.
pub(super) fn check_confirmation(cx: &mut Context, node: &SimNode, view: &View) {
    if view.store_check == StoreCheck::Confirmed && node.metadata.must_detect_rollback() {
        cx.fail(Property::ReadYourWrites, format!("node {} was confirmed although it was rolled back", node.index()));
    }
}

/// Counts the result of an operator's layout change. Operators propose only valid changes.
pub(super) fn count_change(cx: &mut Context, node: usize, result: &Result<(), ApplyError>) {
    cx.count(match result {
        Ok(()) => "layout: change applied",
        Err(ApplyError::Stale { .. } | ApplyError::Lost { .. }) => "layout: concurrent change won",
        Err(ApplyError::TooManyLive | ApplyError::Ending | ApplyError::Busy) => "layout: change rejected temporarily",
        Err(ApplyError::NoMajority { .. }) => "layout: no majority",
        Err(ApplyError::OutcomeUnknown { .. }) => "layout: outcome unknown",
        Err(ApplyError::Unrelated { .. } | ApplyError::Invalid(_)) => {
            return cx.fail(Property::ValidEffects, format!("node {node} rejected a valid layout change: {result:?}"));
        }
    });
}

/// Counts an event of the failure detector on `node`. `is_up` returns the true state of a peer.
pub(super) fn count_member_event(cx: &mut Context, node: usize, event: &MemberEvent, is_up: impl Fn(NodeId) -> bool) {
    cx.count(match event {
        MemberEvent::Joined(_) => "detector: joined",
        MemberEvent::Alive(_) => "detector: alive again",
        MemberEvent::Suspect(peer) | MemberEvent::Down(peer) if is_up(*peer) => "detector: false positive",
        MemberEvent::Suspect(_) => "detector: suspected",
        MemberEvent::Down(_) => "detector: down",
        MemberEvent::Left(_) => "detector: left",
        MemberEvent::IdentityChanged(_) => "detector: identity changed",
        MemberEvent::Conflict { .. } => "detector: conflict",
        MemberEvent::IdentityLost => {
            return cx.fail(Property::ValidEffects, format!("node {node} reported another process with its id"));
        }
    });
}
