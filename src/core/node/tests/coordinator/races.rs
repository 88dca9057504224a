//! A value that a concurrent plain write has overwritten never returns (race rule).

use crate::node::tests::scene::{CommandExt, Scene, delete, get, put, values, written};
use crate::replication::{Command, Condition, KeyView, Outcome, Quorum, WriteResult};
use dunlin_model::base::NodeId;
use dunlin_model::causal::live_hash;
use dunlin_model::policy::Namespace;

/// Lets two plain puts race, `ms` apart. The first replica has only the loser, and the last one only the winner.
fn race(ms: u64) -> (Scene, WriteResult) {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    scene.prepare_conditions();
    let mut write = |at: NodeId, without: NodeId, value, delay| {
        let mut wall = scene.wall_clock();
        wall.0 += delay;
        scene.set_wall_clock(wall);
        let request = scene.command(at, put("k", value).with(|options| options.r = Quorum::Count(1)));
        scene.settle_without(&[without]);
        written(scene.outcome(request).unwrap())
    };
    write(a, c, "loser", 0);
    let winner = write(c, a, "winner", ms);
    (scene, winner)
}

fn get_from_all() -> Command {
    get("k").with(|options| options.r = Quorum::All)
}

#[test]
fn delete_of_the_newer_plain_write_removes_the_older_one_through_any_replica() {
    for (coordinator, ms) in [0, 1, 2].into_iter().flat_map(|coordinator| [(coordinator, 1), (coordinator, 60_000)]) {
        let (mut scene, winner) = race(ms);
        let at = scene.primaries()[coordinator];
        written(scene.run(at, delete("k").with_context(&winner.context)));
        assert_eq!(values(&scene.run(at, get_from_all())), [""; 0], "replica {coordinator}, {ms} ms apart");
    }
}

#[test]
fn entity_tag_of_the_winner_matches_once() {
    let (mut scene, winner) = race(1);
    let [a, ..] = scene.primaries();
    let update = put("k", "next")
        .with_context(&winner.context)
        .only_if(Condition::LiveHashIn(vec![live_hash(winner.live.dots())]));
    written(scene.run(a, update.clone()));
    assert!(matches!(scene.run(a, update), Outcome::PreconditionFailed { .. }));
    assert_eq!(values(&scene.run(a, get_from_all())), ["next"]);
}

#[test]
fn context_of_a_plain_write_spares_an_older_write_with_a_context() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    let first = written(scene.run(a, put("k", "0")));
    scene.command(a, put("k", "update").with_context(&first.context));
    scene.settle_without(&[c]);
    scene.wait(10);
    let plain = scene.command(c, put("k", "plain").with(|options| options.r = Quorum::Count(1)));
    scene.settle_without(&[a]);
    let plain = written(scene.outcome(plain).unwrap());
    written(scene.run(c, delete("k").with_context(&plain.context)));
    assert_eq!(values(&scene.run(c, get_from_all())), ["update"]);
}

#[test]
fn equal_updates_of_one_value_are_siblings() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let read = written(scene.run(a, put("k", "0")));
    for node in [a, b] {
        written(scene.run(node, put("k", "1").with_context(&read.context)));
    }
    let Outcome::Read(result) = scene.run(c, get("k")) else { panic!() };
    assert_eq!(KeyView::new(result.state, scene.wall_clock(), &Namespace::default()).shown().count(), 2);
}
