use super::scene::{CommandExt, PARTITION, Packet, Scene, get, put, values, written};
use crate::control::LiveLayouts;
use crate::node::local::{HintBudget, HintTable};
use crate::node::{NodeEvent, ReadKind};
use crate::replication::{Command, Message, Quorum, ReplicateRequest, RequestId, StoreReply, WriteId};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Actor, Dot, DotSet, Filled};
use dunlin_model::ring::Layout;
use dunlin_store::{RecordLocation, RecoveredHint, Sequence};
use std::sync::Arc;

/// Makes a write for which `f` holds a hint for `c`. `f` still considers `c` up.
fn hinted(scene: &mut Scene) -> (NodeId, NodeId, NodeId) {
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    let request = scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle_without(&[c]);
    written(scene.outcome(request).unwrap());
    assert_eq!(scene.hints(f, c), 1);
    (a, c, f)
}

#[test]
fn hint_is_kept_until_target_acknowledges() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!((scene.packets(f, c).len(), scene.hints(f, c)), (1, 1));
    scene.deliver(f, c);
    assert!(scene.packets(c, f).is_empty());
    scene.flush(c);
    scene.deliver(c, f);
    assert_eq!(scene.hints(f, c), 1, "the delivery is not in the log yet");
    scene.flush(f);
    assert_eq!((scene.hints(f, c), scene.event_count(f, NodeEvent::HintDelivered)), (0, 1));
    assert_eq!(scene.report(c).clock.len(), 1);
}

#[test]
fn lost_delivery_is_retried() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.lose(f, c).len(), 1);
    scene.wait(1_000);
    assert!(scene.packets(f, c).is_empty(), "no retry before the timeout");
    scene.wait(1_500);
    assert_eq!(scene.packets(f, c).len(), 1);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn acknowledgement_from_another_node_is_ignored() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.flush(c);
    let mut packet = scene.lose(c, f).remove(0);
    packet.from = a;
    scene.deliver_packet(packet);
    scene.flush(f);
    assert_eq!(scene.hints(f, c), 1);
}

#[test]
fn hints_are_not_sent_to_a_target_that_is_down() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.down(f, c);
    scene.wait(5_000);
    assert!(scene.packets(f, c).is_empty());
    scene.up(f, c);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn late_hint_for_a_superseded_version_changes_nothing() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.up(a, c);
    scene.wait(250);
    let late = scene.lose(f, c).remove(0);
    scene.run(a, put("k", "2"));
    scene.deliver_packet(late);
    scene.settle();
    assert_eq!(values(&scene.run(c, get("k").with(|o| o.r = Quorum::Count(1)))), ["2"]);
    assert_eq!(scene.hints(f, c), 0, "a superseded hint is still acknowledged");
}

#[test]
fn refused_hint_is_kept() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.fail_appends(c);
    assert!(matches!(scene.packets(c, f)[0].message, Message::ReplicateResponse { .. }));
    scene.settle();
    assert_eq!(scene.hints(f, c), 1);
    scene.wait(2_500);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn hint_is_delivered_again_if_logging_its_delivery_fails() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    scene.wait(250);
    scene.deliver(f, c);
    scene.flush(c);
    scene.deliver(c, f);
    scene.fail_appends(f);
    assert_eq!(scene.hints(f, c), 1);
    scene.wait(5_000);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
}

/// The number of small hints that fit into a new window.
const FIRST_WINDOW: usize = 63;

/// Makes `f` hold `count` hints for `c`, which it considers down.
fn many_hints(scene: &mut Scene, count: u64) -> (NodeId, NodeId) {
    let [a, _, c] = scene.primaries();
    let [f] = scene.fallbacks();
    scene.down(a, c);
    scene.down(f, c);
    for number in 0..count {
        scene.command(a, Command { key: Key::new(number.to_be_bytes()).unwrap(), ..put("k", "1") });
        scene.settle_without(&[c]);
    }
    assert_eq!(scene.hints(f, c), count);
    (c, f)
}

#[test]
fn hints_being_read_count_towards_the_in_flight_limit() {
    let mut scene = Scene::of(4);
    let (c, f) = many_hints(&mut scene, 100);
    scene.hold_reads(f);
    scene.up(f, c);
    scene.wait(1_000);
    assert_eq!(scene.reads_waiting(f), FIRST_WINDOW);
}

