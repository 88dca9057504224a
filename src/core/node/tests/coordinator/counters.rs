//! Convergent counters count each increment once, and deletes remove only what they have seen.

use crate::control::{ClusterTime, LiveLayouts, View};
use crate::node::Input;
use crate::node::tests::scene::{CommandExt, Scene, failure, get, increment, put, written};
use crate::replication::{
    Command, Condition, CounterOperation, Failure, HintCheckMessage, KeyView, Message, Operation, Outcome, Quorum,
    TransactionError,
};
use dunlin_model::base::{KeyPrefix, NodeId, Time, WallTime};
use dunlin_model::causal::{Counter, DotSet, Filled, searchable_values};
use dunlin_model::policy::Namespace;
use dunlin_model::ring::KeySchema;
use dunlin_store::DiskSpace;
use std::sync::Arc;

fn command(operation: CounterOperation) -> Command {
    Command { operation: Operation::Counter(operation), ..get("k") }
}

fn delete(seen: Option<DotSet>) -> Command {
    command(CounterOperation::Delete { seen, condition: Condition::Always })
}

fn sum(outcome: Outcome) -> i128 {
    match outcome {
        Outcome::Incremented { value, .. } => *value,
        other => panic!("expected an increment: {other:?}"),
    }
}

/// Runs a write on a node that reaches no peer.
fn run_alone(scene: &mut Scene, at: NodeId, command: Command) -> Outcome {
    let request = scene.command(at, command.with(|options| options.w = Quorum::Count(1)));
    scene.flush(at);
    scene.settle_without(&[at]);
    scene.outcome(request).expect("the write needs no peer")
}

fn state(scene: &mut Scene) -> Filled {
    let outcome = scene.run(scene.primaries()[0], get("k").with(|options| options.r = Quorum::All));
    let Outcome::Read(read) = outcome else { panic!("expected a successful read: {outcome:?}") };
    read.state
}

/// Returns the values that a client sees, including expired increments that are still stored.
fn visible(scene: &mut Scene) -> Vec<bytes::Bytes> {
    let view = KeyView::new(state(scene), WallTime(0), &Namespace::default());
    view.values.iter().map(|sibling| sibling.content.value.clone()).collect()
}

fn pass_seconds(scene: &mut Scene, seconds: u64, cut_off: &[NodeId]) {
    for _ in 0..seconds * 2 {
        scene.wait(500);
        scene.settle_without(cut_off);
    }
}

fn keys(scene: &mut Scene) -> [usize; 3] {
    scene.primaries().map(|node| scene.report(node).keys)
}

#[test]
fn delete_with_quorums_of_one_removes_an_increment_that_is_on_one_replica() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let weak = |command: Command| command.with(|options| (options.r, options.w) = (Quorum::Count(1), Quorum::Count(1)));
    sum(run_alone(&mut scene, a, increment("k", 5)));
    written(scene.run(b, weak(delete(None))));
    sum(scene.run(c, weak(increment("k", 1))));
    assert_eq!(visible(&mut scene), ["1"]);
}

#[test]
fn sequential_increments_count_up_even_on_a_stale_coordinator() {
    let mut scene = Scene::of(4);
    let [a, _, c] = scene.primaries();
    let [forwarder] = scene.fallbacks();
    assert_eq!(sum(scene.run(forwarder, increment("k", 1))), 1);
    scene.down(a, c);
    scene.down(forwarder, c);
    assert_eq!(sum(scene.run(a, increment("k", 1))), 2);
    assert_eq!(sum(scene.run(c, increment("k", 1))), 3);
}

#[test]
fn concurrent_increments_are_one_value_with_one_subtotal_per_coordinator() {
    let mut scene = Scene::of(3);
    for node in scene.primaries().repeat(30) {
        scene.command(node, increment("k", 1).with(|options| options.w = Quorum::Count(1)));
    }
    scene.settle();
    assert_eq!(visible(&mut scene), ["90"]);
    let versions = state(&mut scene).versions;
    assert_eq!(Counter::of(&versions).unwrap().subtotals(), 3);
    assert_eq!(Vec::from_iter(searchable_values(&versions)), [b"90".as_slice()]);
}

#[test]
fn increment_on_a_replica_that_missed_the_delete_is_all_that_remains() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    scene.run(c, increment("k", 10));
    scene.down(a, c);
    written(scene.run(a, delete(None)));
    pass_seconds(&mut scene, 30, &[c]);
    assert_eq!(sum(run_alone(&mut scene, c, increment("k", 1))), 11);
    scene.up(a, c);
    assert_eq!(visible(&mut scene), ["1"]);
}

#[test]
fn full_nodes_delete_a_counter_and_purge_its_tombstone() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    scene.run(a, increment("k", 0));
    assert_eq!(visible(&mut scene), ["0"]);
    for node in scene.primaries() {
        scene.feed(node, Input::Space(DiskSpace::ReserveOnly));
    }
    assert_eq!(failure(Some(scene.run(a, increment("k", 1)))), Failure::DiskFull);
    assert!(!written(scene.run(a, delete(None))).created);
    assert!(visible(&mut scene).is_empty());
    assert_eq!(keys(&mut scene), [1; 3]);
    pass_seconds(&mut scene, 15, &[]);
    assert_eq!(keys(&mut scene), [0; 3]);
}

