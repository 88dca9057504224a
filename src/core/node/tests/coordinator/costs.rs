//! Pins the work of the commonest requests, so that a feature cannot make them dearer unnoticed.

use crate::node::tests::forced_recovery::{finish_generation, start_generation};
use crate::node::tests::scene::{Costs, Scene, get, put};
use crate::replication::{KeyOperation, NewContent, Outcome, StrongOperation, Transaction};
use dunlin_model::base::KeyPrefix;
use std::sync::Arc;

/// The number of requests that are measured, after as many that fill the caches and buffers.
const REQUESTS: u64 = 12;

/// Returns the mean allocations and messages of a request on all three nodes together, rounded up.
fn measure(scene: &mut Scene, start: impl Fn(&mut Scene) -> u64) -> (u64, u64) {
    for number in 0..2 * REQUESTS {
        if number == REQUESTS {
            scene.take_costs();
        }
        let request = start(scene);
        scene.settle();
        assert!(!matches!(scene.outcome(request), None | Some(Outcome::Failed(_))));
    }
    let Costs { allocations, messages } = scene.take_costs();
    (allocations.div_ceil(REQUESTS), messages.div_ceil(REQUESTS))
}

#[test]
fn allocations_and_messages_per_request_are_unchanged() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let first = scene.first_layout();
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    let mut costs = Vec::new();
    for (name, command) in
        [("put", put("k", "v")), ("get", get("k")), ("strong put", put("s/k", "v")), ("strong get", get("s/k"))]
    {
        costs.push((name, measure(&mut scene, |scene| scene.command(a, command.clone()))));
    }
    let then = ["s/k", "s/l"]
        .map(|key| (get(key).key, KeyOperation::Put(NewContent { value: "v".into(), ..NewContent::default() })));
    let transaction = StrongOperation::Execute(Transaction { then: then.into(), ..Transaction::default() });
    costs.push(("transaction", measure(&mut scene, |scene| scene.strong_command(a, transaction.clone()))));
    assert_eq!(
        costs,
        [("put", (8, 6)), ("get", (1, 2)), ("strong put", (46, 8)), ("strong get", (18, 4)), ("transaction", (83, 12))]
    );
}
