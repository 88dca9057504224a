//! Listings within one partition key, and the requests of listings to the registers.

use crate::control::LiveLayouts;
use crate::node::tests::forced_recovery::{finish_generation, propose, start_generation};
use crate::node::tests::scene::{Scene, failure, put, values};
use crate::replication::{
    Command, Failure, Hold, ListCommand, ListMessage, Message, NewContent, Operation, Options, Outcome, RecordStep,
    Sloppiness, SnapshotOperation, Step, StrongOperation, StrongOutcome,
};
use dunlin_model::base::{KeyPrefix, NodeId};
use dunlin_model::register::{Attempt, KeyChange, revisions_up_to};
use dunlin_model::ring::{Layout, PartitionKeys, PartitionRule};
use dunlin_store::KeyQuery;
use std::sync::Arc;
use std::time::Duration;

const GROUP: &str = "s/g/";

fn layout(scene: &Scene) -> Arc<Layout> {
    let partition_keys = PartitionKeys::new(vec![PartitionRule { prefix: KeyPrefix::new("s/"), segments: 1 }]);
    Arc::new(Layout { partition_keys, ..Layout::clone(&scene.first_layout()) })
}

fn eventual_scene(nodes: u64) -> (Scene, [NodeId; 3]) {
    let mut scene = Scene::of(nodes);
    let (primaries, layouts) = (scene.primaries(), LiveLayouts::single(layout(&scene)));
    (1..=nodes).for_each(|node| scene.set_layouts(NodeId(node), layouts.clone()));
    (scene, primaries)
}

fn strong_scene() -> (Scene, [NodeId; 3]) {
    let (mut scene, nodes) = eventual_scene(3);
    let first = layout(&scene);
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new("s/")).unwrap());
    start_generation(&mut scene, nodes[0], &first, &strong);
    finish_generation(&mut scene, &strong);
    (scene, nodes)
}

fn placed(scene: &Scene, key: &'static str) -> Command {
    let command = put(key, "v");
    Command { key: layout(scene).place(command.key.clone()), ..command }
}

fn write(scene: &mut Scene, at: NodeId, key: &'static str) -> u64 {
    let request = scene.command(at, placed(scene, key));
    scene.settle();
    request
}

fn is_written(scene: &Scene, request: u64) -> bool {
    matches!(scene.outcome(request), Some(Outcome::Written(_)))
}

/// Lists the group by its bounds.
fn list(scene: &mut Scene, at: NodeId, sloppiness: Sloppiness) -> u64 {
    let query = KeyQuery { from: GROUP.into(), end: "s/g0".into(), limit: 9, ..KeyQuery::default() };
    scene.list_command(at, ListCommand { query, options: Options { sloppiness, ..Options::default() } })
}

fn listed(scene: &Scene, request: u64) -> usize {
    let Some(Outcome::Listed(page)) = scene.outcome(request) else { panic!("{:?}", scene.outcome(request)) };
    page.keys.len()
}

fn run(scene: &mut Scene, at: NodeId, operation: StrongOperation) -> Option<Outcome> {
    let request = scene.strong_command(at, operation);
    scene.settle();
    scene.outcome(request)
}

fn hold_for(ms: u64) -> StrongOperation {
    StrongOperation::Snapshot(GROUP.into(), SnapshotOperation::Hold(Duration::from_millis(ms)))
}

fn held(outcome: Option<Outcome>) -> Hold {
    let Some(Outcome::Strong(StrongOutcome::Held(hold, _))) = outcome else { panic!("{outcome:?}") };
    *hold
}

fn is_snapshot(scene: &mut Scene, at: NodeId, operation: SnapshotOperation) -> bool {
    match run(scene, at, StrongOperation::Snapshot(GROUP.into(), operation)) {
        Some(Outcome::Strong(StrongOutcome::IsSnapshot(is_snapshot))) => is_snapshot,
        other => panic!("{other:?}"),
    }
}

#[test]
fn fallbacks_replace_all_primaries_but_one() {
    let (mut scene, [a, b, c]) = eventual_scene(5);
    let [d, _] = scene.fallbacks();
    write(&mut scene, a, "s/g/1");
    let request = list(&mut scene, d, Sloppiness::Sloppy);
    for _ in 0..3 {
        scene.settle_without(&[b, c]);
        scene.wait(210);
    }
    assert_eq!(listed(&scene, request), 1, "two primaries are silent");
    scene.wipe(a);
    [b, c].into_iter().for_each(|node| scene.down(d, node));
    let request = list(&mut scene, d, Sloppiness::Sloppy);
    scene.settle_without(&[b, c]);
    assert_eq!(failure(scene.outcome(request)), Failure::TooFewReplicas { required: 2, reachable: 0 });
}

#[test]
fn equal_replica_sends_its_page_only_if_the_local_one_fails() {
    let (mut scene, [a, b, c]) = eventual_scene(3);
    write(&mut scene, a, "s/g/1");
    scene.hold_reads(a);
    let request = list(&mut scene, a, Sloppiness::Strict);
    let (peer, other) = if scene.packets(a, b).is_empty() { (c, b) } else { (b, c) };
    scene.deliver(a, peer);
    assert!(matches!(scene.packets(peer, a)[0].message, Message::List(ListMessage::Unchanged { .. })));
    scene.deliver(peer, a);
    scene.fail_lists(a);
    assert_eq!([peer, other].map(|node| scene.packets(a, node).len()), [1, 1]);
    scene.settle();
    assert_eq!(listed(&scene, request), 1);
}

