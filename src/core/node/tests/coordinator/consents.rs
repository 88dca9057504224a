//! Under cluster version 4, the first primary decides conditional writes with the consents of the other owners.

use crate::control::{PeerState, View};
use crate::node::Input;
use crate::node::tests::scene::{CommandExt, PARTITION, Scene, delete, failure, put, written};
use crate::replication::{Condition, Failure, Message, Outcome, Quorum, RequestId};
use dunlin_model::base::{NodeId, Random};

#[test]
fn plain_delete_waits_for_a_dead_first_primary_once_and_only_beside_conditional_writes() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, c] = scene.primaries();
    let request = scene.command(c, delete("k"));
    assert!(
        scene.packets(c, a).iter().all(
            |packet| !matches!(&packet.message, Message::Read(read) if matches!(read.request, RequestId::Probe(_)))
        )
    );
    scene.settle();
    written(scene.outcome(request).unwrap());
    written(scene.run(a, put("k", "1").only_if(Condition::Absent)));
    for waits_ms in [[260, 200, 0], [0, 0, 0]] {
        let request = scene.command(b, delete("k"));
        for wait_ms in waits_ms {
            scene.settle_without(&[a]);
            scene.wait(wait_ms);
        }
        written(scene.outcome(request).unwrap());
    }
}

#[test]
fn late_first_primary_is_not_bypassed() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, _] = scene.primaries();
    scene.command(b, put("k", "1").only_if(Condition::Absent));
    scene.wait(900);
    scene.command(b, put("k", "2").only_if(Condition::Absent));
    assert_eq!(scene.recipients(b), [a, a]);
}

#[test]
fn dead_first_primary_delays_a_conditional_write_by_one_second() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, c] = scene.primaries();
    let requests = [b, c].map(|node| scene.command(node, put("k", "1").only_if(Condition::Absent)));
    for wait_ms in [1_000, 200, 0] {
        scene.settle_without(&[a]);
        scene.wait(wait_ms);
    }
    let mut outcomes = requests.map(|request| scene.outcome(request).unwrap());
    outcomes.sort_by_key(|outcome| matches!(outcome, Outcome::Written(_)));
    assert!(matches!(outcomes, [Outcome::PreconditionFailed { .. }, Outcome::Written(_)]), "{outcomes:?}");
}

#[test]
fn timeout_during_a_probe_is_reported_as_not_written() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, _] = scene.primaries();
    let request = scene.command(b, put("k", "1").only_if(Condition::Absent).with(|o| o.timeout_ms = 100));
    scene.isolate(a);
    scene.wait(100);
    assert_eq!(failure(scene.outcome(request)), Failure::NotReady);
    scene.assert_idle();
}

#[test]
fn overloaded_first_primary_is_not_bypassed() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, _] = scene.primaries();
    let request = scene.command(b, put("k", "1").only_if(Condition::Absent));
    scene.deliver(b, a);
    scene.deliver(a, b);
    let Message::Forward { request: number, .. } = scene.lose(b, a).remove(0).message else { panic!() };
    let outcome = Outcome::Failed(Failure::Overloaded);
    scene.feed(b, Input::Message { from: a, message: Message::ForwardResponse { request: number, outcome } });
    assert_eq!(failure(scene.outcome(request)), Failure::Overloaded);
}

/// Starts a put of an absent key on each of `nodes`, between random deliveries and syncs. Returns how many succeeded.
fn winners_in_random_order(scene: &mut Scene, mut nodes: [NodeId; 3], seed: u64) -> usize {
    let mut random = Random::from_seed(seed);
    let mut requests = Vec::new();
    for node in nodes {
        requests.push(scene.command(node, put("k", "1").only_if(Condition::Absent)));
        for _ in 0..seed {
            random.shuffle(&mut nodes);
            scene.deliver(nodes[0], nodes[1]);
            if random.chance(0.2) {
                scene.flush(nodes[2]);
            }
        }
    }
    scene.settle();
    requests.iter().filter(|request| matches!(scene.outcome(**request).unwrap(), Outcome::Written(_))).count()
}

#[test]
fn conditional_writes_have_one_winner_while_the_first_primary_stops() {
    for seed in 0..40 {
        let mut scene = Scene::of(3).at_version_4();
        let [a, b, c] = scene.primaries();
        if seed % 2 == 0 {
            scene.prepare_conditions();
        }
        let mut view = View::clone(&scene.view(b, &[]));
        view.peers.insert(a, PeerState::Leaving { boot_id: 0 });
        scene.feed(b, Input::View(view.into()));
        if seed % 4 >= 2 {
            scene.run(b, delete("absent").only_if(Condition::Exists));
        }
        assert_eq!(winners_in_random_order(&mut scene, [a, b, c], seed / 4), 1, "seed {seed}");
    }
}

