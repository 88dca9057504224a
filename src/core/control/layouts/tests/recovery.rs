//! A node whose disk was lost: what it may do before others have told it enough.

use super::{Scene, first, message_of, next, send};
use crate::base::NodeId;
use crate::control::layouts::{DiskLoss, LayoutEffect, LayoutFreshness, LayoutInput, LayoutState};
use crate::paxos::Ballot;
use crate::replication::{LayoutMessage, LayoutUpdate, VoterCoverage};
use crate::ring::Layout;
use std::sync::Arc;
use std::time::Duration;

/// Beyond the time after which a node asks for what it has forgotten.
const LONG: Duration = Duration::from_secs(40);

/// Node 2, whose disk is new, in a cluster at rest.
fn wiped(layout: &Arc<Layout>) -> Scene {
    Scene::new(2, LayoutState::new(Arc::clone(layout)).after_loss(DiskLoss::Empty))
}

/// The same once a member has told it what holds, and it goes by that.
fn told(layout: &Arc<Layout>) -> Scene {
    let mut scene = wiped(layout);
    scene.hear(1, LayoutMessage::Update(news_of(layout)));
    assert_eq!(scene.keeper.live().freshness, LayoutFreshness::Current);
    scene
}

fn news_of(layout: &Arc<Layout>) -> LayoutUpdate {
    let other = Scene::of(1, layout).keeper;
    LayoutUpdate { digest: other.digest(), versions: Vec::new(), reading: 1, trackers: other.trackers() }
}

/// The attempt that it begins of itself, by the messages it sends.
fn own_attempt(scene: &mut Scene) -> Ballot {
    scene.now = scene.now + LONG;
    scene.feed(LayoutInput::Tick);
    begun(&scene.feed(LayoutInput::Persisted))
}

fn begun(effects: &[LayoutEffect]) -> Ballot {
    let ballot = effects.iter().find_map(|effect| match effect {
        LayoutEffect::Send { message: LayoutMessage::Prepare { ballot, .. }, .. } => Some(*ballot),
        _ => None,
    });
    ballot.unwrap_or_else(|| panic!("nobody is asked: {effects:?}"))
}

fn is_asked_to_promise(scene: &mut Scene) -> Vec<LayoutEffect> {
    let ballot = Ballot { round: u64::MAX - 1, proposer: NodeId(1) };
    scene.hear(1, LayoutMessage::Prepare { version: 2, ballot, coverage: VoterCoverage::Partial })
}

fn has_voice(scene: &mut Scene) -> bool {
    let answer = is_asked_to_promise(scene);
    let promised =
        |effect: &LayoutEffect| matches!(effect, LayoutEffect::Send { message: LayoutMessage::Promise { .. }, .. });
    answer.iter().any(promised)
}

#[test]
fn without_bearings_it_asks_until_a_member_has_told_it() {
    let one = first(&[1, 2, 3]);
    let mut scene = wiped(&one);
    assert_eq!(scene.keeper.live().freshness, LayoutFreshness::Unknown);
    let news = news_of(&one);
    assert_ne!(scene.keeper.digest(), news.digest, "else nobody would answer it");
    scene.hear(9, LayoutMessage::Update(news.clone()));
    assert_eq!(scene.keeper.live().freshness, LayoutFreshness::Unknown, "9 is no member");
    scene.hear(1, LayoutMessage::Update(news.clone()));
    assert_eq!(scene.keeper.live().freshness, LayoutFreshness::Current);
    assert_eq!(scene.keeper.digest(), news.digest);
}

/// Does it begin an attempt within the next 50 ms?
fn asks_soon(scene: &mut Scene) -> bool {
    scene.now = scene.now + Duration::from_millis(50);
    let persists = scene.feed(LayoutInput::Tick).iter().any(|effect| matches!(effect, LayoutEffect::Persist(_)));
    persists && begun(&scene.feed(LayoutInput::Persisted)).proposer == NodeId(2)
}

/// Seed 12097625.
#[test]
fn it_asks_once_it_has_its_bearings_then_ever_more_seldom_until_a_voter_comes_up() {
    let mut scene = told(&first(&[1, 2, 3]));
    scene.feed(LayoutInput::Peers([NodeId(1)].into()));
    assert!(asks_soon(&mut scene));
    let in_a_minute = (0..1200).filter(|_| asks_soon(&mut scene)).count();
    assert!((8..=12).contains(&in_a_minute), "{in_a_minute}");
    scene.feed(LayoutInput::Peers([NodeId(1), NodeId(3)].into()));
    assert!((0..12).any(|_| asks_soon(&mut scene)), "at the latest when an attempt under way has timed out");
}

