//! Under cluster version 4, lets one owner at a time coordinate the conditional writes of a partition. The nodes of release 0.3.0
//! depend on this during a rolling upgrade. See docs/internals/versions.md.
//!
//! Each pair of owners shares a consent, which a node keeps until the other requests it. See Carvalho and Roucairol,
//! "On Mutual Exclusion in Computer Networks", 1983.

use crate::node::context::{Awaited, Context, CoordinatorTimer, Origin};
use crate::replication::{Command, Forwarding, Message};
use dunlin_model::base::{NodeId, Time, majority};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Writes do not wait for a peer that has withheld its consent, or has been silent, for this long.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A write waits for at most its timeout divided by this.
const TIMEOUT_DIVISOR: u64 = 4;

/// The same while a slow node's consent is missing. That node has not failed, and needs longer to end its writes.
const SLOW_TIMEOUT_DIVISOR: u64 = 2;

/// Minimum time between two requests for a consent.
const RESEND_INTERVAL: Duration = Duration::from_millis(50);

/// For this long after another coordinator's last write, forwarded contexts may predate that write.
const STALE_CONTEXTS_PERIOD: Duration = Duration::from_secs(2);

/// This node's consents for one partition.
#[derive(Debug, Default)]
pub(super) struct Consents {
    /// The consents that this node holds or has requested.
    own: BTreeMap<NodeId, Consent>,
    /// The ids of the peers' requests that this node has not granted yet.
    requests: BTreeMap<NodeId, u64>,
    /// The peers that have requested a consent, and so may be coordinating.
    coordinators: BTreeSet<NodeId>,
    /// The other owners that a grant has named as coordinators, until their own grants arrive.
    named: BTreeSet<NodeId>,
    /// These writes count toward the limit on open commands.
    waiting: Vec<WaitingWrite>,
    /// Whether the consents for `waiting` have been requested.
    is_acquiring: bool,
    contexts_stale_until: Time,
    /// Until then, forwarded contexts may predate an ordered write of this node.
    own_writes_recent_until: Time,
}

#[derive(Debug)]
struct Consent {
    /// The peer's process at the time of the request, if it was connected.
    boot_id: Option<u64>,
    request: u64,
    /// The start of the timeout. A prefetch does not start it, because its request is not repeated if it is lost.
    awaited_since: Option<Time>,
    resend_at: Time,
    is_granted: bool,
}

/// A conditional write that has not started.
#[derive(Debug)]
pub(super) struct WaitingWrite {
    pub(super) origin: Origin,
    pub(super) command: Command,
    pub(super) forwarding: Forwarding,
    pub(super) since: Time,
}

