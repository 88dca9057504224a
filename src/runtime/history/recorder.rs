//! The task that records the history and exchanges it with the peers.

use super::events::{EventLog, event, own_changes};
use super::outliers::{self, PartitionSummary};
use super::partition_meter::PartitionMeter;
use super::samples::{self, INTERVAL_MS, Samples};
use crate::cluster::clock::ClusterClock;
use crate::cluster::reports::ReportExchange;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::fairness::lock;
use crate::handle::CoreHandle;
use crate::shard::builder::Drivers;
use crate::telemetry::callers::CallerWindow;
use crate::telemetry::metrics::{LATENCY_BUCKETS, Metrics};
use crate::transport::Transport;
use dunlin_api::{
    BusyCaller, ClusterEvent, ClusterEvents, ClusterStatus, History, HistorySample, NodeReport, PartitionOutliers,
    Timestamp,
};
use dunlin_core::control::LiveLayouts;
use dunlin_core::replication::{Message, ReportMessage};
use dunlin_model::base::{NodeId, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The number of its own latest events that a node sends over each new connection.
const MAX_OWN_EVENTS: usize = 16;

/// The least time between two samples. Rates over a shorter time would be noisy.
const MIN_INTERVAL_MS: u64 = 1_000;

/// A node's summary of its partitions counts for this long, unless the next one replaces it.
const MAX_SUMMARY_AGE: Duration = Duration::from_millis(2 * INTERVAL_MS);

/// This node's copy of the history. Reading it involves no other node.
#[derive(Debug)]
pub struct ClusterHistory {
    clock: ClusterClock,
    samples: Mutex<Samples>,
    events: Mutex<EventLog>,
    /// The last summary of each node, and when it arrived.
    partitions: Mutex<BTreeMap<NodeId, (Instant, PartitionSummary)>>,
    callers: Mutex<CallerWindow>,
}

/// The JSON in [`ReportMessage::History`]. Receivers ignore unknown variants and fields. New fields need a default.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum HistoryMessage {
    /// The sender's own sample and events, and the time from which its history is complete.
    Update {
        start: WallTime,
        sample: Option<HistorySample>,
        events: Vec<ClusterEvent>,
        partitions: Option<PartitionSummary>,
    },
    /// The busiest callers of the sender since its previous sample.
    Callers(Vec<BusyCaller>),
    /// Requests the samples of the next node. One message per node keeps the frames small.
    BackfillRequest {
        after: Option<NodeId>,
    },
    BackfillSamples {
        node: NodeId,
        samples: Vec<HistorySample>,
    },
    /// The response if no node follows.
    BackfillEnd {
        start: WallTime,
        events: ClusterEvents,
    },
}

struct Recorder {
    history: Arc<ClusterHistory>,
    transport: Arc<Transport>,
    reports: Arc<ReportExchange>,
    metrics: Arc<Metrics>,
    partition_meter: PartitionMeter,
    core: CoreHandle,
    /// The time from which the history is complete. A backfill moves it back.
    start: WallTime,
    /// The source of the backfill in progress, and the time at which its response is overdue.
    backfill: Option<(NodeId, Instant)>,
    own_events: Vec<ClusterEvent>,
    // The other fields hold the previous observations.
    report: NodeReport,
    status: Arc<ClusterStatus>,
    layouts: Arc<LiveLayouts>,
    links: BTreeMap<NodeId, u64>,
    corrupt_records: u64,
}

impl ClusterHistory {
    /// Starts a task that records the history until the drivers stop.
    pub fn start(
        drivers: &Drivers,
        cluster: watch::Receiver<Arc<ClusterSnapshot>>,
        clock: ClusterClock,
        metrics: Arc<Metrics>,
    ) -> Arc<ClusterHistory> {
        let history = Arc::new(ClusterHistory {
            clock,
            samples: Mutex::default(),
            events: Mutex::default(),
            partitions: Mutex::default(),
            callers: Mutex::default(),
        });
        let recorder = Recorder {
            history: Arc::clone(&history),
            transport: Arc::clone(&drivers.transport),
            reports: Arc::clone(&drivers.reports),
            metrics,
            partition_meter: PartitionMeter::new(drivers.core.clone(), Arc::clone(&drivers.usage)),
            core: drivers.core.clone(),
            start: history.clock.now(),
            backfill: None,
            own_events: Vec::new(),
            report: drivers.reports.own_report(),
            status: Arc::default(),
            layouts: Arc::clone(&cluster.borrow().view.layouts),
            links: BTreeMap::new(),
            corrupt_records: 0,
        };
        tokio::spawn(recorder.run(drivers.status.clone(), cluster));
        history
    }

