//! The count and the pause of commits (commit-count rule).

use super::forced_recovery::propose;
use super::scene::{Scene, put, written};
use super::transactions::{on_four_keys, run, run_for, strong_scene_with_shards};
use crate::replication::{CommitPause, KeyOperation, Outcome, RecordStep, Step, StrongOperation, StrongOutcome};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::register::{Attempt, KeyChange};

fn increments() -> StrongOperation {
    on_four_keys(&KeyOperation::Increment { by: 1, ttl_ms: None })
}

fn count(scene: &mut Scene, at: NodeId, cut_off: &[NodeId]) -> Option<u64> {
    let request = scene.strong_command(at, StrongOperation::CountCommits);
    scene.settle_without(cut_off);
    run_for(scene, 200, cut_off);
    match scene.outcome(request) {
        Some(Outcome::Strong(StrongOutcome::Commits(count))) => count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_commits_of_several_keys_count() {
    // Within one partition, a transaction is one step. Otherwise it has a decision.
    for partitions in [1, 4] {
        let (mut scene, [a, b, c]) = strong_scene_with_shards(partitions, [1, 2, 1]);
        let before = count(&mut scene, a, &[]).unwrap();
        written(scene.run(a, put("s/a", "1")));
        assert!(matches!(run(&mut scene, a, on_four_keys(&KeyOperation::Get)), Outcome::Strong(_)));
        assert_eq!(count(&mut scene, b, &[]), Some(before));
        assert!(matches!(run(&mut scene, a, increments()), Outcome::Strong(_)));
        assert_eq!(count(&mut scene, c, &[]), Some(before.wrapping_add(1)));
    }
}

#[test]
fn count_is_unknown_until_a_commit_is_chosen() {
    let (mut scene, [a, b, c]) = strong_scene_with_shards(1, [1; 3]);
    let before = count(&mut scene, c, &[]).unwrap();
    let attempt = Attempt { started: 1, id: 1 };
    propose(&mut scene, a, Step::Record(attempt, RecordStep::Open));
    scene.settle();

    // Only `c` accepts the decision.
    let decision =
        [("s/a", 1), ("s/b", 2)].map(|(key, revision)| (Key::new(key).unwrap(), Some(KeyChange::new(revision, None))));
    propose(&mut scene, a, Step::Record(attempt, RecordStep::Decide(decision.into())));
    scene.deliver(a, c);
    scene.flush(c);
    scene.fail_appends(a);
    scene.isolate(a);
    scene.down(b, a);
    scene.down(c, a);
    assert_eq!(count(&mut scene, c, &[a]), None);
    assert_eq!(count(&mut scene, c, &[a]), Some(before.wrapping_add(1)));
}

#[test]
fn pause_delays_transactions_but_not_single_writes() {
    for partitions in [1, 4] {
        let (mut scene, [a, b, c]) = strong_scene_with_shards(partitions, [1, 2, 1]);
        run(&mut scene, a, StrongOperation::PauseCommits(CommitPause::Start));
        let request = scene.strong_command(b, increments());
        run_for(&mut scene, 200, &[]);
        written(scene.run(b, put("s/a", "1")));
        assert_eq!(scene.outcome(request), None);
        run(&mut scene, c, StrongOperation::PauseCommits(CommitPause::End));
        run_for(&mut scene, 40, &[]);
        assert!(matches!(scene.outcome(request), Some(Outcome::Strong(_))));
    }
}

#[test]
fn pause_that_is_not_ended_fails_no_transaction() {
    let (mut scene, nodes) = strong_scene_with_shards(4, [1; 3]);
    run(&mut scene, nodes[0], StrongOperation::PauseCommits(CommitPause::Start));
    let requests = nodes.map(|node| scene.strong_command(node, increments()));
    run_for(&mut scene, 2_000, &[]);
    for request in requests {
        let outcome = scene.outcome(request);
        assert!(matches!(outcome, Some(Outcome::Strong(_))), "{outcome:?}");
    }
}
