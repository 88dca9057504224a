//! Collects the usage of a prefix from all nodes on demand.

use super::scanner::Scanner;
use crate::fairness::lock;
use crate::transport::Transport;
use dunlin_api::{ClusterStatus, MemberState, PartitionRow};
use dunlin_core::replication::{Message, ReportMessage};
use dunlin_core::usage::{OpenUpload, PartitionBytes, UsageScan};
use dunlin_model::base::{KeyPrefix, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

/// How long a round waits for all nodes, before it accepts a majority of each partition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A request is repeated every second, and a round ends after five minutes.
const POLLS_PER_REQUEST: usize = 10;
const MAX_POLLS: usize = 3000;

type Responses = BTreeMap<NodeId, PartitionBytes>;

/// Requests measurements from all members, and responds to their requests.
pub struct UsageExchange {
    scanner: Scanner,
    transport: Arc<Transport>,
    status: watch::Receiver<Arc<ClusterStatus>>,
    /// The rounds in progress, by request id.
    rounds: Mutex<BTreeMap<u64, watch::Sender<Responses>>>,
}

impl UsageExchange {
    pub(crate) fn new(
        scanner: Scanner,
        transport: &Arc<Transport>,
        status: watch::Receiver<Arc<ClusterStatus>>,
    ) -> Arc<Self> {
        Arc::new(UsageExchange { scanner, transport: Arc::clone(transport), status, rounds: Mutex::default() })
    }

    /// Returns this node and the members that are up.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        let status = self.status.borrow();
        let up =
            status.members.iter().filter(|member| matches!(member.state, MemberState::Alive | MemberState::Suspect));
        up.map(|member| member.id).chain([status.node.id]).collect()
    }

    /// Returns the uploads that are open in this node's store, or none if it cannot be read now.
    pub(crate) async fn local_uploads(&self) -> Vec<OpenUpload> {
        self.scan_locally(UsageScan::of_uploads()).await.map(|scan| scan.uploads).unwrap_or_default()
    }

    /// Starts a scan of this node's store. The channel closes without a result if the scan fails.
    pub(crate) fn scan_locally(&self, scan: UsageScan) -> oneshot::Receiver<UsageScan> {
        let (sender, finished) = oneshot::channel();
        self.scanner.submit(rand::random(), scan, |scan| drop(sender.send(scan)));
        finished
    }

    /// Returns the size of the largest replica of each partition under `prefix`. A partition of which no primary
    /// responds keeps its size from `previous`. Not cancel-safe.
    pub(super) async fn measure(self: &Arc<Self>, prefix: &KeyPrefix, previous: PartitionBytes) -> PartitionBytes {
        let request = rand::random();
        let (sender, mut responses) = watch::channel(Responses::new());
        lock(&self.rounds).insert(request, sender);
        let status = Arc::clone(&self.status.borrow());
        for poll in 0..MAX_POLLS {
            let nodes = self.nodes();
            if poll % POLLS_PER_REQUEST == 0 {
                for node in nodes.iter().filter(|node| !responses.borrow().contains_key(node)) {
                    self.send(*node, ReportMessage::UsageRequest { request, prefix: prefix.clone() });
                }
            }
            let has_all = |responses: &Responses| nodes.iter().all(|node| responses.contains_key(node));
            let _ = timeout(POLL_INTERVAL, responses.wait_for(has_all)).await;
            if status.rows.iter().all(|row| has_majority(row, &nodes, &responses.borrow())) {
                break;
            }
        }
        lock(&self.rounds).remove(&request);
        let responses = responses.borrow();
        let mut largest = previous;
        let is_missing = |row: &PartitionRow| !row.primaries.iter().any(|node| responses.contains_key(node));
        largest.retain(|partition, _| status.rows.get(partition.0 as usize).is_some_and(is_missing));
        for (partition, bytes) in responses.values().flatten() {
            largest.entry(*partition).and_modify(|other| *other = *bytes.max(other)).or_insert(*bytes);
        }
        largest
    }

    /// Handles a message about usage, and ignores other reports.
    pub(crate) fn on_message(self: &Arc<Self>, from: NodeId, message: ReportMessage) {
        match message {
            ReportMessage::UsageRequest { request, prefix } => {
                let exchange = Arc::clone(self);
                self.scanner.submit(request, UsageScan::of_prefix(prefix), move |scan| {
                    exchange.send(from, ReportMessage::UsageResponse { request, bytes: scan.bytes });
                });
            }
            ReportMessage::UsageResponse { request, bytes } => {
                if let Some(round) = lock(&self.rounds).get(&request) {
                    round.send_modify(|responses| drop(responses.insert(from, bytes)));
                }
            }
            ReportMessage::Request { .. } | ReportMessage::Response { .. } | ReportMessage::History { .. } => {}
        }
    }

    fn send(self: &Arc<Self>, node: NodeId, message: ReportMessage) {
        if node == self.status.borrow().node.id {
            self.on_message(node, message);
        } else {
            self.transport.send(&[node], &Message::Report(message));
        }
    }
}

/// Returns whether most of the primaries that are `up` have responded, or none is up.
fn has_majority(row: &PartitionRow, up: &BTreeSet<NodeId>, responses: &Responses) -> bool {
    let asked = row.primaries.iter().filter(|node| up.contains(node));
    2 * asked.clone().filter(|node| !responses.contains_key(node)).count() < asked.count().max(1)
}

impl fmt::Debug for UsageExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsageExchange").finish_non_exhaustive()
    }
}
