//! The register decides the conditions of eventual keys, whatever the nodes believe about each other.

use crate::node::tests::scene::{CommandExt, Scene, delete, get, put, values, written};
use crate::replication::{
    Command, Condition, Idempotency, IdempotencyKey, KeyRequest, Message, Operation, Outcome, Overlap, Quorum,
};
use dunlin_model::base::{NodeId, Random};
use dunlin_model::causal::DotSet;

fn create(value: &'static str) -> Command {
    put("k", value).only_if(Condition::Absent)
}

/// Lets time pass in small steps until all `requests` have outcomes. Returns these, and the time in milliseconds.
fn finish(scene: &mut Scene, requests: &[u64], cut_off: &[NodeId]) -> (Vec<Outcome>, u64) {
    for waited in (0..3_000).step_by(10) {
        scene.settle_without(cut_off);
        if let Some(outcomes) = requests.iter().map(|request| scene.outcome(*request)).collect() {
            return (outcomes, waited);
        }
        scene.wait(10);
    }
    panic!("a request has no outcome");
}

fn run(scene: &mut Scene, at: NodeId, command: Command) -> Outcome {
    let request = scene.command(at, command);
    finish(scene, &[request], &[]).0.remove(0)
}

fn count_winners(outcomes: &[Outcome]) -> usize {
    assert!(outcomes.iter().all(|outcome| !matches!(outcome, Outcome::Failed(_))), "{outcomes:?}");
    outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Written(_))).count()
}

#[test]
fn condition_has_one_winner_across_a_cut_link() {
    for seed in 0..40 {
        let mut scene = Scene::of(3);
        let mut nodes @ [a, b, c] = scene.primaries();
        scene.down(a, b);
        scene.down(b, a);
        let requests = [a, b, c].map(|node| scene.command(node, create("1")));
        let mut random = Random::from_seed(seed);
        for _ in 0..seed {
            random.shuffle(&mut nodes);
            scene.deliver(nodes[0], nodes[1]);
            scene.flush(nodes[2]);
        }
        assert_eq!(count_winners(&finish(&mut scene, &requests, &[]).0), 1, "seed {seed}");
        assert_eq!(values(&scene.run(c, get("k"))), ["1"], "seed {seed}");
    }
}

#[test]
fn new_cluster_decides_conditions_soon_without_its_first_primary() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(b, put("other", "1").with(|options| options.r = Quorum::All));
    let requests = [b, c].map(|node| scene.command(node, create("1")));
    let (outcomes, waited) = finish(&mut scene, &requests, &[a]);
    assert_eq!(count_winners(&outcomes), 1);
    assert!(waited <= 300, "{waited} ms");
}

#[test]
fn migrated_cluster_starts_its_registers_without_a_request() {
    let mut scene = Scene::of(3).migrated();
    let [a, b, c] = scene.primaries();
    assert_eq!(scene.replayed(a).vote.accepted, None);
    for _ in 0..50 {
        scene.wait(100);
        scene.settle();
    }
    // The first register needs all owners, so it must exist by now.
    let requests = [b, c].map(|node| scene.command(node, create("1")));
    assert_eq!(count_winners(&finish(&mut scene, &requests, &[a]).0), 1);
}

#[test]
fn first_conditional_writes_after_a_migration_have_one_winner() {
    let mut scene = Scene::of(3).migrated();
    let requests = scene.primaries().map(|node| scene.command(node, create("1")));
    assert_eq!(count_winners(&finish(&mut scene, &requests, &[]).0), 1);
}

#[test]
fn no_response_precedes_the_copies_that_a_read_needs() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.prepare_conditions();
    let requests = [scene.command(a, create("1")), scene.command(a, create("2"))];
    let mut copies = Vec::new();
    for _ in 0..10 {
        for (from, to) in [(a, b), (a, c), (b, a), (c, a)] {
            scene.flush(from);
            for packet in scene.lose(from, to) {
                if matches!(packet.message, Message::Replicate(_)) {
                    copies.push(packet)
                } else {
                    scene.deliver_packet(packet)
                }
            }
        }
    }
    assert_eq!(requests.map(|request| scene.outcome(request)), [None, None]);
    copies.into_iter().for_each(|packet| scene.deliver_packet(packet));
    assert_eq!(count_winners(&finish(&mut scene, &requests, &[]).0), 1);
}

