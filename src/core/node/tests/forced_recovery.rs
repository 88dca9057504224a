//! Recovery of a register: forced, or by adding a voter again.

use super::scene::{PARTITION, Packet, Scene, delete, get, put, values, written};
use super::transactions::strong_scene_with_shards;
use crate::control::LiveLayouts;
use crate::replication::{
    Explain, KeyOperation, Message, NewContent, ReplicateRequest, Step, StrongMessage, StrongRequest, Transaction,
};
use dunlin_model::base::{Key, KeyPrefix, NodeId};
use dunlin_model::register::{KeyChange, PendingWrite, RegisterBallot, revision_dot};
use dunlin_model::ring::Layout;
use std::sync::Arc;

/// Makes `node` the proposer of the generation that `after` starts. The other nodes do not learn of that layout.
pub(super) fn start_generation(scene: &mut Scene, node: NodeId, before: &Arc<Layout>, after: &Arc<Layout>) {
    let versions = vec![Arc::clone(before), Arc::clone(after)];
    scene.set_layouts(node, LiveLayouts { versions, ..LiveLayouts::single(Arc::clone(before)) });
    propose(scene, node, Step::Enroll);
}

pub(super) fn propose(scene: &mut Scene, node: NodeId, step: Step) {
    request(
        scene,
        node,
        StrongRequest::Propose { partition: PARTITION, step, timeout_ms: 1_000, explain: Explain::No },
    );
}

/// Delivers a request that `node` has sent to itself.
fn request(scene: &mut Scene, node: NodeId, request: StrongRequest) {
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
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);

    // The write is chosen. It is so large that the proposer drops it from the register as soon as it is stored.
    let value: &str = "x".repeat(100_000).leak();
    scene.command(a, put("s/key", value));
    for node in [b, c] {
        scene.deliver(a, node);
    }
    [a, b, c].into_iter().for_each(|node| scene.flush(node));
    scene.deliver(b, a);
    scene.deliver(c, a);
    scene.fail_appends(a);
    let delayed = [scene.lose(a, b), scene.lose(a, c)].concat();
    assert_eq!([a, b, c].map(|node| scene.report(node).register_entries), [1; 3]);
    assert_eq!([a, b, c].map(|node| scene.report(node).keys), [0; 3]);

    // Two owners promise, and then store the write. The third accepts a register without it, and then promises.
    let recovered = Arc::new(strong.with_forced_recovery(1_000).unwrap());
    start_generation(&mut scene, b, &strong, &recovered);
    scene.deliver(b, c);
    [b, c].into_iter().for_each(|node| scene.flush(node));
    let prepare = scene.lose(b, a);
    delayed.into_iter().for_each(|packet| scene.deliver_packet(packet));
    for node in [b, c] {
        scene.flush(node);
        scene.deliver(node, a);
    }
    scene.flush(a);
    assert_eq!((scene.report(a).register_entries, scene.report(a).keys), (0, 0));
    prepare.into_iter().for_each(|packet| scene.deliver_packet(packet));
    finish_generation(&mut scene, &recovered);

    let read = scene.command(a, get("s/key"));
    scene.settle_without(&[c]);
    assert!(values(&scene.outcome(read).unwrap()) == [value], "the write is lost");
}

