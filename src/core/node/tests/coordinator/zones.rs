//! Requests use the nearest replicas, and local quorums need no other zone.

use crate::control::LiveLayouts;
use crate::node::tests::scene::{CommandExt, Packet, Scene, failure, get, put, values, written};
use crate::replication::{Command, Condition, Failure, ListCommand, Message, Outcome, Quorum, ReadId, RequestId};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_store::KeyQuery;
use std::sync::Arc;

const EAST: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const WEST: [NodeId; 3] = [NodeId(4), NodeId(5), NodeId(6)];

fn using(quorum: Quorum, command: Command) -> Command {
    command.with(|options| (options.r, options.w) = (quorum, quorum))
}

/// Runs a command, and returns how many round trips between zones it took.
fn round_trips(scene: &mut Scene, at: NodeId, command: Command) -> usize {
    let (layout, request) = (scene.first_layout(), scene.command(at, command));
    let nodes = || layout.nodes.iter().map(|node| node.id);
    for crossings in 0..20 {
        for node in &layout.nodes {
            let others: Vec<NodeId> = nodes().filter(|other| !layout.is_in_zone(*other, &node.zone)).collect();
            while let Some((from, to)) = pairs(nodes().filter(|node| !others.contains(node))).find(|(from, to)| {
                scene.flush(*from);
                !scene.packets(*from, *to).is_empty()
            }) {
                scene.deliver(from, to);
            }
        }
        if let Some(outcome) = scene.outcome(request) {
            assert!(matches!(outcome, Outcome::Read(_) | Outcome::Written(_)), "{outcome:?}");
            scene.settle();
            return crossings / 2;
        }
        let crossing: Vec<_> = pairs(nodes()).flat_map(|(from, to)| scene.lose(from, to)).collect();
        scene.wait(30);
        crossing.into_iter().for_each(|packet| scene.deliver_packet(packet));
    }
    panic!("the command did not finish");
}

fn pairs(nodes: impl Iterator<Item = NodeId> + Clone) -> impl Iterator<Item = (NodeId, NodeId)> {
    nodes.clone().flat_map(move |from| nodes.clone().map(move |to| (from, to)))
}

fn run_without(scene: &mut Scene, cut_off: &[NodeId], at: NodeId, command: Command) -> Outcome {
    let request = scene.command(at, command);
    scene.settle_without(cut_off);
    scene.outcome(request).expect("the command needs no node that is cut off")
}

#[test]
fn requests_take_the_documented_number_of_round_trips_through_every_node() {
    let (mut scene, one) = (Scene::in_zones("aabbcc", 3), Quorum::Count(1));
    scene.prepare_conditions();
    for node in (1..=6).map(NodeId) {
        let commands = [
            put("k", "1"),
            put("k", "2").with_context(&DotSet::EMPTY),
            put("k", "3").with(|options| options.r = one),
            get("k"),
            using(one, put("k", "4")),
            using(one, get("k")),
        ];
        assert_eq!(commands.map(|command| round_trips(&mut scene, node, command)), [2, 1, 1, 1, 0, 0]);
        let Outcome::Read(read) = scene.run(node, get("k")) else { panic!() };
        assert_eq!(round_trips(&mut scene, node, put("k", "5").with_context(&read.state.context)), 2);
        assert!(round_trips(&mut scene, node, put("k", "5").only_if(Condition::Exists)) <= 4);
    }
}

#[test]
fn first_conditional_write_takes_at_most_five_round_trips_through_every_node() {
    for node in (1..=6).map(NodeId) {
        let mut scene = Scene::in_zones("aabbcc", 3);
        assert!((4..=5).contains(&round_trips(&mut scene, node, put("k", "1").only_if(Condition::Absent))), "{node}");
    }
}

#[test]
fn near_replica_is_avoided_only_when_the_distance_does_not_explain_its_silence() {
    let mut scene = Scene::in_zones("aabbcc", 3);
    let [node, ..] = scene.fallbacks::<3>();
    let targets = [0, 130, 70].map(|wait_ms| {
        scene.wait(wait_ms);
        scene.command(node, put("k", "1"));
        scene.view(node, &[]).round_trip(*scene.recipients(node).last().unwrap()).as_millis()
    });
    assert_eq!(targets, [0, 0, 60]);
}

#[test]
fn condition_sees_a_write_that_the_first_primary_has_missed() {
    let mut scene = Scene::in_zones("abc", 3);
    let [a, b, c] = scene.primaries();
    scene.prepare_conditions();
    scene.down(b, a);
    written(run_without(&mut scene, &[a], b, put("k", "1")));
    let outcome = scene.run(c, put("k", "2").only_if(Condition::Absent));
    assert!(matches!(outcome, Outcome::PreconditionFailed { .. }), "{outcome:?}");
}

#[test]
fn each_zone_reads_its_writes_during_a_partition_and_the_zones_converge() {
    let (mut scene, local) = (Scene::in_zones("eeewww", 6), Quorum::LocalMajority);
    for ([a, b, c], other, value) in [(EAST, WEST, "east"), (WEST, EAST, "west")] {
        for (at, missing, value) in [(a, b, "old"), (b, c, value)] {
            scene.down(at, missing);
            let result = written(run_without(&mut scene, &other, at, using(local, put("k", value))));
            assert_eq!((result.acks, result.replicas), (2, 3));
        }
        assert_eq!(values(&run_without(&mut scene, &other, c, using(local, get("k")))), [value]);
        let query = KeyQuery { limit: 9, ..KeyQuery::default() };
        let listing = scene.list_command(c, ListCommand { query, options: using(local, get("k")).options });
        scene.settle_without(&other);
        assert!(matches!(scene.outcome(listing), Some(Outcome::Listed(page)) if page.keys.len() == 1));
        other.into_iter().for_each(|node| scene.isolate(node));
    }
    (0..3).for_each(|_| scene.anti_entropy());
    assert_eq!(values(&scene.run(EAST[2], using(local, get("k")))), ["east", "west"]);
}

