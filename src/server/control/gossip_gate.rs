//! Holds back the gossip of a starting node until a peer has accepted it.

use dunlin_core::membership::DetectorInput;
use dunlin_runtime::transport::detector::{DetectorEndpoint, Payload};
use std::time::{Duration, Instant};

/// Maximum number of packets that are held. Further packets are dropped, and the detector repeats them.
const MAX_BUFFERED_PACKETS: usize = 256;

/// The failure detector's endpoint, which neither sends nor receives until it is opened.
///
/// A new process gossips a higher incarnation than any earlier one. If it runs on a copy of a running node's directory,
/// that would redirect the cluster to the copy. Peers refuse the data connections of such a process, so it waits for one.
pub(super) struct GossipGate {
    endpoint: DetectorEndpoint,
    created: Instant,
    /// The packets to send on opening, with their destinations, or `None` once the gate is open.
    buffered: Option<Vec<(String, Payload)>>,
}

impl GossipGate {
    pub(super) fn new(endpoint: DetectorEndpoint) -> Self {
        Self { endpoint, created: Instant::now(), buffered: Some(Vec::new()) }
    }

    pub(super) fn age(&self) -> Duration {
        self.created.elapsed()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.buffered.is_some()
    }

    pub(super) fn open(&mut self) {
        for (address, payload) in self.buffered.take().into_iter().flatten() {
            self.endpoint.send(address, payload);
        }
    }

    /// Waits for the next packet. Never completes while the gate is closed. Cancel-safe.
    pub(super) async fn recv(&mut self) -> Option<DetectorInput> {
        if self.is_closed() { std::future::pending().await } else { self.endpoint.recv().await }
    }

    pub(super) fn send(&mut self, address: String, payload: Payload) {
        match &mut self.buffered {
            Some(buffered) if buffered.len() < MAX_BUFFERED_PACKETS => buffered.push((address, payload)),
            Some(_) => {}
            None => self.endpoint.send(address, payload),
        }
    }
}
