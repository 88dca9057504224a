//! Builds and sends datagrams, each with piggybacked gossip.

use super::message::{Header, MAX_DATAGRAM_BYTES, MessageKind, MessageWriter};
use super::queue::SendLimits;
use super::states::MemberStates;
use super::suspicion::doublings;
use crate::membership::context::{Change, Context, DetectorEffect, Phase};
use crate::membership::members::{Member, Proximity, Roster};
use dunlin_model::base::{NodeId, Time};
use std::time::Duration;

/// Retransmissions of an update per doubling of the cluster size. Enough to reach all members with high probability at
/// 20% packet loss; full sync covers the rest.
const SENDS_PER_DOUBLING: u32 = 3;

/// Maximum retransmissions: enough for all neighbors and for the nodes that chose this one as a far neighbor.
const MAX_SENDS: u32 = 12;

/// Estimated upper bound on the nodes that chose this one as a far neighbor. The average is two.
const MAX_INBOUND_LINKS: usize = 4;

/// Number of neighbors that a change is pushed to immediately. They forward it in turn, which reaches 94% of members
/// within a few round trips. The rest receive it with the next pings.
const PUSH_FANOUT: usize = 3;

/// Minimum interval between pushes of received changes. Bounds the traffic when packet loss causes many suspicions.
const FORWARD_INTERVAL: Duration = Duration::from_millis(100);

/// Owns the member states and sends the datagrams that spread them.
#[derive(Debug)]
pub(crate) struct Gossip {
    states: MemberStates,
    neighbors: Vec<(NodeId, Proximity)>,
    /// The last sequence number used.
    sequence: u64,
    /// When a received change was last pushed to neighbors.
    last_forwarded: Option<Time>,
}

impl Gossip {
    /// `sequence` should be random, so that responses to an earlier run of this node match no request.
    pub(crate) fn new(own: Member, sequence: u64) -> Self {
        Self { states: MemberStates::new(own), neighbors: Vec::new(), sequence, last_forwarded: None }
    }

    pub(crate) fn states(&self) -> &MemberStates {
        &self.states
    }

    pub(crate) fn states_mut(&mut self) -> &mut MemberStates {
        &mut self.states
    }

    pub(crate) fn roster(&self) -> &Roster {
        self.states.roster()
    }

    pub(crate) fn neighbors(&self) -> &[(NodeId, Proximity)] {
        &self.neighbors
    }

    /// Recomputes the neighbors from the reachable members.
    pub(crate) fn choose_neighbors(&mut self) {
        self.neighbors = self.roster().circle().neighbors(self.states.me());
    }

    /// Returns whether `node` is a current neighbor or a reachable member.
    pub(crate) fn is_in_contact(&self, node: NodeId) -> bool {
        self.neighbors.iter().any(|(neighbor, _)| *neighbor == node) || self.roster().is_reachable(node)
    }

    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    /// Sends a datagram to a member's membership address.
    pub(crate) fn send_to_member(&mut self, cx: &mut Context<'_>, node: NodeId, kind: MessageKind, sequence: u64) {
        if let Some(address) = self.address_of(node) {
            self.send(cx, address, Some(node), kind, sequence);
        }
    }

