//! A node that has lost its disk, and has met no member since.

use super::scene::{PARTITION, Scene, Wish, failure, get, put, written};
use crate::base::NodeId;
use crate::node::{ActorGcMode, LayoutFreshness, LiveLayouts};
use crate::replication::{Failure, Quorum, Sloppiness};
use crate::ring::Layout;
use std::sync::Arc;

#[test]
fn an_owner_without_bearings_takes_no_write() {
    let mut scene = Scene::of(4);
    let ([a, ..], first) = (scene.primaries(), scene.first_layout());
    wipe_with_layout(&mut scene, a, &first);
    let write = || put("k", "1").with(|own| (own.w, own.sloppiness) = (Quorum::Count(1), Sloppiness::Strict));
    assert_eq!(failure(Some(scene.ask(a, write()))), Failure::NotReady);
    scene.goes_by(a, LiveLayouts::single(first));
    written(scene.ask(a, write()));
}

#[test]
fn the_only_owner_is_not_complete_without_bearings() {
    let mut scene = Scene::of(3);
    let first = scene.first_layout();
    let single = Arc::new(first.change(first.nodes.to_vec(), 1).unwrap());
    let owner = single.primaries(PARTITION)[0];
    wipe_with_layout(&mut scene, owner, &single);
    scene.exchange();
    let read = get("k").with(|own| (own.r, own.sloppiness) = (Quorum::Count(1), Sloppiness::Strict));
    assert_eq!(failure(Some(scene.ask(owner, read))), Failure::TooFewReplicas { required: 1, reachable: 0 });
    scene.goes_by(owner, LiveLayouts::single(single));
    scene.settle();
    assert!(scene.is_complete(owner));
}

fn wipe_with_layout(scene: &mut Scene, node: NodeId, known: &Arc<Layout>) {
    scene.timings.actor_gc = ActorGcMode::Never;
    scene.goes_by(node, LiveLayouts { freshness: LayoutFreshness::Unknown, ..LiveLayouts::single(Arc::clone(known)) });
    scene.wipe(node);
}
