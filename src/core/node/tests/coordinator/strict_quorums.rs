//! With the default options, a request sees every acknowledged write, or fails.

use crate::node::tests::scene::{CommandExt, Scene, delete, failure, get, put, values};
use crate::replication::{Command, Failure, Overlap};
use dunlin_model::causal::DotSet;

#[test]
fn plain_write_fails_rather_than_miss_an_acknowledged_write() {
    assert!(matches!(failure_without_a_majority(put("k", "2"), 11), Failure::TooFewReplicas { .. }));
    // A silent owner may have received the step of a delete.
    assert!(matches!(failure_without_a_majority(delete("k"), 21), Failure::OutcomeUnknown { .. }));
}

/// Starts a write at a replica that lacks the value, and lets it hear from no peer for `waits` times 100 ms.
fn failure_without_a_majority(command: Command, waits: usize) -> Failure {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.command(b, put("k", "1"));
    scene.settle_without(&[a]);
    let request = scene.command(a, command);
    for _ in 0..waits {
        scene.settle_without(&[b, c]);
        scene.wait(100);
    }
    scene.settle();
    failure(scene.outcome(request))
}

#[test]
fn half_of_the_replicas_serve_a_read_but_fewer_do_not() {
    let mut scene = Scene::in_zones("eeee", 4);
    let nodes = Vec::from_iter(scene.first_layout().nodes.iter().map(|node| node.id));
    let read = || get("k").with(|options| options.overlap = Overlap::Majority);
    scene.command(nodes[1], put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&nodes[..1]);
    nodes[2..].iter().for_each(|node| scene.down(nodes[0], *node));
    assert!(matches!(failure(Some(scene.run(nodes[0], get("k")))), Failure::TooFewReplicas { .. }));
    assert_eq!(values(&scene.run(nodes[0], read())), ["1"]);
    scene.down(nodes[0], nodes[1]);
    assert!(matches!(failure(Some(scene.run(nodes[0], read()))), Failure::TooFewReplicas { .. }));
}
