//! Tests of acceptor recovery after disk loss.

use super::{Fixture, first, message_of, next, send};
use crate::control::layouts::durable::DurableState;
use crate::control::layouts::{DiskLoss, LayoutEffect, LayoutFreshness, LayoutInput, LayoutState};
use crate::replication::{Ballot, LayoutMessage, LayoutTracker, LayoutUpdate, VoterCoverage};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::sync::Arc;
use std::time::Duration;

/// Longer than the delay before a recovery attempt.
const LONG: Duration = Duration::from_secs(40);

/// Returns node 2 with an empty disk.
fn wiped(layout: &Arc<Layout>) -> Fixture {
    Fixture::new(2, LayoutState::new(Arc::clone(layout)).after_loss(DiskLoss::Empty))
}

/// Returns node 2 with an empty disk, after an update from a member.
fn updated(layout: &Arc<Layout>) -> Fixture {
    let mut fixture = wiped(layout);
    fixture.receive(1, LayoutMessage::Update(update_of(layout)));
    assert_eq!(fixture.replicator.live().freshness, LayoutFreshness::Current);
    fixture
}

fn update_of(layout: &Arc<Layout>) -> LayoutUpdate {
    let other = Fixture::of(1, layout).replicator;
    LayoutUpdate { digest: other.digest(), versions: Vec::new(), read_version: 1, trackers: other.trackers() }
}

/// Advances time until the node starts a recovery attempt, and returns its ballot.
fn own_attempt(fixture: &mut Fixture) -> Ballot {
    fixture.now = fixture.now + LONG;
    fixture.feed(LayoutInput::Tick);
    prepared_ballot(&fixture.feed(LayoutInput::Persisted))
}

fn prepared_ballot(effects: &[LayoutEffect]) -> Ballot {
    let ballot = effects.iter().find_map(|effect| match effect {
        LayoutEffect::Send { message: LayoutMessage::Prepare { ballot, .. }, .. } => Some(*ballot),
        _ => None,
    });
    ballot.unwrap_or_else(|| panic!("no prepare was sent: {effects:?}"))
}

fn receive_prepare(fixture: &mut Fixture) -> Vec<LayoutEffect> {
    let ballot = Ballot { round: u64::MAX - 1, proposer: NodeId(1) };
    fixture.receive(1, LayoutMessage::Prepare { version: 2, ballot, coverage: VoterCoverage::Partial })
}

fn can_vote(fixture: &mut Fixture) -> bool {
    let response = receive_prepare(fixture);
    let promised =
        |effect: &LayoutEffect| matches!(effect, LayoutEffect::Send { message: LayoutMessage::Promise { .. }, .. });
    response.iter().any(promised)
}

#[test]
fn freshness_is_unknown_until_a_member_sends_an_update() {
    let one = first(&[1, 2, 3]);
    let mut fixture = wiped(&one);
    assert_eq!(fixture.replicator.live().freshness, LayoutFreshness::Unknown);
    let update = update_of(&one);
    assert_ne!(fixture.replicator.digest(), update.digest, "an equal digest would get no response");
    fixture.receive(9, LayoutMessage::Update(update.clone()));
    assert_eq!(fixture.replicator.live().freshness, LayoutFreshness::Unknown, "node 9 is not a member");
    fixture.receive(1, LayoutMessage::Update(update.clone()));
    assert_eq!(fixture.replicator.live().freshness, LayoutFreshness::Current);
    assert_eq!(fixture.replicator.digest(), update.digest);
}

#[test]
fn node_does_not_read_a_version_that_it_may_have_given_up_before_its_disk_was_lost() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let update_from = |node, synced: &[u64], switched: &[u64]| {
        let mut state = LayoutState::new(Arc::clone(&one));
        state.adopt(Arc::clone(&two));
        for id in 1..=4 {
            let version = |nodes: &[u64]| 1 + u64::from(nodes.contains(&id));
            let tracker = LayoutTracker {
                acknowledged: 2,
                synced: version(synced),
                sync_acknowledged: version(switched),
                closed: 1,
            };
            state.trackers.raise(NodeId(id), tracker);
        }
        LayoutMessage::Update(DurableState::new(NodeId(node), state).update(0))
    };
    let mut fixture = wiped(&one);
    fixture.receive(1, update_from(1, &[3], &[]));
    assert_eq!(fixture.replicator.live().freshness, LayoutFreshness::Current, "no node can have switched");

    let mut fixture = wiped(&one);
    fixture.receive(1, update_from(1, &[1, 3, 4], &[]));
    assert_eq!(fixture.replicator.live().freshness, LayoutFreshness::Unknown);
    fixture.receive(3, update_from(3, &[1, 2, 3, 4], &[2]));
    let live = fixture.replicator.live();
    assert_eq!((live.freshness, live.read_version), (LayoutFreshness::Current, 2));
}

/// Returns whether the node starts an attempt within the next 50 ms.
fn attempts_soon(fixture: &mut Fixture) -> bool {
    fixture.now = fixture.now + Duration::from_millis(50);
    let persists = fixture.feed(LayoutInput::Tick).iter().any(|effect| matches!(effect, LayoutEffect::Persist(_)));
    persists && prepared_ballot(&fixture.feed(LayoutInput::Persisted)).proposer == NodeId(2)
}

