//! News that is still being passed on.

use super::message::MessageWriter;
use crate::base::{NodeId, Time};
use crate::membership::members::{MemberState, Record, Subject, encode_one};
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Below this hardly a record fits: a brief one of real ids has 32 bytes. Saves looking at all rumours
/// for a full datagram.
const MIN_RECORD_BYTES: usize = 32;

/// After so many rumours that did not fit a message counts as full. Looking through all of them for one
/// that fits would cost a cluster with much news more than the rest of the message.
const MAX_MISFITS: usize = 8;

/// One that somebody has heard is left to full syncs after so long: every neighbour has had two messages.
const LIFETIME: Duration = Duration::from_secs(4);

/// So many must have heard one before it grows old.
const MIN_SENDS: u32 = 3;

/// The newest record of each member that changed lately, and who has heard it. One per member, so as bounded
/// as the members are.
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
    /// Who need not hear it: those who said it, and those told since the last time that all had been.
    informed: SmallVec<[NodeId; 12]>,
}

/// What a record says besides who is meant: equal ones need not be told back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Summary {
    incarnation: u64,
    state: MemberState,
    accuser: Option<NodeId>,
    /// Does it carry the identity?
    full: bool,
}

/// How far rumours are passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SendLimits {
    pub(super) now: Time,
    /// So often in all, by whomever.
    pub(super) sends: u32,
    /// To so many before anybody hears it again.
    pub(super) recipients: usize,
}

impl Summary {
    fn of(record: &Record) -> Self {
        let whole = matches!(record.subject, Subject::Full(_));
        Self { incarnation: record.incarnation, state: record.state, accuser: record.accuser, full: whole }
    }
}

impl Update {
    fn is_expired(&self, to: SendLimits) -> bool {
        self.sent >= to.sends || (self.sent >= MIN_SENDS && to.now.since(self.since) > LIFETIME)
    }

    fn record_send(&mut self, hearer: Option<NodeId>) {
        self.sent += 1;
        self.informed.extend(hearer);
    }

    /// Must it be told again? Then all have had it once.
    fn is_new_to(&mut self, hearer: Option<NodeId>, to: SendLimits) -> bool {
        if self.informed.len() >= to.recipients {
            self.informed.clear();
        }
        hearer.is_none_or(|hearer| !self.informed.contains(&hearer))
    }
}

impl GossipQueue {
    /// Starts passing on a record, in place of older news of the same node; not to `source`, who said it.
    pub(super) fn insert(&mut self, record: &Record, source: Option<NodeId>, now: Time) {
        let (node, says, told) = (record.node(), Summary::of(record), source.into_iter().collect());
        self.add(Update { node, since: now, summary: says, bytes: encode_one(record).into(), sent: 0, informed: told });
    }

    fn add(&mut self, rumour: Update) {
        self.added += 1;
        let place = Reverse(self.added);
        if let Some(old) = self.positions.insert(rumour.node, place) {
            self.queue.remove(&old);
        }
        self.queue.insert(place, rumour);
    }

    /// Is an identity of `node` still being passed on? A brief record in its place would leave those who
    /// have not heard it without.
    pub(super) fn has_full_record(&self, node: NodeId) -> bool {
        self.positions.get(&node).and_then(|place| self.queue.get(place)).is_some_and(|rumour| rumour.summary.full)
    }

    /// `source` says the same as a rumour here: it need not hear it.
    pub(super) fn received_from(&mut self, source: NodeId, record: &Record) {
        let rumour = self.positions.get(&record.node()).and_then(|place| self.queue.get_mut(place));
        let rumour =
            rumour.filter(|rumour| rumour.summary == Summary::of(record) && !rumour.informed.contains(&source));
        if let Some(rumour) = rumour {
            rumour.record_send(Some(source));
        }
    }