#[test]
fn owner_that_rejects_after_the_quorum_has_accepted_becomes_a_voter() {
    let mut scene = Scene::of(3);
    let ([a, b, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    scene.wipe(c);
    scene.set_layouts(c, LiveLayouts::single(strong));
    request(
        &mut scene,
        c,
        StrongRequest::Prepare(PARTITION, RegisterBallot { generation: 0, number: 99, proposer: 1 }),
    );
    scene.flush(c);
    assert_eq!(scene.status(c).missing_votes, 1);

    for _ in 0..10 {
        propose(&mut scene, a, Step::Enroll);
        // In each exchange, the proposer has its quorum before `c` gets the request.
        for node in [a, b, c].repeat(2) {
            scene.deliver(a, node);
            scene.flush(node);
            scene.deliver(node, a);
        }
    }
    assert_eq!(scene.status(c).missing_votes, 0);
}

/// An operator who sees no missing votes may replace the next disk, which would leave the register without a quorum.
#[test]
fn votes_count_as_missing_until_a_leaving_owner_is_replaced() {
    let mut scene = Scene::of(4);
    let ([a, b, leaving], [arriving], first) = (scene.primaries(), scene.fallbacks(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    let after = Arc::new(scene.next_layout(&strong, &[a, b, arriving]));
    let missing_votes_at = |scene: &mut Scene, settled: &Layout| {
        let versions = vec![Arc::clone(&strong), Arc::clone(&after)];
        let layouts = LiveLayouts { versions, settled: settled.version, ..LiveLayouts::single(Arc::clone(&strong)) };
        [a, b, leaving, arriving].map(|node| {
            scene.set_layouts(node, layouts.clone());
            scene.flush(node);
            scene.status(node).missing_votes
        })
    };
    assert_eq!(missing_votes_at(&mut scene, &strong), [0, 0, 0, 0]);
    scene.wipe(leaving);
    assert_eq!(missing_votes_at(&mut scene, &strong), [0, 0, 1, 0]);
    assert_eq!(missing_votes_at(&mut scene, &after), [0, 0, 1, 1]);

    propose(&mut scene, a, Step::Enroll);
    scene.settle();
    assert_eq!(missing_votes_at(&mut scene, &after), [0, 0, 0, 0]);
}

/// A recovery can list a lost revision as pending again. Dropping it would leave a permanent gap in the clocks.
#[test]
fn proposer_does_not_trust_what_it_stored_in_an_earlier_generation() {
    let mut scene = Scene::of(3);
    let ([a, b, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    scene.run(a, put("s/key", "1"));

    start_generation(&mut scene, a, &strong, &Arc::new(strong.with_forced_recovery(1_000).unwrap()));
    let mut sent = Vec::new();
    for node in [a, b, c].repeat(8) {
        sent.extend(scene.packets(a, node).into_iter().map(|packet| packet.message));
        scene.deliver(a, node);
        scene.flush(node);
        scene.deliver(node, a);
    }
    assert!(sent.iter().any(|sent| matches!(sent, Message::Replicate(request) if request.key.as_bytes() == b"s/key")));
}

#[test]
fn proposer_does_not_reuse_a_revision_that_its_replica_has_stored() {
    let (mut scene, [a, b, _]) = strong_scene_with_shards(1, [1; 3]);
    scene.run(a, put("s/key", "first"));
    // The old proposer misses the new ballot, but stores the write that was chosen under it.
    scene.down(b, a);
    let write = scene.command(b, delete("s/key"));
    scene.settle_without(&[a]);
    written(scene.outcome(write).unwrap());
    scene.up(b, a);
    let chosen =
        PendingWrite { change: Some(KeyChange::new(2, None)), dots: revision_dot(2).into(), ..PendingWrite::default() };
    let (key, state, layout) = (Key::new("s/key").unwrap(), chosen.state(), 2);
    let copy = ReplicateRequest { request: None, key, state, dots: chosen.dots, hint_for: Vec::new(), layout };
    scene.deliver_packet(Packet { from: b, to: a, message: Message::Replicate(copy) });
    scene.flush(a);

    scene.command(a, put("s/other", "third"));
    let is_prepare = |packet: &Packet| {
        matches!(packet.message, Message::Strong(StrongMessage::Request(_, StrongRequest::Prepare(..))))
    };
    let sent = scene.packets(a, b);
    assert!(matches!(&sent[..], [packet] if is_prepare(packet)), "{sent:?}");
}

#[test]
fn register_that_was_not_chosen_does_not_hide_a_later_stored_write() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let first = scene.first_layout();
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    let content = |value: &'static str| NewContent { value: value.into(), ..NewContent::default() };

    // Only `a` accepts the revisions 1 and 2.
    let then = ["s/a", "s/b"].map(|key| (Key::new(key).unwrap(), KeyOperation::Put(content("not chosen")))).into();
    propose(&mut scene, a, Step::Execute(Transaction { then, ..Transaction::default() }.into()));
    scene.settle_without(&[b, c]);
    assert_eq!(scene.report(a).register_entries, 2);

    // The other two use revision 2 for the first key. `a` stores that write, but misses their registers.
    let content = Some(content("stored").stamp(Default::default(), Default::default(), None).into());
    let write = PendingWrite {
        change: Some(KeyChange::new(2, content)),
        dots: revision_dot(2).into(),
        ..PendingWrite::default()
    };
    let store = ReplicateRequest {
        request: None,
        key: Key::new("s/a").unwrap(),
        state: write.state(),
        dots: write.dots,
        hint_for: Vec::new(),
        layout: strong.version,
    };
    scene.deliver_packet(Packet { from: b, to: a, message: Message::Replicate(store) });
    scene.flush(a);

    let alone = strong.change(vec![strong.node(a).unwrap().clone()], 3).unwrap().declaring_dead([b, c]).unwrap();
    let forced = LiveLayouts::single(Arc::clone(&strong)).with_needed_recovery(alone, 1_000).forced();
    scene.down(a, b);
    scene.down(a, c);
    // The round that `a` has started times out.
    scene.wait(3_000);
    let settled = forced.version;
    let versions = vec![Arc::clone(&strong), Arc::new(forced)];
    scene.set_layouts(a, LiveLayouts { versions, settled, ..LiveLayouts::single(strong) });
    let read = scene.command(a, get("s/a"));
    for _ in 0..100 {
        scene.wait(20);
        scene.settle_without(&[b, c]);
    }
    assert_eq!(values(&scene.outcome(read).unwrap()), ["stored"]);
}