#[test]
fn recovery_starts_promptly_and_backs_off_until_a_voter_comes_up() {
    let mut fixture = updated(&first(&[1, 2, 3]));
    fixture.feed(LayoutInput::Peers([NodeId(1)].into()));
    assert!(attempts_soon(&mut fixture));
    let in_a_minute = (0..1200).filter(|_| attempts_soon(&mut fixture)).count();
    assert!((8..=12).contains(&in_a_minute), "{in_a_minute}");
    fixture.feed(LayoutInput::Peers([NodeId(1), NodeId(3)].into()));
    assert!((0..12).any(|_| attempts_soon(&mut fixture)), "recovery must restart once the current attempt times out");
}

#[test]
fn node_neither_promises_nor_accepts_before_recovery() {
    let one = first(&[1, 2, 3]);
    let mut fixture = updated(&one);
    let ballot = Ballot { round: 1, proposer: NodeId(1) };
    let forgotten = send(&[1], LayoutMessage::VotesLost { version: 2, ballot });
    assert_eq!(
        fixture.feed(message_of(1, LayoutMessage::Prepare { version: 2, ballot, coverage: VoterCoverage::Partial })),
        [forgotten]
    );
    let layout = next(&one, &[1, 2, 3, 4]);
    assert_eq!(fixture.feed(message_of(1, LayoutMessage::Accept { version: 2, ballot, layout })), []);
}

#[test]
fn recovery_finishes_a_layout_that_may_have_been_chosen() {
    let one = first(&[1, 2, 3]);
    let chosen = next(&one, &[1, 2, 3, 4]);
    let mut fixture = updated(&one);
    let ballot = own_attempt(&mut fixture);
    let before = Ballot { round: 1, proposer: NodeId(1) };
    fixture.receive(3, LayoutMessage::Promise { version: 2, ballot, accepted: None });
    assert!(!can_vote(&mut fixture), "node 1 may have accepted a layout together with this node");
    let accepted = Some((before, Arc::clone(&chosen)));
    let effects = fixture.receive(1, LayoutMessage::Promise { version: 2, ballot, accepted });
    let accept = LayoutMessage::Accept { version: 2, ballot, layout: chosen };
    assert!(effects.contains(&send(&[1, 3], accept)), "{effects:?}");
}

#[test]
fn voter_with_lost_votes_is_awaited_but_not_counted() {
    let mut fixture = updated(&first(&[1, 2, 3, 4, 5]));
    let ballot = own_attempt(&mut fixture);
    for voter in [1, 3] {
        fixture.receive(voter, LayoutMessage::VotesLost { version: 2, ballot });
    }
    fixture.receive(4, LayoutMessage::Promise { version: 2, ballot, accepted: None });
    assert!(!can_vote(&mut fixture));
    fixture.receive(5, LayoutMessage::Promise { version: 2, ballot, accepted: None });
    assert!(can_vote(&mut fixture), "all voters have responded");
}

#[test]
fn proposal_does_not_wait_for_a_node_that_it_declares_dead() {
    let one = first(&[1, 2, 3]);
    let left = Layout::clone(&next(&one, &[1, 2, 4]));
    let reaches_phase_two = |layout: Layout| {
        let mut fixture = updated(&one);
        fixture.feed(LayoutInput::Apply { request: 9, expected: 1, layout: Arc::new(layout) });
        let ballot = prepared_ballot(&fixture.feed(LayoutInput::Persisted));
        fixture.receive(1, LayoutMessage::Promise { version: 2, ballot, accepted: None });
        // In the next attempt, the node's own emergency vote counts.
        fixture.wait();
        let ballot = prepared_ballot(&fixture.wait());
        let effects = fixture.receive(1, LayoutMessage::Promise { version: 2, ballot, accepted: None });
        assert!(!can_vote(&mut fixture), "an emergency vote applies to one proposal only");
        effects.iter().any(|effect| matches!(effect, LayoutEffect::Send { message: LayoutMessage::Accept { .. }, .. }))
    };
    assert!(!reaches_phase_two(left.clone()));
    assert!(reaches_phase_two(left.declaring_dead([NodeId(3)]).unwrap()));
}

#[test]
fn proposer_with_complete_coverage_gets_an_emergency_vote() {
    let one = first(&[1, 2, 3]);
    let mut fixture = updated(&one);
    let at = |round| Ballot { round, proposer: NodeId(1) };
    let accept = |round| LayoutMessage::Accept { version: 2, ballot: at(round), layout: next(&one, &[1, 2, 4]) };
    let prepare = LayoutMessage::Prepare { version: 2, ballot: at(2), coverage: VoterCoverage::Complete };
    let promise = LayoutMessage::Promise { version: 2, ballot: at(2), accepted: None };
    assert_eq!(fixture.receive(1, prepare), [send(&[1], promise)]);
    assert_eq!(fixture.receive(1, accept(3)), [], "a ballot that was not promised must be ignored");
    assert_eq!(
        fixture.receive(1, accept(2)),
        [send(&[1], LayoutMessage::Accepted { version: 2, ballot: at(2), read_version: 1 })]
    );
}
