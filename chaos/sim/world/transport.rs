//! Sends messages between simulated nodes.

use super::network::{Network, kind_of};
use crate::checkers::Property;
use crate::engine::{Context, Event, Gossip, Packet, fingerprint};
use crate::node::Nodes;
use dunlin_core::replication::Message;
use dunlin_model::base::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// A correct failure detector considers a node down if the node stays paused for longer than this.
const DETECTED_PAUSE: Duration = Duration::from_secs(2);

/// The number, total size and destinations of some messages.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    pub(crate) receivers: BTreeSet<usize>,
}

/// Turns messages into delivery events, subject to the faults of the [`Network`].
pub(crate) struct Transport {
    network: Network,
    last_late_write: Time,
    sent: BTreeMap<&'static str, Traffic>,
}

impl Transport {
    pub(super) fn new(network: Network) -> Self {
        Self { network, last_late_write: Time(0), sent: BTreeMap::new() }
    }

    pub(crate) fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// Returns the messages of each kind that were sent since the last call.
    pub(crate) fn take_sent(&mut self) -> BTreeMap<&'static str, Traffic> {
        std::mem::take(&mut self.sent)
    }

    fn count_sent(&mut self, kind: &'static str, to: usize, size: usize) {
        let traffic = self.sent.entry(kind).or_default();
        traffic.messages += 1;
        traffic.bytes += size;
        traffic.receivers.insert(to);
    }

    /// Returns the arrival time of the last message that may carry a write that no running node has: a forwarded
    /// request, or data from a node that stays down.
    pub(crate) fn last_late_write(&self) -> Time {
        self.last_late_write
    }

    pub(crate) fn expect_late_write(&mut self, at: Time) {
        self.last_late_write = self.last_late_write.max(at);
    }

    /// Returns whether `peer` is running and the links between the two nodes are up in both directions.
    pub(super) fn is_connected(&self, nodes: &Nodes, observer: usize, peer: usize) -> bool {
        nodes[peer].is_running() && !self.network.is_cut((observer, peer)) && !self.network.is_cut((peer, observer))
    }

    /// Returns whether a correct failure detector on `observer` would consider `peer` up.
    pub(super) fn is_reachable(&self, now: Time, nodes: &Nodes, observer: usize, peer: usize) -> bool {
        self.is_connected(nodes, observer, peer) && nodes[peer].paused_until().since(now) <= DETECTED_PAUSE
    }

    pub(super) fn send(&mut self, cx: &mut Context, nodes: &Nodes, from: usize, to: &[NodeId], message: Message) {
        let kind = kind_of(&message);
        let content = fingerprint(&message);
        let packet = match Packet::pack(message, cx.config().encoding, nodes[from].versions().written()) {
            Ok(packet) => packet,
            Err(detail) => return cx.fail(Property::WireEncoding, detail),
        };
        for id in to {
            let Some(to) = nodes.index_of(*id) else {
                cx.fail(Property::ValidEffects, format!("node {from} sent a {kind} message to the unknown node {id}"));
                continue;
            };
            cx.record(from, kind, to as u64, content);
            self.count_sent(kind, to, packet.size());
            let micros = cx.config().bandwidth.map_or(0, |rate| packet.size() as u64 * 1_000_000 / rate);
            let Some(sent_at) = self.network.transmit(cx.now(), (from, to), Duration::from_micros(micros)) else {
                cx.count("message: send queue full");
                continue;
            };
            let (arrivals, anomaly) = self.network.route(sent_at, (from, to), kind);
            if let Some(anomaly) = anomaly {
                cx.count(&format!("message: {anomaly:?}"));
            }
            for at in arrivals {
                if kind == "forward" {
                    self.expect_late_write(at);
                }
                cx.schedule(at, Event::Deliver { to, from, kind, packet: packet.clone() });
            }
        }
    }

    /// Sends a failure detector message to the node with the given membership address.
    pub(super) fn gossip(&mut self, cx: &mut Context, nodes: &Nodes, from: usize, address: &str, gossip: &Gossip) {
        let Some(to) = nodes.full_layout().nodes.iter().position(|node| node.membership_address == address) else {
            return cx.fail(Property::ValidEffects, format!("node {from} gossiped to the unknown address {address:?}"));
        };
        let (kind, bytes) = match gossip {
            Gossip::Datagram(bytes) => ("gossip datagram", bytes),
            Gossip::FullSync(bytes) => ("gossip sync", bytes),
        };
        cx.record(from, kind, to as u64, xxh3_64(bytes));
        self.count_sent(kind, to, bytes.len());
        for at in self.network.route(cx.now(), (from, to), kind).0 {
            cx.schedule(at, Event::Gossip { to, from, gossip: gossip.clone() });
        }
    }
}
