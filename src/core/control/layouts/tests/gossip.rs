//! Tests of how layouts and trackers spread.

use super::{Fixture, first, is_persist, message_of, next, send, tracker};
use crate::control::layouts::gossip::DIGESTS_BEFORE_IDLE;
use crate::control::layouts::update::MAX_TRANSFER_STAMP;
use crate::control::layouts::{LayoutEffect, LayoutEvent, LayoutInput, LayoutState, TransferMode};
use crate::replication::{LayoutDigest, LayoutMessage, LayoutTracker, LayoutUpdate};
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::ring::Layout;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the update of a node with the `live` versions, which includes the `sent` layouts.
fn update(live: &[&Arc<Layout>], sent: &[&Arc<Layout>], trackers: &[(u64, LayoutTracker)]) -> LayoutMessage {
    let (oldest, newest) = (live[0], live[live.len() - 1]);
    LayoutMessage::Update(LayoutUpdate {
        digest: LayoutDigest {
            oldest: oldest.version,
            newest: newest.version,
            newest_hash: newest.hash(),
            trackers: 0,
            transfer_stamp: 0,
        },
        versions: sent.iter().map(|layout| Arc::clone(layout)).collect(),
        read_version: oldest.version,
        trackers: trackers.iter().map(|(node, tracker)| (NodeId(*node), *tracker)).collect::<BTreeMap<_, _>>(),
    })
}

fn digest_to(to: u64, fixture: &Fixture) -> LayoutEffect {
    send(&[to], LayoutMessage::Digest(fixture.replicator.digest()))
}

#[test]
fn only_a_different_digest_gets_a_response() {
    let one = first(&[1, 2, 3]);
    let mut fixture = Fixture::of(1, &one);
    let equal = fixture.replicator.digest();
    assert_eq!(fixture.receive(2, LayoutMessage::Digest(equal)), []);
    let different = LayoutDigest { trackers: equal.trackers + 1, ..equal };
    let effects = fixture.receive(2, LayoutMessage::Digest(different));
    let [LayoutEffect::Send { message: LayoutMessage::Update(update), .. }] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(update.versions, []);
}

#[test]
fn transfer_mode_is_pushed_immediately_and_highest_stamp_wins() {
    let one = first(&[1, 2, 3]);
    let mut fixture = Fixture::of(1, &one);
    let mode = |request, mode| LayoutInput::SetTransfers { request, mode };
    fixture.settle(LayoutInput::Peers([NodeId(2)].into()));
    let effects = fixture.settle(mode(1, TransferMode::Paused));
    assert!(effects.contains(&LayoutEffect::TransfersSet { request: 1 }));
    let sent = effects.iter().any(|effect| match effect {
        LayoutEffect::Send { message: LayoutMessage::Update(update), .. } => update.digest.transfer_stamp == 1,
        _ => false,
    });
    assert!(sent && fixture.replicator.live().transfers == TransferMode::Paused);
    let resumed = |transfer_stamp| match update(&[&one], &[], &[]) {
        LayoutMessage::Update(update) => {
            LayoutMessage::Update(LayoutUpdate { digest: LayoutDigest { transfer_stamp, ..update.digest }, ..update })
        }
        other => other,
    };
    fixture.receive(2, resumed(0));
    assert_eq!(fixture.replicator.live().transfers, TransferMode::Paused, "an older stamp must be ignored");
    fixture.receive(2, resumed(2));
    assert_eq!(fixture.replicator.live().transfers, TransferMode::Running);
    // Resuming again raises the stamp above a concurrent pause that arrives later.
    let effects = fixture.feed(mode(2, TransferMode::Running));
    assert!(is_persist(&effects), "responded before the change was durable: {effects:?}");
    fixture.feed(LayoutInput::Persisted);
    fixture.receive(2, resumed(3));
    assert_eq!(fixture.replicator.live().transfers, TransferMode::Running);
}

