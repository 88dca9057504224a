//! Tests of how a restarted node confirms that it is still a member.

use super::{Fixture, first, next};
use crate::control::layouts::{Confirmation, DiskLoss, LayoutEffect, LayoutInput, LayoutState};
use crate::replication::{Ballot, LayoutMessage};
use dunlin_model::base::NodeId;

#[test]
fn member_with_equal_state_confirms_in_one_round_trip() {
    let one = first(&[1, 2, 3]);
    let mut fixture = Fixture::of(1, &one);
    assert_eq!(fixture.replicator.confirmation(), Confirmation::Pending);
    assert_eq!(exchange_digests(&mut fixture, Fixture::of(2, &one)), Confirmation::Confirmed);
    assert_eq!(fixture.replicator.probing_digest(), fixture.replicator.digest());
}

#[test]
fn non_member_restored_member_and_newer_member_do_not_confirm() {
    let one = first(&[1, 2, 3]);
    let restored = Fixture::new(2, LayoutState::new(one.clone()).after_loss(DiskLoss::Restored));
    for peer in [Fixture::of(9, &one), restored, Fixture::of(2, &next(&one, &[2, 3]))] {
        assert_eq!(exchange_digests(&mut Fixture::of(1, &one), peer), Confirmation::Pending);
    }
}

#[test]
fn node_of_a_pair_confirms_itself_unless_it_may_have_voted() {
    let one = first(&[1, 2]);
    let mut fixture = Fixture::of(1, &one);
    assert_eq!(fixture.replicator.confirmation(), Confirmation::Confirmed);
    let restored = Fixture::new(1, LayoutState::new(one.clone()).after_loss(DiskLoss::Restored));
    assert_eq!(restored.replicator.confirmation(), Confirmation::Pending);
    let ballot = Ballot { round: 1, proposer: NodeId(2) };
    fixture.receive(2, LayoutMessage::Accept { version: 2, ballot, layout: next(&one, &[1, 2, 3]) });
    assert_eq!(
        Fixture::new(1, fixture.replicator.durable().saved().clone()).replicator.confirmation(),
        Confirmation::Pending
    );
}

/// Brings the peer up and runs one digest round trip.
fn exchange_digests(fixture: &mut Fixture, mut peer: Fixture) -> Confirmation {
    let sent = |effects: Vec<LayoutEffect>| match &effects[..] {
        [LayoutEffect::Send { message, .. }] => message.clone(),
        other => panic!("{other:?}"),
    };
    let question = sent(fixture.settle(LayoutInput::Peers([peer.replicator.me()].into())));
    let response = sent(peer.receive(fixture.replicator.me().0, question));
    fixture.receive(peer.replicator.me().0, response);
    fixture.replicator.confirmation()
}
