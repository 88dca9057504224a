//! Decides when a node that was told of its removal may serve again (removal rule).
//!
//! A peer that accepts this node is no evidence, because it may have been removed too, or may have missed the removal.

use crate::replication::RunReport;
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::{PeerRules, Policies};
use std::collections::BTreeMap;

/// A peer's report that this node was removed, declared dead, fenced or revoked. The driver keeps it across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removal {
    /// The peer, or `None` if a full disk kept it from being saved.
    pub reporter: Option<NodeId>,
}

/// Looks for evidence that a [`Removal`] was undone or false.
#[derive(Debug)]
pub(super) struct ReadmissionCheck {
    me: NodeId,
    removal: Removal,
    /// The time of the last readmission that this node already knew of.
    earlier_readmission: Option<WallTime>,
    /// Whether the reporter has been disconnected since. Until then, its messages may predate its report.
    has_disconnected: bool,
}

impl ReadmissionCheck {
    pub(super) fn new(me: NodeId, removal: Removal, policies: &Policies) -> Self {
        Self { me, removal, earlier_readmission: readmitted_at(me, policies), has_disconnected: false }
    }

    pub(super) fn removal(&self) -> Removal {
        self.removal
    }

    pub(super) fn on_links<T>(&mut self, links: &BTreeMap<NodeId, T>) {
        if self.removal.reporter.is_some_and(|reporter| !links.contains_key(&reporter)) {
            self.has_disconnected = true;
        }
    }

    /// Returns whether the report of a connected peer shows that the reporter accepts this node again. A reporter whose
    /// disk is not confirmed may merely have forgotten the removal.
    pub(super) fn is_passed_by_report(&self, from: NodeId, report: &RunReport) -> bool {
        self.removal.reporter == Some(from) && self.has_disconnected && report.is_confirmed
    }

    /// Returns whether `policies` have a new readmission of this node, or revoke the reporter instead.
    pub(super) fn is_passed_by_policies(&self, policies: &Policies) -> bool {
        let is_revoked = |node| policies.get(&PeerRules::revocation_name(node)).is_some();
        if is_revoked(self.me) {
            return false;
        }
        readmitted_at(self.me, policies) > self.earlier_readmission || self.removal.reporter.is_some_and(is_revoked)
    }
}

fn readmitted_at(node: NodeId, policies: &Policies) -> Option<WallTime> {
    policies.removed_at(&PeerRules::revocation_name(node))
}