#[test]
fn hints_are_delivered_in_few_round_trips_beside_a_single_request() {
    let mut scene = Scene::of(4);
    let (c, f) = many_hints(&mut scene, 1_500);
    scene.wait(1_000);
    scene.run(f, get("other"));
    scene.up(f, c);
    scene.sync_pair(f, c);
    assert!((1_200..1_300).contains(&scene.hints(f, c)), "only about 1 MiB is sent before the client latency is known");
    for peer in scene.primaries() {
        scene.deliver(f, peer);
        scene.deliver(peer, f);
    }
    scene.sync_pair(f, c);
    assert_eq!(scene.hints(f, c), 0);
}

/// The clients use a node that neither holds nor receives the hints.
#[test]
#[ignore = "slow tier"]
fn handoff_yields_to_the_clients_of_another_node_but_finishes() {
    const HINTS: u64 = 3_000;
    let mut scene = Scene::of(4);
    let (c, f) = many_hints(&mut scene, HINTS);
    let [a, ..] = scene.primaries();
    // Runs 1,000 reads per second, which take 2 ms, or `disturbed_ms` for a while after each delivery. Returns the
    // number of hints delivered meanwhile.
    let serve = |scene: &mut Scene, disturbed_ms: u64, total_ms: u64| {
        let (at_start, mut elapsed_ms, mut disturbed_until_ms) = (scene.hints(f, c), 0, 0);
        while elapsed_ms < total_ms {
            let (before, latency_ms) =
                (scene.hints(f, c), if elapsed_ms < disturbed_until_ms { disturbed_ms } else { 2 });
            (0..latency_ms).for_each(|_| _ = scene.command(a, get("other")));
            scene.wait(latency_ms);
            scene.settle();
            elapsed_ms += latency_ms;
            if scene.hints(f, c) < before {
                disturbed_until_ms = elapsed_ms + 20;
            }
        }
        at_start - scene.hints(f, c)
    };
    scene.wait(1_000);
    serve(&mut scene, 2, 600);
    scene.up(f, c);
    let at_first = serve(&mut scene, 2, 110);
    assert!((250..500).contains(&at_first), "{at_first} hints were delivered beside busy clients");
    assert_eq!(scene.event_count(f, NodeEvent::TransfersBackedOff), 0);
    serve(&mut scene, 4, 700);
    assert!(scene.event_count(f, NodeEvent::TransfersBackedOff) >= 3);
    let at_last = serve(&mut scene, 4, 100);
    assert!((25..75).contains(&at_last), "{at_last} hints were delivered beside slowed clients");
    serve(&mut scene, 4, 6_000);
    assert_eq!(scene.hints(f, c), 0);
    scene.wait(1_000);
    scene.settle();
    scene.wait(1_000);
    assert!(scene.recipients(f).is_empty(), "latency queries end with the transfer");
}

#[test]
fn hints_are_accepted_until_the_budget_is_used_up() {
    let location = RecordLocation { segment: 1, offset: 0, length: 100 };
    let hint = || RecoveredHint {
        partition: PARTITION,
        targets: vec![NodeId(1)],
        key: Key::new("k").unwrap(),
        dots: DotSet::EMPTY,
        outline: Filled::default(),
        location,
    };
    let has_capacity = |hint_count: u64, limit_bytes: u64| {
        let budget = HintBudget::new(limit_bytes);
        let mut hints = HintTable::new(budget.clone());
        (0..hint_count).for_each(|number| hints.recover(Sequence(number), hint()));
        assert_eq!(HintTable::new(budget).has_capacity(), hints.has_capacity(), "the limit applies to all shards");
        hints.has_capacity()
    };
    assert_eq!([0, 1].map(|limit| has_capacity(0, limit)), [false, true]);
    assert_eq!(
        [999, 1_000, 1_001].map(|limit| has_capacity(2, limit)),
        [false, false, true],
        "disk and memory both count"
    );
}

