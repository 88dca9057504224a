//! The queue of member updates that are piggybacked on outgoing datagrams.

use super::message::MessageWriter;
use crate::membership::members::{MemberState, Record, Subject, encode_one};
use dunlin_model::base::{NodeId, Time};
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The typical size of a brief record. A datagram with less space left counts as full.
const MIN_RECORD_BYTES: usize = 32;

/// A datagram counts as full after this many updates did not fit, which bounds the search in a long queue.
const MAX_SKIPPED: usize = 8;

/// Age after which an update is left to full sync. By then every neighbor has received two messages.
const LIFETIME: Duration = Duration::from_secs(4);

/// Minimum number of sends before an update can expire by age.
const MIN_SENDS: u32 = 3;

/// The newest record of each recently changed member. Its size is bounded by the number of members.
#[derive(Debug, Default)]
pub(super) struct GossipQueue {
    /// Newest first.
    queue: BTreeMap<Reverse<u64>, Update>,
    positions: BTreeMap<NodeId, Reverse<u64>>,
    added: u64,
}

#[derive(Debug)]
struct Update {
    node: NodeId,
    since: Time,
    summary: Summary,
    bytes: Box<[u8]>,
    sent: u32,
    /// The peers to skip: those that sent this record, and those that received it in the current round.
    informed: SmallVec<[NodeId; 12]>,
}

/// The fields that determine whether two records of one member are the same update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Summary {
    incarnation: u64,
    state: MemberState,
    accuser: Option<NodeId>,
    /// Whether the record contains the identity.
    full: bool,
}

/// Limits on retransmission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SendLimits {
    pub(super) now: Time,
    /// The total number of sends, counting copies received from peers.
    pub(super) sends: u32,
    /// The number of distinct recipients before a peer gets the update again.
    pub(super) recipients: usize,
}

impl Summary {
    fn of(record: &Record) -> Self {
        let full = matches!(record.subject, Subject::Full(_));
        Self { incarnation: record.incarnation, state: record.state, accuser: record.accuser, full }
    }
}

impl Update {
    fn is_expired(&self, limits: SendLimits) -> bool {
        self.sent >= limits.sends || (self.sent >= MIN_SENDS && limits.now.since(self.since) > LIFETIME)
    }

    fn record_send(&mut self, recipient: Option<NodeId>) {
        self.sent += 1;
        self.informed.extend(recipient);
    }

    /// Returns whether to send the update to `recipient`. Starts a new round once enough peers have it.
    fn is_new_to(&mut self, recipient: Option<NodeId>, limits: SendLimits) -> bool {
        if self.informed.len() >= limits.recipients {
            self.informed.clear();
        }
        recipient.is_none_or(|recipient| !self.informed.contains(&recipient))
    }
}

impl GossipQueue {
    /// Queues a record, replacing any older update for the same member. It is not sent back to `source`.
    pub(super) fn insert(&mut self, record: &Record, source: Option<NodeId>, now: Time) {
        let node = record.node();
        let summary = Summary::of(record);
        let informed = source.into_iter().collect();
        self.add(Update { node, since: now, summary, bytes: encode_one(record).into(), sent: 0, informed });
    }

    fn add(&mut self, update: Update) {
        self.added += 1;
        let position = Reverse(self.added);
        if let Some(old) = self.positions.insert(update.node, position) {
            self.queue.remove(&old);
        }
        self.queue.insert(position, update);
    }

    /// Returns whether a full record of `node` is queued. Replacing it with a brief one would leave some peers without
    /// the identity.
    pub(super) fn has_full_record(&self, node: NodeId) -> bool {
        self.positions
            .get(&node)
            .and_then(|position| self.queue.get(position))
            .is_some_and(|update| update.summary.full)
    }

    /// Counts a received copy of a queued update as a send to `source`.
    pub(super) fn received_from(&mut self, source: NodeId, record: &Record) {
        let update = self.positions.get(&record.node()).and_then(|position| self.queue.get_mut(position));
        let update =
            update.filter(|update| update.summary == Summary::of(record) && !update.informed.contains(&source));
        if let Some(update) = update {
            update.record_send(Some(source));
        }
    }