impl Consents {
    pub(super) fn enqueue(&mut self, write: WaitingWrite) {
        self.waiting.push(write);
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(super) fn has_other_coordinators(&self) -> bool {
        !self.coordinators.is_empty()
    }

    /// Returns whether this node knows that the partition has had conditional writes.
    pub(super) fn is_in_use(&self) -> bool {
        self.has_other_coordinators() || !self.own.is_empty()
    }

    /// Records the end of an ordered write, for which a peer's request may be waiting.
    pub(super) fn on_write_end(&mut self, cx: &mut Context, partition: PartitionId) {
        self.own_writes_recent_until = cx.now.time + STALE_CONTEXTS_PERIOD;
        if self.has_requests() {
            cx.timers.set(cx.now.time, CoordinatorTimer::Consents(partition));
        }
    }

    /// Ignores a peer that is not connected in the view, because this node would not request the consent back.
    pub(super) fn on_request(&mut self, cx: &Context, from: NodeId, request: u64) {
        if cx.view.boot_id_of(from).is_some() {
            self.requests.insert(from, request);
            self.coordinators.insert(from);
        }
    }

    pub(super) fn on_grant(&mut self, cx: &mut Context, from: NodeId, request: u64, coordinators: &BTreeSet<NodeId>) {
        let Some(consent) = self.own.get_mut(&from).filter(|consent| consent.request == request) else { return };
        consent.is_granted = true;
        let me = cx.me.node;
        let others = || coordinators.iter().copied().filter(move |peer| *peer != me);
        if others().next().is_some() || self.has_other_coordinators() {
            self.contexts_stale_until = cx.now.time + STALE_CONTEXTS_PERIOD;
        }
        // A node that has just started may not be connected to the previous coordinator yet.
        for peer in others() {
            self.named.insert(peer);
            self.own
                .entry(peer)
                .or_insert_with(|| Consent { awaited_since: Some(cx.now.time), ..Consent::new(cx, peer) });
        }
        self.named.remove(&from);
    }

    /// Grants the peers' requests. No ordered write of the partition may be open. Of two nodes that are both
    /// acquiring, the one with the lower id goes first.
    pub(super) fn grant(&mut self, cx: &mut Context, partition: PartitionId) {
        self.coordinators.retain(|peer| cx.view.boot_id_of(*peer).is_some());
        for (peer, request) in std::mem::take(&mut self.requests) {
            if self.is_acquiring && cx.me.node < peer {
                self.requests.insert(peer, request);
            } else {
                self.own.remove(&peer);
                let mut coordinators = self.coordinators.clone();
                if cx.now.time < self.own_writes_recent_until {
                    coordinators.insert(cx.me.node);
                }
                cx.send(&[peer], Message::ConsentGrant { partition, request, coordinators });
            }
        }
    }

    /// Returns the writes that may start, with their remaining timeouts, and requests the consents for the others.
    pub(super) fn take_ready(&mut self, cx: &mut Context, partition: PartitionId) -> Vec<WaitingWrite> {
        let now = cx.now.time;
        // New writes wait behind the peers' requests, which a steady load would otherwise starve.
        self.is_acquiring |= !self.waiting.is_empty() && self.requests.is_empty();
        let is_acquired = self.is_acquiring && self.acquire(cx, partition);
        let awaits_slow_node = self.own.iter().any(|(peer, consent)| !consent.is_granted && cx.view.is_slow(*peer));
        let divisor = if awaits_slow_node { SLOW_TIMEOUT_DIVISOR } else { TIMEOUT_DIVISOR };
        let is_ready = |write: &mut WaitingWrite| is_acquired || write.latest_start(divisor) <= now;
        let mut ready: Vec<_> = self.waiting.extract_if(.., is_ready).collect();
        for WaitingWrite { command, forwarding, since, .. } in &mut ready {
            let waited_ms = now.since(*since).as_millis() as u64;
            command.options.timeout_ms = command.options.timeout_ms.saturating_sub(waited_ms);
            if now < self.contexts_stale_until {
                forwarding.contexts.clear();
            }
        }
        match self.waiting.iter().map(|write| write.latest_start(divisor)).min() {
            Some(start) => cx.timers.set(start.min(now + RESEND_INTERVAL), CoordinatorTimer::Consents(partition)),
            None => self.is_acquiring = false,
        }
        ready
    }

    /// Requests the missing consents before a write needs them. It does nothing while an owner is disconnected,
    /// because a grant could name that owner, and writes would then wait for it.
    pub(super) fn prefetch(&mut self, cx: &mut Context, partition: PartitionId) {
        if cx.other_replicas(partition).iter().any(|peer| cx.view.boot_id_of(*peer).is_none()) {
            return;
        }
        self.update_owners(cx, partition);
        for (peer, consent) in &mut self.own {
            if !consent.is_granted && consent.resend_at <= cx.now.time {
                consent.send_request(cx, *peer, partition);
            }
        }
    }

    /// Drops the consents of former owners and processes, and adds an entry for each connected owner.
    fn update_owners(&mut self, cx: &mut Context, partition: PartitionId) {
        let owners = cx.other_replicas(partition);
        self.named.retain(|peer| owners.contains(peer));
        self.own.retain(|peer, consent| owners.contains(peer) && consent.boot_id == cx.view.boot_id_of(*peer));
        for peer in owners {
            if cx.view.boot_id_of(peer).is_some() {
                self.own.entry(peer).or_insert_with(|| Consent::new(cx, peer));
            }
        }
    }

    /// Requests the missing consents. Returns whether each is granted, is not needed or has timed out.
    fn acquire(&mut self, cx: &mut Context, partition: PartitionId) -> bool {
        self.update_owners(cx, partition);
        if self.own.values().all(|consent| consent.is_granted) {
            return true;
        }
        let now = cx.now.time;
        let has_majority = self.has_majority(cx, partition);
        let mut is_acquired = true;
        for (peer, consent) in self.own.iter_mut().filter(|(_, consent)| !consent.is_granted) {
            if consent.resend_at <= now {
                cx.peers.on_request(*peer, now);
                consent.send_request(cx, *peer, partition);
            }
            let silence = cx.peers.waited(*peer, Awaited::Message, now).unwrap_or_default();
            // Majorities intersect, so one of two coordinators always learns of the other.
            let may_coordinate = !has_majority || self.coordinators.contains(peer) || self.named.contains(peer);
            // Any other peer can only have plain deletes, which a slow node forwards.
            let is_needed = may_coordinate || (!cx.view.is_slow(*peer) && silence < cx.peer_timeout(*peer));
            if is_needed && silence.max(now.since(*consent.awaited_since.get_or_insert(now))) < CONSENT_TIMEOUT {
                is_acquired = false;
            }
        }
        is_acquired
    }

    /// Returns whether this node and the peers whose consents it holds are a majority in every live layout.
    fn has_majority(&self, cx: &Context, partition: PartitionId) -> bool {
        let consents = |node: NodeId| node == cx.me.node || self.own.get(&node).is_some_and(|own| own.is_granted);
        let mut owners = cx.view.layouts.versions.iter().map(|layout| layout.primaries(partition));
        owners.all(|owners| owners.iter().filter(|node| consents(**node)).count() >= majority(owners.len()))
    }

    pub(super) fn open_calls(&self) -> impl Iterator<Item = (u64, NodeId)> {
        let awaited = self.own.iter().filter(move |(_, consent)| !self.waiting.is_empty() && !consent.is_granted);
        awaited.map(|(node, consent)| (consent.request, *node))
    }
}

/// Returns whether all nodes send this write to the same primary.
pub(super) fn needs_first_primary(cx: &Context, command: &Command) -> bool {
    command.is_ordered() && !cx.view.layouts.newest().decides_conditions()
}

/// Returns the node that the view prefers for the partition's conditional writes (consent rule).
pub(super) fn first_primary(cx: &Context, partition: PartitionId) -> Option<NodeId> {
    cx.primaries(partition)
        .iter()
        .copied()
        .filter(|node| cx.view.is_up(*node))
        .min_by_key(|node| cx.view.is_slow(*node))
}

/// Lets a first primary in another site acquire its consents while this node probes it.
pub(super) fn request_prefetch(cx: &mut Context, partition: PartitionId) {
    if !cx.view.round_trips.is_empty()
        && let Some(first) = first_primary(cx, partition)
        && cx.view.is_remote(first)
    {
        cx.send(&[first], Message::ConsentPrefetch { partition });
    }
}

impl Consent {
    fn new(cx: &mut Context, peer: NodeId) -> Self {
        let boot_id = cx.view.boot_id_of(peer);
        Self { boot_id, request: cx.next_id(), awaited_since: None, resend_at: cx.now.time, is_granted: false }
    }

    fn send_request(&mut self, cx: &mut Context, peer: NodeId, partition: PartitionId) {
        self.resend_at = cx.now.time + RESEND_INTERVAL;
        cx.send(&[peer], Message::ConsentRequest { partition, request: self.request });
    }
}

impl WaitingWrite {
    fn latest_start(&self, divisor: u64) -> Time {
        self.since + Duration::from_millis(self.command.options.timeout_ms / divisor)
    }
}
