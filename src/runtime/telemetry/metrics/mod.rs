//! A node's metrics, exported in the OpenMetrics text format. Metric names are a stable interface.

mod clocks;
mod find;
mod large_values;
mod memory;
mod namespaces;
mod partitions;
mod peers;
mod process;
mod quorums;
pub mod report;
mod thread_family;
mod transfers;
mod watches;

pub use watches::{ActiveWatcher, WatchMetrics};

use crate::transport::TransportCounters;
use clocks::ClockMetrics;
use dunlin_api::{ClusterStatus, MemberState};
use dunlin_core::node::NodeEvent;
use dunlin_core::replication::Outcome;
use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::Namespaces;
use dunlin_store::IndexStatus;
use find::FindMetrics;
pub use large_values::LargeValueMetrics;
use memory::MemoryMetrics;
use namespaces::NamespaceMetrics;
use partitions::PartitionMetrics;
use peers::PeerMetrics;
use process::ProcessMetrics;
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use quorums::QuorumLabels;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use thread_family::{Count, Latencies, ThreadFamily};
use transfers::TransferMetrics;

/// Histogram bucket bounds in seconds, from a page cache read (0.1 ms) to a request timeout.
pub(crate) const LATENCY_BUCKETS: [f64; 14] =
    [0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];

/// Content type of [`Metrics::render`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A family with one label, which is a name and a value of type `V`.
type Labeled<M, V = &'static str> = Family<[(&'static str, V); 1], M>;

/// All metrics of a node. They can be updated from any thread.
#[derive(Debug, Default)]
pub struct Metrics {
    process: ProcessMetrics,
    requests: ThreadFamily<RequestLabels, Count>,
    latency: ThreadFamily<OperationLabel, Latencies>,
    events: ThreadFamily<EventLabel, Count>,
    connections: Gauge,
    connections_shed: Counter,
    watches: WatchMetrics,
    certificates: Labeled<Gauge>,
    hints: Labeled<Gauge, String>,
    hint_bytes: Labeled<Gauge, String>,
    members: Labeled<Gauge>,
    partitions_bootstrapping: Gauge,
    transfers: TransferMetrics,
    local_partitions: PartitionMetrics,
    memory: MemoryMetrics,
    large_values: LargeValueMetrics,
    peers: PeerMetrics,
    clocks: ClockMetrics,
    quorums: ThreadFamily<QuorumLabels, Count>,
    /// The failures that the HTTP status does not show: a batch gets 200 even if all its operations fail, and 507 stands
    /// for both a full disk and an exceeded quota.
    errors: ThreadFamily<ErrorLabels, Count>,
    batch_operations: ThreadFamily<OperationLabel, Count>,
    find: FindMetrics,
    namespaces: NamespaceMetrics,
    requests_in_flight: Family<InFlightLabels, Gauge>,
    histograms: Histograms,
    /// The samples of `histograms.flushes` for reports, because a `Histogram` cannot be read.
    flush_latency: ThreadFamily<(), Latencies>,
    flushed_records: Counter,
    layout_version: Gauge,
    cluster_version: Gauge,
    live_layouts: Gauge,
    ready: Gauge,
    disk_free_bytes: Gauge,
    compactions: Counter,
    scrub_bytes: Counter,
    scrub_rounds: Counter,
    corrupt_records: Counter,
    repaired_records: Counter,
    restart_needed: Gauge,
    cache_hits: Counter,
    cache_misses: Counter,
    cache_bytes: Gauge,
}

/// The metrics that need their bucket bounds when they are created.
#[derive(Debug)]
struct Histograms {
    lag: Labeled<Histogram>,
    flushes: Histogram,
}

