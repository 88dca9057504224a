//! Racing conditional writes have one winner, and versions record how they were written.

use crate::node::tests::scene::{CommandExt, Scene, delete, get, put, put_sibling, values, written};
use crate::replication::{Command, Condition, Outcome, Quorum};
use dunlin_model::base::NodeId;
use dunlin_model::base::limits::MAX_SIBLINGS;
use dunlin_model::causal::{DotSet, WriteMode, live_hash};

/// Starts `command` twice on each of the nodes at the same instant, and returns how many attempts succeeded.
fn winners(scene: &mut Scene, nodes: u64, command: &Command) -> usize {
    let requests: Vec<u64> =
        (1..=nodes).chain(1..=nodes).map(|id| scene.command(NodeId(id), command.clone())).collect();
    scene.settle();
    let won = |request: &&u64| match scene.outcome(**request) {
        Some(Outcome::Written(_)) => true,
        Some(Outcome::PreconditionFailed { .. }) => false,
        other => panic!("{other:?}"),
    };
    requests.iter().filter(won).count()
}

#[test]
fn racing_conditional_writes_have_one_winner_with_any_quorums() {
    for nodes in [1, 3, 5] {
        for quorum in [Quorum::Count(1), Quorum::Majority, Quorum::All] {
            let mut scene = Scene::of(nodes);
            let race = |scene: &mut Scene, command: Command| {
                winners(scene, nodes, &command.with(|o| (o.r, o.w) = (quorum, quorum)))
            };
            assert_eq!(race(&mut scene, put("k", "1").only_if(Condition::Absent)), 1);
            let current = written(scene.run(NodeId(1), put("k", "2")));
            let unchanged = Condition::LiveHashIn(vec![live_hash(current.live.dots())]);
            assert_eq!(race(&mut scene, put("k", "3").with_context(&current.context).only_if(unchanged)), 1);
            assert_eq!(values(&scene.run(NodeId(1), get("k"))), ["3"]);
            assert_eq!(race(&mut scene, delete("k").only_if(Condition::Exists)), 1);
        }
    }
}

#[test]
fn delete_of_the_winner_of_a_race_also_removes_the_loser() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.prepare_conditions();
    let plain = scene.command(c, put("k", "plain").with(|options| options.r = Quorum::Count(1)));
    let delayed = [a, b].map(|node| scene.lose(c, node));
    scene.down(a, c);
    written(scene.run(a, put("k", "conditional").only_if(Condition::Absent)));
    scene.up(a, c);
    delayed.into_iter().flatten().for_each(|packet| scene.deliver_packet(packet));
    assert_eq!(values(&scene.run(b, get("k"))).len(), 2);
    let context = written(scene.outcome(plain).unwrap()).context;
    written(scene.run(b, delete("k").with_context(&context)));
    assert!(values(&scene.run(b, get("k"))).is_empty());
}

#[test]
fn second_primary_decides_while_the_first_is_bootstrapping() {
    let mut scene = Scene::of(5);
    let [a, ..] = scene.primaries();
    scene.wipe(a);
    scene.isolate(a);
    assert_eq!(winners(&mut scene, 5, &put("k", "1").only_if(Condition::Absent)), 1);
}

#[test]
fn conditional_write_moves_on_as_soon_as_the_first_primary_is_down() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let request = scene.command(b, put("k", "1").only_if(Condition::Absent));
    scene.down(b, a);
    scene.settle_without(&[a]);
    written(scene.outcome(request).unwrap());
}

#[test]
fn version_records_the_mode_of_its_write() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("plain", "1"));
    scene.run(a, put("context", "1").with_context(&DotSet::EMPTY));
    scene.run(a, put("condition", "1").only_if(Condition::Absent));
    scene.restart(a);
    let modes = ["plain", "context", "condition"].map(|key| {
        let Outcome::Read(read) = scene.run(a, get(key).with(|o| o.r = Quorum::Count(1))) else { panic!() };
        read.state.versions[0].content.mode
    });
    assert_eq!(modes, [WriteMode::Plain, WriteMode::WithContext, WriteMode::Conditional]);
}

#[test]
fn plain_writes_pass_the_sibling_limit_and_leave_one_version_per_coordinator() {
    let mut scene = Scene::of(3);
    let nodes = scene.primaries();
    (0..MAX_SIBLINGS).for_each(|_| _ = written(scene.run(nodes[0], put_sibling("k", "old".into()))));
    let racing = nodes.iter().cycle().take(3 * MAX_SIBLINGS);
    let requests: Vec<u64> = racing.map(|node| scene.command(*node, put("k", "new"))).collect();
    scene.settle();
    requests.into_iter().for_each(|request| _ = written(scene.outcome(request).unwrap()));
    assert_eq!(values(&scene.run(nodes[0], get("k"))), ["new"; 3]);
}
