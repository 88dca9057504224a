//! Adapts the rate of background transfers to the latency that clients see.
//!
//! A transfer loads both of its nodes, and through them the coordinators on other nodes. So while a shard pulls pages
//! or delivers hints, it queries its peers for their client latency after every period, and feeds the result to a
//! [`RateController`]. See docs/internals/replication.md.

mod controller;

use crate::node::context::{Context, IDLE_AFTER, NodeEvent, Timer, UNLIMITED_RATE};
use crate::replication::{ClientLoad, Message};
use controller::RateController;
use dunlin_model::base::{NodeId, Time};
use std::time::Duration;

/// Length of a period in milliseconds.
const PERIOD_MS: u64 = 100;

/// Number of periods from one pause to the next.
const PERIODS_PER_PAUSE: u64 = 10;

/// Maximum number of peers that are queried. Every coordinator uses every replica, so a sample is sufficient.
const MAX_QUERIED_PEERS: usize = 16;

/// Sets one shard's rate limit. It is inactive, and sends nothing, while the shard transfers little or no data.
#[derive(Debug, Default)]
pub(crate) struct RateControl {
    /// `None` until the first survey has ended.
    controller: Option<RateController>,
    period: Option<Period>,
    survey: Option<Survey>,
}

#[derive(Debug, Clone, Copy)]
struct Period {
    started: Time,
    /// The number of the period since the Unix epoch.
    number: u64,
    is_pause: bool,
}

/// The latency queries about one period.
#[derive(Debug)]
struct Survey {
    id: u64,
    started: Time,
    /// The transfer cost per second during the period, or `None` if transfers did not run.
    achieved: Option<u64>,
    awaited: Vec<NodeId>,
    loads: Vec<ClientLoad>,
}

impl RateControl {
    /// Ends a period, or starts the first one.
    pub(crate) fn on_timer(&mut self, cx: &mut Context) {
        let now = cx.now.time;
        self.end_survey(cx);
        let spent = cx.limiter.take_spent();
        if cx.limiter.is_idle(now) {
            *self = Self::default();
            return cx.limiter.set_rate(now, UNLIMITED_RATE);
        }
        match self.start_period(cx) {
            None => self.start_survey(cx, IDLE_AFTER, None),
            // Pages and hints are still in flight when a pause begins, so only its end counts.
            Some(Period { started, is_pause: true, .. }) => self.start_survey(cx, now.since(started) * 3 / 5, None),
            Some(Period { started, .. }) => {
                let achieved = spent.saturating_mul(1_000_000) / now.0.saturating_sub(started.0).max(1);
                self.start_survey(cx, now.since(started), Some(achieved));
            }
        }
    }

    /// Starts the next period and returns the previous one.
    ///
    /// Periods follow the wall clock, so that all shards and nodes pause together and do not disturb each other's
    /// baseline. With a wrong clock, a period still takes 50 to 150 ms, and no two pauses are adjacent.
    fn start_period(&mut self, cx: &mut Context) -> Option<Period> {
        let rounded_ms = cx.now.wall.0.saturating_add(PERIOD_MS / 2);
        let number = rounded_ms / PERIOD_MS;
        let end = cx.now.time + Duration::from_millis(PERIOD_MS * 3 / 2 - rounded_ms % PERIOD_MS);
        let is_pause = self.period.zip(self.controller.as_ref()).is_some_and(|(last, controller)| {
            let is_due = number / PERIODS_PER_PAUSE != last.number / PERIODS_PER_PAUSE;
            !last.is_pause && controller.is_contended() && (is_due || controller.lacks_baseline())
        });
        if is_pause {
            cx.limiter.pause_until(end);
        }
        cx.timers.set(end, Timer::RateControl);
        self.period.replace(Period { started: cx.now.time, number, is_pause })
    }

    fn start_survey(&mut self, cx: &mut Context, period: Duration, achieved: Option<u64>) {
        let mut awaited: Vec<NodeId> =
            cx.view.peers.keys().copied().filter(|peer| *peer != cx.me.node && cx.view.is_up(*peer)).collect();
        // Each node queries the peers that follow it by id, which spreads the queries of a large cluster.
        awaited.sort_by_key(|peer| peer.0.wrapping_sub(cx.me.node.0));
        awaited.truncate(MAX_QUERIED_PEERS);
        let id = cx.next_id();
        let period_ms = period.as_millis() as u64;
        cx.send(&awaited, Message::LatencyQuery { request: id, period_ms });
        self.survey = Some(Survey { id, started: cx.now.time, achieved, awaited, loads: vec![local_load(cx, period)] });
    }

    /// Reports this shard's client load to a peer.
    pub(crate) fn serve_query(cx: &mut Context, from: NodeId, request: u64, period_ms: u64) {
        let load = local_load(cx, Duration::from_millis(period_ms));
        cx.send(&[from], Message::LatencyResponse { request, load });
    }

    pub(crate) fn on_response(&mut self, cx: &mut Context, from: NodeId, request: u64, load: ClientLoad) {
        let is_awaited = |survey: &&mut Survey| survey.id == request && survey.awaited.contains(&from);
        let Some(survey) = self.survey.as_mut().filter(is_awaited) else { return };
        survey.awaited.retain(|peer| *peer != from);
        survey.loads.push(load);
        if survey.awaited.is_empty() {
            self.end_survey(cx);
        }
    }

    /// Adjusts the rate to the responses that have arrived.
    fn end_survey(&mut self, cx: &mut Context) {
        let Some(Survey { started, achieved, loads, .. }) = self.survey.take() else { return };
        let mut load = combine(&loads);
        if load.per_second > 0 && load.tail_us == 0 {
            // A read of the local replica takes no time in the core. The queries wait for the same threads as it does.
            load.tail_us = cx.now.time.0.saturating_sub(started.0);
        }
        match (&mut self.controller, achieved) {
            (None, _) => self.controller = Some(RateController::new(load)),
            (Some(controller), None) => controller.on_pause(load),
            (Some(controller), Some(achieved)) => {
                controller.on_transfers(load, achieved);
                if controller.has_backed_off() {
                    cx.emit(NodeEvent::TransfersBackedOff);
                }
            }
        }
        cx.limiter.set_rate(cx.now.time, self.controller.as_ref().map_or(UNLIMITED_RATE, RateController::rate));
        cx.timers.set(cx.now.time, Timer::Transfers);
    }
}

/// Estimates this node's client load from that of one shard.
fn local_load(cx: &Context, period: Duration) -> ClientLoad {
    let load = cx.client_latency.summarize(cx.now.time, period);
    ClientLoad { per_second: load.per_second.saturating_mul(cx.me.shards as u64), ..load }
}

/// Adds up the request rates, and averages the latencies weighted by them.
fn combine(loads: &[ClientLoad]) -> ClientLoad {
    let per_second = loads.iter().fold(0_u64, |sum, load| sum.saturating_add(load.per_second));
    let weighted =
        loads.iter().fold(0_u64, |sum, load| sum.saturating_add(load.per_second.saturating_mul(load.tail_us)));
    ClientLoad { per_second, tail_us: weighted.checked_div(per_second).unwrap_or(0) }
}