#[test]
fn delete_with_an_outdated_context_is_refused() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, increment("k", 1));
    let outdated = state(&mut scene).context;
    scene.run(a, increment("k", 1));
    assert!(matches!(scene.run(a, delete(Some(outdated))), Outcome::PreconditionFailed { .. }));
    let current = state(&mut scene).context;
    written(scene.run(a, delete(Some(current))));
    assert_eq!(sum(scene.run(a, increment("k", 5))), 5);
}

#[test]
fn increment_whose_local_append_failed_is_not_overwritten_by_the_next() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, increment("k", 1));
    let request = scene.command(a, increment("k", 10).with(|options| options.r = Quorum::Count(1)));
    scene.fail_appends(a);
    scene.settle();
    assert_eq!(sum(scene.outcome(request).unwrap()), 11);
    assert_eq!(sum(run_alone(&mut scene, a, increment("k", 100))), 101);
    assert_eq!(visible(&mut scene), ["111"]);
}

#[test]
fn fallback_adds_one_subtotal_per_outage() {
    let mut scene = Scene::of(4);
    let [fallback] = scene.fallbacks();
    for _ in 0..2 {
        for node in scene.primaries() {
            scene.down(fallback, node);
        }
        for expected in 1..=20 {
            assert_eq!(sum(run_alone(&mut scene, fallback, increment("k", 1).sloppy())), expected);
        }
        for node in scene.primaries() {
            scene.up(fallback, node);
        }
        pass_seconds(&mut scene, 3, &[]);
    }
    assert_eq!(visible(&mut scene), ["40"]);
    let versions = state(&mut scene).versions;
    assert_eq!(versions.len(), 2);
    assert_eq!(Counter::of(&versions).unwrap().subtotals(), 2);
}

#[test]
fn increments_keep_the_expiry_that_they_see() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let expiring = |by, ttl_ms| command(CounterOperation::Increment { by, ttl_ms: Some(ttl_ms) });
    run_alone(&mut scene, c, expiring(100, 8_000));
    run_alone(&mut scene, a, expiring(1, 1_000));
    assert_eq!(visible(&mut scene), ["101"]);
    let both = state(&mut scene);
    let first_expiry = both.versions.iter().filter_map(|version| version.content.expires_at).min().unwrap();
    assert!(KeyView::new(both, first_expiry, &Namespace::default()).hides_expired);
    scene.run(b, expiring(10, 900_000));
    pass_seconds(&mut scene, 4, &[]);
    assert_eq!(visible(&mut scene), ["110"]);
    pass_seconds(&mut scene, 8, &[]);
    assert_eq!(keys(&mut scene), [0; 3]);
}

#[test]
fn overflow_is_refused_unless_it_is_concurrent() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    for node in [a, b] {
        run_alone(&mut scene, node, increment("k", i64::MAX));
    }
    assert_eq!(visible(&mut scene), ["18446744073709551614"]);
    let refused = failure(Some(scene.run(a, increment("k", 1))));
    assert!(matches!(refused, Failure::Transaction(TransactionError::NotIncrementable(_))));
    assert_eq!(sum(scene.run(a, increment("k", -4))), 18_446_744_073_709_551_610);
}

#[test]
fn concurrent_assignments_replace_an_ordinary_value_and_count_once() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "text"));
    assert!(matches!(failure(Some(scene.run(a, increment("k", 1)))), Failure::Transaction(_)));
    for node in scene.primaries() {
        scene.command(node, command(CounterOperation::Set { value: 7, ttl_ms: None }));
    }
    scene.settle();
    assert_eq!(visible(&mut scene), ["7"]);
}

#[test]
fn stale_primary_passes_on_a_delete_whose_client_has_seen_more() {
    let mut scene = Scene::of(3);
    let [a, b, _] = scene.primaries();
    let Outcome::Incremented { written: seen, .. } = run_alone(&mut scene, b, increment("k", 10)) else { panic!() };
    written(scene.run(a, delete(Some(seen.context)).with(|options| options.r = Quorum::Count(1))));
    assert!(visible(&mut scene).is_empty());
}

#[test]
fn purge_reads_only_the_owners_and_needs_the_tombstone_and_layout_of_its_check() {
    let mut scene = Scene::of(6);
    let [a, ..] = scene.primaries();
    let layout = scene.first_layout().version;
    let [old, new] = [1, 2].map(|by| {
        scene.run(a, increment("k", by));
        scene.run(a, delete(None));
        state(&mut scene).live_hash()
    });
    for (live_hash, layout, remaining) in [(old, layout, 1), (new, layout + 1, 1), (new, layout, 0)] {
        scene.command(a, command(CounterOperation::Purge { live_hash, layout }));
        assert_eq!(scene.recipients(a).len(), 2);
        scene.settle();
        assert_eq!(keys(&mut scene), [remaining; 3]);
    }
}