#[test]
fn condition_sees_a_plain_write_that_the_proposer_has_missed() {
    let mut scene = Scene::of(3).without_hints();
    let [a, b, _] = scene.primaries();
    let plain = scene.command(b, put("k", "plain").with_context(&DotSet::EMPTY));
    finish(&mut scene, &[plain], &[a]);
    assert!(matches!(run(&mut scene, a, create("1")), Outcome::PreconditionFailed { .. }));
}

#[test]
fn conditional_write_does_not_undo_a_racing_plain_delete() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.prepare_conditions();
    let replace = scene.command(a, put("k", "2").only_if(Condition::Exists));
    [b, c].into_iter().for_each(|node| scene.deliver(a, node));
    let late = [b, c].map(|node| scene.lose(node, a));
    written(scene.run(b, delete("k")));
    late.into_iter().flatten().for_each(|packet| scene.deliver_packet(packet));
    finish(&mut scene, &[replace], &[]);
    assert!(values(&scene.run(c, get("k"))).is_empty());
}

#[test]
fn conditional_writes_with_a_context_keep_the_versions_that_it_spares() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let context = written(scene.run(a, put("k", "0"))).context;
    let requests =
        ["1", "2"].map(|value| scene.command(a, put("k", value).with_context(&context).only_if(Condition::Exists)));
    assert_eq!(count_winners(&finish(&mut scene, &requests, &[]).0), 2);
    assert_eq!(values(&scene.run(a, get("k"))), ["1", "2"]);
}

#[test]
fn context_from_before_a_touch_supersedes_the_value() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    let context = written(scene.run(a, put("k", "session"))).context;
    let request = scene.command(a, Command { operation: Operation::Touch(Some(60_000)), ..get("k") });
    finish(&mut scene, &[request], &[c]);
    // This replica has not stored the touch yet.
    let logout = delete("k").with_context(&context).with(|options| options.overlap = Overlap::Majority);
    written(run(&mut scene, c, logout));
    assert!(values(&scene.run(a, get("k"))).is_empty());
}

#[test]
fn context_from_before_a_conditional_write_spares_it() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    let context = written(scene.run(a, put("k", "0"))).context;
    let request = scene.command(a, put("k", "1").only_if(Condition::Exists));
    assert_eq!(count_winners(&finish(&mut scene, &[request], &[c]).0), 1);
    // This replica still has the first value.
    let late = put("k", "2").with_context(&context).with(|options| options.overlap = Overlap::Majority);
    written(run(&mut scene, c, late));
    assert_eq!(values(&scene.run(a, get("k"))), ["1", "2"]);
}

#[test]
fn replica_that_is_down_gets_a_hint() {
    for nodes in [3, 4] {
        let mut scene = Scene::of(nodes);
        let [a, _, c] = scene.primaries();
        scene.down(a, c);
        written(run(&mut scene, a, create("1")));
        assert_eq!((1..=nodes).map(|holder| scene.hints(NodeId(holder), c)).sum::<u64>(), 1);
    }
}

#[test]
fn conditions_need_no_operator_after_a_majority_has_lost_its_disks() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    written(run(&mut scene, a, create("1").with(|options| options.w = Quorum::All)));
    [a, b].into_iter().for_each(|node| scene.wipe(node));
    scene.anti_entropy();
    assert!(matches!(run(&mut scene, b, create("2")), Outcome::PreconditionFailed { .. }));
    written(run(&mut scene, b, delete("k").only_if(Condition::Exists)));
    assert!(scene.status(c).needs_recovery.is_empty());
}

#[test]
fn increments_count_once_for_each_idempotency_key() {
    let mut scene = Scene::of(3);
    let partitioning = scene.first_layout().partitioning;
    scene.run(NodeId(1), put("k", "10"));
    let requests = [(1, 1), (2, 1), (3, 2), (1, 2)].map(|(node, id)| {
        let increment = Command { operation: Operation::Increment { by: 1, ttl_ms: None }, ..get("k") };
        let key = IdempotencyKey { id: [id; 32], fingerprint: [0; 32], claim: None, is_automatic: false };
        let idempotency = Idempotency::of_keys(key, &[&increment.key], partitioning);
        scene.command(NodeId(node), KeyRequest { idempotency, ..increment.into() })
    });
    let sums: Vec<_> = finish(&mut scene, &requests, &[]).0.iter().flat_map(values).collect();
    assert!(sums[0] == sums[1] && sums[2] == sums[3] && sums[0] != sums[2], "{sums:?}");
    assert_eq!(values(&scene.run(NodeId(2), get("k"))), ["12"]);
}
