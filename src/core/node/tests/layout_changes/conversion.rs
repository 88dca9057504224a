//! Eventual keys keep their values when their prefix becomes strong (adoption rule).

use crate::control::LiveLayouts;
use crate::node::tests::scene::{CommandExt, Scene, delete, failure, get, put, values, written};
use crate::replication::{
    Comparison, Condition, Failure, KeyOperation, Outcome, Quorum, StrongOperation, StrongOutcome, Transaction,
    TransactionError,
};
use dunlin_model::base::KeyPrefix;
use dunlin_model::causal::DotSet;
use dunlin_model::register::{ADOPTED_REVISION, highest_revision};
use dunlin_model::ring::{KeySchema, Layout, SchemaChange};
use std::sync::Arc;

fn frozen(scene: &Scene) -> Arc<Layout> {
    let schema = KeySchema { is_strong: true, ..KeySchema::default() };
    Arc::new(SchemaChange::begin(&scene.first_layout(), KeyPrefix::new("k"), schema, "{}".into()).unwrap())
}

/// Skips to the end of a conversion. The replicas must be equal.
fn convert(scene: &mut Scene) {
    let strong = Arc::new(SchemaChange::apply(&frozen(scene), 0).unwrap());
    for node in scene.primaries() {
        scene.set_layouts(node, LiveLayouts::single(Arc::clone(&strong)));
    }
    scene.settle();
}

#[test]
fn conversion_waits_until_all_replicas_have_a_write_that_only_one_had() {
    let mut scene = Scene::of(3).without_hints();
    let nodes @ [a, b, c] = scene.primaries();
    scene.command(a, put("k", "1").with(|options| (options.r, options.w) = (Quorum::Count(1), Quorum::Count(1))));
    scene.settle_without(&[b, c]);
    scene.wait(3_000);
    let versions = vec![scene.first_layout(), frozen(&scene)];
    let layouts = LiveLayouts { versions, settled: 2, ..LiveLayouts::single(scene.first_layout()) };
    nodes.into_iter().for_each(|node| scene.set_layouts(node, layouts.clone()));
    for _ in 0..3 {
        scene.start_round();
        scene.settle_without(&[c]);
    }
    assert_eq!((scene.key_count(b), scene.bootstrapped(a)), (1, vec![1]));
    scene.anti_entropy();
    assert_eq!((scene.key_count(c), scene.bootstrapped(a)), (1, vec![1, 2]));
}

#[test]
fn adopted_value_has_a_revision_below_all_later_ones() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    scene.run(a, put("k", "1"));
    convert(&mut scene);
    let increment = Transaction {
        comparisons: vec![(get("k").key, Comparison::Revision(ADOPTED_REVISION))],
        then: vec![(get("k").key, KeyOperation::Increment { by: 1, ttl_ms: None })],
        ..Transaction::default()
    };
    for expected in [true, false] {
        let request = scene.strong_command(b, StrongOperation::Execute(increment.clone()));
        scene.settle();
        let outcome = scene.outcome(request);
        assert!(
            matches!(outcome, Some(Outcome::Strong(StrongOutcome::Executed { succeeded, .. })) if succeeded == expected)
        );
    }
    assert_eq!(values(&scene.run(b, get("k"))), ["2"]);
}

#[test]
fn adopted_value_does_not_return_on_a_replica_that_missed_its_overwrite() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    scene.run(a, put("k", "eventual"));
    convert(&mut scene);
    let request = scene.command(a, put("k", "strong"));
    scene.settle_without(&[c]);
    assert!(highest_revision(&written(scene.outcome(request).unwrap()).context) > ADOPTED_REVISION);
    written(scene.run(a, delete("k")));
    for node in scene.primaries() {
        assert!(values(&scene.run(node, get("k"))).is_empty());
        assert_eq!(scene.replayed(node).hash, 0);
    }
}

#[test]
fn siblings_stay_until_a_write_resolves_them() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    for value in ["1", "2"] {
        scene.run(a, put("k", value).with_context(&DotSet::EMPTY));
    }
    convert(&mut scene);
    let then = vec![(get("k").key, KeyOperation::Increment { by: 1, ttl_ms: None })];
    let request = scene.strong_command(b, StrongOperation::Execute(Transaction { then, ..Transaction::default() }));
    scene.settle();
    assert!(matches!(failure(scene.outcome(request)), Failure::Transaction(TransactionError::Siblings(_))));
    let outcome = scene.run(b, get("k"));
    assert_eq!(values(&outcome), ["1", "2"]);
    let Outcome::Read(read) = outcome else { unreachable!() };
    let merge = put("k", "3").only_if(Condition::LiveHashIn(vec![read.state.live_hash()]));
    written(scene.run(b, merge.clone()));
    assert!(matches!(scene.run(b, merge), Outcome::PreconditionFailed { .. }));
    assert_eq!(values(&scene.run(a, get("k"))), ["3"]);
}