#[test]
fn neither_fallbacks_nor_other_zones_count_toward_a_local_quorum() {
    let mut scene = Scene::in_zones("aabbcc", 3);
    let [node, ..] = scene.fallbacks::<3>();
    let local = scene.primaries().into_iter().min_by_key(|primary| scene.view(node, &[]).distance(*primary));
    scene.down(node, local.unwrap());
    for command in [get("k"), put("k", "1")] {
        let outcome = scene.run(node, using(Quorum::LocalMajority, command));
        assert_eq!(failure(Some(outcome)), Failure::TooFewReplicas { required: 1, reachable: 0 });
    }
}

#[test]
fn zone_without_a_replica_uses_a_majority_of_all_replicas() {
    let mut scene = Scene::in_zones("abcd", 3);
    let [node] = scene.fallbacks();
    let result = written(scene.run(node, using(Quorum::LocalMajority, put("k", "1"))));
    assert!(result.acks >= 2 && result.replicas == 3, "{result:?}");
}

#[test]
fn local_write_sends_remote_copies_in_the_background_and_ends_with_hints() {
    let mut scene = Scene::in_zones("eeewww", 6);
    scene.command(EAST[0], using(Quorum::LocalMajority, put("k", "1")).with_context(&DotSet::EMPTY));
    let is_background = |to| {
        let Message::Replicate(copy) = scene.packets(EAST[0], to).remove(0).message else { panic!() };
        matches!(copy.request, Some(RequestId::BackgroundWrite(_)))
    };
    assert_eq!([EAST[1], WEST[0]].map(is_background), [false, true]);
    scene.settle_without(&WEST);
    scene.wait(500);
    scene.settle_without(&WEST);
    assert_eq!(WEST.map(|node| scene.hints(EAST[0], node)), [1; 3]);
    scene.assert_idle();
}

#[test]
fn site_behind_a_slow_link_gets_a_hint_only_shortly_before_the_timeout() {
    for (is_alive, expected_ms) in [(false, 400..=500), (true, 1_500..=1_800)] {
        let mut scene = Scene::in_zones("aabbcc", 3);
        let [a, b, c] = scene.primaries();
        let request = scene.command(a, put("k", "1").sloppy().with_context(&DotSet::EMPTY));
        let answered_ms = (100..2_000).step_by(100).find(|_| {
            for from in [b, c].into_iter().filter(|_| is_alive) {
                scene.deliver_packet(Packet { from, to: a, message: Message::BulkProgress });
            }
            scene.wait(100);
            scene.settle_without(&[b, c]);
            scene.outcome(request).is_some()
        });
        assert!(answered_ms.is_some_and(|ms| expected_ms.contains(&ms)), "{answered_ms:?}");
    }
}

#[test]
fn background_copy_is_sent_again_when_the_quorum_needs_it() {
    let (mut scene, [a, b, remote]) = (Scene::in_zones("eew", 3), EAST);
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[b, remote]);
    scene.wait(500);
    scene.settle_without(&[b]);
    assert_eq!(written(scene.outcome(request).unwrap()).acks, 2);
}

#[test]
fn read_times_out_instead_of_missing_an_announced_value() {
    let mut scene = Scene::in_zones("aabbcc", 3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, get("k"));
    let Packet { to, message: Message::Read(read), .. } = [b, c].map(|to| scene.lose(a, to)).concat().remove(0) else {
        panic!()
    };
    scene.deliver_packet(Packet { from: to, to: a, message: Message::ReadAnnouncement(ReadId(read.request.number())) });
    for _ in 0..20 {
        scene.wait(100);
        scene.settle_without(&[b, c]);
    }
    assert!(matches!(failure(scene.outcome(request)), Failure::ReadTimeout { .. }));
}

#[test]
fn change_of_zones_waits_until_the_new_local_quorums_have_the_local_writes() {
    let (mut scene, local) = (Scene::in_zones("eeewww", 6).without_hints(), Quorum::LocalMajority);
    let ([a, b, c], [d, e, f]) = (EAST, WEST);
    scene.down(a, c);
    written(run_without(&mut scene, &[c, d, e, f], a, using(local, put("k", "1"))));
    scene.wait(3_000);
    scene.isolate(a);
    scene.up(a, c);
    let before = scene.first_layout();
    let mut nodes = before.nodes.clone();
    for (node, zone) in nodes.iter_mut().zip("wweeew".chars()) {
        node.zone = zone.into();
    }
    let after = Arc::new(before.change(nodes, 6).unwrap());
    let both = LiveLayouts { versions: vec![before.clone(), after.clone()], settled: 2, ..LiveLayouts::single(before) };
    [a, b, c, d, e, f].into_iter().for_each(|node| scene.set_layouts(node, both.clone()));
    for _ in 0..3 {
        scene.start_round();
        scene.settle_without(&[c, d, e]);
    }
    assert_eq!(scene.bootstrapped(a), [1]);
    (0..12).for_each(|_| scene.anti_entropy());
    assert_eq!(scene.bootstrapped(a), [1, 2]);
    [a, b, c, d, e, f].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(after.clone())));
    assert_eq!(values(&run_without(&mut scene, &[a, b, f], c, using(local, get("k")))), ["1"]);
}