    /// Sends a datagram with as much gossip as fits.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        to: String,
        addressee: Option<NodeId>,
        kind: MessageKind,
        sequence: u64,
    ) {
        let mut writer = MessageWriter::new(&self.header(addressee, kind, sequence), MAX_DATAGRAM_BYTES);
        let limits = self.send_limits(cx.now);
        self.states.fill(&mut writer, addressee, limits);
        cx.effects.push(DetectorEffect::SendDatagram { to, bytes: writer.finish() });
    }

    /// Pushes the changes made by the current input to some neighbors, or to all if this node is leaving.
    pub(crate) fn push_changes(&mut self, cx: &mut Context<'_>) {
        if cx.change == Change::None || matches!(*cx.phase, Phase::New | Phase::Stopped) {
            return;
        }
        if cx.change == Change::Received {
            // In a cluster this small, the originator has already reached every member.
            let is_small = self.roster().circle().len() <= PUSH_FANOUT + 2;
            if is_small || self.last_forwarded.is_some_and(|last| cx.now < last + FORWARD_INTERVAL) {
                return;
            }
            self.last_forwarded = Some(cx.now);
        }
        let mut targets = self.neighbors.clone();
        cx.random.shuffle(&mut targets);
        // Far neighbors come first because they are less likely to have the change.
        targets.sort_by_key(|(_, proximity)| *proximity == Proximity::Near);
        if cx.is_running() {
            targets.truncate(PUSH_FANOUT);
        }
        for (node, _) in targets {
            let sequence = self.next_sequence();
            self.send_to_member(cx, node, MessageKind::Gossip, sequence);
        }
    }

    fn send_limits(&self, now: Time) -> SendLimits {
        let members = self.roster().circle().len();
        let neighbors = self.neighbors.len();
        let inbound = if neighbors + 1 < members { MAX_INBOUND_LINKS } else { 0 };
        let sends = SENDS_PER_DOUBLING * doublings(members);
        SendLimits { now, sends: sends.min(MAX_SENDS), recipients: neighbors + inbound }
    }

    pub(super) fn header(&self, addressee: Option<NodeId>, kind: MessageKind, sequence: u64) -> Header {
        let roster = self.roster();
        let own = self.roster().own();
        // Omitting the incarnation makes the addressee send its full record.
        let known = addressee.filter(|node| !roster.lacks_identity(*node)).and_then(|node| roster.get(node));
        Header {
            cluster: own.identity.cluster,
            kind,
            sequence,
            sender: own.node(),
            incarnation: own.incarnation,
            addressee,
            known_incarnation: known.map(|member| member.incarnation),
        }
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        self.roster().get(node).map(|member| member.identity.membership_address.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::gossip::message::{Body, Message, tests::ping};
    use crate::membership::members::Record;
    use crate::membership::tests::{CLUSTER, identity};
    use crate::membership::{Detector, DetectorConfig, DetectorInput, MemberState};
    use dunlin_model::base::{Now, Random};

    const PEER: NodeId = NodeId(9);

    fn detector() -> Detector {
        let config = DetectorConfig { first_incarnation: 7, ..DetectorConfig::default() };
        Detector::new(config, identity(1), Vec::new(), Random::from_seed(1)).unwrap()
    }

    fn peer_at(incarnation: u64) -> Member {
        Member { identity: identity(PEER.0).into(), incarnation, state: MemberState::Alive }
    }

    /// Returns a header sent by the peer at incarnation 3.
    fn header(kind: MessageKind, known_incarnation: Option<u64>) -> Header {
        Header { kind, sender: PEER, incarnation: 3, addressee: Some(NodeId(1)), known_incarnation, ..ping() }
    }

    /// Delivers a message from the peer and returns the detector's responses.
    fn responses(detector: &mut Detector, header: &Header, records: &[Member]) -> Vec<Message> {
        let mut writer = MessageWriter::new(header, MAX_DATAGRAM_BYTES);
        assert!(records.iter().all(|member| writer.push(&Record::full(member, None))));
        let input = DetectorInput::Datagram { sender: header.sender, from: "peer".into(), bytes: writer.finish() };
        let mut effects = Vec::new();
        detector.handle(Now::default(), input, &mut effects);
        let to_peer = effects.into_iter().filter_map(|effect| match effect {
            DetectorEffect::SendDatagram { to, bytes } if to == "peer" => Some(bytes),
            _ => None,
        });
        to_peer.map(|bytes| Message::decode(&bytes, MAX_DATAGRAM_BYTES, CLUSTER).unwrap()).collect()
    }

    fn incarnations(message: &Message) -> Vec<(NodeId, u64)> {
        let Body::Records(records) = &message.body else { return Vec::new() };
        records.iter().map(|record| (record.node(), record.incarnation)).collect()
    }

    #[test]
    fn own_record_is_sent_until_addressee_reports_it() {
        for (known, expected) in [(None, true), (Some(6), true), (Some(7), false)] {
            let sent = responses(&mut detector(), &header(MessageKind::Ping, known), &[peer_at(3)]);
            assert_eq!(incarnations(&sent[0]).contains(&(NodeId(1), 7)), expected, "{known:?}");
        }
    }

    #[test]
    fn node_with_superseded_incarnation_gets_its_own_record_first() {
        let sent = responses(&mut detector(), &header(MessageKind::Ping, None), &[peer_at(5)]);
        assert_eq!(incarnations(&sent[0]), [(PEER, 5), (NodeId(1), 7)]);
    }

    #[test]
    fn refutation_is_sent_immediately_even_if_no_response_is_due() {
        let mut detector = detector();
        let down = detector.members().get(&NodeId(1)).unwrap().with_state(MemberState::Down);
        let sent = responses(&mut detector, &header(MessageKind::Ack, Some(7)), &[peer_at(3), down]);
        assert_eq!(sent[0].header.kind, MessageKind::Ping);
        assert!(incarnations(&sent[0]).contains(&(NodeId(1), 8)));
    }
}
