//! Tracks a shard's client requests from arrival to response.

use super::request_cost::{RecordSizes, RequestCosts};
use super::request_queue::{RequestQueue, shed};
use crate::handle::CoreRequest;
use crate::transport::limits::{IDLE_TIMEOUT, KEEP_ALIVE};
use crate::usage::SharedCharges;
use dunlin_core::node::Input;
use dunlin_core::replication::{ClientRequest, Failure, Outcome};
use dunlin_model::base::{Shares, Tenant, Time};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// How long requests wait after the process was suspended. Reconnecting to the peers takes a few round trips and TLS
/// handshakes, and three quarters of the default timeout remain.
const RECONNECT_TIME: Duration = Duration::from_millis(500);

/// The number of waiting watch requests that tenants share. A request waits on after its client has disconnected.
const MAX_WATCH_REQUESTS: usize = 32_768;

/// Receives client requests, passes them through the request queue, and returns each outcome to its client.
pub(super) struct ClientRequests {
    incoming: mpsc::Receiver<CoreRequest>,
    queue: RequestQueue,
    /// The response channels of the started requests, by request number.
    in_flight: FxHashMap<u64, (oneshot::Sender<Outcome>, Tenant, SharedCharges)>,
    /// The numbers of the started requests of watches.
    watches: BTreeSet<u64>,
    watch_shares: Shares,
    costs: RequestCosts,
    last_number: u64,
    /// When the shard last ran.
    awake_at: Option<Time>,
}

impl ClientRequests {
    pub(super) fn new(incoming: mpsc::Receiver<CoreRequest>, max_in_flight: usize) -> Self {
        let queue = RequestQueue::new(max_in_flight);
        Self {
            incoming,
            queue,
            in_flight: FxHashMap::default(),
            watches: BTreeSet::new(),
            watch_shares: Shares::new(MAX_WATCH_REQUESTS),
            costs: RequestCosts::default(),
            last_number: 0,
            awake_at: None,
        }
    }

    /// Waits for the next request, which must then be passed to [`Self::offer`]. Cancel-safe.
    pub(super) async fn recv(&mut self) -> Option<CoreRequest> {
        self.incoming.recv().await
    }

    /// Starts a request by adding it to `inputs`, or queues or sheds it.
    pub(super) fn offer(&mut self, request: CoreRequest, now: Time, sizes: RecordSizes<'_>, inputs: &mut Vec<Input>) {
        self.hold_after_suspension(now);
        // A watch spends its time waiting. It must not occupy a slot or count toward the typical latency.
        if matches!(request.0, ClientRequest::Changes(_)) {
            self.start_watch(request, inputs);
        } else if let Some(request) = self.queue.offer(request, now) {
            self.start(request, now, sizes, inputs);
        }
    }

    /// Starts up to `max_queued` queued requests, then offers all newly arrived ones to the queue.
    pub(super) fn start_ready(
        &mut self,
        max_queued: usize,
        now: Time,
        sizes: RecordSizes<'_>,
        inputs: &mut Vec<Input>,
    ) {
        self.hold_after_suspension(now);
        self.queue.advance(now);
        for _ in 0..max_queued {
            let Some(request) = self.queue.next(now) else { break };
            self.start(request, now, sizes, inputs);
        }
        // Empty the channel, so that a burst within one turn does not overflow it and get refused.
        while let Ok(request) = self.incoming.try_recv() {
            self.offer(request, now, sizes, inputs);
        }
    }

    /// Delays requests if the process was suspended for so long that the peers have closed its connections. The view
    /// still shows those peers as up, so a request that started now would fail.
    fn hold_after_suspension(&mut self, now: Time) {
        if self.awake_at.replace(now).is_some_and(|before| now.since(before) >= IDLE_TIMEOUT) {
            self.queue.hold(now + RECONNECT_TIME);
        }
    }

    /// Returns the latest time at which to call [`Self::start_ready`]. Regular calls distinguish an idle shard from a
    /// suspended process.
    pub(super) fn deadline(&self) -> Time {
        self.queue.deadline().min(self.awake_at.map_or(Time::NEVER, |awake_at| awake_at + KEEP_ALIVE))
    }

    fn start(&mut self, request: CoreRequest, now: Time, sizes: RecordSizes<'_>, inputs: &mut Vec<Input>) {
        let claim = self.costs.claim(&request.0, request.2, now, sizes);
        self.submit(request, inputs);
        self.queue.on_start(self.last_number, claim, now);
    }

