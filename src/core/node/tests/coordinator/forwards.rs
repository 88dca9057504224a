use crate::node::Input;
use crate::node::tests::scene::{CommandExt, Packet, Scene, failure, get, put, values, written};
use crate::replication::{Failure, Message, Outcome, Quorum, Sloppiness};
use dunlin_model::base::NodeId;

fn answer_probe(scene: &mut Scene, forwarder: NodeId, primary: NodeId) {
    scene.deliver(forwarder, primary);
    scene.deliver(primary, forwarder);
}

/// Lets `ms` pass. Delivers all messages except those from `from` to `peers`, which it returns.
fn withhold(scene: &mut Scene, from: NodeId, peers: &[NodeId], ms: u64) -> Vec<Packet> {
    let mut withheld = Vec::new();
    for _ in 0..ms / 20 {
        scene.wait(20);
        withheld.extend(peers.iter().flat_map(|peer| scene.lose(from, *peer)));
        scene.settle_without(peers);
    }
    withheld
}

#[test]
fn failed_primary_gets_one_probe_and_none_of_the_writes() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    let [f] = scene.fallbacks();
    let requests = ["k", "l"].map(|key| scene.command(f, put(key, "1")));
    let lost = withhold(&mut scene, f, &[a], 100);
    requests.into_iter().for_each(|request| drop(written(scene.outcome(request).unwrap())));
    assert!(matches!(&lost[..], [probe] if matches!(probe.message, Message::Read(_))));
}

#[test]
fn node_that_is_cut_off_from_all_primaries_coordinates_before_they_are_marked_down() {
    let mut scene = Scene::of(5);
    let primaries: [NodeId; 3] = scene.primaries();
    let [f, _] = scene.fallbacks();
    let request = scene.command(f, put("k", "1").sloppy());
    let lost = withhold(&mut scene, f, &primaries, 1_980);
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
    assert!(!lost.iter().any(|packet| matches!(packet.message, Message::Forward { .. })));
}

/// Writes through a fallback, and delays its messages to `peers` until `ms` have passed. Returns what all primaries then have.
fn read_after_delayed_write(scene: &mut Scene, peers: &[NodeId], ms: u64) -> Vec<String> {
    let [f, _] = scene.fallbacks();
    let request = scene.command(f, put("k", "1"));
    for packet in withhold(scene, f, peers, ms) {
        scene.deliver_packet(packet);
    }
    scene.settle();
    written(scene.outcome(request).unwrap());
    let [a, ..] = scene.primaries();
    values(&scene.run(a, get("k").with(|options| options.r = Quorum::All)))
}

#[test]
fn write_reaches_the_primaries_after_an_interruption_of_all_links() {
    for ms in [300, 800, 1_200, 1_600] {
        let mut scene = Scene::of(5);
        let ([a, b, c], [_, g]) = (scene.primaries(), scene.fallbacks());
        assert_eq!(read_after_delayed_write(&mut scene, &[a, b, c, g], ms), ["1"], "{ms} ms");
    }
}

#[test]
fn write_reaches_primaries_that_pause_for_less_than_half_of_its_timeout() {
    let mut scene = Scene::of(5);
    let primaries = scene.primaries();
    assert_eq!(read_after_delayed_write(&mut scene, &primaries, 960), ["1"]);
}

#[test]
fn primaries_that_respond_late_are_preferred_to_a_fallback() {
    let mut scene = Scene::of(5);
    let ([a, b, c], [f, _]) = (scene.primaries(), scene.fallbacks());
    let request = scene.command(f, put("k", "1").sloppy());
    for packet in withhold(&mut scene, f, &[a, b, c], 800).into_iter().filter(|packet| packet.to != c) {
        scene.deliver_packet(packet);
    }
    withhold(&mut scene, f, &[c], 400);
    written(scene.outcome(request).unwrap());
    assert_eq!(values(&scene.run(a, get("k").with(|options| options.r = Quorum::All))), ["1"]);
    assert!(scene.appended(f).is_empty());
}

#[test]
fn late_response_of_a_fallback_only_delays_a_write_in_a_network_partition() {
    let mut scene = Scene::of(5);
    let ([a, b, c], [f, g]) = (scene.primaries(), scene.fallbacks());
    let request = scene.command(f, put("k", "1").sloppy());
    withhold(&mut scene, f, &[a, b, c], 800);
    for packet in withhold(&mut scene, f, &[a, b, c, g], 200).into_iter().filter(|packet| packet.to == g) {
        scene.deliver_packet(packet);
    }
    withhold(&mut scene, f, &[a, b, c], 980);
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
}

