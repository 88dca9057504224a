//! Collects the status reports of all nodes on demand. Nothing is sent while no client asks.

use super::admissions::Admissions;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::report::{node_report, node_reports};
use crate::transport::Transport;
use dunlin_api::{ClusterStatus, MemberState, NodeReport, NodeReports};
use dunlin_core::replication::{Message, ReportMessage};
use dunlin_model::base::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, broadcast, watch};
use tokio::time::Instant;

/// How long a round waits for the members that are up.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the result of a round is reused. This bounds the traffic between nodes, however many clients ask.
const MAX_RESULT_AGE: Duration = Duration::from_millis(250);

/// The time between two rounds that wait for writes.
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum number of messages that wait for the recorder of the history. The oldest are dropped.
const MAX_HISTORY_MESSAGES: usize = 512;

/// Requests reports from the other members, and responds to their requests.
pub struct ReportExchange {
    transport: Arc<Transport>,
    history_messages: broadcast::Sender<(NodeId, String)>,
    status: watch::Receiver<Arc<ClusterStatus>>,
    metrics: Arc<Metrics>,
    admissions: Arc<Admissions>,
    started: Instant,
    reserve_bytes: u64,
    round: watch::Sender<Round>,
    /// The end and the result of the last round. The lock is held during a round, so only one runs at a time.
    last: Mutex<Option<(Instant, Arc<NodeReports>)>>,
}

/// The responses to the latest request.
#[derive(Default)]
struct Round {
    request: u64,
    reports: BTreeMap<NodeId, NodeReport>,
}

impl ReportExchange {
    pub(crate) fn new(
        transport: &Arc<Transport>,
        status: watch::Receiver<Arc<ClusterStatus>>,
        metrics: &Arc<Metrics>,
        reserve_bytes: u64,
    ) -> ReportExchange {
        let transport = Arc::clone(transport);
        let metrics = Arc::clone(metrics);
        let round = watch::Sender::new(Round::default());
        let history_messages = broadcast::Sender::new(MAX_HISTORY_MESSAGES);
        ReportExchange {
            transport,
            history_messages,
            status,
            metrics,
            admissions: Arc::default(),
            started: Instant::now(),
            reserve_bytes,
            round,
            last: Mutex::default(),
        }
    }

    /// Returns the reports of this node and of the members that respond within [`ROUND_TIMEOUT`].
    pub async fn collect(&self) -> Arc<NodeReports> {
        let mut last = self.last.lock().await;
        if let Some((_, reports)) = last.as_ref().filter(|(ended, _)| ended.elapsed() < MAX_RESULT_AGE) {
            return Arc::clone(reports);
        }
        let peers = self.peers();
        let request = rand::random();
        self.round.send_replace(Round { request, reports: BTreeMap::new() });
        self.transport.send(&peers, &Message::Report(ReportMessage::Request { request }));
        let mut round = self.round.subscribe();
        let is_complete = |round: &Round| peers.iter().all(|peer| round.reports.contains_key(peer));
        // A member that does not respond in time is left out.
        let _ = tokio::time::timeout(ROUND_TIMEOUT, round.wait_for(is_complete)).await;
        let received = self.round.send_replace(Round::default()).reports.into_values();
        let reports = Arc::new(node_reports(std::iter::once(self.own_report()).chain(received).collect()));
        *last = Some((Instant::now(), Arc::clone(&reports)));
        reports
    }

    /// Like [`Self::collect`], but reuses no report from before this call.
    pub async fn collect_fresh(&self) -> Arc<NodeReports> {
        *self.last.lock().await = None;
        self.collect().await
    }

    /// Returns the record of the writes that this node reports.
    pub(crate) fn admissions(&self) -> Arc<Admissions> {
        Arc::clone(&self.admissions)
    }

    /// Waits until this node and all members that are up have finished the writes that they had admitted before this call.
    pub async fn await_earlier_writes(&self) {
        // An admitted write may submit a request and lose its client. That request has its own, later admission.
        self.await_earlier_admissions().await;
        self.await_earlier_admissions().await;
    }

    async fn await_earlier_admissions(&self) {
        let started = Instant::now();
        let mut finished = BTreeSet::new();
        loop {
            let waited = started.elapsed();
            for report in &self.collect_fresh().await.nodes {
                if report.oldest_write_ms.is_none_or(|age| Duration::from_millis(age) < waited) {
                    finished.insert(report.id.clone());
                }
            }
            let me = self.status.borrow().node.id;
            if self.peers().into_iter().chain([me]).all(|node| finished.contains(&node.to_string())) {
                return;
            }
            tokio::time::sleep(WRITE_POLL_INTERVAL).await;
        }
    }

    /// Handles a message from a peer, and ignores those about usage.
    pub(crate) fn on_message(&self, from: NodeId, message: ReportMessage) {
        match message {
            ReportMessage::Quota(_) => {}
            // An error means that the recorder is not running.
            ReportMessage::History { json } => _ = self.history_messages.send((from, json)),
            ReportMessage::Request { request } => {
                // Serializing cannot fail, because all keys of maps are strings.
                let json = serde_json::to_string(&self.own_report()).unwrap_or_default();
                self.transport.send(&[from], &Message::Report(ReportMessage::Response { request, json }));
            }
            ReportMessage::Response { request, json } => match serde_json::from_str(&json) {
                Ok(report) => self.round.send_modify(|round| {
                    if round.request == request {
                        round.reports.insert(from, report);
                    }
                }),
                Err(error) => tracing::debug!(peer = %from, %error, "ignoring an invalid status report"),
            },
        }
    }

    fn peers(&self) -> Vec<NodeId> {
        let status = self.status.borrow();
        let up =
            status.members.iter().filter(|member| matches!(member.state, MemberState::Alive | MemberState::Suspect));
        up.map(|member| member.id).filter(|id| *id != status.node.id).collect()
    }

    /// Returns the messages that peers send for the history.
    pub(crate) fn history_messages(&self) -> broadcast::Receiver<(NodeId, String)> {
        self.history_messages.subscribe()
    }

    pub(crate) fn own_report(&self) -> NodeReport {
        let status = Arc::clone(&self.status.borrow());
        node_report(
            &status,
            &self.metrics,
            self.started.elapsed(),
            self.reserve_bytes,
            &self.transport.round_trips_us(),
            self.admissions.measure_oldest(),
        )
    }
}

impl fmt::Debug for ReportExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReportExchange").finish_non_exhaustive()
    }
}
