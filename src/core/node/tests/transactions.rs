//! The sweep's handling of abandoned transactions.

use super::forced_recovery::{finish_generation, propose, start_generation};
use super::scene::{Scene, get, put, values};
use crate::replication::{Command, Operation, RecordStep, Step};
use dunlin_model::base::KeyPrefix;
use dunlin_model::register::{Attempt, Branch, KeyUpdate};
use std::sync::Arc;

#[test]
fn decision_that_was_not_chosen_does_not_commit() {
    let mut scene = Scene::of(3);
    let ([a, b, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    let Command { key, operation: Operation::Write { content: Some(content), .. }, .. } = put("s/key", "aborted")
    else {
        unreachable!()
    };
    let attempt = Attempt { started: 1, id: 1 };
    let lock = Step::Lock { key: key.clone(), attempt, then: KeyUpdate::Put(content), otherwise: KeyUpdate::Keep };
    for step in [Step::Record(attempt, RecordStep::Open), lock] {
        propose(&mut scene, a, step);
        scene.settle();
    }

    // Only `c` accepts the decision. The other two then choose an abort.
    propose(
        &mut scene,
        a,
        Step::Record(attempt, RecordStep::Decide { branch: Branch::Then, keys: vec![key], written: 1 }),
    );
    scene.deliver(a, c);
    scene.flush(c);
    scene.fail_appends(a);
    scene.isolate(a);
    let before = scene.report(b).register_entries;
    propose(&mut scene, b, Step::Record(attempt, RecordStep::Abort));
    scene.settle_without(&[c]);
    assert_eq!([b, c].map(|node| scene.report(node).register_entries), [before - 1, before]);

    for _ in 0..20 {
        scene.wait(300);
        scene.settle();
    }
    assert_eq!([a, b, c].map(|node| scene.report(node).register_entries), [0; 3]);
    let read = scene.command(b, get("s/key"));
    scene.settle();
    assert_eq!(values(&scene.outcome(read).unwrap()), Vec::<String>::new());
}