#[test]
fn it_neither_promises_nor_accepts_before_it_has_asked() {
    let one = first(&[1, 2, 3]);
    let mut scene = told(&one);
    let ballot = Ballot { round: 1, proposer: NodeId(1) };
    let forgotten = send(&[1], LayoutMessage::VotesLost { version: 2, ballot });
    assert_eq!(
        scene.feed(message_of(1, LayoutMessage::Prepare { version: 2, ballot, coverage: VoterCoverage::Partial })),
        [forgotten]
    );
    let layout = next(&one, &[1, 2, 3, 4]);
    assert_eq!(scene.feed(message_of(1, LayoutMessage::Accept { version: 2, ballot, layout })), []);
}

#[test]
fn what_it_may_have_helped_to_choose_is_carried_out() {
    let one = first(&[1, 2, 3]);
    let chosen = next(&one, &[1, 2, 3, 4]);
    let mut scene = told(&one);
    let ballot = own_attempt(&mut scene);
    let before = Ballot { round: 1, proposer: NodeId(1) };
    scene.hear(3, LayoutMessage::Promise { version: 2, ballot, accepted: None });
    assert!(!has_voice(&mut scene), "1 may have accepted something with it");
    let accepted = Some((before, Arc::clone(&chosen)));
    let effects = scene.hear(1, LayoutMessage::Promise { version: 2, ballot, accepted });
    let accept = LayoutMessage::Accept { version: 2, ballot, layout: chosen };
    assert!(effects.contains(&send(&[1, 3], accept)), "{effects:?}");
}

#[test]
fn a_voter_that_has_forgotten_too_is_waited_for_and_not_counted() {
    let mut scene = told(&first(&[1, 2, 3, 4, 5]));
    let ballot = own_attempt(&mut scene);
    for forgetful in [1, 3] {
        scene.hear(forgetful, LayoutMessage::VotesLost { version: 2, ballot });
    }
    scene.hear(4, LayoutMessage::Promise { version: 2, ballot, accepted: None });
    assert!(!has_voice(&mut scene));
    scene.hear(5, LayoutMessage::Promise { version: 2, ballot, accepted: None });
    assert!(has_voice(&mut scene), "everyone has answered");
}

#[test]
fn whom_its_operator_declares_dead_is_not_waited_for() {
    let one = first(&[1, 2, 3]);
    let left = Layout::clone(&next(&one, &[1, 2, 4]));
    let is_asked_to_accept = |layout: Layout| {
        let mut scene = told(&one);
        scene.feed(LayoutInput::Apply { request: 9, expected: 1, layout: Arc::new(layout) });
        let ballot = begun(&scene.feed(LayoutInput::Persisted));
        scene.hear(1, LayoutMessage::Promise { version: 2, ballot, accepted: None });
        // The next attempt, in which its own vote may count.
        scene.wait();
        let ballot = begun(&scene.wait());
        let effects = scene.hear(1, LayoutMessage::Promise { version: 2, ballot, accepted: None });
        assert!(!has_voice(&mut scene), "it was for this proposal alone");
        effects.iter().any(|effect| matches!(effect, LayoutEffect::Send { message: LayoutMessage::Accept { .. }, .. }))
    };
    assert!(!is_asked_to_accept(left.clone()));
    assert!(is_asked_to_accept(left.declaring_dead([NodeId(3)]).unwrap()));
}

#[test]
fn a_proposer_who_has_heard_of_everyone_has_its_vote() {
    let one = first(&[1, 2, 3]);
    let mut scene = told(&one);
    let at = |round| Ballot { round, proposer: NodeId(1) };
    let accept = |round| LayoutMessage::Accept { version: 2, ballot: at(round), layout: next(&one, &[1, 2, 4]) };
    let prepare = LayoutMessage::Prepare { version: 2, ballot: at(2), coverage: VoterCoverage::Complete };
    let promise = LayoutMessage::Promise { version: 2, ballot: at(2), accepted: None };
    assert_eq!(scene.hear(1, prepare), [send(&[1], promise)]);
    assert_eq!(scene.hear(1, accept(3)), [], "not promised");
    assert_eq!(
        scene.hear(1, accept(2)),
        [send(&[1], LayoutMessage::Accepted { version: 2, ballot: at(2), reading: 1 })]
    );
}