#[test]
fn conditional_writes_have_one_winner_while_the_first_primary_returns() {
    for seed in 0..20 {
        let mut scene = Scene::of(3).at_version_4();
        let [a, b, c] = scene.primaries();
        scene.down(c, a);
        scene.down(a, c);
        assert_eq!(winners_in_random_order(&mut scene, [c, b, a], seed), 1, "seed {seed}");
    }
}

#[test]
fn returning_primary_waits_for_a_coordinator_that_it_is_not_connected_to() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, _] = scene.primaries();
    scene.down(a, b);
    scene.down(b, a);
    written(scene.run(b, put("other", "1").only_if(Condition::Absent)));
    let request = scene.command(a, put("k", "1").only_if(Condition::Absent));
    scene.settle();
    assert_eq!(scene.outcome(request), None);
    scene.up(a, b);
    scene.up(b, a);
    scene.wait(50);
    scene.settle();
    written(scene.outcome(request).unwrap());
}

#[test]
fn missing_consent_of_a_coordinator_delays_a_write_by_a_quarter_of_its_timeout() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, _, c] = scene.primaries();
    scene.feed(a, Input::Message { from: c, message: Message::ConsentRequest { partition: PARTITION, request: 1 } });
    let request = scene.command(a, put("k", "1").only_if(Condition::Absent).with(|o| o.timeout_ms = 400));
    for _ in 0..2 {
        scene.settle_without(&[c]);
        assert_eq!(scene.outcome(request), None);
        scene.wait(50);
    }
    scene.settle_without(&[c]);
    written(scene.outcome(request).unwrap());
}

#[test]
fn failed_owner_that_is_no_coordinator_delays_the_first_write_briefly() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, _, c] = scene.primaries();
    scene.run(a, put("other", "1").with(|o| o.r = Quorum::All));
    let request = scene.command(a, put("k", "1").only_if(Condition::Absent));
    for wait_ms in [50, 50, 0] {
        scene.settle_without(&[c]);
        scene.wait(wait_ms);
    }
    written(scene.outcome(request).unwrap());
}

fn set_slow(scene: &mut Scene, observers: &[NodeId], slow: NodeId) {
    for observer in observers {
        let view = View { slow: [slow].into(), ..View::clone(&scene.view(*observer, &[])) };
        scene.feed(*observer, Input::View(view.into()));
    }
}

#[test]
fn conditional_writes_have_one_winner_while_nodes_disagree_on_the_slow_node() {
    for seed in 0..80 {
        let mut scene = Scene::of(3).at_version_4();
        let [a, b, c] = scene.primaries();
        if seed % 2 == 0 {
            scene.prepare_conditions();
        }
        set_slow(&mut scene, &[b], a);
        if seed % 4 >= 2 {
            set_slow(&mut scene, &[a], b);
        }
        assert_eq!(winners_in_random_order(&mut scene, [a, b, c], seed / 4), 1, "seed {seed}");
    }
}

#[test]
fn conditional_writes_and_deletes_do_not_wait_for_a_slow_first_primary() {
    for has_coordinated in [false, true] {
        let mut scene = Scene::of(3).at_version_4();
        let [a, b, c] = scene.primaries();
        if has_coordinated {
            scene.prepare_conditions();
        }
        set_slow(&mut scene, &[a, b, c], a);
        assert_eq!(scene.recipients(b).contains(&a), has_coordinated, "only a partition in use is prefetched");
        scene.settle();
        for node in [b, c] {
            for command in [put("k", "1").only_if(Condition::Absent), delete("k")] {
                let request = scene.command(node, command);
                scene.settle_without(&[a]);
                written(scene.outcome(request).unwrap());
            }
        }
    }
}

#[test]
fn lost_prefetch_does_not_shorten_the_wait_for_a_slow_coordinator() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, _] = scene.primaries();
    scene.prepare_conditions();
    set_slow(&mut scene, &[b], a);
    scene.lose(b, a);
    scene.settle();
    scene.wait(1_500);
    let request = scene.command(b, put("k", "1").only_if(Condition::Absent));
    for _ in 0..2 {
        scene.wait(450);
        scene.settle_without(&[a]);
        assert_eq!(scene.outcome(request), None);
    }
    scene.wait(50);
    scene.settle();
    written(scene.outcome(request).unwrap());
}

#[test]
fn slow_node_is_awaited_if_only_a_third_owner_knows_that_it_coordinates() {
    let mut scene = Scene::of(3).at_version_4();
    let [a, b, _] = scene.primaries();
    set_slow(&mut scene, &[a], b);
    set_slow(&mut scene, &[b], a);
    let first = scene.command(a, put("other", "1").only_if(Condition::Absent));
    scene.settle_without(&[b]);
    scene.lose(a, b);
    written(scene.outcome(first).unwrap());
    let second = scene.command(b, put("k", "1").only_if(Condition::Absent));
    scene.settle_without(&[a]);
    assert_eq!(scene.outcome(second), None);
}
