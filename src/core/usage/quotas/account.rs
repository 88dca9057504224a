//! Charges the writes that one node receives for one namespace to its allowance.

use super::context::{Context, Timer};
use super::io::{QuotaDecision, QuotaEffect};
use crate::replication::{AllowanceRequest, AllowanceResponse, QuotaMessage};
use dunlin_model::base::{KeyPrefix, NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// An allowance expires this long after the last grant, so that an idle node does not write to a full namespace.
const LEASE_TIME: Duration = Duration::from_secs(1);

/// After this time plus the round trip, a request is repeated, and also goes to this node's own ledger. It exceeds the
/// time for which a ledger waits for a slow measurement.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(600);

/// After this time plus the round trip, the coordinator is probed. If it is silent, the request times out early.
const PROBE_DELAY: Duration = Duration::from_millis(25);

/// A node wants an allowance of this many times the bytes that it has accepted since its previous request.
const DEMAND_FACTOR: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Account {
    prefix: KeyPrefix,
    limit: u64,
    allowance: u64,
    expires_at: Time,
    /// The bytes that were accepted since the last request.
    spent: u64,
    /// The sizes of the undecided writes, by charge. The driver limits their number.
    waiting: BTreeMap<u64, u64>,
    /// The sizes of the accepted writes that have not ended, and their sum.
    in_progress: BTreeMap<u64, u64>,
    bytes_in_progress: u64,
    pending: Option<PendingRequest>,
    /// The coordinator that has not responded since a request timed out.
    unresponsive: Option<NodeId>,
    known_usage: u64,
    has_deleted: bool,
}

#[derive(Debug)]
struct PendingRequest {
    request: AllowanceRequest,
    /// A refusal applies to the charges up to this one. Later ones may follow a delete.
    last_charge: Option<u64>,
    coordinator: NodeId,
    /// The time of the next probe, or else `retry_at`.
    check_at: Time,
    retry_at: Time,
}

impl Account {
    pub(super) fn new(prefix: KeyPrefix) -> Account {
        Account { prefix, ..Account::default() }
    }

    pub(super) fn known_usage(&self) -> u64 {
        self.known_usage
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_progress.is_empty()
    }

    pub(super) fn charge(&mut self, cx: &mut Context, charge: u64, limit: u64, bytes: u64) {
        if bytes > limit {
            return cx.effects.push(QuotaEffect::Decided(charge, QuotaDecision::Refused));
        }
        if limit != self.limit {
            self.limit = limit;
            self.allowance = 0;
            self.pending = None;
        }
        self.waiting.insert(charge, bytes);
        self.advance(cx);
        // An early renewal keeps a steady writer from waiting.
        if self.spent >= self.allowance || cx.now + LEASE_TIME / 2 >= self.expires_at {
            self.request_allowance(cx);
        }
    }

    pub(super) fn release(&mut self, cx: &mut Context, charge: u64) {
        self.waiting.remove(&charge);
        self.bytes_in_progress -= self.in_progress.remove(&charge).unwrap_or(0);
        self.advance(cx);
    }

    pub(super) fn on_delete(&mut self) {
        self.has_deleted = true;
    }

    pub(super) fn on_response(&mut self, cx: &mut Context, from: NodeId, response: AllowanceResponse) {
        if self.unresponsive == Some(from) {
            self.unresponsive = None;
        }
        let Some(pending) = self.pending.take_if(|pending| pending.request.request == response.request) else { return };
        self.known_usage = response.usage;
        if let Some(granted) = response.granted {
            self.allowance = self.allowance.saturating_add(granted);
            self.expires_at = cx.now + LEASE_TIME;
        } else {
            self.allowance = 0;
            while let Some(write) = self.waiting.first_entry()
                && Some(*write.key()) <= pending.last_charge
            {
                cx.effects.push(QuotaEffect::Decided(write.remove_entry().0, QuotaDecision::Refused));
            }
        }
        self.advance(cx);
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context) {
        let Some(pending) = self.pending.take_if(|pending| pending.check_at <= cx.now) else { return };
        if cx.now < pending.retry_at && !cx.is_silent(pending.coordinator) {
            let check_at = cx.probe(pending.coordinator).min(pending.retry_at);
            return self.wait_for(cx, PendingRequest { check_at, ..pending });
        }
        self.unresponsive = Some(pending.coordinator);
        if !self.waiting.is_empty() {
            self.send(cx, pending.request, pending.last_charge);
        }
    }

    /// Accepts waiting writes in the order of their arrival.
    fn advance(&mut self, cx: &mut Context) {
        if cx.now >= self.expires_at {
            self.allowance = 0;
            self.spent = 0;
        }
        while let Some(write) = self.waiting.first_entry() {
            if *write.get() > self.allowance {
                // The rest is useless to this write, and holding it could prevent the request.
                self.allowance = 0;
                return self.request_allowance(cx);
            }
            let (charge, bytes) = write.remove_entry();
            self.allowance -= bytes;
            self.spent += bytes;
            self.in_progress.insert(charge, bytes);
            self.bytes_in_progress += bytes;
            cx.effects.push(QuotaEffect::Decided(charge, QuotaDecision::Accepted));
        }
    }

    /// A node holds at most its share of the quota plus one write, so a new coordinator need not know earlier grants.
    fn request_allowance(&mut self, cx: &mut Context) {
        let held = self.allowance.saturating_add(self.bytes_in_progress);
        let room = cx.node_share(self.limit).max(1).saturating_sub(held);
        if self.pending.is_some() || room == 0 {
            return;
        }
        let mut sizes = self.waiting.values().copied();
        let needed = sizes.next().unwrap_or(0);
        let demand = sizes.sum::<u64>() + DEMAND_FACTOR * std::mem::take(&mut self.spent);
        let request = AllowanceRequest {
            request: cx.random.u64(),
            limit: self.limit,
            needed,
            wanted: demand.saturating_sub(self.allowance).min(room),
            held,
            known_usage: self.known_usage,
            nodes_up: cx.up.len(),
            follows_delete: std::mem::take(&mut self.has_deleted),
        };
        self.send(cx, request, self.waiting.keys().next_back().copied());
    }

    fn send(&mut self, cx: &mut Context, request: AllowanceRequest, last_charge: Option<u64>) {
        let coordinator = cx.coordinator(&self.prefix);
        let mut to = vec![coordinator];
        if self.unresponsive == Some(coordinator) {
            to.push(cx.view.me);
        }
        let delay = if to.contains(&cx.view.me) { REQUEST_TIMEOUT } else { PROBE_DELAY };
        cx.send(to, QuotaMessage::AllowanceRequest(self.prefix.clone(), request));
        let retry_at = cx.now + REQUEST_TIMEOUT + cx.view.round_trip(coordinator);
        let check_at = cx.now + delay + cx.view.round_trip(coordinator);
        self.wait_for(cx, PendingRequest { request, last_charge, coordinator, check_at, retry_at });
    }

    fn wait_for(&mut self, cx: &mut Context, pending: PendingRequest) {
        cx.timers.insert((pending.check_at, Timer::Account(self.prefix.clone())));
        self.pending = Some(pending);
    }
}
