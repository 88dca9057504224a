//! A node that has lost its disk and has not yet confirmed that its layout is current.

use super::scene::{CommandExt, PARTITION, Scene, failure, get, put, written};
use crate::base::NodeId;
use crate::control::{ActorGcMode, LayoutFreshness, LiveLayouts};
use crate::replication::{Failure, Quorum, Sloppiness};
use crate::ring::Layout;
use std::sync::Arc;

#[test]
fn owner_with_unconfirmed_layout_refuses_writes() {
    let mut scene = Scene::of(4);
    let ([a, ..], first) = (scene.primaries(), scene.first_layout());
    wipe_with_layout(&mut scene, a, &first);
    let write = || put("k", "1").with(|own| (own.w, own.sloppiness) = (Quorum::Count(1), Sloppiness::Strict));
    assert_eq!(failure(Some(scene.run(a, write()))), Failure::NotReady);
    scene.set_layouts(a, LiveLayouts::single(first));
    written(scene.run(a, write()));
}

#[test]
fn sole_owner_is_incomplete_until_its_layout_is_confirmed() {
    let mut scene = Scene::of(3);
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

fn wipe_with_layout(scene: &mut Scene, node: NodeId, known: &Arc<Layout>) {
    scene.config.actor_gc = ActorGcMode::Never;
    scene.set_layouts(
        node,
        LiveLayouts { freshness: LayoutFreshness::Unknown, ..LiveLayouts::single(Arc::clone(known)) },
    );
    scene.wipe(node);
}