#[test]
fn wall_clock_orders_concurrent_transfer_mode_changes() {
    let state = || LayoutState::new(first(&[1, 2, 3]));
    let (mut here, mut there) = (state(), state());
    here.set_transfers(TransferMode::Paused, WallTime(1_000));
    here.set_transfers(TransferMode::Running, WallTime(1_010));
    there.set_transfers(TransferMode::Paused, WallTime(1_020));
    assert!(there.transfer_stamp > here.transfer_stamp && there.transfers() == TransferMode::Paused);
    // A change supersedes the known ones even if the clock went backwards.
    there.set_transfers(TransferMode::Running, WallTime(5));
    assert!(there.transfer_stamp > 2_040 && there.transfers() == TransferMode::Running);
    there.set_transfers(TransferMode::Paused, WallTime(u64::MAX));
    assert!(there.transfer_stamp < MAX_TRANSFER_STAMP && there.transfers() == TransferMode::Paused);
}

#[test]
fn progress_report_survives_many_transfer_mode_changes() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(4, &one);
    let everyone = [(1, tracker(2)), (2, tracker(2)), (3, tracker(2))];
    fixture.receive(2, update(&[&one, &two], &[&two], &[]));
    fixture.settle(LayoutInput::Drained { revision: fixture.live().revision });
    fixture.receive(2, update(&[&one, &two], &[], &everyone));
    let revision = fixture.live().revision;
    for request in 0..100 {
        let mode = if request % 2 == 0 { TransferMode::Paused } else { TransferMode::Running };
        fixture.settle(LayoutInput::SetTransfers { request, mode });
    }
    fixture.settle(LayoutInput::Complete { revision, version: 2 });
    assert_eq!(fixture.replicator.trackers()[&NodeId(4)].synced, 2);
}

#[test]
fn peer_that_comes_up_gets_a_digest() {
    let mut fixture = Fixture::of(1, &first(&[1, 2, 3]));
    let effects = fixture.settle(LayoutInput::Peers([NodeId(1), NodeId(2)].into()));
    assert_eq!(effects, [send(&[2], LayoutMessage::Digest(fixture.replicator.probing_digest()))]);
    assert_eq!(fixture.settle(LayoutInput::Peers([NodeId(2)].into())), []);
    assert_eq!(fixture.wait(), [send(&[2], LayoutMessage::Digest(fixture.replicator.probing_digest()))]);
}

#[test]
fn missing_layouts_are_requested_and_then_adopted() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(1, &one);
    assert_eq!(fixture.receive(2, update(&[&one, &two], &[], &[])), [digest_to(2, &fixture)]);
    fixture.receive(2, update(&[&one, &two], &[&two], &[]));
    assert_eq!(fixture.versions(), [1, 2]);
}

#[test]
fn different_layout_for_a_known_version_is_a_conflict() {
    let one = first(&[1, 2, 3]);
    let mut fixture = Fixture::of(1, &one);
    let other = first(&[1, 2, 4]);
    let event = [LayoutEffect::Event(LayoutEvent::Conflict { from: NodeId(2), version: 1 })];
    let two = next(&other, &[1, 2]);
    assert_eq!(fixture.receive(2, update(&[&other], &[], &[(1, tracker(9))])), event);
    assert_eq!(fixture.receive(2, update(&[&other, &two], &[&other, &two], &[])), event);
    assert_eq!(fixture.replicator.trackers()[&NodeId(1)], tracker(1));
}

#[test]
fn node_far_behind_replaces_all_its_versions() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2]);
    let three = next(&two, &[1, 2, 3]);
    let mut fixture = Fixture::of(3, &one);
    fixture.receive(1, update(&[&two, &three], &[&three], &[]));
    assert_eq!(fixture.versions(), [1]);
    fixture.receive(1, update(&[&two, &three], &[&two, &three], &[]));
    assert_eq!(fixture.versions(), [2, 3]);
    assert_eq!(fixture.live().ending, [one]);
    assert_eq!(fixture.live().read_version, 2);
}

