//! Waits until other nodes have a change of the policies (policy-quorum rule).

use crate::control::LiveLayouts;
use crate::membership::MemberTable;
use dunlin_model::base::{NodeId, Time, majority};
use dunlin_model::policy::{PolicyEntries, PolicyError};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a change that a majority has saved waits for the other reachable nodes. It equals the default timeout of
/// requests, so a slower node is not responsive.
pub const RESPONSIVE_TIME: Duration = Duration::from_secs(2);

/// How long a change waits for a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);

/// The time until a change is sent again. It doubles each time.
const FIRST_RESEND_DELAY: Duration = Duration::from_millis(200);

/// How many nodes of each live layout must save a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyQuorum {
    /// The change survives the loss of a minority.
    Majority,
    /// No node can act without the change.
    All,
}

/// The nodes whose acknowledgements a change needs.
#[derive(Debug, Default)]
pub(crate) struct PolicyReplicas {
    /// The nodes of each live layout that are not declared dead. A majority of each must save the change.
    pub(super) layouts: Vec<BTreeSet<NodeId>>,
    /// The members that may be serving clients, including gateways.
    pub(super) reachable: BTreeSet<NodeId>,
}

impl PolicyReplicas {
    pub(crate) fn new(layouts: &LiveLayouts, members: &MemberTable) -> Self {
        let mut replicas = Self::default();
        for layout in &layouts.versions {
            let nodes = layout.nodes.iter().map(|node| node.id);
            let living: BTreeSet<NodeId> = nodes.filter(|node| !layouts.declared_dead(*node)).collect();
            if !living.is_empty() {
                replicas.layouts.push(living);
            }
        }
        for (node, member) in members.iter() {
            if member.state.is_reachable() && !layouts.is_fenced(*node) {
                replicas.reachable.insert(*node);
            }
        }
        replicas
    }
}

/// One change whose client waits for acknowledgements.
#[derive(Debug)]
pub(super) struct Confirmation {
    request: u64,
    entries: PolicyEntries,
    quorum: PolicyQuorum,
    started: Time,
    next_send: Time,
    /// The nodes on which the change is in force, and those of them that have saved it.
    applied: BTreeSet<NodeId>,
    saved: BTreeSet<NodeId>,
}

impl Confirmation {
    pub(super) fn new(now: Time, request: u64, entries: PolicyEntries, quorum: PolicyQuorum) -> Self {
        Self {
            request,
            entries,
            quorum,
            started: now,
            next_send: now,
            applied: BTreeSet::new(),
            saved: BTreeSet::new(),
        }
    }

    pub(super) fn request(&self) -> u64 {
        self.request
    }

    pub(super) fn entries(&self) -> &PolicyEntries {
        &self.entries
    }

    pub(super) fn deadline(&self) -> Time {
        self.next_send
    }

    /// Records that the change is in force on `node`.
    pub(super) fn on_applied(&mut self, node: NodeId) {
        self.applied.insert(node);
    }

    /// Records that the change is in force on `node`, and on its disk.
    pub(super) fn on_saved(&mut self, node: NodeId) {
        self.applied.insert(node);
        self.saved.insert(node);
    }

    /// Returns the `peers` to send the change to now, and schedules the next attempt.
    pub(super) fn take_receivers(&mut self, now: Time, peers: &BTreeSet<NodeId>) -> Vec<NodeId> {
        if now < self.next_send {
            return Vec::new();
        }
        let elapsed = now.since(self.started);
        let limit = if elapsed < RESPONSIVE_TIME { RESPONSIVE_TIME } else { MAJORITY_TIMEOUT };
        self.next_send = (now + elapsed.max(FIRST_RESEND_DELAY)).min(self.started + limit);
        peers.difference(&self.applied).copied().collect()
    }

    /// Returns the response for the client, or `None` while it must wait.
    pub(super) fn outcome(&self, now: Time, replicas: &PolicyReplicas) -> Option<Result<(), PolicyError>> {
        let result = self.check_majorities(replicas);
        let wait = match (result.is_ok(), replicas.reachable.is_subset(&self.applied)) {
            (true, true) => Duration::ZERO,
            // If too few nodes are reachable, others may be about to connect.
            (true, false) | (false, true) => RESPONSIVE_TIME,
            (false, false) => MAJORITY_TIMEOUT,
        };
        if now >= self.started + wait { Some(result) } else { None }
    }

    fn check_majorities(&self, replicas: &PolicyReplicas) -> Result<(), PolicyError> {
        for nodes in &replicas.layouts {
            let acks = nodes.intersection(&self.saved).count();
            let required = match self.quorum {
                PolicyQuorum::Majority => majority(nodes.len()),
                PolicyQuorum::All => nodes.len(),
            };
            if acks < required {
                return Err(PolicyError::NotDurable { acks, required });
            }
        }
        Ok(())
    }
}
