//! Tracks a shard's client requests from arrival to response.

use super::admission::AdmissionQueue;
use crate::base::Time;
use crate::node::Input;
use crate::replication::{Failure, Outcome};
use crate::runtime::service::{ClientRequest, CoreRequest};
use std::collections::BTreeMap;
use tokio::sync::{mpsc, oneshot};

/// Receives client requests, passes them through admission control, and returns each outcome to its client.
pub(super) struct ClientRequests {
    incoming: mpsc::Receiver<CoreRequest>,
    queue: AdmissionQueue,
    /// The response channels of the started requests, by request number.
    in_flight: BTreeMap<u64, oneshot::Sender<Outcome>>,
    last_number: u64,
}

impl ClientRequests {
    pub(super) fn new(incoming: mpsc::Receiver<CoreRequest>, max_in_flight: usize) -> Self {
        Self { incoming, queue: AdmissionQueue::new(max_in_flight), in_flight: BTreeMap::new(), last_number: 0 }
    }

    /// Waits for the next request, which must then be passed to [`Self::admit`]. Cancel-safe.
    pub(super) async fn recv(&mut self) -> Option<CoreRequest> {
        self.incoming.recv().await
    }

    /// Starts a request by adding it to `inputs`, or queues or sheds it.
    pub(super) fn admit(&mut self, request: CoreRequest, now: Time, inputs: &mut Vec<Input>) {
        // A watch spends its time waiting. It must not occupy a slot or count toward the typical latency.
        if matches!(request.0, ClientRequest::Changes(_)) {
            self.submit(request, inputs);
        } else if let Some(request) = self.queue.admit(request, now) {
            self.start(request, now, inputs);
        }
    }

    /// Starts up to `max_queued` queued requests, then admits all newly arrived ones.
    pub(super) fn admit_ready(&mut self, max_queued: usize, now: Time, inputs: &mut Vec<Input>) {
        self.queue.advance(now);
        for _ in 0..max_queued {
            let Some(request) = self.queue.next(now) else { break };
            self.start(request, now, inputs);
        }
        // Empty the channel, so that a burst within one turn does not overflow it and get refused.
        while let Ok(request) = self.incoming.try_recv() {
            self.admit(request, now, inputs);
        }
    }

    fn start(&mut self, request: CoreRequest, now: Time, inputs: &mut Vec<Input>) {
        self.submit(request, inputs);
        self.queue.on_start(self.last_number, now);
    }

    fn submit(&mut self, (request, client): CoreRequest, inputs: &mut Vec<Input>) {
        self.last_number += 1;
        self.in_flight.insert(self.last_number, client);
        inputs.push(request.into_input(self.last_number));
    }

    /// Sends the outcome of a request to its client.
    pub(super) fn respond(&mut self, number: u64, outcome: Outcome, now: Time) {
        self.queue.on_finish(number, now);
        if let Some(client) = self.in_flight.remove(&number) {
            // The client may have disconnected.
            let _ = client.send(outcome);
        }
    }

    pub(super) fn queue(&self) -> &AdmissionQueue {
        &self.queue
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
        for (_, client) in arrived.chain(self.queue.take_all()) {
            // The client may have disconnected.
            let _ = client.send(Outcome::Failed(Failure::NotReady));
        }
        self.in_flight.clear();
    }
}
