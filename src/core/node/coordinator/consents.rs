//! Lets one owner at a time coordinate the conditional writes of a partition (consent rule).
//!
//! Each pair of owners shares a consent, which a node keeps until the other requests it. See Carvalho and Roucairol,
//! "On Mutual Exclusion in Computer Networks", 1983.

use crate::node::context::{Awaited, Context, CoordinatorTimer, Origin};
use crate::replication::{Command, Forwarding, Message};
use dunlin_model::base::{NodeId, Time};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Writes do not wait for a peer that has withheld its consent, or has been silent, for this long.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A write waits for at most its timeout divided by this.
const TIMEOUT_DIVISOR: u64 = 4;

/// Minimum time between two requests for a consent.
const RESEND_INTERVAL: Duration = Duration::from_millis(50);

/// For this long after a grant, forwarded contexts may predate the last writes of the previous coordinator.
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
    /// These writes count toward the limit on open commands.
    waiting: Vec<WaitingWrite>,
    /// Whether the consents for `waiting` have been requested.
    is_acquiring: bool,
    contexts_stale_until: Time,
}

#[derive(Debug)]
struct Consent {
    /// The peer's process at the time of the request, if it was connected.
    boot_id: Option<u64>,
    request: u64,
    requested_at: Time,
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
        self.contexts_stale_until = cx.now.time + STALE_CONTEXTS_PERIOD;
        // A node that has just started may not be connected to the previous coordinator yet.
        for peer in coordinators {
            self.own.entry(*peer).or_insert_with(|| Consent::new(cx, *peer));
        }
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
                cx.send(&[peer], Message::ConsentGrant { partition, request, coordinators: self.coordinators.clone() });
            }
        }
    }

    /// Returns the writes that may start, with their remaining timeouts, and requests the consents for the others.
    pub(super) fn take_ready(&mut self, cx: &mut Context, partition: PartitionId) -> Vec<WaitingWrite> {
        let now = cx.now.time;
        // New writes wait behind the peers' requests, which a steady load would otherwise starve.
        self.is_acquiring |= !self.waiting.is_empty() && self.requests.is_empty();
        let is_acquired = self.is_acquiring && self.acquire(cx, partition);
        let is_ready = |write: &mut WaitingWrite| is_acquired || write.latest_start() <= now;
        let mut ready: Vec<_> = self.waiting.extract_if(.., is_ready).collect();
        for WaitingWrite { command, forwarding, since, .. } in &mut ready {
            let waited_ms = now.since(*since).as_millis() as u64;
            command.options.timeout_ms = command.options.timeout_ms.saturating_sub(waited_ms);
            if now < self.contexts_stale_until {
                forwarding.contexts.clear();
            }
        }
        match self.waiting.iter().map(WaitingWrite::latest_start).min() {
            Some(start) => cx.timers.set(start.min(now + RESEND_INTERVAL), CoordinatorTimer::Consents(partition)),
            None => self.is_acquiring = false,
        }
        ready
    }

    /// Requests the missing consents. Returns whether all are granted or have timed out.
    fn acquire(&mut self, cx: &mut Context, partition: PartitionId) -> bool {
        let now = cx.now.time;
        let owners = cx.other_replicas(partition);
        self.own.retain(|peer, consent| owners.contains(peer) && consent.boot_id == cx.view.boot_id_of(*peer));
        for peer in owners {
            if cx.view.boot_id_of(peer).is_some() {
                self.own.entry(peer).or_insert_with(|| Consent::new(cx, peer));
            }
        }
        let mut is_acquired = true;
        for (peer, consent) in self.own.iter_mut().filter(|(_, consent)| !consent.is_granted) {
            if consent.resend_at <= now {
                consent.resend_at = now + RESEND_INTERVAL;
                cx.peers.on_request(*peer, now);
                cx.send(&[*peer], Message::ConsentRequest { partition, request: consent.request });
            }
            let silence = cx.peers.waited(*peer, Awaited::Message, now).unwrap_or_default();
            if silence.max(now.since(consent.requested_at)) < CONSENT_TIMEOUT {
                is_acquired = false;
            }
        }
        is_acquired
    }
}

impl Consent {
    fn new(cx: &mut Context, peer: NodeId) -> Self {
        let now = cx.now.time;
        let boot_id = cx.view.boot_id_of(peer);
        Self { boot_id, request: cx.next_id(), requested_at: now, resend_at: now, is_granted: false }
    }
}

impl WaitingWrite {
    fn latest_start(&self) -> Time {
        self.since + Duration::from_millis(self.command.options.timeout_ms / TIMEOUT_DIVISOR)
    }
}
