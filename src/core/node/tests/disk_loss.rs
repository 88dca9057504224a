//! A node whose disk was lost or may have been rolled back.

use super::scene::{CommandExt, PARTITION, Scene, failure, get, put, values, written};
use crate::control::{ActorGcMode, LayoutFreshness, LiveLayouts, StoreCheck};
use crate::replication::{Failure, Quorum, Sloppiness};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::sync::Arc;

#[test]
fn owner_with_unconfirmed_layout_refuses_writes() {
    let mut scene = Scene::of(4).without_hints();
    let ([a, ..], first) = (scene.primaries(), scene.first_layout());
    wipe_with_layout(&mut scene, a, &first);
    let write = || put("k", "1").with(|own| own.w = Quorum::Count(1));
    assert_eq!(failure(Some(scene.run(a, write()))), Failure::NotReady);
    scene.set_layouts(a, LiveLayouts::single(first));
    written(scene.run(a, write()));
}

#[test]
fn sole_owner_is_incomplete_until_its_layout_is_confirmed() {
    let mut scene = Scene::of(3).without_hints();
    let first = scene.first_layout();
    let single = Arc::new(first.change(first.nodes.to_vec(), 1).unwrap());
    let owner = single.primaries(PARTITION)[0];
    wipe_with_layout(&mut scene, owner, &single);
    scene.anti_entropy();
    let read = get("k").with(|own| (own.r, own.sloppiness) = (Quorum::Count(1), Sloppiness::Strict));
    assert_eq!(failure(Some(scene.run(owner, read))), Failure::TooFewReplicas { required: 1, reachable: 0 });
    scene.set_layouts(owner, LiveLayouts::single(single));
    scene.settle();
    assert!(scene.is_complete(owner));
}

#[test]
fn unchecked_node_counts_toward_no_strict_read() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    written(scene.run(a, put("k", "1")));
    let read = |r, sloppiness| get("k").with(|own| (own.r, own.sloppiness) = (Quorum::Count(r), sloppiness));
    [(a, b), (a, c), (b, c)].into_iter().for_each(|(by, node)| scene.down(by, node));
    for check in [StoreCheck::Pending, StoreCheck::Unconfirmed] {
        scene.set_store_check(a, check);
        let alone = failure(Some(scene.run(a, read(1, Sloppiness::Strict))));
        assert_eq!(alone, Failure::TooFewReplicas { required: 1, reachable: 0 });
        let by_peer = failure(Some(scene.run(b, read(2, Sloppiness::Strict))));
        assert_eq!(by_peer, Failure::TooFewReplicas { required: 2, reachable: 1 });
    }
    assert_eq!(values(&scene.run(a, read(1, Sloppiness::Sloppy))), ["1"]);
}

#[test]
fn isolated_node_writes_only_under_a_provisional_actor() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, c] = scene.primaries();
    [b, c].into_iter().for_each(|node| scene.down(a, node));
    let write = || put("k", "1").with(|own| own.w = Quorum::Count(1));
    for check in [StoreCheck::Pending, StoreCheck::Unconfirmed] {
        scene.set_store_check(a, check);
        assert_eq!(failure(Some(scene.run(a, write()))), Failure::NotReady);
    }
    scene.complete_rotations(a);
    assert!(written(scene.run(a, write())).live.dots().all(|dot| dot.actor.is_provisional()));
    scene.set_store_check(a, StoreCheck::Confirmed);
    scene.complete_rotations(a);
    assert!(!scene.actor(a).is_provisional());
}

#[test]
fn rollback_is_reported_only_once_the_replica_is_durably_bootstrapping() {
    let mut scene = Scene::of(3).without_hints();
    let [a, ..] = scene.primaries();
    written(scene.run(a, put("k", "1")));
    let clock = scene.report(a).clock;
    scene.set_store_check(a, StoreCheck::RolledBack(1));
    assert!(scene.resyncs(a).is_empty());
    scene.flush(a);
    assert!(scene.resyncs(a).is_empty(), "the actor is not provisional yet");
    scene.complete_rotations(a);
    let durable = scene.report(a);
    assert_eq!((scene.resyncs(a), durable.complete, durable.clock), (vec![1], false, clock));
    scene.set_store_check(a, StoreCheck::Confirmed);
    (0..3).for_each(|_| scene.anti_entropy());
    assert!(scene.is_complete(a));
}

fn wipe_with_layout(scene: &mut Scene, node: NodeId, known: &Arc<Layout>) {
    scene.config.actor_gc = ActorGcMode::Never;
    scene.set_layouts(
        node,
        LiveLayouts { freshness: LayoutFreshness::Unknown, ..LiveLayouts::single(Arc::clone(known)) },
    );
    scene.wipe(node);
}

#[test]
fn removed_node_serves_no_request() {
    let mut scene = Scene::of(3).without_hints();
    let [a, ..] = scene.primaries();
    scene.set_store_check(a, StoreCheck::Removed);
    for command in [put("k", "1").with(|own| own.w = Quorum::Count(1)), get("k").with(|own| own.r = Quorum::Count(1))] {
        assert_eq!(failure(Some(scene.run(a, command))), Failure::NotReady);
    }
}
