//! Grants allowances in one namespace, and decides when to measure it.

use super::context::{Context, QUOTA_DIVISOR, Timer};
use super::rounds::{Gaps, Rounds, total};
use crate::replication::{AllowanceRequest, AllowanceResponse, MeasurePurpose, QuotaMessage};
use crate::usage::cache::PartitionBytes;
use dunlin_model::base::{KeyPrefix, NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a measurement stays valid if the namespace can grow without the grants of this ledger.
const PROVISIONAL_TIME: Duration = Duration::from_secs(1);

/// Once a measurement has taken this long, requests use the previous one.
const SLOW_MEASUREMENT: Duration = Duration::from_millis(500);

/// The least time between the starts of two measurements.
const MIN_INTERVAL: Duration = Duration::from_millis(5);

/// A refusal may use a measurement of this age per peer, so a full namespace costs the same in a cluster of any size.
const REFUSAL_AGE_PER_PEER: Duration = Duration::from_millis(50);
const MAX_REFUSAL_AGE: Duration = Duration::from_secs(5);

/// A measurement is repeated after this many grants per node, to find data that repair has added.
const MAX_GRANTS_PER_NODE: u64 = 32;

/// The writes of a grant are assumed to have ended after this time. The bound on the overshoot does not depend on it.
const HOLD_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Ledger {
    prefix: KeyPrefix,
    /// The result of the last measurement, and its sum.
    sizes: PartitionBytes,
    usage: u64,
    /// Whether `sizes` has a measured or an estimated size for every partition.
    has_all_sizes: bool,
    /// Whether the last measurement reached no primary of some partition.
    is_partial: bool,
    valid_until: Time,
    last: Option<Measurement>,
    pending: Option<PendingMeasurement>,
    /// The time of each node's last grant, and the bytes that it held with that grant.
    holders: BTreeMap<NodeId, (Time, u64)>,
    /// The undecided request of each node, and the time of its arrival.
    waiting: BTreeMap<NodeId, (Time, AllowanceRequest)>,
}

/// The start of a measurement, and the bytes that its result may not include.
#[derive(Debug, Clone, Copy, Default)]
struct Measurement {
    started: Time,
    /// The bytes that nodes held at the start.
    held: u64,
    /// The bytes and the number of the grants since the start.
    granted: u64,
    grants: u64,
}

#[derive(Debug)]
struct PendingMeasurement {
    round: u64,
    measurement: Measurement,
    /// Whether the round also covers other namespaces, which can make it slow.
    is_shared: bool,
    is_provisional: bool,
}

enum Decision {
    Grant(u64),
    Refuse,
    Wait,
}

impl Ledger {
    pub(super) fn new(prefix: KeyPrefix) -> Ledger {
        Ledger { prefix, ..Ledger::default() }
    }

    /// Returns whether the ledger has neither work in progress nor a valid measurement.
    pub(super) fn is_idle(&self, now: Time) -> bool {
        self.waiting.is_empty() && self.pending.is_none() && now >= self.valid_until
    }

    /// Requires a new measurement before the next grant.
    pub(super) fn invalidate(&mut self) {
        self.make_provisional(Time::default());
        self.valid_until = Time::default();
    }

    /// Lets the last measurement and the one in progress expire soon.
    pub(super) fn make_provisional(&mut self, now: Time) {
        self.valid_until = self.valid_until.min(now + PROVISIONAL_TIME);
        if let Some(pending) = &mut self.pending {
            pending.is_provisional = true;
        }
    }

    pub(super) fn on_request(
        &mut self,
        cx: &mut Context,
        rounds: &mut Rounds,
        from: NodeId,
        request: AllowanceRequest,
    ) {
        if self.waiting.get(&from).is_none_or(|(_, earlier)| *earlier != request) {
            self.waiting.insert(from, (cx.now, request));
        }
        self.advance(cx, rounds);
    }

    /// Uses the result of a round for several namespaces that starts now, unless writes may wait for an earlier round.
    pub(super) fn join_round(&mut self, now: Time, round: u64) {
        if let Some(pending) = self.pending.as_mut().filter(|pending| !pending.is_shared) {
            pending.is_provisional = true;
        } else {
            let measurement = self.begin_measurement(now);
            self.pending = Some(PendingMeasurement { round, measurement, is_shared: true, is_provisional: false });
        }
    }

    /// Adopts the result of a round. Call [`Self::advance`] afterwards.
    pub(super) fn on_measured(&mut self, cx: &Context, round: u64, sizes: PartitionBytes, gaps: &Gaps) {
        let Some(pending) = self.pending.take_if(|pending| pending.round == round) else { return };
        self.is_partial = !gaps.partitions.is_empty();
        if !self.has_all_sizes {
            // The missing partitions hold the rest of the usage that the previous coordinator reported.
            let known = self.waiting.values().map(|(_, request)| request.known_usage).max().unwrap_or(0);
            let rest = known.saturating_sub(total(&sizes));
            for partition in &gaps.partitions {
                self.sizes.insert(*partition, rest.div_ceil(gaps.partitions.len() as u64));
            }
            self.has_all_sizes = !self.is_partial || known > 0;
        }
        self.usage = gaps.update(&mut self.sizes, sizes);
        self.last = Some(pending.measurement);
        let is_provisional =
            pending.is_provisional || self.is_partial || gaps.has_handoff || !cx.is_coordinator(&self.prefix);
        self.valid_until = if is_provisional { cx.now + PROVISIONAL_TIME } else { Time::NEVER };
    }

    /// Responds to the requests that can be decided, and starts a measurement if one is needed.
    pub(super) fn advance(&mut self, cx: &mut Context, rounds: &mut Rounds) {
        let mut is_due = false;
        for (node, (arrived, request)) in std::mem::take(&mut self.waiting) {
            // After its timeout, a requester that reaches more nodes measures more accurately itself.
            if self.is_partial && node != cx.view.me && request.nodes_up > cx.up.len() {
                continue;
            }
            let usage = if self.last.is_some() { self.usage } else { request.known_usage };
            let remaining = request.limit.saturating_sub(usage);
            let granted = match self.decide(cx, arrived, &request, remaining) {
                Decision::Wait => {
                    self.waiting.insert(node, (arrived, request));
                    continue;
                }
                Decision::Refuse => None,
                Decision::Grant(bytes) => {
                    self.record_grant(cx.now, node, request.held, bytes);
                    is_due |= self.needs_measurement_soon(cx, remaining);
                    Some(bytes)
                }
            };
            let response = AllowanceResponse { request: request.request, granted, usage };
            cx.send(vec![node], QuotaMessage::AllowanceResponse(self.prefix.clone(), response));
        }
        if is_due || !self.waiting.is_empty() {
            self.measure(cx, rounds);
        }
    }

    fn decide(&self, cx: &Context, arrived: Time, request: &AllowanceRequest, remaining: u64) -> Decision {
        let last = self.last.unwrap_or_default();
        let is_valid = cx.now < self.valid_until;
        let follows_request = is_valid && last.started >= arrived;
        let pending = self.pending.as_ref().filter(|pending| !pending.is_shared).map(|pending| pending.measurement);
        let slow = pending.filter(|pending| cx.now >= pending.started + SLOW_MEASUREMENT);
        if remaining == 0 {
            let max_age = MAX_REFUSAL_AGE.min(REFUSAL_AGE_PER_PEER * (cx.up.len() as u32 - 1));
            let is_recent = is_valid && !request.follows_delete && last.started + max_age >= arrived;
            return if follows_request || is_recent || slow.is_some() { Decision::Refuse } else { Decision::Wait };
        }
        let unclaimed = remaining.saturating_sub(last.held).saturating_sub(last.granted);
        let mut available = self.budget(cx, remaining).saturating_sub(last.granted);
        let has_room = is_valid && unclaimed > 0 && available > 0;
        if !has_room && !follows_request {
            let Some(slow) = slow else { return Decision::Wait };
            // Every node may be using an outdated measurement at the same time.
            available = available.min(cx.node_share(remaining).saturating_sub(slow.granted));
            if available <= request.needed {
                return Decision::Wait;
            }
        }
        let spare =
            cx.node_share(unclaimed.saturating_sub(request.needed)).min(available.saturating_sub(request.needed));
        Decision::Grant(request.needed + request.wanted.min(spare))
    }

    /// Returns the bytes that may be granted between two measurements.
    fn budget(&self, cx: &Context, remaining: u64) -> u64 {
        if cx.is_coordinator(&self.prefix) { remaining.div_ceil(QUOTA_DIVISOR) } else { cx.node_share(remaining) }
    }

    fn record_grant(&mut self, now: Time, node: NodeId, held: u64, bytes: u64) {
        self.holders.insert(node, (now, held.saturating_add(bytes)));
        let pending = self.pending.as_mut().map(|pending| &mut pending.measurement);
        for measurement in self.last.iter_mut().chain(pending) {
            measurement.granted = measurement.granted.saturating_add(bytes);
            measurement.grants += 1;
        }
    }

    fn needs_measurement_soon(&self, cx: &Context, remaining: u64) -> bool {
        let last = self.last.unwrap_or_default();
        last.granted > self.budget(cx, remaining) / 2
            || last.grants >= MAX_GRANTS_PER_NODE * cx.node_count()
            || cx.now + PROVISIONAL_TIME / 2 >= self.valid_until
    }

    fn measure(&mut self, cx: &mut Context, rounds: &mut Rounds) {
        if self.pending.as_ref().is_some_and(|pending| !pending.is_shared) {
            return;
        }
        let mut wake_at = self.last.map_or(cx.now, |last| last.started + MIN_INTERVAL);
        if wake_at <= cx.now {
            let round = rounds.start(cx, std::slice::from_ref(&self.prefix), MeasurePurpose::Allowances);
            let measurement = self.begin_measurement(cx.now);
            self.pending = Some(PendingMeasurement { round, measurement, is_shared: false, is_provisional: false });
            wake_at = cx.now + SLOW_MEASUREMENT;
        }
        cx.timers.insert((wake_at, Timer::Ledger(self.prefix.clone())));
    }

    fn begin_measurement(&mut self, now: Time) -> Measurement {
        self.holders.retain(|_, (granted_at, _)| now < *granted_at + HOLD_TIME);
        let held = self.holders.values().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        Measurement { started: now, held, granted: 0, grants: 0 }
    }
}
