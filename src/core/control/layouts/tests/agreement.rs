//! Tests of individual Paxos steps.

use super::{Fixture, first, is_persist, message_of, next, send};
use crate::control::layouts::durable::MAX_DEFERRED;
use crate::control::layouts::{ApplyError, LayoutEffect, LayoutEvent, LayoutInput, TransferMode};
use crate::replication::{Ballot, LayoutMessage, VoterCoverage};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::sync::Arc;
use std::time::Duration;

fn ballot(round: u64, proposer: u64) -> Ballot {
    Ballot { round, proposer: NodeId(proposer) }
}

fn prepare(ballot: Ballot) -> LayoutMessage {
    LayoutMessage::Prepare { version: 2, ballot, coverage: VoterCoverage::Partial }
}

fn promise(ballot: Ballot, accepted: Option<(Ballot, Arc<Layout>)>) -> LayoutMessage {
    LayoutMessage::Promise { version: 2, ballot, accepted }
}

fn accept(ballot: Ballot, layout: &Arc<Layout>) -> LayoutMessage {
    LayoutMessage::Accept { version: 2, ballot, layout: Arc::clone(layout) }
}

fn accepted(ballot: Ballot) -> LayoutMessage {
    LayoutMessage::Accepted { version: 2, ballot, read_version: 1 }
}

fn apply(layout: &Arc<Layout>) -> LayoutInput {
    LayoutInput::Apply { request: 9, expected: layout.version - 1, layout: Arc::clone(layout) }
}

fn response(effects: &[LayoutEffect]) -> Option<Result<(), ApplyError>> {
    effects.iter().find_map(|effect| match effect {
        LayoutEffect::Applied { request: 9, result } => Some(result.clone()),
        _ => None,
    })
}

#[test]
fn promise_and_acceptance_are_sent_only_when_durable() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(2, &one);
    let at = ballot(1, 1);
    assert!(is_persist(&fixture.feed(message_of(1, prepare(at)))));
    assert_eq!(fixture.feed(LayoutInput::Persisted), [send(&[1], promise(at, None))]);
    assert!(is_persist(&fixture.feed(message_of(1, accept(at, &two)))));
    assert_eq!(fixture.feed(LayoutInput::Persisted), [send(&[1], accepted(at))]);
}

#[test]
fn vote_during_a_write_waits_for_the_next_write() {
    let mut fixture = Fixture::of(2, &first(&[1, 2, 3]));
    assert!(is_persist(&fixture.feed(message_of(1, prepare(ballot(1, 1))))));
    assert_eq!(fixture.feed(message_of(3, prepare(ballot(1, 3)))), []);
    let effects = fixture.feed(LayoutInput::Persisted);
    assert_eq!(effects[0], send(&[1], promise(ballot(1, 1), None)));
    assert!(is_persist(&effects[1..]));
    assert_eq!(fixture.feed(LayoutInput::Persisted), [send(&[3], promise(ballot(1, 3), None))]);
}

#[test]
fn duplicate_prepare_is_ignored_and_lower_ballot_is_rejected() {
    let mut fixture = Fixture::of(2, &first(&[1, 2, 3]));
    fixture.receive(3, prepare(ballot(4, 3)));
    assert_eq!(fixture.receive(3, prepare(ballot(4, 3))), []);
    let rejected = LayoutMessage::Rejected { version: 2, ballot: ballot(3, 1), promised: ballot(4, 3) };
    assert_eq!(fixture.receive(1, prepare(ballot(3, 1))), [send(&[1], rejected)]);
}

#[test]
fn only_members_vote_and_only_for_the_ballot_owner() {
    let one = first(&[1, 2, 3]);
    assert_eq!(Fixture::of(2, &one).receive(3, prepare(ballot(1, 1))), []);
    assert_eq!(Fixture::of(9, &one).receive(1, prepare(ballot(1, 1))), []);
}

#[test]
fn promise_includes_the_accepted_layout() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(2, &one);
    fixture.receive(1, accept(ballot(1, 1), &two));
    let shown = promise(ballot(2, 3), Some((ballot(1, 1), two)));
    assert_eq!(fixture.receive(3, prepare(ballot(2, 3))), [send(&[3], shown)]);
}

#[test]
fn majority_makes_the_layout_live() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(1, &one);
    let at = ballot(1, 1);
    assert!(is_persist(&fixture.feed(apply(&two))));
    assert_eq!(fixture.settle(LayoutInput::Persisted), [send(&[2, 3], prepare(at))]);
    assert_eq!(fixture.receive(3, promise(at, None)), [send(&[2, 3], accept(at, &two))]);
    let effects = fixture.receive(2, accepted(at));
    assert!(effects.contains(&LayoutEffect::Event(LayoutEvent::Adopted { version: 2 })));
    assert_eq!(effects.last(), Some(&LayoutEffect::Applied { request: 9, result: Ok(()) }));
    assert_eq!(fixture.versions(), [1, 2]);
}