/// Such a node may leave at any time, and no layout change would wait for its hints.
#[test]
fn node_outside_the_layout_refuses_hints() {
    let mut scene = Scene::of(4);
    let ([a, b, c], [f]) = (scene.primaries(), scene.fallbacks());
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, c]));
    scene.set_layouts(f, LiveLayouts::single(without));
    let dots = DotSet::from(Dot { actor: Actor(7), counter: 1 });
    let (key, state) = (Key::new("k").unwrap(), Filled { versions: Default::default(), context: dots.clone() });
    let message = Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(9))),
        key,
        state,
        dots,
        hint_for: vec![c],
        layout: 2,
    });
    scene.deliver_packet(Packet { from: a, to: f, message });
    scene.flush(f);
    let replies: Vec<Message> = scene.lose(f, a).into_iter().map(|packet| packet.message).collect();
    let refused = |sent: &Message| matches!(sent, Message::ReplicateResponse { reply: StoreReply::Refused(_), .. });
    assert!(replies.iter().any(refused), "{replies:?}");
    assert_eq!(scene.hints(f, c), 0);
}

#[test]
fn hint_is_removed_if_its_target_becomes_a_substitute_before_the_delivery_is_logged() {
    let mut scene = Scene::of(4);
    let ([a, b, c], [f]) = (scene.primaries(), scene.fallbacks());
    let dots = DotSet::from(Dot { actor: Actor(7), counter: 1 });
    let (key, state) = (Key::new("k").unwrap(), Filled { versions: Default::default(), context: dots.clone() });
    let message = Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(9))),
        key,
        state,
        dots,
        hint_for: vec![b, c],
        layout: 1,
    });
    scene.down(f, c);
    scene.deliver_packet(Packet { from: a, to: f, message });
    scene.flush(f);
    scene.wait(250);
    scene.deliver(f, b);
    scene.flush(b);
    scene.deliver(b, f);
    // Keeps the hint from being resent before its delivery is logged.
    scene.down(f, b);
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, f]));
    [a, b, f].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&without))));
    scene.flush(f);
    assert_eq!(scene.hints(f, c), 1);
    scene.up(f, b);
    scene.wait(250);
    scene.settle_without(&[c]);
    assert_eq!([a, b, c].map(|target| scene.hints(f, target)), [0; 3]);
}

#[test]
fn one_shard_can_use_the_whole_hint_budget() {
    let hint_count = |shards: usize| {
        let mut scene = Scene::with_shards(&[shards; 4]);
        let ([a, _, c], [f]) = (scene.primaries(), scene.fallbacks());
        scene.config.hint_bytes = 8_000;
        scene.restart(f);
        scene.down(a, c);
        scene.down(f, c);
        for _ in 0..30 {
            scene.command(a, put("k", "1"));
            scene.settle_without(&[c]);
        }
        scene.hints(f, c)
    };
    assert!(hint_count(2) > 1);
    assert_eq!(hint_count(2), hint_count(1));
    assert!(hint_count(2) < 30);
}

#[test]
fn handoff_timer_runs_only_while_there_are_hints() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    assert!(scene.wake_ups(f, 10) >= 40);
    scene.settle();
    assert_eq!(scene.hints(f, c), 0);
    scene.wait(2_500);
    assert_eq!(scene.wake_ups(f, 10), 10, "only the expiry timer remains");
    hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.packets(f, c).len(), 1);
}

#[test]
fn delivery_is_not_repeated_while_bulk_data_advances() {
    let mut scene = Scene::of(4);
    let (_, c, f) = hinted(&mut scene);
    let deliveries = |scene: &Scene| {
        scene.packets(f, c).iter().filter(|packet| matches!(packet.message, Message::Replicate(_))).count()
    };
    for _ in 0..5 {
        scene.wait(1_000);
        scene.deliver_packet(Packet { from: c, to: f, message: Message::BulkProgress });
    }
    assert_eq!(deliveries(&scene), 1);
    scene.wait(2_500);
    assert_eq!(deliveries(&scene), 2);
}

