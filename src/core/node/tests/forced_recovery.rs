//! Forced recovery of a register whose quorum is intact.

use super::scene::{PARTITION, Packet, Scene, get, put, values};
use crate::base::{KeyPrefix, NodeId};
use crate::control::LiveLayouts;
use crate::replication::{Message, Step, StrongMessage, StrongRequest};
use crate::ring::Layout;
use std::sync::Arc;

/// Makes `node` the proposer of the generation that `after` starts. The other nodes do not learn of that layout.
pub(super) fn start_generation(scene: &mut Scene, node: NodeId, before: &Arc<Layout>, after: &Arc<Layout>) {
    let versions = vec![Arc::clone(before), Arc::clone(after)];
    scene.set_layouts(node, LiveLayouts { versions, ..LiveLayouts::single(Arc::clone(before)) });
    let request = StrongRequest::Propose { partition: PARTITION, step: Step::Enroll, timeout_ms: 1_000 };
    scene.deliver_packet(Packet { from: node, to: node, message: Message::Strong(StrongMessage::Request(0, request)) });
}

pub(super) fn finish_generation(scene: &mut Scene, layout: &Arc<Layout>) {
    scene.settle();
    for node in scene.primaries() {
        scene.set_layouts(node, LiveLayouts::single(Arc::clone(layout)));
    }
}

#[test]
fn write_that_is_stored_between_two_promises_survives() {
    let mut scene = Scene::of(3);
    let ([a, b, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);

    // The write is chosen. It is so large that the proposer drops it from the register as soon as it is stored.
    let value: &str = "x".repeat(100_000).leak();
    scene.command(a, put("s/key", value));
    while scene.packets(a, b).is_empty() {
        assert!(!scene.packets(a, a).is_empty());
        scene.deliver(a, a);
    }
    for node in [a, b, c] {
        scene.deliver(a, node);
        scene.flush(node);
    }
    scene.deliver(b, a);
    scene.deliver(c, a);
    let delayed = [scene.lose(a, a), scene.lose(a, b)].concat();
    scene.lose(a, c);
    assert_eq!([a, b, c].map(|node| scene.report(node).register_entries), [1; 3]);
    assert_eq!([a, b, c].map(|node| scene.report(node).keys), [0; 3]);

    // Two owners promise, and then store the write. The third accepts a register without it, and then promises.
    let recovered = Arc::new(strong.with_forced_recovery(1_000).unwrap());
    start_generation(&mut scene, b, &strong, &recovered);
    for node in [a, b] {
        scene.deliver(b, node);
        scene.flush(node);
    }
    delayed.into_iter().for_each(|packet| scene.deliver_packet(packet));
    for node in [a, b] {
        scene.flush(node);
        scene.deliver(node, a);
    }
    scene.deliver(a, c);
    scene.flush(c);
    assert_eq!((scene.report(c).register_entries, scene.report(c).keys), (0, 0));
    finish_generation(&mut scene, &recovered);

    let read = scene.command(c, get("s/key"));
    scene.settle_without(&[a]);
    assert!(values(&scene.outcome(read).unwrap()) == [value], "the write is lost");
}