#[test]
fn write_waits_for_the_primaries_if_the_link_to_a_fallback_recovers_first() {
    let mut scene = Scene::of(5);
    let ([a, b, c], [f, g]) = (scene.primaries(), scene.fallbacks());
    let request = scene.command(f, put("k", "1"));
    let (first, mut later): (Vec<_>, Vec<_>) =
        withhold(&mut scene, f, &[a, b, c, g], 900).into_iter().partition(|packet| packet.to == g);
    first.into_iter().for_each(|packet| scene.deliver_packet(packet));
    later.extend(withhold(&mut scene, f, &[a, b, c], 300));
    later.into_iter().for_each(|packet| scene.deliver_packet(packet));
    scene.settle();
    written(scene.outcome(request).unwrap());
    assert!(scene.appended(f).is_empty());
}

#[test]
fn last_primary_gets_the_write_if_it_is_too_busy_for_the_probe_but_sends_other_messages() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    scene.command(f, get("other").with(|options| options.r = Quorum::All));
    scene.deliver(f, c);
    let other_response = scene.lose(c, f).pop().unwrap();
    for primary in [a, b] {
        scene.down(f, primary);
    }
    scene.command(f, put("k", "1").sloppy());
    let mut sent = Vec::new();
    for _ in 0..100 {
        scene.wait(5);
        sent.extend(scene.lose(f, c));
        scene.deliver_packet(other_response.clone());
    }
    assert_eq!(sent.iter().filter(|packet| matches!(packet.message, Message::Forward { .. })).count(), 1);
    assert!(scene.appended(f).is_empty());
}

#[test]
fn writes_that_share_a_probe_are_all_forwarded() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.command(f, put("k", "1"));
    scene.command(f, put("l", "1"));
    scene.wait(1);
    scene.command(f, put("later", "1"));
    let probes = scene.lose(f, a);
    scene.deliver_packet(probes[0].clone());
    scene.deliver(a, f);
    assert_eq!((probes.len(), scene.packets(f, a).len()), (2, 2));
}

#[test]
fn non_primary_forwards_a_write_and_responds_once() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1"));
    assert_eq!(scene.recipients(f), [a]);
    scene.settle();
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
    assert_eq!(values(&scene.run(f, get("k"))), ["1"]);
    scene.assert_idle();
}

#[test]
fn forward_timeout_is_an_unknown_outcome_and_is_not_retried() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1"));
    answer_probe(&mut scene, f, a);
    scene.isolate(a);
    scene.wait(1_999);
    assert!(scene.recipients(f).is_empty());
    scene.wait(1);
    let unknown = Failure::OutcomeUnknown { required: 2, acks: 0, coordinator: Some(a) };
    assert_eq!(failure(scene.outcome(request)), unknown, "the failure names the unresponsive node");
    scene.assert_idle();
}

#[test]
fn forward_to_a_primary_that_goes_down_is_an_unknown_outcome() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1"));
    answer_probe(&mut scene, f, a);
    scene.down(f, a);
    let unknown = Failure::OutcomeUnknown { required: 2, acks: 0, coordinator: Some(a) };
    assert_eq!(failure(scene.outcome(request)), unknown, "the failure names the node that went down");
}

#[test]
fn unknown_outcome_from_the_coordinator_is_relayed_unchanged() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1").with(|o| o.w = Quorum::All));
    answer_probe(&mut scene, f, a);
    [b, c].into_iter().for_each(|primary| scene.isolate(primary));
    let Message::Forward { request: number, .. } = scene.packets(f, a)[0].message.clone() else { panic!() };
    let unknown = Failure::OutcomeUnknown { required: 3, acks: 1, coordinator: None };
    let outcome = Outcome::Failed(unknown.clone());
    scene.feed(f, Input::Message { from: a, message: Message::ForwardResponse { request: number, outcome } });
    assert_eq!(failure(scene.outcome(request)), unknown);
}

#[test]
fn next_primary_is_tried_after_a_refusal() {
    let mut scene = Scene::of(4);
    let [a, b, _] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.wipe(a);
    scene.isolate(a);
    let request = scene.command(f, put("k", "1"));
    answer_probe(&mut scene, f, a);
    scene.deliver(f, a);
    scene.deliver(a, f);
    assert_eq!(scene.recipients(f), [b]);
    scene.settle();
    written(scene.outcome(request).unwrap());
    scene.assert_idle();
}

