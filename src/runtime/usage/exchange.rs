//! Drives the quota protocol of the core with the transport, the scanner and a timer.

use super::scanner::Scanner;
use crate::cluster::restores::restore_ids;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::fairness::lock;
use crate::transport::Transport;
use dunlin_api::ClusterStatus;
use dunlin_core::replication::{Message, ReportMessage};
use dunlin_core::usage::{
    OpenUpload, QuotaDecision, QuotaEffect, QuotaInput, QuotaNode, ScanId, UsageScan, local_share,
};
use dunlin_model::base::{KeyPrefix, Time};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep};

/// The bytes under each prefix.
pub type Usage = BTreeMap<KeyPrefix, u64>;

/// Exchanges measurements and allowances with the other members. Any thread may call it.
pub struct UsageExchange {
    scanner: Scanner,
    transport: Arc<Transport>,
    status: watch::Receiver<Arc<ClusterStatus>>,
    cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    started: Instant,
    state: Mutex<State>,
    deadline_moved: Arc<Notify>,
}

struct State {
    node: QuotaNode,
    last_charge: u64,
    undecided: BTreeMap<u64, oneshot::Sender<QuotaDecision>>,
    listing: Option<oneshot::Sender<Usage>>,
}

/// Bytes that were charged to a namespace. Drop it when the write has ended.
#[derive(Debug)]
pub struct Charge {
    exchange: Arc<UsageExchange>,
    prefix: KeyPrefix,
    id: u64,
}

impl UsageExchange {
    /// Creates the exchange, and starts its task on the current runtime.
    pub(crate) fn start(
        scanner: Scanner,
        transport: &Arc<Transport>,
        status: watch::Receiver<Arc<ClusterStatus>>,
        mut cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    ) -> Arc<Self> {
        let node = QuotaNode::new(Arc::clone(&cluster.borrow_and_update().view), rand::random());
        let exchange = Arc::new(UsageExchange {
            scanner,
            transport: Arc::clone(transport),
            status,
            cluster: cluster.clone(),
            started: Instant::now(),
            state: Mutex::new(State { node, last_charge: 0, undecided: BTreeMap::new(), listing: None }),
            deadline_moved: Arc::default(),
        });
        tokio::spawn(run(Arc::downgrade(&exchange), cluster));
        exchange
    }

    /// Returns the uploads that are open in this node's store, or none if it cannot be read now.
    pub async fn local_uploads(&self) -> Vec<OpenUpload> {
        self.scan_locally(UsageScan::of_uploads()).await.map(|scan| scan.uploads).unwrap_or_default()
    }

    /// Starts a scan of this node's store. The channel closes without a result if the scan fails.
    pub(crate) fn scan_locally(&self, scan: UsageScan) -> oneshot::Receiver<UsageScan> {
        let (sender, finished) = oneshot::channel();
        self.scanner.submit(rand::random(), scan, |scan| drop(sender.send(scan)));
        finished
    }

    /// Starts to measure this node's [`local_share`] of each prefix. The channel closes if the scan fails.
    pub fn measure_locally(&self, prefixes: Vec<KeyPrefix>) -> oneshot::Receiver<Usage> {
        let (sender, finished) = oneshot::channel();
        let view = Arc::clone(&self.cluster.borrow().view);
        self.scanner.submit(rand::random(), self.scan_of(&prefixes), move |scan| {
            drop(sender.send(prefixes.into_iter().zip(local_share(&view, &scan.bytes)).collect()));
        });
        finished
    }

    /// Starts to measure each prefix on all nodes. The previous measurement must have finished.
    pub fn measure_cluster(self: &Arc<Self>, prefixes: Vec<KeyPrefix>) -> oneshot::Receiver<Usage> {
        let (sender, finished) = oneshot::channel();
        let mut state = lock(&self.state);
        state.listing = Some(sender);
        self.handle_locked(state, QuotaInput::List(prefixes));
        finished
    }

    /// Waits until a write of `bytes` is charged to a namespace. Returns `None` if it is refused. Cancel-safe.
    pub async fn charge(self: &Arc<Self>, prefix: &KeyPrefix, limit: u64, bytes: u64) -> Option<Charge> {
        let (sender, decision) = oneshot::channel();
        let charge = {
            let mut state = lock(&self.state);
            state.last_charge += 1;
            let id = state.last_charge;
            state.undecided.insert(id, sender);
            self.handle_locked(state, QuotaInput::Charge { charge: id, prefix: prefix.clone(), limit, bytes });
            Charge { exchange: Arc::clone(self), prefix: prefix.clone(), id }
        };
        if decision.await == Ok(QuotaDecision::Accepted) { Some(charge) } else { None }
    }