/// Takes the node through a change that removes it, until it has acknowledged reading from the new version.
fn leave(fixture: &mut Fixture, before: &Arc<Layout>, after: &Arc<Layout>) {
    let others = after.nodes.iter().map(|node| (node.id.0, tracker(after.version)));
    fixture.receive(1, update(&[before, after], &[after], &others.collect::<Vec<_>>()));
    let revision = fixture.live().revision;
    fixture.settle(LayoutInput::Drained { revision });
    let revision = fixture.live().revision;
    fixture.settle(LayoutInput::Complete { revision, version: after.version });
    let revision = fixture.live().revision;
    fixture.settle(LayoutInput::Drained { revision });
}

#[test]
fn node_declared_dead_adopts_nothing_and_reports_removal() {
    let one = first(&[1, 2, 3]);
    let two = Arc::new(Layout::clone(&next(&one, &[1, 2])).declaring_dead([NodeId(3)]).unwrap());
    let three = next(&two, &[1, 2, 4]);
    let removed = |version| [LayoutEffect::Event(LayoutEvent::Removed { version })];
    let mut fixture = Fixture::of(3, &one);
    assert_eq!(fixture.receive(1, update(&[&one, &two], &[&two], &[])), removed(2));
    // The version that declared the node dead has ended too, so the node must first fetch the newer layouts.
    assert_eq!(fixture.receive(1, update(&[&three], &[], &[])), [digest_to(1, &fixture)]);
    assert_eq!(fixture.receive(1, update(&[&three], &[&three], &[])), removed(3));
    assert_eq!(fixture.versions(), [1]);
    // A node that left gracefully may see the end of its version late, and a node that was added again rejoins.
    let mut fixture = Fixture::of(3, &one);
    leave(&mut fixture, &one, &next(&one, &[1, 2]));
    let revision = fixture.live().revision;
    fixture.settle(LayoutInput::Drained { revision });
    fixture.receive(1, update(&[&three], &[&three], &[]));
    assert_eq!(fixture.versions(), [3]);
    let mut fixture = Fixture::of(3, &one);
    let again = next(&two, &[1, 2, 3]);
    fixture.receive(1, update(&[&again], &[&again], &[]));
    assert_eq!(fixture.versions(), [3]);
    let late = fixture.receive(2, update(&[&one, &two], &[&two], &[]));
    assert!(!late.contains(&removed(2)[0]), "an update from before the node rejoined must be ignored: {late:?}");
}

/// While the node was down, one version contained it and the next declared it dead. It receives both at once.
#[test]
fn member_declared_dead_by_a_later_version_adopts_nothing() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let three = Arc::new(Layout::clone(&next(&two, &[1, 2, 4])).declaring_dead([NodeId(3)]).unwrap());
    let four = next(&three, &[1, 2, 4, 5]);
    let removed = |version| [LayoutEffect::Event(LayoutEvent::Removed { version })];
    let mut fixture = Fixture::of(3, &one);
    assert_eq!(fixture.receive(1, update(&[&one, &two, &three], &[&two, &three], &[])), removed(3));
    assert_eq!(fixture.receive(1, update(&[&two, &three], &[&two, &three], &[])), removed(3));
    assert_eq!(fixture.receive(1, update(&[&two, &three, &four], &[&two, &three, &four], &[])), removed(4));
    assert_eq!((fixture.versions(), fixture.live().ending.len()), (vec![1], 0));
}

#[test]
fn no_version_is_adopted_while_another_is_ending() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 4]);
    let three = next(&two, &[1, 2, 3]);
    let mut fixture = Fixture::of(3, &one);
    leave(&mut fixture, &one, &two);
    fixture.receive(1, update(&[&two], &[], &[]));
    fixture.receive(1, update(&[&two, &three], &[&three], &[]));
    assert_eq!(fixture.versions(), [2]);
    let revision = fixture.live().revision;
    fixture.settle(LayoutInput::Drained { revision });
    fixture.receive(1, update(&[&two, &three], &[&three], &[]));
    assert_eq!(fixture.versions(), [2, 3]);
}