#[test]
fn redirected_hint_is_kept_until_the_change_ends_or_is_reverted() {
    for is_reverted in [false, true] {
        let mut scene = Scene::in_zones("aaa", 1);
        let (first, [holder, new]) = (scene.first_layout(), scene.fallbacks());
        let old = first.primaries(PARTITION)[0];
        scene.down(holder, old);
        written(scene.run(holder, put("k", "1").sloppy()));
        let publish = |scene: &mut Scene, versions: &[&Arc<Layout>]| {
            let (oldest, settled) =
                (LiveLayouts::single(Arc::clone(versions[0])), versions[versions.len() - 1].version);
            let layouts = LiveLayouts { versions: versions.iter().copied().cloned().collect(), settled, ..oldest };
            [old, holder, new].into_iter().for_each(|node| scene.set_layouts(node, layouts.clone()));
            for _ in 0..2 {
                scene.wait(250);
                scene.settle();
            }
        };

        let moved = Arc::new(scene.next_layout(&first, &[new]));
        publish(&mut scene, &[&first, &moved]);
        assert_eq!((scene.report(new).keys, scene.hints(holder, old)), (1, 1));
        assert_eq!(scene.bootstrapped(holder).last(), Some(&2), "the hint must not keep its holder from leaving");
        if is_reverted {
            scene.up(holder, old);
            publish(&mut scene, &[&first, &moved, &Arc::new(moved.returning_to(&first).unwrap())]);
            assert_eq!(scene.report(old).keys, 1);
        } else {
            publish(&mut scene, &[&moved]);
        }
        assert_eq!(scene.hints(holder, old), 0);
    }
}

#[test]
fn new_owner_refuses_a_hint_while_its_layout_can_be_reverted() {
    let mut scene = Scene::of(4);
    let (first, [a, b, c], [f]) = (scene.first_layout(), scene.primaries(), scene.fallbacks());
    let versions = vec![Arc::clone(&first), Arc::new(scene.next_layout(&first, &[a, b, f]))];
    scene.set_layouts(f, LiveLayouts { versions, ..LiveLayouts::single(first) });
    scene.down(a, c);
    let request = scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|o| o.w = Quorum::All));
    scene.settle();
    assert!(scene.outcome(request).is_none());
    assert_eq!((scene.report(b).keys, scene.report(f).keys), (1, 0));
}

#[test]
fn handoff_and_anti_entropy_read_in_the_background() {
    let mut scene = Scene::of(4);
    let (a, c, f) = hinted(&mut scene);
    scene.wait(250);
    assert_eq!(scene.take_read_kinds(f), [ReadKind::Background]);
    scene.up(a, c);
    let sources = scene.primaries();
    sources.into_iter().for_each(|node| _ = scene.take_read_kinds(node));
    scene.lose(f, c);
    scene.down(f, c);
    scene.anti_entropy();
    assert_eq!((scene.report(c).keys, scene.hints(f, c)), (1, 1));
    let mut kinds = [sources[0], sources[1]].map(|node| scene.take_read_kinds(node)).concat();
    kinds.dedup();
    assert_eq!(kinds, [ReadKind::Background]);
}

#[test]
fn layout_change_redirects_hints_in_batches() {
    let mut scene = Scene::of(4);
    let ([a, b, c], [f]) = (scene.primaries(), scene.fallbacks());
    scene.down(f, c);
    for counter in 1..=1_100 {
        let dots = DotSet::from(Dot { actor: Actor(7), counter });
        let key = Key::new(counter.to_string()).unwrap();
        let state = Filled { versions: Default::default(), context: dots.clone() };
        let request = Some(RequestId::Write(WriteId(counter)));
        let message = Message::Replicate(ReplicateRequest { request, key, state, dots, hint_for: vec![c], layout: 1 });
        scene.deliver_packet(Packet { from: a, to: f, message });
        scene.flush(f);
    }
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, f]));
    [a, b, f].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&without))));
    assert_eq!(scene.hints(f, a), 1_024);
    assert_eq!(scene.take_read_kinds(f), [], "deliveries wait for the last batch");
    scene.wait(2);
    assert_eq!(scene.hints(f, a), 1_100);
    for _ in 0..4 {
        scene.wait(250);
        scene.settle_without(&[c]);
    }
    assert_eq!([a, b, c].map(|target| scene.hints(f, target)), [0; 3]);
    assert_eq!(scene.report(a).clock.len(), 1_100);
}