#[test]
fn tombstone_stays_while_a_fallback_can_add_to_a_deleted_subtotal() {
    let mut scene = Scene::with_shards(&[2, 3, 4, 5]);
    let [a, b, c] = scene.primaries();
    let [fallback] = scene.fallbacks();
    for node in [a, b, c] {
        scene.down(fallback, node);
    }
    run_alone(&mut scene, fallback, increment("k", 10).sloppy());
    scene.up(fallback, a);
    pass_seconds(&mut scene, 3, &[]);
    written(scene.run(a, delete(None)));
    // All nodes are up, but the fallback cannot load its hint.
    scene.hold_reads(fallback);
    scene.up(fallback, b);
    scene.up(fallback, c);
    pass_seconds(&mut scene, 30, &[]);
    assert_eq!(keys(&mut scene), [1; 3]);
    for _ in 0..90 {
        scene.read(fallback);
        pass_seconds(&mut scene, 1, &[]);
    }
    assert_eq!(keys(&mut scene), [0; 3]);
}

fn request_hint_check(scene: &mut Scene, from: NodeId, to: NodeId) {
    scene.feed(to, Input::Message { from, message: Message::HintCheck(HintCheckMessage::Request { request: 1 }) });
}

#[test]
fn requests_share_a_round_over_a_longer_time_in_a_larger_cluster() {
    let responses = [3, 24].map(|nodes| {
        let mut scene = Scene::of(nodes);
        let [a, b, c] = scene.primaries();
        request_hint_check(&mut scene, b, a);
        pass_seconds(&mut scene, 3, &[]);
        request_hint_check(&mut scene, c, a);
        scene.wait(2_000);
        for node in scene.recipients(a) {
            scene.deliver(a, node);
            scene.deliver(node, a);
        }
        scene.recipients(a).len()
    });
    // In the small cluster, the first round has ended and the second request waits for the next one.
    assert_eq!(responses, [0, 2]);
}

#[test]
fn hint_check_does_not_use_a_round_that_began_before_its_request() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    request_hint_check(&mut scene, b, a);
    scene.wait(2_000);
    request_hint_check(&mut scene, c, a);
    for node in [b, c] {
        scene.deliver(a, node);
    }
    scene.deliver(b, a);
    assert!(scene.recipients(a).is_empty());
    scene.deliver(c, a);
    assert_eq!(scene.recipients(a), [b]);
}

#[test]
fn increment_under_an_unconfirmed_clock_discards_no_subtotal() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, command(CounterOperation::Increment { by: 10, ttl_ms: Some(1_000) }));
    let time = ClusterTime { confirmed_until: Time(0), ..ClusterTime::default() };
    scene.feed(a, Input::View(View { time, ..View::clone(&scene.view(a, &[])) }.into()));
    scene.set_wall_clock(WallTime(1 << 44));
    assert_eq!(sum(scene.run(a, increment("k", 1))), 1);
    assert_eq!(visible(&mut scene), ["11"]);
}

#[test]
fn assignment_needs_a_majority_but_not_all_replicas() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let restore = || command(CounterOperation::Set { value: 10, ttl_ms: None }).with(|options| options.r = Quorum::All);
    run_alone(&mut scene, b, increment("k", 10));
    scene.down(a, b);
    scene.down(a, c);
    assert!(matches!(failure(Some(run_alone(&mut scene, a, restore()))), Failure::TooFewReplicas { .. }));
    scene.up(a, b);
    written(scene.run(a, restore()));
    scene.up(a, c);
    assert_eq!(visible(&mut scene), ["10"]);
}

#[test]
fn delay_of_a_purge_does_not_grow_with_the_length_of_an_outage() {
    let mut scene = Scene::of(4);
    let [a, ..] = scene.primaries();
    let [fallback] = scene.fallbacks();
    scene.run(a, increment("k", 1));
    written(scene.run(a, delete(None)));
    pass_seconds(&mut scene, 300, &[fallback]);
    assert_eq!(keys(&mut scene), [1; 3]);
    pass_seconds(&mut scene, 30, &[]);
    assert_eq!(keys(&mut scene), [0; 3]);
}

#[test]
fn put_from_a_node_with_an_outdated_layout_does_not_replace_a_counter() {
    let mut scene = Scene::of(4);
    let [outdated] = scene.fallbacks();
    let schema = KeySchema { is_counter: true, ..KeySchema::default() };
    let layout = Arc::new(schema.set_in(&scene.first_layout(), &KeyPrefix::new("k")).unwrap());
    for node in scene.primaries() {
        scene.set_layouts(node, LiveLayouts::single(Arc::clone(&layout)));
    }
    assert_eq!(failure(Some(scene.run(outdated, put("k", "text")))), Failure::NotReady);
    assert_eq!(keys(&mut scene), [0, 0, 0]);
}