    /// Fills up a message with the newest rumours that `hearer` has not had, but for those `attached` already.
    pub(super) fn fill(
        &mut self,
        writer: &mut MessageWriter,
        hearer: Option<NodeId>,
        attached: &[NodeId],
        to: SendLimits,
    ) {
        let (mut over, mut misfits) = (Vec::new(), 0);
        for (place, rumour) in &mut self.queue {
            if writer.remaining() < MIN_RECORD_BYTES || misfits == MAX_MISFITS {
                break;
            }
            if !rumour.is_expired(to) && !attached.contains(&rumour.node) && rumour.is_new_to(hearer, to) {
                match writer.push_encoded(&rumour.bytes) {
                    true => rumour.record_send(hearer),
                    false => misfits += 1,
                }
            }
            if rumour.is_expired(to) {
                over.push((*place, rumour.node));
            }
        }
        for (place, node) in over {
            self.queue.remove(&place);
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

    fn add(rumours: &mut GossipQueue, node: u64, bytes: usize) {
        let says = Summary { incarnation: 1, state: MemberState::Alive, accuser: None, full: false };
        let (node, bytes, told) = (NodeId(node), vec![0; bytes].into(), SmallVec::new());
        rumours.add(Update { node, since: Time(0), summary: says, bytes, sent: 0, informed: told });
    }

    fn sent(rumours: &mut GossipQueue, hearer: u64, to: SendLimits) -> usize {
        let mut writer = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES);
        let before = writer.remaining();
        rumours.fill(&mut writer, Some(NodeId(hearer)), &[], to);
        before - writer.remaining()
    }

    /// Rule: a rumour is passed on a fixed number of times, then forgotten.
    #[test]
    fn a_rumour_dies_after_its_sends() {
        let mut rumours = GossipQueue::default();
        add(&mut rumours, 1, 50);
        let to = SendLimits { sends: 3, ..ALL };
        assert_eq!([1, 2, 3, 4].map(|_| sent(&mut rumours, 7, to)), [50, 50, 50, 0]);
        assert!(rumours.queue.is_empty() && rumours.positions.is_empty());
    }

    /// Rule: one that some have heard is forgotten in time, even if nobody is left to hear it.
    #[test]
    fn a_rumour_grows_old() {
        let (mut rumours, later) =
            (GossipQueue::default(), SendLimits { now: Time(0) + LIFETIME * 2, recipients: 9, ..ALL });
        add(&mut rumours, 1, 50);
        assert_eq!([7, 8, 9, 10].map(|hearer| sent(&mut rumours, hearer, later)), [50, 50, 50, 0]);
        assert!(rumours.queue.is_empty() && rumours.positions.is_empty());
    }

    /// Rule: who says the same need not hear it; who says something else must.
    #[test]
    fn nobody_is_told_what_it_said() {
        let (mut rumours, to) = (GossipQueue::default(), SendLimits { recipients: 9, ..ALL });
        let suspect = |accuser| {
            let member = Member { identity: identity(1).into(), incarnation: 3, state: MemberState::Suspect };
            Record::brief(&member, Some(NodeId(accuser)))
        };
        rumours.insert(&suspect(5), Some(NodeId(6)), Time(0));
        rumours.received_from(NodeId(7), &suspect(5));
        rumours.received_from(NodeId(8), &suspect(9));
        assert_eq!([6, 7, 8].map(|hearer| sent(&mut rumours, hearer, to) > 0), [false, false, true]);
    }

    /// Rule: nobody hears a rumour again before all others have had it.
    #[test]
    fn everyone_is_told_before_anybody_is_told_again() {
        let mut rumours = GossipQueue::default();
        add(&mut rumours, 1, 50);
        let to = SendLimits { recipients: 3, ..ALL };
        let heard = [7, 7, 8, 7, 8, 9, 7, 9].map(|hearer| sent(&mut rumours, hearer, to));
        assert_eq!(heard, [50, 0, 50, 0, 0, 50, 50, 50]);
    }

    /// Rule: one that does not fit keeps no smaller one back; the search ends before the cost of it grows
    /// with the news.
    #[test]
    fn the_search_for_one_that_fits_is_bounded() {
        for (large, expected) in [(MAX_MISFITS, 50), (MAX_MISFITS + 1, 0)] {
            let mut rumours = GossipQueue::default();
            add(&mut rumours, 99, 50);
            (0..large as u64).for_each(|node| add(&mut rumours, node, 600));
            // The newest first: one large one fits, the others do not.
            assert_eq!(sent(&mut rumours, 7, ALL) - 600, expected, "{large} large ones");
        }
    }

    /// Rule: when not all fit, the newest go first, and the others with the next message; fresh news replaces old.
    #[test]
    fn the_newest_go_first_and_news_replaces_old() {
        let (mut rumours, to) = (GossipQueue::default(), SendLimits { recipients: 9, ..ALL });
        (0..4).for_each(|node| add(&mut rumours, node, 400));
        sent(&mut rumours, 7, to);
        let heard = |rumours: &GossipQueue| {
            rumours.queue.values().map(|rumour| (rumour.node.0, rumour.sent)).collect::<Vec<_>>()
        };
        assert_eq!(heard(&rumours), [(3, 1), (2, 1), (1, 0), (0, 0)]);
        sent(&mut rumours, 7, to);
        add(&mut rumours, 0, 400);
        assert_eq!(heard(&rumours), [(0, 0), (3, 1), (2, 1), (1, 1)]);
    }
}
