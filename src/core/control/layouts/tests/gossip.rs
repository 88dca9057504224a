//! How layouts and trackers spread.

use super::{Scene, first, is_persist, message_of, next, send, tracker};
use crate::base::{NodeId, WallTime};
use crate::control::layouts::gossip::DIGESTS_BEFORE_IDLE;
use crate::control::layouts::update::MAX_TRANSFER_STAMP;
use crate::control::layouts::{LayoutEffect, LayoutEvent, LayoutInput, LayoutState, TransferMode};
use crate::replication::{LayoutDigest, LayoutMessage, LayoutTracker, LayoutUpdate};
use crate::ring::Layout;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a node with these live versions says, everyone's tracker given.
fn news(live: &[&Arc<Layout>], sent: &[&Arc<Layout>], trackers: &[(u64, LayoutTracker)]) -> LayoutMessage {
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
        reading: oldest.version,
        trackers: trackers.iter().map(|(node, tracker)| (NodeId(*node), *tracker)).collect::<BTreeMap<_, _>>(),
    })
}

fn digest_to(to: u64, scene: &Scene) -> LayoutEffect {
    send(&[to], LayoutMessage::Digest(scene.keeper.digest()))
}

#[test]
fn equal_digests_are_silent_and_different_ones_answered() {
    let one = first(&[1, 2, 3]);
    let mut scene = Scene::of(1, &one);
    let equal = scene.keeper.digest();
    assert_eq!(scene.hear(2, LayoutMessage::Digest(equal)), []);
    let different = LayoutDigest { trackers: equal.trackers + 1, ..equal };
    let effects = scene.hear(2, LayoutMessage::Digest(different));
    let [LayoutEffect::Send { message: LayoutMessage::Update(news), .. }] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(news.versions, []);
}

#[test]
fn an_order_to_pause_is_told_at_once_and_the_later_of_two_counts() {
    let one = first(&[1, 2, 3]);
    let mut scene = Scene::of(1, &one);
    let order = |request, order| LayoutInput::SetTransfers { request, mode: order };
    scene.settle(LayoutInput::Peers([NodeId(2)].into()));
    let effects = scene.settle(order(1, TransferMode::Paused));
    assert!(effects.contains(&LayoutEffect::TransfersSet { request: 1 }));
    let told = effects.iter().any(|effect| match effect {
        LayoutEffect::Send { message: LayoutMessage::Update(news), .. } => news.digest.transfer_stamp == 1,
        _ => false,
    });
    assert!(told && scene.keeper.live().transfers == TransferMode::Paused);
    let resumed = |transfer_stamp| match news(&[&one], &[], &[]) {
        LayoutMessage::Update(news) => {
            LayoutMessage::Update(LayoutUpdate { digest: LayoutDigest { transfer_stamp, ..news.digest }, ..news })
        }
        other => other,
    };
    scene.hear(2, resumed(0));
    assert_eq!(scene.keeper.live().transfers, TransferMode::Paused, "that was before");
    scene.hear(2, resumed(2));
    assert_eq!(scene.keeper.live().transfers, TransferMode::Running);
    // Given here as if nobody had paused meanwhile, later than another node's pause that has not come here yet.
    let effects = scene.feed(order(2, TransferMode::Running));
    assert!(is_persist(&effects), "answered before it is durable: {effects:?}");
    scene.feed(LayoutInput::Persisted);
    scene.hear(2, resumed(3));
    assert_eq!(scene.keeper.live().transfers, TransferMode::Running);
}

#[test]
fn of_two_orders_at_nodes_that_have_not_heard_the_later_holds_by_the_clock() {
    let state = || LayoutState::new(first(&[1, 2, 3]));
    let (mut here, mut there) = (state(), state());
    here.set_transfers(TransferMode::Paused, WallTime(1_000));
    here.set_transfers(TransferMode::Running, WallTime(1_010));
    there.set_transfers(TransferMode::Paused, WallTime(1_020));
    assert!(there.transfer_stamp > here.transfer_stamp && there.transfers() == TransferMode::Paused);
    // A clock set back is no reason to be overruled by what was heard.
    there.set_transfers(TransferMode::Running, WallTime(5));
    assert!(there.transfer_stamp > 2_040 && there.transfers() == TransferMode::Running);
    there.set_transfers(TransferMode::Paused, WallTime(u64::MAX));
    assert!(there.transfer_stamp < MAX_TRANSFER_STAMP && there.transfers() == TransferMode::Paused);
}

#[test]
fn a_report_counts_however_often_transfers_were_paused_meanwhile() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut scene = Scene::of(4, &one);
    let everyone = [(1, tracker(2)), (2, tracker(2)), (3, tracker(2))];
    scene.hear(2, news(&[&one, &two], &[&two], &[]));
    scene.settle(LayoutInput::Drained { revision: scene.live().revision });
    scene.hear(2, news(&[&one, &two], &[], &everyone));
    let revision = scene.live().revision;
    for request in 0..100 {
        let order = if request % 2 == 0 { TransferMode::Paused } else { TransferMode::Running };
        scene.settle(LayoutInput::SetTransfers { request, mode: order });
    }
    scene.settle(LayoutInput::Complete { revision, version: 2 });
    assert_eq!(scene.keeper.trackers()[&NodeId(4)].synced, 2);
}