    /// See [`QuotaNode::known_usage`].
    pub fn known_usage(&self, prefix: &KeyPrefix) -> u64 {
        lock(&self.state).node.known_usage(prefix)
    }

    /// Passes an input to the protocol, and performs the effects.
    pub fn handle(self: &Arc<Self>, input: QuotaInput) {
        self.handle_locked(lock(&self.state), input);
    }

    fn handle_locked(self: &Arc<Self>, mut state: MutexGuard<'_, State>, input: QuotaInput) {
        let deadline = state.node.deadline();
        for effect in state.node.handle(self.now(), input) {
            match effect {
                QuotaEffect::Send(to, message) => {
                    self.transport.send(&to, &Message::Report(ReportMessage::Quota(message)))
                }
                QuotaEffect::Scan(id, prefixes) => self.scan_for(id, &prefixes),
                // Sending fails only if the caller has stopped waiting.
                QuotaEffect::Decided(charge, decision) => {
                    if let Some(sender) = state.undecided.remove(&charge) {
                        let _ = sender.send(decision);
                    }
                }
                QuotaEffect::Listed(usage) => {
                    if let Some(sender) = state.listing.take() {
                        let _ = sender.send(usage);
                    }
                }
            }
        }
        if state.node.deadline() < deadline {
            self.deadline_moved.notify_one();
        }
    }

    fn scan_of(&self, prefixes: &[KeyPrefix]) -> UsageScan {
        UsageScan::of_prefixes(prefixes).with_histories(&self.cluster.borrow().view.namespaces)
    }

    fn scan_for(self: &Arc<Self>, id: ScanId, prefixes: &[KeyPrefix]) {
        let exchange = Arc::clone(self);
        let status = Arc::clone(&self.status.borrow());
        let hint_targets = status.hints.iter().filter(|hints| hints.count > 0).map(|hints| hints.target).collect();
        self.scanner.submit(id.number(), self.scan_of(prefixes), move |scan| {
            exchange.handle(QuotaInput::Scanned { id, bytes: scan.bytes, hint_targets });
        });
    }

    /// Fires the timers that are due, and returns the time until the next one.
    fn tick(self: &Arc<Self>) -> Option<Duration> {
        self.handle(QuotaInput::Tick);
        let deadline = lock(&self.state).node.deadline();
        if deadline == Time::NEVER { None } else { Some(deadline.since(self.now())) }
    }

    fn now(&self) -> Time {
        Time::default() + self.started.elapsed()
    }
}

/// Delivers views and ticks until the control thread exits or the exchange is dropped.
async fn run(exchange: Weak<UsageExchange>, mut cluster: watch::Receiver<Arc<ClusterSnapshot>>) {
    let mut previous: Option<Arc<ClusterSnapshot>> = None;
    while let Some(exchange) = exchange.upgrade() {
        let snapshot = Arc::clone(&cluster.borrow_and_update());
        if previous.as_ref().is_none_or(|previous| !Arc::ptr_eq(&previous.view, &snapshot.view)) {
            exchange.handle(QuotaInput::View(Arc::clone(&snapshot.view)));
        }
        // The writes of a restore are not charged.
        let restores = restore_ids(&snapshot.policies);
        if previous.replace(snapshot).is_some_and(|previous| restore_ids(&previous.policies) != restores) {
            exchange.handle(QuotaInput::Invalidate);
        }
        let delay = exchange.tick();
        let deadline_moved = Arc::clone(&exchange.deadline_moved);
        drop(exchange);
        tokio::select! {
            changed = cluster.changed() => if changed.is_err() { return },
            () = deadline_moved.notified() => {}
            () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut state = lock(&self.exchange.state);
        state.undecided.remove(&self.id);
        self.exchange.handle_locked(state, QuotaInput::Release(std::mem::take(&mut self.prefix), self.id));
    }
}

impl fmt::Debug for UsageExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsageExchange").finish_non_exhaustive()
    }
}