#[test]
fn page_without_a_hold_must_have_the_last_revision() {
    let (mut scene, [a, b, _]) = strong_scene();
    write(&mut scene, a, "s/g/1");
    assert!(is_snapshot(&mut scene, b, SnapshotOperation::Validate(revisions_up_to(1))));
    write(&mut scene, a, "s/g/2");
    assert!(!is_snapshot(&mut scene, b, SnapshotOperation::Validate(revisions_up_to(1))));
}

#[test]
fn holds_and_the_writes_of_their_prefix_take_turns() {
    let (mut scene, [a, b, c]) = strong_scene();
    let first = held(run(&mut scene, b, hold_for(100)));
    let writes = ["s/g/1", "s/other/1"].map(|key| write(&mut scene, a, key));
    assert_eq!(writes.map(|request| is_written(&scene, request)), [false, true]);
    let second = scene.strong_command(c, hold_for(100));
    scene.settle();
    assert_eq!(scene.outcome(second), None);
    let later = write(&mut scene, a, "s/g/2");
    assert!(is_snapshot(&mut scene, b, SnapshotOperation::EndHold(first.id)));
    assert!(is_written(&scene, writes[0]) && is_written(&scene, later));
    assert_eq!(held(scene.outcome(second)).states.len(), 2);
}

#[test]
fn write_cancels_a_hold_after_the_lease_or_a_third_of_its_timeout() {
    for (lease_ms, wait_ms) in [(100, 110), (60_000, 700)] {
        let (mut scene, [a, b, _]) = strong_scene();
        let hold = held(run(&mut scene, b, hold_for(lease_ms)));
        let request = write(&mut scene, a, "s/g/1");
        scene.wait(wait_ms);
        scene.settle();
        assert!(is_written(&scene, request));
        assert!(!is_snapshot(&mut scene, b, SnapshotOperation::EndHold(hold.id)));
    }
}

#[test]
fn hold_is_lost_if_another_proposer_writes() {
    let (mut scene, [a, b, _]) = strong_scene();
    let hold = held(run(&mut scene, a, hold_for(1_000)));
    scene.down(b, a);
    let request = write(&mut scene, b, "s/g/1");
    assert!(is_written(&scene, request));
    scene.up(b, a);
    let end = scene.strong_command(a, StrongOperation::Snapshot(GROUP.into(), SnapshotOperation::EndHold(hold.id)));
    for _ in 0..20 {
        scene.settle();
        scene.wait(20);
    }
    assert_eq!(scene.outcome(end), Some(Outcome::Strong(StrongOutcome::IsSnapshot(false))));
}

#[test]
fn hold_stays_lost_after_its_proposer_wins_a_new_ballot() {
    let (mut scene, [a, b, _]) = strong_scene();
    let hold = held(run(&mut scene, a, hold_for(1_000)));
    scene.down(b, a);
    let within = write(&mut scene, b, "s/g/1");
    scene.up(b, a);
    // Another step must meet the rejection, because ending the hold removes it even if that round fails.
    let outside = write(&mut scene, a, "s/other/1");
    for _ in 0..20 {
        scene.wait(20);
        scene.settle();
    }
    assert!(is_written(&scene, within) && is_written(&scene, outside));
    assert!(!is_snapshot(&mut scene, a, SnapshotOperation::EndHold(hold.id)));
}

#[test]
fn hold_shows_the_unreleased_writes_of_a_committed_transaction() {
    let (mut scene, [a, b, _]) = strong_scene();
    let attempt = Attempt { started: 1, id: 1 };
    let keys = ["s/g/1", "s/g/2"].map(|key| placed(&scene, key).key);
    let content = NewContent { value: "new".into(), ..NewContent::default() };
    let content = Some(Arc::new(content.stamp(Default::default(), Default::default(), None)));
    let changes = [1, 2].map(|revision| Some(KeyChange::new(revision, content.clone())));
    propose(&mut scene, a, Step::Record(attempt, RecordStep::Open));
    propose(&mut scene, a, Step::Record(attempt, RecordStep::Decide(keys.clone().into_iter().zip(changes).collect())));
    // The locks come last, so that the record keeps the changes, as it does for keys in another partition.
    for key in keys.clone() {
        propose(&mut scene, a, Step::Lock { key, attempt, writes: 1, opens_record: None });
    }
    let Some(Outcome::Strong(StrongOutcome::Held(_, locked))) = run(&mut scene, b, hold_for(100)) else { panic!() };
    assert_eq!(locked, keys);
    for key in locked {
        let read = scene.command(b, Command { key, operation: Operation::Get, options: Options::default() });
        scene.settle();
        assert_eq!(values(&scene.outcome(read).unwrap()), ["new"]);
    }
}

#[test]
fn owners_that_have_lost_their_votes_do_not_count_for_a_listing() {
    let (mut scene, [a, b, c]) = strong_scene();
    write(&mut scene, a, "s/g/1");
    let summarize = StrongOperation::SummarizeUnstored { prefix: "s/".into() };
    let pending = StrongOutcome::Keys(vec![placed(&scene, "s/g/1").key]);
    assert_eq!(run(&mut scene, a, summarize.clone()), Some(Outcome::Strong(pending)));
    [b, c].into_iter().for_each(|node| scene.wipe(node));
    assert_eq!(failure(run(&mut scene, a, summarize)), Failure::NotReady);
    for prefix in ["s/", GROUP] {
        let outcome = run(&mut scene, a, StrongOperation::ListUnstored { prefix: prefix.into() });
        assert_eq!(failure(outcome), Failure::TooFewReplicas { required: 2, reachable: 1 });
    }
}