#[test]
fn who_comes_up_is_asked() {
    let mut scene = Scene::of(1, &first(&[1, 2, 3]));
    let effects = scene.settle(LayoutInput::Peers([NodeId(1), NodeId(2)].into()));
    assert_eq!(effects, [send(&[2], LayoutMessage::Digest(scene.keeper.probing_digest()))]);
    assert_eq!(scene.settle(LayoutInput::Peers([NodeId(2)].into())), []);
    assert_eq!(scene.wait(), [send(&[2], LayoutMessage::Digest(scene.keeper.probing_digest()))]);
}

#[test]
fn news_without_the_layouts_is_asked_for_and_then_taken() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut scene = Scene::of(1, &one);
    assert_eq!(scene.hear(2, news(&[&one, &two], &[], &[])), [digest_to(2, &scene)]);
    scene.hear(2, news(&[&one, &two], &[&two], &[]));
    assert_eq!(scene.versions(), [1, 2]);
}

#[test]
fn another_layout_under_a_known_number_is_an_alarm() {
    let one = first(&[1, 2, 3]);
    let mut scene = Scene::of(1, &one);
    let other = first(&[1, 2, 4]);
    let alarm = [LayoutEffect::Event(LayoutEvent::Conflict { from: NodeId(2), version: 1 })];
    let two = next(&other, &[1, 2]);
    assert_eq!(scene.hear(2, news(&[&other], &[], &[(1, tracker(9))])), alarm);
    assert_eq!(scene.hear(2, news(&[&other, &two], &[&other, &two], &[])), alarm);
    assert_eq!(scene.keeper.trackers()[&NodeId(1)], tracker(1));
}

#[test]
fn who_was_away_for_long_takes_all_and_gives_up_its_own() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2]);
    let three = next(&two, &[1, 2, 3]);
    let mut scene = Scene::of(3, &one);
    scene.hear(1, news(&[&two, &three], &[&three], &[]));
    assert_eq!(scene.versions(), [1]);
    scene.hear(1, news(&[&two, &three], &[&two, &three], &[]));
    assert_eq!(scene.versions(), [2, 3]);
    assert_eq!(scene.live().ending, [one]);
    assert_eq!(scene.live().reading, 2);
}

/// The node goes with the next version, in which it owns nothing, until it has confirmed that the one before may end.
fn leave(scene: &mut Scene, before: &Arc<Layout>, after: &Arc<Layout>) {
    let others = after.nodes.iter().map(|node| (node.id.0, tracker(after.version)));
    scene.hear(1, news(&[before, after], &[after], &others.collect::<Vec<_>>()));
    let revision = scene.live().revision;
    scene.settle(LayoutInput::Drained { revision });
    let revision = scene.live().revision;
    scene.settle(LayoutInput::Complete { revision, version: after.version });
    let revision = scene.live().revision;
    scene.settle(LayoutInput::Drained { revision });
}

#[test]
fn who_was_declared_dead_takes_nothing_and_says_so() {
    let one = first(&[1, 2, 3]);
    let two = Arc::new(Layout::clone(&next(&one, &[1, 2])).declaring_dead([NodeId(3)]).unwrap());
    let three = next(&two, &[1, 2, 4]);
    let removed = |version| [LayoutEffect::Event(LayoutEvent::Removed { version })];
    let mut scene = Scene::of(3, &one);
    assert_eq!(scene.hear(1, news(&[&one, &two], &[&two], &[])), removed(2));
    // Long ago: the version that declared it has ended as well. Without the layouts nothing can be told, nor taken.
    assert_eq!(scene.hear(1, news(&[&three], &[], &[])), [digest_to(1, &scene)]);
    assert_eq!(scene.hear(1, news(&[&three], &[&three], &[])), removed(3));
    assert_eq!(scene.versions(), [1]);
    // Who has left and confirmed it may hear of the end late, and whoever is wanted again comes back.
    let mut scene = Scene::of(3, &one);
    leave(&mut scene, &one, &next(&one, &[1, 2]));
    let revision = scene.live().revision;
    scene.settle(LayoutInput::Drained { revision });
    scene.hear(1, news(&[&three], &[&three], &[]));
    assert_eq!(scene.versions(), [3]);
    let mut scene = Scene::of(3, &one);
    let again = next(&two, &[1, 2, 3]);
    scene.hear(1, news(&[&again], &[&again], &[]));
    assert_eq!(scene.versions(), [3]);
    let late = scene.hear(2, news(&[&one, &two], &[&two], &[]));
    assert!(!late.contains(&removed(2)[0]), "that was before it came back: {late:?}");
}