#[test]
fn ballot_is_used_only_once_it_is_durable() {
    let one = first(&[1, 2, 3]);
    let mut fixture = Fixture::of(1, &one);
    assert!(is_persist(&fixture.feed(apply(&next(&one, &[1, 2])))));
    assert_eq!(fixture.feed(message_of(2, promise(ballot(1, 1), None))), []);
}

#[test]
fn proposer_finishes_accepted_layout_and_reports_its_own_as_lost() {
    let one = first(&[1, 2, 3]);
    let (requested, other) = (next(&one, &[1, 2, 3, 4]), next(&one, &[1, 2, 3, 5]));
    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&requested));
    let at = ballot(1, 1);
    let shown = promise(at, Some((ballot(0, 3), Arc::clone(&other))));
    assert_eq!(fixture.receive(3, shown), [send(&[2, 3], accept(at, &other))]);
    let effects = fixture.receive(3, accepted(at));
    assert_eq!(response(&effects), Some(Err(ApplyError::Lost { version: 2, winner: other.hash() })));
    assert_eq!(fixture.live().newest(), &other);
}

#[test]
fn rejection_is_followed_by_a_higher_ballot() {
    let one = first(&[1, 2, 3]);
    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&next(&one, &[1, 2])));
    fixture.receive(2, LayoutMessage::Rejected { version: 2, ballot: ballot(1, 1), promised: ballot(7, 2) });
    let effects = fixture.wait();
    assert_eq!(effects, [send(&[2, 3], prepare(ballot(8, 1)))]);
}

#[test]
fn gateway_can_propose_but_does_not_vote() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 9]);
    let mut fixture = Fixture::of(9, &one);
    let at = ballot(1, 9);
    assert_eq!(fixture.settle(apply(&two)), [send(&[1, 2, 3], prepare(at))]);
    assert_eq!(fixture.receive(1, promise(at, None)), []);
    assert_eq!(fixture.receive(2, promise(at, None)), [send(&[1, 2, 3], accept(at, &two))]);
    assert_eq!(response(&fixture.receive(1, accepted(at))), None);
    assert_eq!(response(&fixture.receive(3, accepted(at))), Some(Ok(())));
}

#[test]
fn each_voter_counts_once() {
    let one = first(&[1, 2, 3, 4, 5]);
    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&next(&one, &[1, 2])));
    for _ in 0..3 {
        assert_eq!(fixture.receive(2, promise(ballot(1, 1), None)), []);
        assert_eq!(fixture.receive(9, promise(ballot(1, 1), None)), []);
    }
}

#[test]
fn timeout_error_depends_on_whether_phase_two_started() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2]);
    let until_response =
        |fixture: &mut Fixture| (0..200).find_map(|_| response(&fixture.wait())).expect("apply must get a response");
    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&two));
    assert!(matches!(until_response(&mut fixture), Err(ApplyError::NoMajority { nodes: 3, .. })));

    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&two));
    fixture.receive(2, promise(ballot(1, 1), None));
    assert!(matches!(until_response(&mut fixture), Err(ApplyError::OutcomeUnknown { nodes: 3, .. })));
    // The first request can still take effect.
    fixture.settle(apply(&two));
    assert!(matches!(until_response(&mut fixture), Err(ApplyError::OutcomeUnknown { nodes: 3, .. })));
}

#[test]
fn acceptor_proposes_an_undecided_layout_itself() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(2, &one);
    fixture.receive(1, accept(ballot(1, 1), &two));
    let at = ballot(2, 2);
    let sent_prepare = (0..40).any(|_| fixture.wait().contains(&send(&[1, 3], prepare(at))));
    assert!(sent_prepare);
    assert_eq!(fixture.receive(3, promise(at, None)), [send(&[1, 3], accept(at, &two))]);
}

/// The node returned while its death was being decided, and has not received the result.
#[test]
fn node_does_not_adopt_the_layout_that_declares_it_dead() {
    let one = first(&[1, 2, 3]);
    let two = Arc::new(Layout::clone(&next(&one, &[1, 3])).declaring_dead([NodeId(2)]).unwrap());
    let mut fixture = Fixture::of(2, &one);
    fixture.receive(1, accept(ballot(1, 1), &two));
    let at = ballot(2, 2);
    assert!((0..40).any(|_| fixture.wait().contains(&send(&[1, 3], prepare(at)))));
    fixture.receive(3, promise(at, None));
    assert_eq!(fixture.receive(3, accepted(at)), []);
    assert_eq!(fixture.versions(), [1]);
    // The node keeps voting, because the others may need its vote.
    let later = ballot(9, 3);
    let update = fixture.receive(3, prepare(later));
    assert!(update.iter().any(|effect| matches!(effect, LayoutEffect::Send { .. })), "{update:?}");
}

#[test]
fn prepare_for_a_decided_version_gets_an_update() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&two));
    fixture.receive(2, promise(ballot(1, 1), None));
    fixture.receive(2, accepted(ballot(1, 1)));
    let effects = fixture.receive(3, prepare(ballot(5, 3)));
    let [LayoutEffect::Send { to, message: LayoutMessage::Update(update) }] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((&to[..], &update.versions[..]), (&[NodeId(3)][..], &[two][..]));
}

