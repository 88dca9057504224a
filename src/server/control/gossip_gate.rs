//! Holds back the gossip of a starting node until a peer has accepted it.

use bytes::Bytes;
use dunlin_runtime::transport::detector::{DetectorEndpoint, DetectorPacket};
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
    /// The packets to send on opening, or `None` once the gate is open.
    buffered: Option<Vec<Packet>>,
}

/// A payload and its destination.
enum Packet {
    Datagram(String, Bytes),
    FullSync(String, Bytes),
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
        for packet in self.buffered.take().into_iter().flatten() {
            self.pass(packet);
        }
    }

    /// Waits for the next packet. Never completes while the gate is closed. Cancel-safe.
    pub(super) async fn recv(&mut self) -> Option<DetectorPacket> {
        if self.is_closed() { std::future::pending().await } else { self.endpoint.recv().await }
    }

    pub(super) fn send(&mut self, address: String, bytes: Bytes) {
        self.pass(Packet::Datagram(address, bytes));
    }

    pub(super) fn send_full_sync(&mut self, address: String, bytes: Bytes) {
        self.pass(Packet::FullSync(address, bytes));
    }

    fn pass(&mut self, packet: Packet) {
        match (&mut self.buffered, packet) {
            (Some(buffered), packet) => {
                if buffered.len() < MAX_BUFFERED_PACKETS {
                    buffered.push(packet);
                }
            }
            (None, Packet::Datagram(address, bytes)) => self.endpoint.send(address, bytes),
            (None, Packet::FullSync(address, bytes)) => self.endpoint.send_full_sync(address, bytes),
        }
    }
}