    /// Fills a message with the newest updates that `recipient` lacks, skipping the members in `attached`.
    pub(super) fn fill(
        &mut self,
        writer: &mut MessageWriter,
        recipient: Option<NodeId>,
        attached: &[NodeId],
        limits: SendLimits,
    ) {
        let mut over = Vec::new();
        let mut skipped = 0;
        for (position, update) in &mut self.queue {
            if writer.remaining() < MIN_RECORD_BYTES || skipped == MAX_SKIPPED {
                break;
            }
            if !update.is_expired(limits) && !attached.contains(&update.node) && update.is_new_to(recipient, limits) {
                match writer.push_encoded(&update.bytes) {
                    true => update.record_send(recipient),
                    false => skipped += 1,
                }
            }
            if update.is_expired(limits) {
                over.push((*position, update.node));
            }
        }
        for (position, node) in over {
            self.queue.remove(&position);
            self.positions.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Member;
    use crate::membership::gossip::message::{MAX_DATAGRAM_BYTES, tests::ping};
    use crate::membership::tests::identity;

    const ALL: SendLimits = SendLimits { now: Time(0), sends: 9, recipients: 1 };

    fn add(gossip: &mut GossipQueue, node: u64, bytes: usize) {
        let summary = Summary { incarnation: 1, state: MemberState::Alive, accuser: None, full: false };
        let (node, bytes, informed) = (NodeId(node), vec![0; bytes].into(), SmallVec::new());
        gossip.add(Update { node, since: Time(0), summary, bytes, sent: 0, informed });
    }

    fn sent(gossip: &mut GossipQueue, recipient: u64, limits: SendLimits) -> usize {
        let mut writer = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES);
        let before = writer.remaining();
        gossip.fill(&mut writer, Some(NodeId(recipient)), &[], limits);
        before - writer.remaining()
    }

    #[test]
    fn update_is_dropped_after_its_sends() {
        let mut gossip = GossipQueue::default();
        add(&mut gossip, 1, 50);
        let limits = SendLimits { sends: 3, ..ALL };
        assert_eq!([1, 2, 3, 4].map(|_| sent(&mut gossip, 7, limits)), [50, 50, 50, 0]);
        assert!(gossip.queue.is_empty() && gossip.positions.is_empty());
    }

    #[test]
    fn old_update_is_dropped_after_the_minimum_sends() {
        let (mut gossip, later) =
            (GossipQueue::default(), SendLimits { now: Time(0) + LIFETIME * 2, recipients: 9, ..ALL });
        add(&mut gossip, 1, 50);
        assert_eq!([7, 8, 9, 10].map(|recipient| sent(&mut gossip, recipient, later)), [50, 50, 50, 0]);
        assert!(gossip.queue.is_empty() && gossip.positions.is_empty());
    }

    #[test]
    fn update_is_not_sent_to_peers_that_sent_it() {
        let (mut gossip, limits) = (GossipQueue::default(), SendLimits { recipients: 9, ..ALL });
        let suspect = |accuser| {
            let member = Member { identity: identity(1).into(), incarnation: 3, state: MemberState::Suspect };
            Record::brief(&member, Some(NodeId(accuser)))
        };
        gossip.insert(&suspect(5), Some(NodeId(6)), Time(0));
        gossip.received_from(NodeId(7), &suspect(5));
        gossip.received_from(NodeId(8), &suspect(9));
        assert_eq!([6, 7, 8].map(|recipient| sent(&mut gossip, recipient, limits) > 0), [false, false, true]);
    }

    #[test]
    fn all_recipients_get_an_update_before_any_gets_it_again() {
        let mut gossip = GossipQueue::default();
        add(&mut gossip, 1, 50);
        let limits = SendLimits { recipients: 3, ..ALL };
        let sends = [7, 7, 8, 7, 8, 9, 7, 9].map(|recipient| sent(&mut gossip, recipient, limits));
        assert_eq!(sends, [50, 0, 50, 0, 0, 50, 50, 50]);
    }

    #[test]
    fn search_for_an_update_that_fits_is_bounded() {
        for (large, expected) in [(MAX_SKIPPED, 50), (MAX_SKIPPED + 1, 0)] {
            let mut gossip = GossipQueue::default();
            add(&mut gossip, 99, 50);
            (0..large as u64).for_each(|node| add(&mut gossip, node, 600));
            // The newest large update fits, and the other large ones do not.
            assert_eq!(sent(&mut gossip, 7, ALL) - 600, expected, "{large} large updates");
        }
    }

    #[test]
    fn newest_updates_are_sent_first_and_replace_older_ones() {
        let (mut gossip, limits) = (GossipQueue::default(), SendLimits { recipients: 9, ..ALL });
        (0..4).for_each(|node| add(&mut gossip, node, 400));
        sent(&mut gossip, 7, limits);
        let sends =
            |gossip: &GossipQueue| gossip.queue.values().map(|update| (update.node.0, update.sent)).collect::<Vec<_>>();
        assert_eq!(sends(&gossip), [(3, 1), (2, 1), (1, 0), (0, 0)]);
        sent(&mut gossip, 7, limits);
        add(&mut gossip, 0, 400);
        assert_eq!(sends(&gossip), [(0, 0), (3, 1), (2, 1), (1, 1)]);
    }
}
