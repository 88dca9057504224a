//! Fuzz target for the datagrams and full syncs that the failure detector receives.

use super::Target;
use crate::support::memory::within;
use crate::support::messages::layouts;
use crate::support::pieces::{joined, pieces};
use bytes::Bytes;
use dunlin_core::membership::{
    Detector, DetectorConfig, DetectorEffect, DetectorInput, Identity, MAX_DATAGRAM_BYTES, MAX_FULL_SYNC_BYTES,
    MemberTable,
};
use dunlin_model::base::{ClusterVersion, NodeId, Now, Random, Time, VersionRange, WallTime};
use dunlin_sim::identity_of;
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of messages taken from one input.
const MAX_MESSAGES: usize = 8;

/// Memory allowed for one input: a full sync of maximum size, held as members, as gossip updates and as a response.
const MEMORY_BYTES: usize = 16 << 20;

/// This bit of a message's first byte marks a full sync. The lower bits are the sender's node id.
const STREAM: u8 = 0x80;

/// Checks that the detector sends only well-formed messages within the size limits, and that receiving a message twice
/// does not change its member table.
pub const GOSSIP: Target = Target { name: "gossip", check, seeds };

fn check(bytes: &[u8]) {
    within(MEMORY_BYTES, || {
        let (mut me, mut other) = (Host::new(1), Host::new(2));
        for piece in pieces(bytes).into_iter().take(MAX_MESSAGES) {
            let Some((origin, message)) = piece.split_first() else { continue };
            let sender = NodeId((origin & !STREAM).into());
            let message = Bytes::copy_from_slice(message);
            let input = if origin & STREAM == 0 { datagram(sender, message) } else { full_sync(sender, message) };
            me.handle_and_relay(input.clone(), &mut other);
            let members = me.others();
            me.handle_and_relay(input, &mut other);
            assert_eq!(me.others(), members, "a duplicate message changed the member table");
            me.time = me.time + Duration::from_millis(300);
            me.handle_and_relay(DetectorInput::Tick, &mut other);
        }
        assert!(other.detector.members().len() <= me.detector.members().len() + 1);
    });
}

/// A failure detector and its clock.
struct Host {
    node: u64,
    detector: Detector,
    time: Time,
}

impl Host {
    fn new(node: u64) -> Host {
        let seeds = vec![address(1), address(2)];
        let random = Random::from_seed(node);
        let detector = Detector::new(DetectorConfig::default(), identity(node), seeds, random).unwrap();
        Host { node, detector, time: Time(1_000_000) }
    }

    fn handle(&mut self, input: DetectorInput) -> Vec<DetectorEffect> {
        let mut effects = Vec::new();
        self.detector.handle(Now { time: self.time, wall: WallTime(0) }, input, &mut effects);
        effects
    }

    /// Handles an input and delivers all resulting messages to `listener`, which must accept them.
    fn handle_and_relay(&mut self, input: DetectorInput, listener: &mut Host) {
        for effect in self.handle(input) {
            let (sent, limit) = match effect {
                DetectorEffect::SendDatagram { bytes, .. } => (datagram(NodeId(self.node), bytes), MAX_DATAGRAM_BYTES),
                DetectorEffect::SendFullSync { bytes, .. } => {
                    (full_sync(NodeId(self.node), bytes), MAX_FULL_SYNC_BYTES)
                }
                DetectorEffect::Changed(_) | DetectorEffect::UpdateRefused(_) => continue,
            };
            let (DetectorInput::Datagram { bytes, .. } | DetectorInput::FullSync { bytes, .. }) = &sent else {
                continue;
            };
            assert!(bytes.len() <= limit, "{} bytes", bytes.len());
            listener.handle(sent);
            let refused = listener.detector.counters();
            assert_eq!(
                (refused.malformed, refused.foreign_cluster, refused.false_sender),
                (0, 0, 0),
                "the detector sent an invalid message"
            );
        }
    }

    /// Returns the member table without this node.
    fn others(&self) -> MemberTable {
        self.detector.members().values().filter(|member| member.node() != NodeId(self.node)).cloned().collect()
    }
}

fn datagram(sender: NodeId, bytes: Bytes) -> DetectorInput {
    DetectorInput::Datagram { sender, from: address(sender.0), bytes }
}

fn full_sync(sender: NodeId, bytes: Bytes) -> DetectorInput {
    DetectorInput::FullSync { sender, from: address(sender.0), bytes }
}

/// Returns the membership address that the sample layouts give to `node`.
fn address(node: u64) -> String {
    format!("n{node}:2")
}

fn identity(node: u64) -> Identity {
    let cluster_versions = VersionRange { oldest: ClusterVersion(1), newest: ClusterVersion(2) };
    Identity { cluster_versions, ..identity_of(&layouts()[1], node as usize - 1) }
}

/// Records the messages that node 1 receives while four detectors discover each other and node 4 then fails.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut hosts: Vec<Host> = (1..=4).map(Host::new).collect();
    let mut received: Vec<Vec<u8>> = Vec::new();
    for round in 0..60 {
        let mut in_flight = VecDeque::new();
        for host in &mut hosts {
            host.time = host.time + Duration::from_millis(250);
            let sent = host.handle(DetectorInput::Tick);
            in_flight.extend(sent.into_iter().map(|effect| (host.node, effect)));
        }
        while let Some((sender, effect)) = in_flight.pop_front() {
            let (to, input, stream) = match effect {
                DetectorEffect::SendDatagram { to, bytes } => (to, datagram(NodeId(sender), bytes), 0),
                DetectorEffect::SendFullSync { to, bytes } => (to, full_sync(NodeId(sender), bytes), STREAM),
                DetectorEffect::Changed(_) | DetectorEffect::UpdateRefused(_) => continue,
            };
            let silent = round > 20 && (sender == 4 || to == address(4));
            let Some(host) = hosts.iter_mut().find(|host| address(host.node) == to && !silent) else { continue };
            if let (1, DetectorInput::Datagram { bytes, .. } | DetectorInput::FullSync { bytes, .. }) =
                (host.node, &input)
            {
                received.push([&[stream | sender as u8], &bytes[..]].concat());
            }
            let node = host.node;
            in_flight.extend(host.handle(input).into_iter().map(|effect| (node, effect)));
        }
    }
    let sequences = received.chunks(MAX_MESSAGES).step_by(received.len() / MAX_MESSAGES / 12 + 1);
    sequences.enumerate().map(|(number, sequence)| (format!("sequence-{number:02}"), joined(sequence))).collect()
}
