//! Waits until other nodes have a change of the policies (policy-quorum rule and lease rule).

use crate::control::LiveLayouts;
use crate::membership::{MemberState, MemberTable};
use dunlin_model::base::{NodeId, Time, majority};
use dunlin_model::policy::{PeerRules, Policies, PolicyEntries, PolicyError};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a change that a majority has saved waits for the other reachable nodes. It equals the default timeout of
/// requests, so a slower node is not responsive.
pub const RESPONSIVE_TIME: Duration = Duration::from_secs(2);

/// How long a change waits for a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node trusts its users and tokens, from the start of its last successful [`PolicyQuorum::Renewal`].
pub const POLICY_LEASE: Duration = Duration::from_secs(10);

/// The time after which a lease has ended even on a node whose clock runs slower than this one's.
const LEASE_WITH_MARGIN: Duration = POLICY_LEASE.saturating_add(Duration::from_secs(1));

/// The time until a change is sent again. It doubles each time, up to [`RESPONSIVE_TIME`].
const FIRST_RESEND_DELAY: Duration = Duration::from_millis(200);

/// The nodes that a confirmation waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyQuorum {
    /// A majority of each live layout has saved the change, so it survives the loss of a minority.
    Majority,
    /// All nodes of each live layout have saved the change, so none can act without it.
    All,
    /// Like `Majority`, and the change is in force on every node that may serve clients.
    EveryServer,
    /// Like `EveryServer`, except for the nodes whose leases must have ended.
    EveryLeaseholder,
    /// A majority of one live layout has responded, even if with full disks. That is enough to learn of every
    /// revocation, because a majority of each layout saves those.
    Renewal,
}

/// The nodes whose acknowledgements a change needs.
#[derive(Debug, Default)]
pub(crate) struct PolicyReplicas {
    /// The nodes of each live layout that are not declared dead. A majority of each must save the change.
    pub(super) layouts: Vec<BTreeSet<NodeId>>,
    /// The members that seem to be running, including gateways.
    pub(super) reachable: BTreeSet<NodeId>,
    /// The nodes that may be serving clients. One that seems to be down may only be cut off.
    pub(super) servers: BTreeSet<NodeId>,
}

impl PolicyReplicas {
    pub(crate) fn new(layouts: &LiveLayouts, members: &MemberTable, policies: &Policies) -> Self {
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
            if member.state != MemberState::Left {
                replicas.servers.insert(*node);
            }
        }
        // A node that has left may have started again. One that has never run gets the policies before it serves.
        let has_run = |node: &&NodeId| members.get(node).is_some() || PeerRules::has_run(policies, **node);
        replicas.servers.extend(replicas.layouts.iter().flatten().filter(has_run));
        replicas.servers.retain(|node| {
            let is_revoked = policies.get(&PeerRules::revocation_name(*node)).is_some();
            !is_revoked && !layouts.declared_dead(*node) && !layouts.is_fenced(*node)
        });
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
    /// The time of the response, unless further acknowledgements arrive.
    ends: Time,
    /// The time by which all leases have ended that began before a majority had saved the change.
    leases_end: Time,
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
            ends: Time::NEVER,
            leases_end: Time::NEVER,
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
        self.next_send.min(self.ends)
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
        self.next_send = now + now.since(self.started).clamp(FIRST_RESEND_DELAY, RESPONSIVE_TIME);
        peers.difference(&self.applied).copied().collect()
    }

    /// Returns the response for the client, or `None` while it must wait.
    pub(super) fn outcome(&mut self, now: Time, replicas: &PolicyReplicas) -> Option<Result<(), PolicyError>> {
        let is_durable = self.check_saved(replicas, majority).is_ok();
        self.leases_end = if is_durable { self.leases_end.min(now + LEASE_WITH_MARGIN) } else { Time::NEVER };
        let result = self.result(now, replicas);
        self.ends = match (self.quorum, result.is_ok(), replicas.reachable.is_subset(&self.applied)) {
            (PolicyQuorum::EveryLeaseholder, false, _) if is_durable => self.leases_end,
            (PolicyQuorum::Renewal, true, _) | (_, true, true) => now,
            // If too few nodes are reachable, others may be about to connect.
            (_, true, false) | (_, false, true) => self.started + RESPONSIVE_TIME,
            (_, false, false) => self.started + MAJORITY_TIMEOUT,
        };
        if now >= self.ends { Some(result) } else { None }
    }

    /// Returns the response for a client that waits no longer.
    pub(super) fn result(&self, now: Time, replicas: &PolicyReplicas) -> Result<(), PolicyError> {
        let has_majority =
            |nodes: &BTreeSet<NodeId>| nodes.intersection(&self.applied).count() >= majority(nodes.len());
        match self.quorum {
            PolicyQuorum::Renewal if replicas.layouts.iter().any(has_majority) => Ok(()),
            PolicyQuorum::EveryLeaseholder if now >= self.leases_end => Ok(()),
            PolicyQuorum::Majority | PolicyQuorum::Renewal => self.check_saved(replicas, majority),
            PolicyQuorum::All => self.check_saved(replicas, |nodes| nodes),
            PolicyQuorum::EveryServer | PolicyQuorum::EveryLeaseholder => {
                self.check_saved(replicas, majority)?;
                let acks = replicas.servers.intersection(&self.applied).count();
                let required = replicas.servers.len();
                if acks < required { Err(PolicyError::Unconfirmed { acks, required }) } else { Ok(()) }
            }
        }
    }

    /// Checks that each live layout has saved the change on as many nodes as `quorum` requires for its size.
    fn check_saved(&self, replicas: &PolicyReplicas, quorum: fn(usize) -> usize) -> Result<(), PolicyError> {
        for nodes in &replicas.layouts {
            let acks = nodes.intersection(&self.saved).count();
            let required = quorum(nodes.len());
            if acks < required {
                return Err(PolicyError::NotDurable { acks, required });
            }
        }
        Ok(())
    }
}
