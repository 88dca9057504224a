//! The node-wide services that every shard driver uses.

use super::loopback::Loopback;
use super::status::StatusAggregator;
use crate::cluster::clock::ClusterClock;
use crate::cluster::control_handle::ControlHandle;
use crate::cluster::reports::ReportExchange;
use crate::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use crate::handle::ConsistencyMap;
use crate::memory::MemoryMeter;
use crate::telemetry::delays::Delays;
use crate::telemetry::metrics::Metrics;
use crate::transport::Transport;
use crate::usage::UsageExchange;
use arc_swap::ArcSwap;
use dunlin_core::control::View;
use dunlin_core::replication::ReportMessage;
use dunlin_core::usage::QuotaInput;
use dunlin_model::base::{NodeId, Now};
use dunlin_store::DiskSpace;
use std::sync::Arc;
use tokio::sync::watch;

/// Handles to the rest of the node. Each driver has its own clone.
#[derive(Clone)]
pub(super) struct ShardContext {
    pub(super) clock: ClusterClock,
    pub(super) transport: Arc<Transport>,
    pub(super) control: ControlHandle,
    pub(super) cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    pub(super) lifecycle: watch::Receiver<Lifecycle>,
    pub(super) space: watch::Receiver<DiskSpace>,
    /// Present in in-memory mode, in which its budget determines `space`.
    pub(super) memory: Option<MemoryMeter>,
    pub(super) statuses: StatusAggregator,
    pub(super) reports: Arc<ReportExchange>,
    pub(super) usage: Arc<UsageExchange>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) delays: Arc<Delays>,
    pub(super) loopback: Loopback,
    pub(super) consistency: ConsistencyMap,
    /// The view of the request handlers.
    pub(super) view: Arc<ArcSwap<View>>,
}

impl ShardContext {
    /// Passes a peer's message to the exchange that handles it.
    pub(super) fn on_report(&self, from: NodeId, message: ReportMessage) {
        match message {
            ReportMessage::Quota(message) => self.usage.handle(QuotaInput::Message(from, message)),
            _ => self.reports.on_message(from, message),
        }
    }

    /// Reads the monotonic clock and the wall clock.
    pub(super) fn now(&self) -> Now {
        self.clock.uncorrected()
    }
}
