//! Replicas to which nothing happens compare by one hash, and miss nothing by it.

use super::scene::{Letter, Scene, Wish, put, written};
use crate::base::NodeId;
use crate::causal::DotSet;
use crate::node::NodeEvent;
use crate::node::anti_entropy::ROUNDS_PER_QUERY;
use crate::replication::{AntiEntropyMessage, Message, ReplicateRequest, Sloppiness};

/// Shorter than the scene's rounds are apart.
const STEP_MS: u64 = 1_000_000;

/// Everything that `asker` says in its next rounds, up to the beginning of the last one and what follows from it.
/// Everybody is heard.
fn rounds(scene: &mut Scene, asker: NodeId, count: usize) -> Vec<Message> {
    let (nodes, mut said) = (scene.primaries(), Vec::new());
    for _ in 0..count {
        while scene.recipients(asker).is_empty() {
            scene.settle();
            scene.wait(STEP_MS);
        }
        while nodes.iter().any(|node| !scene.recipients(*node).is_empty()) {
            for (from, to) in nodes.iter().flat_map(|from| nodes.map(|to| (*from, to))) {
                said.extend(scene.letters(from, to).into_iter().filter(|_| from == asker).map(|letter| letter.message));
                scene.deliver(from, to);
                scene.flush(to);
            }
        }
    }
    said
}

/// How many digests and how many queries.
fn questions(said: &[Message]) -> (usize, usize) {
    let digests =
        said.iter().filter(|message| matches!(message, Message::AntiEntropy(AntiEntropyMessage::ClockDigest { .. })));
    let queries =
        said.iter().filter(|message| matches!(message, Message::AntiEntropy(AntiEntropyMessage::ClockQuery { .. })));
    (digests.count(), queries.count())
}

/// Some rounds go by in which nobody is heard: everybody has made its digests, and nothing is repaired.
fn come_to_rest(scene: &mut Scene) {
    for _ in 0..2 {
        scene.wait(5 * STEP_MS);
    }
    scene.primaries().into_iter().for_each(|node| scene.isolate(node));
}

#[test]
fn equal_replicas_ask_about_each_partition_once_in_many_rounds() {
    let mut scene = Scene::new(8, &[1, 1, 1]);
    let [a, ..] = scene.primaries();
    written(scene.ask(a, put("k", "1")));
    come_to_rest(&mut scene);
    let period = ROUNDS_PER_QUERY as usize;
    assert_eq!(questions(&rounds(&mut scene, a, 2 * period)), (2 * period - 2, 2));
}

#[test]
fn who_has_just_written_asks_about_each_partition_at_once() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    come_to_rest(&mut scene);
    written(scene.ask(a, put("k", "1")));
    assert_eq!(questions(&rounds(&mut scene, a, 1)), (0, 1));
}

#[test]
fn who_has_missed_a_write_has_it_after_one_round_whether_the_others_have_digests_or_not() {
    for afterwards in [come_to_rest, |_: &mut Scene| {}] {
        let mut scene = Scene::of(3);
        let [a, _, c] = scene.primaries();
        come_to_rest(&mut scene);
        scene.command(a, put("k", "1").with(|options| options.sloppiness = Sloppiness::Strict));
        scene.settle_without(&[c]);
        afterwards(&mut scene);
        assert_eq!(questions(&rounds(&mut scene, c, 1)), (1, 1));
        assert_eq!((scene.report(c).keys, scene.report(c)), (1, scene.report(a)));
    }
}

#[test]
fn equal_clocks_over_other_data_have_other_digests() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.command(a, put("k", "1").with(|options| options.sloppiness = Sloppiness::Strict).having_seen(&DotSet::EMPTY));
    scene.flush(a);
    scene.deliver(a, b);
    for mut letter in scene.lose(a, c) {
        let Message::Replicate(ReplicateRequest { state, .. }) = &mut letter.message else { continue };
        state.versions.clear();
        scene.hand_over(letter);
    }
    scene.settle();
    come_to_rest(&mut scene);
    assert_eq!(scene.report(c).clock, scene.report(a).clock);
    rounds(&mut scene, c, 1);
    assert!([a, b, c].into_iter().any(|node| scene.noticed(node, NodeEvent::DataHashesDiffer) > 0));
}

#[test]
fn an_answer_that_comes_twice_or_from_another_is_followed_once() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    come_to_rest(&mut scene);
    while scene.recipients(a).is_empty() {
        scene.wait(STEP_MS);
    }
    let (peer, other) = if scene.recipients(a) == [b] { (b, c) } else { (c, b) };
    let [Letter { message: Message::AntiEntropy(AntiEntropyMessage::ClockDigest { session, .. }), .. }] =
        scene.lose(a, peer)[..]
    else {
        panic!()
    };
    for from in [other, peer, peer] {
        scene.hand_over(Letter {
            from,
            to: a,
            message: Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { session }),
        });
    }
    assert_eq!(scene.recipients(a), [peer]);
}

#[test]
fn an_answer_that_comes_rounds_later_is_followed() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    come_to_rest(&mut scene);
    (0..16).for_each(|_| scene.wait(5 * STEP_MS));
    let [Letter { message: Message::AntiEntropy(AntiEntropyMessage::ClockDigest { session, .. }), .. }, _, ..] =
        scene.lose(a, b)[..]
    else {
        panic!()
    };
    scene.hand_over(Letter {
        from: b,
        to: a,
        message: Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { session }),
    });
    assert!(matches!(
        scene.lose(a, b)[..],
        [Letter { message: Message::AntiEntropy(AntiEntropyMessage::ClockQuery { .. }), .. }]
    ));
}

#[test]
fn who_fills_has_no_digests() {
    let mut scene = Scene::of(3);
    let [_, _, c] = scene.primaries();
    scene.wipe(c);
    come_to_rest(&mut scene);
    assert!(!scene.is_complete(c));
    assert!(matches!(questions(&rounds(&mut scene, c, 1)), (0, 2..)));
}

#[test]
fn nodes_with_as_many_shards_agree_and_others_ask_about_each_partition() {
    for (shards, expected) in [([2, 2, 2], false), ([2, 3, 3], true)] {
        let mut scene = Scene::new(8, &shards);
        come_to_rest(&mut scene);
        let (digests, queries) = questions(&rounds(&mut scene, NodeId(1), 4));
        assert!(digests >= 4);
        assert_eq!(queries, if expected { digests } else { 0 });
    }
}