/// The result of a record cache lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// The record was cached.
    Hit,
    /// The record must be read from the log.
    Miss,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct RequestLabels {
    operation: &'static str,
    status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct OperationLabel {
    operation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct ErrorLabels {
    operation: &'static str,
    code: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EventLabel(NodeEvent);

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InFlightLabels {
    shard: u64,
    state: &'static str,
}

impl Metrics {
    /// Creates all metrics.
    pub fn new() -> Metrics {
        Metrics::default()
    }

    fn register(&self, registry: &mut Registry) {
        registry.register("http_requests", "HTTP requests served", self.requests.clone());
        registry.register(
            "http_request_duration_seconds",
            "Time from receiving the request headers to the response",
            self.latency.clone(),
        );
        registry.register("http_connections", "Open client connections", self.connections.clone());
        let shed = "Client connections closed or refused at a limit";
        registry.register("http_connections_shed", shed, self.connections_shed.clone());
        self.watches.register(registry);
        let expiry = "Certificate expiry time in Unix seconds";
        registry.register("certificate_expiration_timestamp_seconds", expiry, self.certificates.clone());
        registry.register(
            "events",
            "Replication and storage events, such as read repairs and stored hints",
            self.events.clone(),
        );
        registry.register("hints", "Hints stored for unreachable nodes", self.hints.clone());
        registry.register("hint_bytes", "Size of the stored hints in the log", self.hint_bytes.clone());
        registry.register("members", "Cluster members by state, as seen by this node", self.members.clone());
        registry.register(
            "partitions_bootstrapping",
            "Partitions that this node is still copying from other replicas",
            self.partitions_bootstrapping.clone(),
        );
        self.transfers.register(registry);
        self.local_partitions.register(registry);
        self.memory.register(registry);
        self.large_values.register(registry);
        self.peers.register(registry);
        self.clocks.register(registry);
        registry.register("quorums", "Quorum reads and writes, by outcome", self.quorums.clone());
        let errors = "Requests and operations of batches with a 5xx status, by error code";
        registry.register("server_errors", errors, self.errors.clone());
        registry.register("batch_operations", "Completed operations of batches", self.batch_operations.clone());
        self.find.register(registry);
        self.namespaces.register(registry);
        let lag = "Delay between the deadline of a timer and its thread waking up";
        registry.register("scheduler_lag_seconds", lag, self.histograms.lag.clone());
        let in_flight = "Client requests in flight or queued, per shard";
        registry.register("requests_in_flight", in_flight, self.requests_in_flight.clone());
        let flush = "Time to make a batch of records durable";
        registry.register("flush_duration_seconds", flush, self.histograms.flushes.clone());
        registry.register("flushed_records", "Records made durable", self.flushed_records.clone());
        registry.register("layout_version", "Version of the current layout", self.layout_version.clone());
        registry.register("cluster_version", "Version of the message and file formats", self.cluster_version.clone());
        registry.register(
            "live_layouts",
            "Layout versions that receive writes; above 1 during a layout change",
            self.live_layouts.clone(),
        );
        registry.register(
            "disk_free_bytes",
            "Free space on the file system of the data directory",
            self.disk_free_bytes.clone(),
        );
        registry.register("compactions", "Completed compactions", self.compactions.clone());
        registry.register("scrub_bytes", "Bytes of the log verified by the scrubber", self.scrub_bytes.clone());
        registry.register("scrub_rounds", "Completed scrub passes over all sealed segments", self.scrub_rounds.clone());
        registry.register("corrupt_records", "Corrupt records found since startup", self.corrupt_records.clone());
        let repaired = "Corrupt records that were discarded so that they are restored from other replicas";
        registry.register("repaired_records", repaired, self.repaired_records.clone());
        let restart = "1 if corruption was found that only a restart can repair";
        registry.register("corruption_needs_restart", restart, self.restart_needed.clone());
        registry.register("cache_hits", "Reads served from the record cache", self.cache_hits.clone());
        registry.register("cache_misses", "Reads that missed the record cache", self.cache_misses.clone());
        registry.register("cache_bytes", "Current size of the record cache", self.cache_bytes.clone());
        registry.register("ready", "1 if the node is ready to serve clients", self.ready.clone());
    }

    /// Counts the quorum outcome of a read or write.
    pub fn count_quorum(&self, operation: &'static str, outcome: &Outcome) {
        if let Some(outcome) = quorums::name_of(outcome) {
            self.quorums.count(QuorumLabels { operation, outcome });
        }
    }

    /// Counts a request that finds keys by value.
    pub fn count_query(&self, plan: &'static str) {
        self.find.count_query(plan);
    }

    /// Records the quotas of the namespaces and their usage in bytes.
    pub fn observe_namespaces(&self, namespaces: &Namespaces, usage: &BTreeMap<KeyPrefix, u64>) {
        self.namespaces.observe(namespaces, usage);
    }

    /// Records an update of the value indexes.
    pub fn observe_indexes(&self, status: &IndexStatus) {
        self.find.observe(status);
    }

    /// Records how late a timer fired on `thread`.
    pub fn observe_lag(&self, thread: &'static str, late: Duration) {
        self.histograms.lag.get_or_create(&[("thread", thread)]).observe(late.as_secs_f64());
    }

    /// Sets a shard's numbers of requests in flight and queued.
    pub fn observe_in_flight(&self, shard: usize, (in_flight, waiting): (usize, usize)) {
        for (state, count) in [("in_flight", in_flight), ("waiting", waiting)] {
            self.requests_in_flight.get_or_create(&InFlightLabels { shard: shard as u64, state }).set(count as i64);
        }
    }

    /// Records one group commit.
    pub fn flushed(&self, records: usize, took: Duration) {
        self.histograms.flushes.observe(took.as_secs_f64());
        self.flush_latency.observe((), took);
        self.flushed_records.inc_by(records as u64);
    }

    /// Updates the peer metrics from the transport's counters.
    pub fn observe_peers(&self, counters: &TransportCounters) {
        self.peers.observe(counters);
    }

    /// Returns the metrics of large values.
    pub fn large_values(&self) -> &LargeValueMetrics {
        &self.large_values
    }

    /// Returns the last measurement of the free space.
    pub fn disk_free_bytes(&self) -> u64 {
        self.disk_free_bytes.get().unsigned_abs()
    }

    /// Counts a completed compaction.
    pub fn compacted(&self) {
        self.compactions.inc();
    }

    /// Counts bytes verified by the scrubber.
    pub fn scrubbed(&self, bytes: u64) {
        self.scrub_bytes.inc_by(bytes);
    }

    /// Counts a completed scrub pass.
    pub fn scrubbed_round(&self) {
        self.scrub_rounds.inc();
    }

    /// Counts corrupt records that were found.
    pub fn count_corrupt(&self, records: u64) {
        self.corrupt_records.inc_by(records);
    }

    /// Measures the resident memory for reports. It uses another thread, because some platforms must run `ps`.
    pub(crate) async fn observe_resident_memory(self: Arc<Self>) {
        // The task fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || self.process.observe_memory()).await;
    }

    pub(crate) fn corrupt_records(&self) -> u64 {
        self.corrupt_records.get()
    }

    /// Counts corrupt records that were repaired.
    pub fn count_repaired(&self, records: u64) {
        self.repaired_records.inc_by(records);
    }

    /// Flags corruption that only recovery at startup can repair.
    pub fn restart_needed(&self) {
        self.restart_needed.set(1);
    }

    /// Counts a record cache hit or miss.
    pub fn count_cache_lookup(&self, lookup: Lookup) {
        match lookup {
            Lookup::Hit => self.cache_hits.inc(),
            Lookup::Miss => self.cache_misses.inc(),
        };
    }

    /// Records that one shard's record cache changed from `before` to `now` bytes.
    pub fn observe_cache_resize(&self, before: u64, now: u64) {
        self.cache_bytes.inc_by(gauge(now) - gauge(before));
    }

    /// Sets the free disk space.
    pub fn disk_free(&self, bytes: u64) {
        self.disk_free_bytes.set(gauge(bytes));
    }

    /// Counts an HTTP request and records its latency.
    pub fn record(&self, operation: &'static str, status: u16, took: Duration) {
        self.requests.count(RequestLabels { operation, status });
        self.latency.observe(OperationLabel { operation }, took);
    }

    /// Counts a request or an operation of a batch that has failed with a 5xx status and the error `code`.
    pub fn count_server_error(&self, operation: &'static str, code: &str) {
        self.errors.count(ErrorLabels { operation, code: code.to_owned() });
    }

    /// Counts an operation of a batch, whether or not it has succeeded.
    pub fn count_batch_operation(&self, operation: &'static str) {
        self.batch_operations.count(OperationLabel { operation });
    }

    /// Counts an event from the core. The label is the event's name in snake case.
    pub fn count_event(&self, event: NodeEvent) {
        self.events.count(EventLabel(event));
    }

    /// Returns the metrics of watches and long polls.
    pub fn watches(&self) -> &WatchMetrics {
        &self.watches
    }

    /// Counts a new client connection as open.
    pub fn connection_opened(&self) {
        self.connections.inc();
    }

    /// Counts a client connection that was closed or refused at a limit.
    pub fn connection_shed(&self) {
        self.connections_shed.inc();
    }

    /// Counts a client connection as closed.
    pub fn connection_closed(&self) {
        self.connections.dec();
    }

    /// Sets the expiry time of a certificate in Unix seconds. Does nothing for `None`.
    pub fn certificate(&self, certificate: &'static str, expires_at: Option<i64>) {
        if let Some(expires_at) = expires_at {
            self.certificates.get_or_create(&[("certificate", certificate)]).set(expires_at);
        }
    }

    /// Returns all metrics as text, after updating the gauges from `status`.
    pub fn render(&self, status: &ClusterStatus) -> String {
        self.observe(status);
        let mut registry = Registry::with_prefix("dunlin");
        self.register(&mut registry);
        let mut text = String::new();
        // Writing to a String cannot fail. If an encoder does fail, return nothing rather than truncated output.
        let process = encode_registry(&mut text, &self.process.registry());
        if process.and_then(|()| encode(&mut text, &registry)).is_err() {
            text.clear();
        }
        text
    }

    fn observe(&self, status: &ClusterStatus) {
        self.process.observe();
        self.peers.observe_status(status);
        replace(&self.hints, "target", status.hints.iter().map(|hint| (status.name_of(hint.target), hint.count)));
        replace(&self.hint_bytes, "target", status.hints.iter().map(|hint| (status.name_of(hint.target), hint.bytes)));
        for state in MemberState::ALL {
            let count = status.members.iter().filter(|member| member.state == state).count();
            self.members.get_or_create(&[("state", state.name())]).set(gauge(count as u64));
        }
        self.partitions_bootstrapping.set(gauge(status.partitions_bootstrapping.len() as u64));
        self.transfers.observe(status);
        self.local_partitions.observe(status);
        self.clocks.observe(status);
        self.memory.observe(status.memory.unwrap_or_default());
        self.layout_version.set(gauge(status.layout_version));
        self.cluster_version.set(status.cluster_version.into());
        self.live_layouts.set(gauge(status.live_layouts as u64));
        self.ready.set(i64::from(status.ready));
    }
}

impl Default for Histograms {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(LATENCY_BUCKETS);
        Self { lag: Family::new_with_constructor(histogram), flushes: histogram() }
    }
}

impl EncodeLabelSet for EventLabel {
    fn encode(&self, encoder: &mut LabelSetEncoder) -> std::fmt::Result {
        [("event", snake_case(&format!("{:?}", self.0)))].encode(encoder)
    }
}

/// Sets a counter to a total that is maintained elsewhere.
fn total(counter: &Counter, count: u64) {
    counter.inner().store(count, Ordering::Relaxed);
}

/// Replaces all gauges of `family` with one for each value of `label`.
fn replace<V: Clone + Hash + Eq>(family: &Labeled<Gauge, V>, label: &'static str, all: impl Iterator<Item = (V, u64)>) {
    family.clear();
    for (value, amount) in all {
        family.get_or_create(&[(label, value)]).set(gauge(amount));
    }
}

fn gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn snake_case(name: &str) -> String {
    let mut snake = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_api::{HintStatus, PartitionStatus};
    use dunlin_core::replication::Failure;
    use dunlin_model::base::NodeId;
    use std::sync::Arc;

    #[test]
    fn metric_names_and_labels_are_stable() {
        let metrics = Metrics::new();
        metrics.record("put", 204, Duration::from_millis(2));
        metrics.count_event(NodeEvent::HintStored);
        metrics.count_event(NodeEvent::HintStored);
        metrics.connection_opened();
        metrics.certificate("peer", Some(4_000_000_000));
        for lookup in [Lookup::Hit, Lookup::Hit, Lookup::Miss] {
            metrics.count_cache_lookup(lookup);
        }
        metrics.observe_cache_resize(0, 70);
        metrics.count_quorum("write", &Outcome::Failed(Failure::NotReady));
        metrics.count_quorum("write", &Outcome::PreconditionFailed { live_hash: 1 });
        metrics.observe_lag("shard", Duration::from_millis(2));
        metrics.flushed(7, Duration::from_millis(2));
        metrics.observe_peers(&TransportCounters { dropped_full: 5, ..TransportCounters::default() });
        let partition =
            PartitionStatus { keys: 3, bytes: 30, residual_contexts: 1, gaps: 2, ..PartitionStatus::default() };
        let local_partitions = Arc::new(vec![partition.clone(), partition]);
        metrics.observe_cache_resize(0, 10);
        metrics.observe_cache_resize(10, 7);
        let hints = vec![HintStatus::new(NodeId(7), 3, 99)];
        let text = metrics.render(&ClusterStatus {
            hints,
            local_partitions,
            ready: true,
            layout_version: 4,
            live_layouts: 2,
            layout_nodes: 3,
            ..ClusterStatus::default()
        });
        for line in [
            "dunlin_http_requests_total{operation=\"put\",status=\"204\"} 1",
            "dunlin_http_request_duration_seconds_bucket{le=\"0.0025\",operation=\"put\"} 1",
            "dunlin_events_total{event=\"hint_stored\"} 2",
            "dunlin_http_connections 1",
            "dunlin_certificate_expiration_timestamp_seconds{certificate=\"peer\"} 4000000000",
            "dunlin_hints{target=\"0000000000000007\"} 3",
            "dunlin_hint_bytes{target=\"0000000000000007\"} 99",
            "dunlin_members{state=\"alive\"} 0",
            "dunlin_layout_version 4",
            "dunlin_live_layouts 2",
            "dunlin_layout_nodes 3",
            "dunlin_cache_hits_total 2",
            "dunlin_cache_misses_total 1",
            "dunlin_cache_bytes 77",
            "dunlin_quorums_total{operation=\"write\",outcome=\"not_ready\"} 1",
            "dunlin_quorums_total{operation=\"write\",outcome=\"reached\"} 1",
            "dunlin_scheduler_lag_seconds_count{thread=\"shard\"} 1",
            "dunlin_flush_duration_seconds_count 1",
            "dunlin_flushed_records_total 7",
            "dunlin_peer_messages_total{outcome=\"dropped_full\"} 5",
            "dunlin_keys 6",
            "dunlin_record_bytes 60",
            "dunlin_residual_contexts 2",
            "dunlin_clock_gaps 4",
            "dunlin_ready 1",
            "# EOF",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn hint_gauge_is_removed_when_a_target_has_no_hints() {
        let metrics = Metrics::new();
        let hints = vec![HintStatus::new(NodeId(7), 3, 99)];
        metrics.render(&ClusterStatus { hints, ..ClusterStatus::default() });
        assert!(!metrics.render(&ClusterStatus::default()).contains("target="));
    }
}