#[test]
fn invalid_successor_is_rejected_immediately() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let three = next(&two, &[1, 2, 3]);
    let rejection = |fixture: &mut Fixture, input| response(&fixture.settle(input)).unwrap().unwrap_err();
    let mut fixture = Fixture::of(1, &one);
    assert_eq!(rejection(&mut fixture, apply(&three)), ApplyError::Stale { newest: 1 });
    let skipping = LayoutInput::Apply { request: 9, expected: 1, layout: Arc::clone(&three) };
    assert_eq!(rejection(&mut fixture, skipping), ApplyError::Unrelated { version: 3, newest: 1 });
    fixture.settle(apply(&two));
    assert_eq!(rejection(&mut fixture, apply(&two)), ApplyError::Busy);
}

#[test]
fn only_a_repair_may_overlap_a_change() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(1, &one);
    fixture.settle(apply(&two));
    fixture.receive(2, promise(ballot(1, 1), None));
    fixture.receive(2, accepted(ballot(1, 1)));
    let three = next(&two, &[1, 2, 5]);
    assert_eq!(response(&fixture.settle(apply(&three))), Some(Err(ApplyError::TooManyLive)));
    let repair = Arc::new(Layout::clone(&three).declaring_dead([NodeId(4)]).unwrap());
    assert_eq!(response(&fixture.settle(apply(&repair))), None);
}

#[test]
fn full_disk_drops_deferred_votes_but_not_operator_responses() {
    let mut fixture = Fixture::of(2, &first(&[1, 2, 3]));
    assert!(is_persist(&fixture.feed(message_of(1, prepare(ballot(1, 1))))));
    fixture.feed(LayoutInput::SetTransfers { request: 9, mode: TransferMode::Paused });
    for round in 2..=1_000 {
        assert_eq!(fixture.feed(message_of(1, prepare(ballot(round, 1)))), []);
        assert!(fixture.replicator.durable().deferred().len() <= MAX_DEFERRED);
    }
    let effects = fixture.settle(LayoutInput::Persisted);
    assert!(effects.contains(&LayoutEffect::TransfersSet { request: 9 }));
    assert!(effects.contains(&send(&[1], promise(ballot(1_000, 1), None))));
}

#[test]
fn forced_change_continues_after_finishing_an_accepted_layout() {
    let one = first(&[1, 2, 3]);
    let without_lost = Layout::clone(&next(&one, &[1])).declaring_dead([NodeId(2), NodeId(3)]).unwrap();
    let forced = Arc::new(without_lost.forced());
    let strong = Arc::new(one.with_strong_prefix(&Default::default()).unwrap());
    // The new node 4 is down, and the last layout removes the survivor.
    let cases: [(_, &[u64]); 3] =
        [(strong, &[2, 3]), (next(&one, &[1, 2, 3, 4]), &[2, 3, 4]), (next(&one, &[2, 3]), &[2, 3])];
    for (earlier, fenced) in cases {
        let mut fixture = Fixture::of(1, &one);
        fixture.receive(2, accept(ballot(1, 2), &earlier));
        let result =
            response(&fixture.settle(apply(&forced))).or_else(|| (0..40).find_map(|_| response(&fixture.wait())));
        assert_eq!(result, Some(Ok(())));
        let live = fixture.live();
        assert_eq!(live.versions[1], earlier, "the lost majority may have chosen it");
        assert!(live.newest().has_same_nodes(&forced));
        assert_eq!(live.newest().fenced, fenced.iter().copied().map(NodeId).collect::<Vec<_>>());
        assert!(live.newest().strong_generation() > earlier.strong_generation());
    }
}

#[test]
fn many_concurrent_proposers_choose_a_layout() {
    const LATENCY: Duration = Duration::from_millis(200);
    let ids: Vec<u64> = (1..=15).collect();
    let layout = first(&ids);
    let proposed = next(&layout, &ids[1..]);
    let mut nodes: Vec<Fixture> = ids.iter().map(|id| Fixture::of(*id, &layout)).collect();
    let mut inputs: Vec<(u64, LayoutInput)> = ids.iter().map(|id| (*id, apply(&proposed))).collect();
    while nodes.iter().all(|node| node.versions() == [1]) {
        inputs.extend(ids.iter().map(|id| (*id, LayoutInput::Tick)));
        for (id, input) in std::mem::take(&mut inputs) {
            for effect in nodes[id as usize - 1].settle(input) {
                match effect {
                    LayoutEffect::Send { to, message } => {
                        inputs.extend(to.iter().map(|to| (to.0, message_of(id, message.clone()))));
                    }
                    LayoutEffect::Applied { result, .. } => assert_eq!(result, Ok(())),
                    _ => {}
                }
            }
        }
        for node in &mut nodes {
            node.now = node.now + LATENCY;
        }
    }
}