#[test]
fn version_ended_on_a_peer_ends_locally() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut fixture = Fixture::of(1, &one);
    fixture.receive(2, update(&[&one, &two], &[&two], &[]));
    fixture.receive(2, update(&[&two], &[], &[]));
    assert_eq!((fixture.versions(), fixture.live().read_version), (vec![2], 2));
}

#[test]
fn higher_own_tracker_on_a_peer_reports_rollback_once() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let event = LayoutEffect::Event(LayoutEvent::RolledBack);
    let mut fixture = Fixture::of(1, &one);
    let more = update(&[&one, &two], &[&two], &[(1, LayoutTracker { acknowledged: 2, ..tracker(1) })]);
    assert!(fixture.receive(2, more.clone()).contains(&event));
    assert!(!fixture.receive(2, more).contains(&event));
}

#[test]
fn malformed_updates_are_ignored() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2]);
    let three = next(&two, &[1, 2, 3]);
    let mut fixture = Fixture::new(1, LayoutState::new(Arc::clone(&one)));
    for bad in [
        update(&[&two, &one], &[], &[]),
        update(&[&one, &three], &[&two], &[]),
        update(&[&one, &three], &[&three, &two], &[]),
    ] {
        assert_eq!(fixture.receive(2, bad), []);
    }
    assert_eq!(fixture.versions(), [1]);
}

#[test]
fn only_a_newcomer_adopts_the_read_version_of_a_peer() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3]);
    let three = next(&two, &[1, 2, 3, 4]);
    let LayoutMessage::Update(mut sent) = update(&[&one, &two, &three], &[&two, &three], &[]) else { return };
    sent.read_version = 2;
    for (node, read_version) in [(3, 1), (4, 2), (9, 2)] {
        let mut fixture = Fixture::of(node, &one);
        fixture.receive(1, LayoutMessage::Update(sent.clone()));
        assert_eq!((fixture.versions(), fixture.live().read_version), (vec![1, 2, 3], read_version));
    }
}

/// Returns the delay before each of the next digests, in seconds.
fn delays(fixture: &mut Fixture, digests: u32) -> Vec<f64> {
    let delay = |_| {
        let before = fixture.now;
        fixture.wait();
        fixture.now.since(before).as_secs_f64()
    };
    (0..digests).map(delay).collect()
}

#[test]
fn digests_slow_down_when_idle_and_speed_up_on_activity() {
    let mut fixture = Fixture::of(1, &first(&[1, 2]));
    let equal = fixture.replicator.digest();
    let different = LayoutDigest { trackers: equal.trackers + 1, ..equal };
    for update in [LayoutInput::Peers([NodeId(2)].into()), message_of(2, LayoutMessage::Digest(different))] {
        fixture.settle(update);
        assert!(delays(&mut fixture, DIGESTS_BEFORE_IDLE + 1).iter().all(|delay| *delay <= 1.5));
        fixture.receive(2, LayoutMessage::Digest(equal));
        assert!(delays(&mut fixture, 5).iter().all(|delay| (5.0..=15.0).contains(delay)));
    }
}

#[test]
fn digests_stay_frequent_while_updates_are_expected() {
    let one = first(&[1, 2]);
    let mut changing = LayoutState::new(Arc::clone(&one));
    changing.adopt(next(&one, &[1, 3]));
    let unconfirmed = LayoutState::new(first(&[1, 2, 3]));
    for state in [changing, unconfirmed] {
        assert!(delays(&mut Fixture::new(1, state), 3 * DIGESTS_BEFORE_IDLE).iter().all(|delay| *delay <= 1.5));
    }
}