    /// Returns the last hour of one node, or the sums over all nodes.
    pub fn samples(&self, node: Option<NodeId>) -> History {
        let all = lock(&self.samples);
        let now = self.clock.now();
        let samples = node.map_or_else(|| all.total(now), |node| all.of(node));
        History { now: Timestamp(now), interval_ms: INTERVAL_MS, latency_bounds: LATENCY_BUCKETS.to_vec(), samples }
    }

    /// Returns the outliers of a cluster with this number of `partitions`, with their partition keys.
    pub fn outliers(&self, partitions: u32) -> PartitionOutliers {
        let summaries = lock(&self.partitions);
        outliers::merge(&Vec::from_iter(summaries.values().map(|(_, summary)| summary)), partitions)
    }

    /// Returns the busiest callers of the cluster, without their notes.
    pub fn busiest_callers(&self) -> Vec<BusyCaller> {
        lock(&self.callers).busiest()
    }

    /// Returns the recent events.
    pub fn events(&self) -> ClusterEvents {
        lock(&self.events).list()
    }
}

impl Recorder {
    async fn run(
        mut self,
        mut status: watch::Receiver<Arc<ClusterStatus>>,
        mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    ) {
        let mut messages = self.reports.history_messages();
        let mut links = self.transport.connected();
        Arc::clone(&self.metrics).observe_resident_memory().await;
        // The local clock may be wrong until it has been compared with those of the peers.
        let _ = cluster.wait_for(|cluster| !cluster.members.is_empty() && !cluster.view.time.is_measuring).await;
        let Ok(node) = status.wait_for(|status| !status.members.is_empty()).await.map(|status| status.node.clone())
        else {
            return;
        };
        self.start = self.now();
        self.status = Arc::new(ClusterStatus { node, ..ClusterStatus::default() });
        self.announce("started", concat!("started with version ", env!("CARGO_PKG_VERSION")));
        links.mark_changed();
        status.mark_changed();
        let mut sample_at = self.next_sample();
        loop {
            tokio::select! {
                biased;
                changed = status.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let status = Arc::clone(&status.borrow());
                    let layouts = Arc::clone(&cluster.borrow().view.layouts);
                    self.on_status(status, layouts);
                }
                Ok(()) = links.changed() => {
                    let links = links.borrow().clone();
                    self.on_links(links);
                }
                () = sleep_until(sample_at) => {
                    Arc::clone(&self.metrics).observe_resident_memory().await;
                    self.take_sample().await;
                    sample_at = self.next_sample();
                }
                Ok((from, json)) = messages.recv() => match serde_json::from_str(&json) {
                    Ok(message) => self.on_message(from, message),
                    Err(error) => tracing::debug!(peer = %from, %error, "ignoring an unknown history message"),
                },
            }
        }
    }

    fn now(&self) -> WallTime {
        self.history.clock.now()
    }

    fn next_sample(&self) -> Instant {
        let into_interval = self.now().0.saturating_add(MIN_INTERVAL_MS) % INTERVAL_MS;
        Instant::now() + Duration::from_millis(MIN_INTERVAL_MS + INTERVAL_MS - into_interval)
    }

    async fn take_sample(&mut self) {
        let before = std::mem::replace(&mut self.report, self.reports.own_report());
        let now = self.now();
        let sample = samples::between(&before, &self.report, now);
        lock(&self.history.samples).remove_expired(now);
        lock(&self.history.partitions).retain(|_, (arrived, _)| arrived.elapsed() < MAX_SUMMARY_AGE);
        let partitions = self.partition_meter.summarize().await;
        self.publish(Some(sample), Vec::new(), Some(partitions));
        let callers = self.core.callers().take();
        lock(&self.history.callers).insert(&callers, Instant::now().into_std());
        if !callers.is_empty() {
            self.send(&Vec::from_iter(self.links.keys().copied()), &HistoryMessage::Callers(callers));
        }
        let corrupt = self.metrics.corrupt_records();
        if corrupt > std::mem::replace(&mut self.corrupt_records, corrupt) {
            self.announce("corruption", &format!("found corrupt records ({corrupt} since it started)"));
        }
    }

    fn on_status(&mut self, status: Arc<ClusterStatus>, layouts: Arc<LiveLayouts>) {
        lock(&self.history.events).observe_members(&self.status, &status, self.now());
        lock(&self.history.events).observe_layouts(&self.layouts, &layouts, self.now());
        for (kind, text) in own_changes(&self.status, &status) {
            self.announce(kind, &text);
        }
        self.status = status;
        self.layouts = layouts;
    }

    fn on_links(&mut self, links: BTreeMap<NodeId, u64>) {
        let new: Vec<_> = links.keys().copied().filter(|node| self.links.get(node) != links.get(node)).collect();
        self.send(
            &new,
            &HistoryMessage::Update {
                start: self.start,
                sample: None,
                events: self.own_events.clone(),
                partitions: None,
            },
        );
        self.links = links;
    }

    fn on_message(&mut self, from: NodeId, message: HistoryMessage) {
        let source = self.backfill.filter(|(_, overdue)| Instant::now() < *overdue).map(|(source, _)| source);
        match message {
            HistoryMessage::Update { start, sample, events, partitions } => {
                if let Some(summary) = partitions {
                    lock(&self.history.partitions).insert(from, (Instant::now(), summary));
                }
                self.store(from, sample);
                for event in events {
                    lock(&self.history.events).insert(event);
                }
                if start < self.start && source.is_none() {
                    self.request_backfill(from, None);
                }
            }
            HistoryMessage::Callers(callers) => lock(&self.history.callers).insert(&callers, Instant::now().into_std()),
            HistoryMessage::BackfillRequest { after } => {
                let samples = lock(&self.history.samples);
                let response = match samples.next_node(after) {
                    Some(node) => HistoryMessage::BackfillSamples { node, samples: samples.of(node) },
                    None => HistoryMessage::BackfillEnd { start: self.start, events: self.history.events() },
                };
                self.send(&[from], &response);
            }
            _ if source != Some(from) => {}
            HistoryMessage::BackfillSamples { node, samples } => {
                self.store(node, samples);
                self.request_backfill(from, Some(node));
            }
            HistoryMessage::BackfillEnd { start, events } => {
                lock(&self.history.events).backfill(events, self.start);
                self.start = self.start.min(start);
                self.backfill = None;
            }
        }
    }

    fn store(&self, node: NodeId, samples: impl IntoIterator<Item = HistorySample>) {
        let mut all = lock(&self.history.samples);
        let now = self.now();
        for sample in samples {
            all.insert(node, sample, now);
        }
    }

    fn request_backfill(&mut self, source: NodeId, after: Option<NodeId>) {
        self.backfill = Some((source, Instant::now() + Duration::from_millis(INTERVAL_MS)));
        self.send(&[source], &HistoryMessage::BackfillRequest { after });
    }

    /// Publishes an event of this node. `text` follows the node's name.
    fn announce(&mut self, kind: &str, text: &str) {
        let event = event(self.now(), kind, Some(self.status.node.id), format!("{} {text}", self.status.node.name));
        self.own_events.push(event.clone());
        self.own_events.drain(..self.own_events.len().saturating_sub(MAX_OWN_EVENTS));
        self.publish(None, vec![event], None);
    }

    /// Adds to the history of this node and of all connected peers.
    fn publish(
        &mut self,
        sample: Option<HistorySample>,
        events: Vec<ClusterEvent>,
        partitions: Option<PartitionSummary>,
    ) {
        let update = HistoryMessage::Update { start: self.start, sample, events, partitions };
        self.send(&self.links.keys().copied().collect::<Vec<_>>(), &update);
        self.on_message(self.status.node.id, update);
    }

    fn send(&self, to: &[NodeId], message: &HistoryMessage) {
        // Serializing cannot fail, because all keys of maps are strings.
        let json = serde_json::to_string(message).unwrap_or_default();
        self.transport.send(to, &Message::Report(ReportMessage::History { json }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_of_another_version_is_understood() {
        let json = r#"{"update": {"start": 1, "added": 1,
            "sample": {"time": "2030-01-01T00:00:00Z", "rates": {"reads": 2, "added": 1}, "resources": {}},
            "events": [{"time": "2030-01-01T00:00:00Z", "kind": "added", "message": "text"}]}}"#;
        let HistoryMessage::Update { sample, events, .. } = serde_json::from_str(json).unwrap() else { panic!() };
        assert_eq!(
            (sample.unwrap().rates, events.len()),
            (dunlin_api::Activity { reads: 2.0, ..Default::default() }, 1)
        );
    }
}