#[test]
fn next_primary_is_tried_if_the_first_reaches_too_few_replicas() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    [b, c, f].into_iter().for_each(|node| scene.down(a, node));
    written(scene.run(f, put("k", "1")));
    assert_eq!(values(&scene.run(f, get("k"))), ["1"]);
}

#[test]
fn write_fails_if_every_primary_reaches_too_few_replicas() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    [a, b, f].into_iter().for_each(|by| scene.down(by, c));
    let outcome = scene.run(f, put("k", "1").with(|o| (o.w, o.sloppiness) = (Quorum::All, Sloppiness::Strict)));
    assert_eq!(failure(Some(outcome)), Failure::TooFewReplicas { required: 3, reachable: 2 });
    scene.assert_idle();
}

#[test]
fn retry_skips_primaries_that_have_gone_down() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1").with(|o| o.sloppiness = Sloppiness::Strict));
    [(a, b), (a, c), (f, b), (f, c)].into_iter().for_each(|(by, node)| scene.down(by, node));
    scene.settle_without(&[b, c]);
    assert_eq!(failure(scene.outcome(request)), Failure::TooFewReplicas { required: 2, reachable: 1 });
}

#[test]
fn late_quorum_failure_is_not_retried() {
    let mut scene = Scene::of(4);
    let [_, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1"));
    for _ in 0..2 {
        scene.settle_without(&[b, c]);
        scene.wait(500);
    }
    scene.settle_without(&[b, c]);
    assert_eq!(failure(scene.outcome(request)), Failure::TooFewReplicas { required: 2, reachable: 1 });
}

#[test]
fn bootstrapping_primary_coordinates_if_no_complete_one_is_left() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    for primary in [a, b, c] {
        scene.wipe(primary);
    }
    [a, b, c].into_iter().for_each(|primary| scene.isolate(primary));
    let request = scene.command(f, put("k", "1").sloppy());
    for _ in 0..3 {
        [a, b, c].into_iter().for_each(|primary| scene.deliver(f, primary));
        [a, b, c].into_iter().for_each(|primary| scene.deliver(primary, f));
    }
    scene.settle();
    scene.wait(1_000);
    scene.settle();
    written(scene.outcome(request).unwrap());
    scene.assert_idle();
}

#[test]
fn response_from_another_node_is_ignored() {
    let mut scene = Scene::of(4);
    let [a, b, _] = scene.primaries();
    let [f] = scene.fallbacks();
    let request = scene.command(f, put("k", "1"));
    answer_probe(&mut scene, f, a);
    let Message::Forward { request: number, .. } = scene.packets(f, a)[0].message.clone() else { panic!() };
    let outcome = Outcome::Failed(Failure::NotReady);
    scene.feed(f, Input::Message { from: b, message: Message::ForwardResponse { request: number, outcome } });
    assert_eq!(scene.outcome(request), None);
    assert!(scene.packets(f, b).is_empty());
}

#[test]
fn strict_write_without_primaries_is_refused() {
    let mut scene = Scene::of(5);
    let [a, b, c] = scene.primaries();
    let [f, _] = scene.fallbacks();
    [a, b].into_iter().for_each(|primary| scene.down(f, primary));
    scene.down(f, c);
    let request = scene.command(f, put("k", "1").with(|o| o.sloppiness = Sloppiness::Strict));
    assert_eq!(failure(scene.outcome(request)), Failure::TooFewReplicas { required: 2, reachable: 0 });
}

#[test]
fn duplicate_refusal_is_not_taken_for_the_response_to_a_retry() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [f] = scene.fallbacks();
    [a, b, c].into_iter().for_each(|primary| scene.wipe(primary));
    [a, b, c].into_iter().for_each(|primary| scene.isolate(primary));
    let request = scene.command(f, put("k", "1"));
    let mut refusals = Vec::new();
    for primary in [a, b, c] {
        answer_probe(&mut scene, f, primary);
        scene.deliver(f, primary);
        refusals.extend(scene.lose(primary, f));
        scene.deliver_packet(refusals.last().unwrap().clone());
    }
    assert_eq!(scene.recipients(f).len(), 1, "the write is forwarded to one bootstrapping primary");
    refusals.into_iter().for_each(|refusal| scene.deliver_packet(refusal));
    assert_eq!(scene.recipients(f).len(), 1, "it is not forwarded again while that attempt is open");
    assert_eq!(scene.outcome(request), None);
}
