//! Whose word tells a new process that its node still belongs.

use super::{Scene, first, next};
use crate::base::NodeId;
use crate::control::layouts::{Confirmation, DiskLoss, LayoutEffect, LayoutInput, LayoutState};
use crate::paxos::Ballot;
use crate::replication::LayoutMessage;

#[test]
fn a_member_confirms_in_one_round_trip_though_it_has_nothing_new() {
    let one = first(&[1, 2, 3]);
    let mut scene = Scene::of(1, &one);
    assert_eq!(scene.keeper.confirmation(), Confirmation::Pending);
    assert_eq!(meet(&mut scene, Scene::of(2, &one)), Confirmation::Confirmed);
    assert_eq!(scene.keeper.probing_digest(), scene.keeper.digest());
}

#[test]
fn no_stranger_confirms_nor_a_member_that_has_forgotten_or_knows_better() {
    let one = first(&[1, 2, 3]);
    let restored = Scene::new(2, LayoutState::new(one.clone()).after_loss(DiskLoss::Restored));
    for peer in [Scene::of(9, &one), restored, Scene::of(2, &next(&one, &[2, 3]))] {
        assert_eq!(meet(&mut Scene::of(1, &one), peer), Confirmation::Pending);
    }
}

#[test]
fn one_of_two_needs_nobody_unless_it_may_have_voted() {
    let one = first(&[1, 2]);
    let mut scene = Scene::of(1, &one);
    assert_eq!(scene.keeper.confirmation(), Confirmation::Confirmed);
    let restored = Scene::new(1, LayoutState::new(one.clone()).after_loss(DiskLoss::Restored));
    assert_eq!(restored.keeper.confirmation(), Confirmation::Pending);
    let ballot = Ballot { round: 1, proposer: NodeId(2) };
    scene.hear(2, LayoutMessage::Accept { version: 2, ballot, layout: next(&one, &[1, 2, 3]) });
    assert_eq!(Scene::new(1, scene.keeper.durable().saved().clone()).keeper.confirmation(), Confirmation::Pending);
}

/// The peer comes up, is asked, and answers.
fn meet(scene: &mut Scene, mut peer: Scene) -> Confirmation {
    let sent = |effects: Vec<LayoutEffect>| match &effects[..] {
        [LayoutEffect::Send { message, .. }] => message.clone(),
        other => panic!("{other:?}"),
    };
    let question = sent(scene.settle(LayoutInput::Peers([peer.keeper.me()].into())));
    let answer = sent(peer.hear(scene.keeper.me().0, question));
    scene.hear(peer.keeper.me().0, answer);
    scene.keeper.confirmation()
}