    fn start_watch(&mut self, request: CoreRequest, inputs: &mut Vec<Input>) {
        let tenant = request.2;
        if self.watch_shares.shortfall(tenant, 1) > 0 {
            return shed(request);
        }
        self.watch_shares.add(tenant, 1);
        self.submit(request, inputs);
        self.watches.insert(self.last_number);
    }

    fn submit(&mut self, (request, client, tenant, charges): CoreRequest, inputs: &mut Vec<Input>) {
        self.last_number += 1;
        self.in_flight.insert(self.last_number, (client, tenant, charges));
        inputs.push(Input::of_client(self.last_number, request));
    }

    /// Sends the outcome of a request to its client.
    pub(super) fn respond(&mut self, number: u64, outcome: Outcome, now: Time) {
        self.queue.on_finish(number, now);
        if let Some((client, tenant, _charges)) = self.in_flight.remove(&number) {
            if self.watches.remove(&number) {
                self.watch_shares.remove(tenant, 1);
            }
            self.costs.observe(&outcome, tenant);
            // The client may have disconnected.
            let _ = client.send(outcome);
        }
    }

    /// Returns whether any request other than a watch is in progress.
    pub(super) fn has_started(&self) -> bool {
        self.in_flight.len() > self.watches.len()
    }

    pub(super) fn queue(&self) -> &RequestQueue {
        &self.queue
    }

    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.queue.set_round_trip(round_trip);
    }

    /// Drops the queued requests whose clients have disconnected.
    pub(super) fn remove_cancelled(&mut self) {
        self.queue.remove_cancelled();
    }

    /// Refuses all requests that have not started. Started requests lose their response channel, which the caller
    /// reports as a read timeout or as a write with an unknown outcome.
    pub(super) fn close(&mut self) {
        self.incoming.close();
        let arrived = std::iter::from_fn(|| self.incoming.try_recv().ok());
        for (_, client, ..) in arrived.chain(self.queue.take_all()) {
            // The client may have disconnected.
            let _ = client.send(Outcome::Failed(Failure::NotReady));
        }
        self.in_flight.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::{ChangesCommand, Command, Operation, Options, Wait, WatchedKeys};
    use dunlin_model::base::Key;
    use std::collections::BTreeMap;

    fn get() -> (CoreRequest, oneshot::Receiver<Outcome>) {
        let command = Command { key: Key::new("k").unwrap(), operation: Operation::Get, options: Options::default() };
        let (client, outcome) = oneshot::channel();
        ((ClientRequest::Command(command.into()), client, Tenant::SYSTEM, SharedCharges::default()), outcome)
    }

    #[test]
    fn request_waits_after_a_suspension_but_not_after_an_idle_period() {
        let (mut clients, mut inputs) = (ClientRequests::new(mpsc::channel(1).1, 8), Vec::new());
        let mut now = Time(0);
        while now.since(Time(0)) < 3 * IDLE_TIMEOUT {
            clients.start_ready(8, now, &|_| 0, &mut inputs);
            now = clients.deadline();
        }
        clients.offer(get().0, now, &|_| 0, &mut inputs);
        assert_eq!(inputs.len(), 1);

        let (resumed, (request, _outcome)) = (now + IDLE_TIMEOUT, get());
        clients.offer(request, resumed, &|_| 0, &mut inputs);
        clients.start_ready(8, resumed, &|_| 0, &mut inputs);
        assert_eq!((inputs.len(), clients.queue().is_ready()), (1, false));
        assert_eq!(clients.deadline(), resumed + RECONNECT_TIME);
        clients.start_ready(8, resumed + RECONNECT_TIME, &|_| 0, &mut inputs);
        assert_eq!(inputs.len(), 2);
    }

    #[test]
    fn abandoned_watches_leave_a_share_for_other_users() {
        let mut clients = ClientRequests::new(mpsc::channel(1).1, 8);
        let starts = |clients: &mut ClientRequests, user: &str| {
            let keys = WatchedKeys::Key(Key::new("k").unwrap());
            let command = ChangesCommand {
                keys,
                after: None,
                wait: Wait::ForChange,
                timeout_ms: 1,
                get_options: BTreeMap::new(),
            };
            let request = ClientRequest::Changes(Box::new(command));
            let request = (request, oneshot::channel().0, Tenant::named(user), SharedCharges::default());
            let mut inputs = Vec::new();
            clients.offer(request, Time(0), &|_| 0, &mut inputs);
            !inputs.is_empty()
        };
        assert!((0..MAX_WATCH_REQUESTS).all(|_| starts(&mut clients, "eve")));
        clients.respond(1, Outcome::Failed(Failure::NotReady), Time(0));
        assert_eq!(["eve", "eve", "bob"].map(|user| starts(&mut clients, user)), [true, false, true]);
    }
}