/// It was let into a version, or kept in it, and declared dead by the next while it was away. Both are live, and it hears of both
/// at once.
#[test]
fn who_is_a_member_and_was_declared_dead_since_takes_nothing() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let three = Arc::new(Layout::clone(&next(&two, &[1, 2, 4])).declaring_dead([NodeId(3)]).unwrap());
    let four = next(&three, &[1, 2, 4, 5]);
    let removed = |version| [LayoutEffect::Event(LayoutEvent::Removed { version })];
    let mut scene = Scene::of(3, &one);
    assert_eq!(scene.hear(1, news(&[&one, &two, &three], &[&two, &three], &[])), removed(3));
    assert_eq!(scene.hear(1, news(&[&two, &three], &[&two, &three], &[])), removed(3));
    assert_eq!(scene.hear(1, news(&[&two, &three, &four], &[&two, &three, &four], &[])), removed(4));
    assert_eq!((scene.versions(), scene.live().ending.len()), (vec![1], 0));
}

#[test]
fn no_version_is_taken_while_another_is_given_up() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 4]);
    let three = next(&two, &[1, 2, 3]);
    let mut scene = Scene::of(3, &one);
    leave(&mut scene, &one, &two);
    scene.hear(1, news(&[&two], &[], &[]));
    scene.hear(1, news(&[&two, &three], &[&three], &[]));
    assert_eq!(scene.versions(), [2]);
    let revision = scene.live().revision;
    scene.settle(LayoutInput::Drained { revision });
    scene.hear(1, news(&[&two, &three], &[&three], &[]));
    assert_eq!(scene.versions(), [2, 3]);
}

#[test]
fn what_has_ended_for_one_has_ended_for_all() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let mut scene = Scene::of(1, &one);
    scene.hear(2, news(&[&one, &two], &[&two], &[]));
    scene.hear(2, news(&[&two], &[], &[]));
    assert_eq!((scene.versions(), scene.live().reading), (vec![2], 2));
}

#[test]
fn who_is_remembered_better_by_others_was_set_back() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3, 4]);
    let alarm = LayoutEffect::Event(LayoutEvent::RolledBack);
    let mut scene = Scene::of(1, &one);
    let more = news(&[&one, &two], &[&two], &[(1, LayoutTracker { acknowledged: 2, ..tracker(1) })]);
    assert!(scene.hear(2, more.clone()).contains(&alarm));
    assert!(!scene.hear(2, more).contains(&alarm));
}

#[test]
fn what_no_honest_peer_sends_is_ignored() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2]);
    let three = next(&two, &[1, 2, 3]);
    let mut scene = Scene::new(1, LayoutState::new(Arc::clone(&one)));
    for bad in [
        news(&[&two, &one], &[], &[]),
        news(&[&one, &three], &[&two], &[]),
        news(&[&one, &three], &[&three, &two], &[]),
    ] {
        assert_eq!(scene.hear(2, bad), []);
    }
    assert_eq!(scene.versions(), [1]);
}

#[test]
fn a_newcomer_reads_by_what_the_others_do_and_an_old_member_by_its_trackers() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3]);
    let three = next(&two, &[1, 2, 3, 4]);
    let LayoutMessage::Update(mut told) = news(&[&one, &two, &three], &[&two, &three], &[]) else { return };
    told.reading = 2;
    for (node, reading) in [(3, 1), (4, 2), (9, 2)] {
        let mut scene = Scene::of(node, &one);
        scene.hear(1, LayoutMessage::Update(told.clone()));
        assert_eq!((scene.versions(), scene.live().reading), (vec![1, 2, 3], reading));
    }
}

/// Seconds until each of the next digests.
fn pauses(scene: &mut Scene, digests: u32) -> Vec<f64> {
    let pause = |_| {
        let before = scene.now;
        scene.wait();
        scene.now.since(before).as_secs_f64()
    };
    (0..digests).map(pause).collect()
}

#[test]
fn digests_become_seldom_while_only_equal_ones_come_and_brisk_with_anything_else() {
    let mut scene = Scene::of(1, &first(&[1, 2]));
    let equal = scene.keeper.digest();
    let different = LayoutDigest { trackers: equal.trackers + 1, ..equal };
    for news in [LayoutInput::Peers([NodeId(2)].into()), message_of(2, LayoutMessage::Digest(different))] {
        scene.settle(news);
        assert!(pauses(&mut scene, DIGESTS_BEFORE_IDLE + 1).iter().all(|pause| *pause <= 1.5));
        scene.hear(2, LayoutMessage::Digest(equal));
        assert!(pauses(&mut scene, 5).iter().all(|pause| (5.0..=15.0).contains(pause)));
    }
}

#[test]
fn digests_stay_brisk_while_a_word_is_awaited() {
    let one = first(&[1, 2]);
    let mut changing = LayoutState::new(Arc::clone(&one));
    changing.adopt(next(&one, &[1, 3]));
    let unconfirmed = LayoutState::new(first(&[1, 2, 3]));
    for state in [changing, unconfirmed] {
        assert!(pauses(&mut Scene::new(1, state), 3 * DIGESTS_BEFORE_IDLE).iter().all(|pause| *pause <= 1.5));
    }
}
