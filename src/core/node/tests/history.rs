//! The order and the positions of the changes in a history.

use super::forced_recovery::{finish_generation, propose, start_generation};
use super::scene::{Scene, put};
use super::transactions::run_for;
use crate::control::{LiveLayouts, View};
use crate::node::Input;
use crate::replication::{
    Command, Comparison, Failure, HistoryKeys, HistoryPage, HistoryQuery, HistoryStart, KeyOperation, NewContent,
    Operation, Outcome, RecordStep, Step, StrongOperation, StrongOutcome, Transaction, TransactionError,
};
use dunlin_model::base::{KeyPrefix, NodeId, WallTime};
use dunlin_model::policy::{Policies, PolicyEdit};
use dunlin_model::register::{Attempt, KeyChange, revision_at};
use dunlin_model::ring::HistoryShard;
use dunlin_model::ring::{Layout, PartitionKeys, PartitionRule};
use std::sync::Arc;

fn layout(scene: &Scene) -> Arc<Layout> {
    let partition_keys = PartitionKeys::new(vec![PartitionRule { prefix: KeyPrefix::new("s/"), segments: 1 }]);
    Arc::new(Layout { partition_keys, ..Layout::clone(&scene.first_layout()) })
}

fn history_scene() -> (Scene, [NodeId; 3]) {
    let mut scene = Scene::of(3);
    let (nodes, first) = (scene.primaries(), layout(&scene));
    nodes.into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&first))));
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new("s/")).unwrap());
    start_generation(&mut scene, nodes[0], &first, &strong);
    finish_generation(&mut scene, &strong);
    nodes.into_iter().for_each(|node| set_view(&mut scene, node, &[]));
    (scene, nodes)
}

/// Gives `node` a view that has the history.
fn set_view(scene: &mut Scene, node: NodeId, down: &[NodeId]) {
    let view = view(scene, node, down);
    scene.feed(node, Input::View(Arc::new(view)));
}

fn view(scene: &mut Scene, node: NodeId, down: &[NodeId]) -> View {
    let edits = [("namespace/s/".to_owned(), PolicyEdit::Set(r#"{"history_ms": 3600000}"#.into()))];
    let policies = Policies::default().edited(WallTime(1), node, &edits).unwrap();
    View::clone(&scene.view(node, down)).with_namespaces(&policies)
}

fn placed(scene: &Scene, key: &'static str) -> Command {
    let command = put(key, "v");
    Command { key: layout(scene).place(command.key.clone()), ..command }
}

fn write(scene: &mut Scene, at: NodeId, key: &'static str, cut_off: &[NodeId]) {
    let request = scene.command(at, placed(scene, key));
    run_for(scene, 600, cut_off);
    assert!(matches!(scene.outcome(request), Some(Outcome::Written(_))), "{:?}", scene.outcome(request));
}

fn read(scene: &mut Scene, at: NodeId, start: HistoryStart, cut_off: &[NodeId]) -> HistoryPage {
    try_read(scene, at, start, cut_off).unwrap()
}

fn try_read(scene: &mut Scene, at: NodeId, start: HistoryStart, cut_off: &[NodeId]) -> Result<HistoryPage, Failure> {
    let query =
        HistoryQuery { keys: HistoryKeys::Prefix("s/".into()), start, limit: 10, shard: HistoryShard::ALL, only: None };
    let request = scene.strong_command(at, StrongOperation::ReadHistory(query.into()));
    // A round whose messages were lost must time out first.
    run_for(scene, 1_900, cut_off);
    match scene.outcome(request) {
        Some(Outcome::Strong(StrongOutcome::History(page))) => Ok(*page),
        Some(Outcome::Failed(failure)) => Err(failure),
        other => panic!("{other:?}"),
    }
}

fn keys(page: &HistoryPage) -> Vec<String> {
    page.changes.iter().map(|change| change.key.to_string()).collect()
}

/// Wipes all replicas but the first.
fn lose_quorum(scene: &mut Scene, nodes @ [_, b, c]: [NodeId; 3]) {
    [b, c].into_iter().for_each(|node| scene.wipe(node));
    nodes.into_iter().for_each(|node| set_view(scene, node, &[]));
    run_for(scene, 10_000, &[]);
    assert!(scene.is_complete(b) && scene.is_complete(c));
}

fn recover(scene: &mut Scene, nodes @ [a, ..]: [NodeId; 3]) {
    let strong = Arc::clone(scene.view(a, &[]).layouts.newest());
    let recovered = Arc::new(strong.with_forced_recovery(revision_at(scene.wall_clock())).unwrap());
    start_generation(scene, a, &strong, &recovered);
    run_for(scene, 3_000, &[]);
    finish_generation(scene, &recovered);
    nodes.into_iter().for_each(|node| set_view(scene, node, &[]));
}

fn turn_history_off(scene: &mut Scene, node: NodeId, changed_at: WallTime) {
    let edits = [("namespace/s/".to_owned(), PolicyEdit::Set("{}".into()))];
    let policies = Policies::default().edited(changed_at, node, &edits).unwrap();
    let view = View::clone(&scene.view(node, &[])).with_namespaces(&policies);
    scene.feed(node, Input::View(Arc::new(view)));
    run_for(scene, 15_000, &[]);
}

#[test]
fn write_follows_a_commit_in_its_partition_key_that_is_not_released_yet() {
    let (mut scene, [a, ..]) = history_scene();
    let Command { key, operation: Operation::Write { content: Some(content), .. }, .. } = placed(&scene, "s/g/first")
    else {
        unreachable!()
    };
    let attempt = Attempt { started: 1, id: 1 };
    let change = KeyChange::new(1, Some(content.stamp(Default::default(), Default::default(), None).into()));
    // The lock comes last, so that the record keeps the change, as it does for a key in another partition.
    for step in [
        Step::Record(attempt, RecordStep::Open),
        Step::Record(attempt, RecordStep::Decide([(key.clone(), Some(change))].into())),
        Step::Lock { key, attempt, writes: 1, opens_record: None },
    ] {
        propose(&mut scene, a, step);
        scene.settle();
    }
    write(&mut scene, a, "s/g/second", &[]);
    assert_eq!(keys(&read(&mut scene, a, HistoryStart::Oldest, &[])), ["s/g/first", "s/g/second"]);
}

#[test]
fn cursor_does_not_pass_a_position_that_was_not_chosen() {
    let (mut scene, [a, b, c]) = history_scene();
    write(&mut scene, a, "s/g/first", &[]);
    // Only `a` accepts this write.
    scene.command(a, placed(&scene, "s/g/doubtful"));
    scene.flush(a);
    scene.isolate(a);
    set_view(&mut scene, b, &[c]);
    let cursor = read(&mut scene, b, HistoryStart::Now, &[c]).next;
    [b, c].into_iter().for_each(|node| set_view(&mut scene, node, &[a]));
    write(&mut scene, b, "s/g/last", &[a]);
    let found = keys(&read(&mut scene, b, HistoryStart::After(cursor), &[a]));
    assert_eq!(found.last().map(String::as_str), Some("s/g/last"));
}

#[test]
fn node_that_has_lost_its_policies_proposes_no_write() {
    let (mut scene, [a, b, _]) = history_scene();
    let view = View { lacks_policies: true, ..View::clone(&scene.view(a, &[])) };
    scene.feed(a, Input::View(Arc::new(view)));
    write(&mut scene, b, "s/g/key", &[]);
    assert_eq!(keys(&read(&mut scene, b, HistoryStart::Oldest, &[])), ["s/g/key"]);
}

#[test]
fn node_that_has_lost_its_policies_does_not_report_a_cursor_as_expired() {
    let (mut scene, [a, b, _]) = history_scene();
    let start = HistoryStart::After(read(&mut scene, b, HistoryStart::Oldest, &[]).next);
    let view = View { lacks_policies: true, ..View::clone(&scene.view(a, &[])) };
    scene.feed(a, Input::View(Arc::new(view)));
    let query =
        HistoryQuery { keys: HistoryKeys::Prefix("s/".into()), start, limit: 10, shard: HistoryShard::ALL, only: None };
    let request = scene.strong_command(a, StrongOperation::ReadHistory(query.into()));
    run_for(&mut scene, 100, &[]);
    assert_eq!(scene.outcome(request), Some(Outcome::Failed(Failure::NotReady)));
}

#[test]
fn reader_that_starts_before_a_recovery_fails_only_if_changes_were_discarded() {
    for has_lost_quorum in [false, true] {
        let (mut scene, nodes @ [a, ..]) = history_scene();
        let before = HistoryStart::Time(scene.wall_clock());
        write(&mut scene, a, "s/g/old", &[]);
        if has_lost_quorum {
            lose_quorum(&mut scene, nodes);
        }
        let after = HistoryStart::Time(scene.wall_clock());
        recover(&mut scene, nodes);
        write(&mut scene, a, "s/g/new", &[]);
        assert_eq!(keys(&read(&mut scene, a, after, &[])), ["s/g/new"]);
        let expected = if has_lost_quorum { Err(TransactionError::HistoryGone.into()) } else { Ok(2) };
        assert_eq!(try_read(&mut scene, a, before, &[]).map(|page| page.changes.len()), expected);
    }
}

#[test]
fn full_replicas_renew_a_lock_and_keep_no_copy_of_a_deleted_value() {
    let (mut scene, nodes @ [a, ..]) = history_scene();
    let [lock, data] = ["s/p/lock", "s/p/data"].map(|key| placed(&scene, key).key);
    let execute = |scene: &mut Scene, comparisons, operation| {
        let transaction = Transaction { comparisons, then: vec![operation], ..Transaction::default() };
        let request = scene.strong_command(a, StrongOperation::Execute(transaction));
        run_for(scene, 600, &[]);
        match scene.outcome(request).unwrap() {
            Outcome::Strong(StrongOutcome::Executed { succeeded, .. }) => Ok(succeeded),
            other => Err(Box::new(other)),
        }
    };
    let large = bytes::Bytes::from(vec![0; 1_000]);
    for (key, value) in [(&lock, "holder".into()), (&data, large.clone())] {
        let put = KeyOperation::Put(NewContent { value, ..NewContent::default() });
        assert_eq!(execute(&mut scene, Vec::new(), (key.clone(), put)), Ok(true));
    }
    for node in nodes {
        let view = View { full: nodes.into_iter().collect(), ..view(&mut scene, node, &[]) };
        scene.feed(node, Input::View(Arc::new(view)));
    }
    let disk_full = Err(Box::new(Outcome::Failed(Failure::DiskFull)));
    for (key, value, expected) in [(&lock, "holder".into(), Ok(true)), (&data, large, disk_full)] {
        let comparisons = vec![(key.clone(), Comparison::Value(value))];
        assert_eq!(execute(&mut scene, comparisons, (key.clone(), KeyOperation::Touch(Some(60_000)))), expected);
    }
    assert_eq!(execute(&mut scene, Vec::new(), (data, KeyOperation::Delete)), Ok(true));
    let deleted = read(&mut scene, a, HistoryStart::Oldest, &[]).changes.pop().unwrap().previous.unwrap();
    assert_eq!((deleted.omitted_bytes, deleted.content.value.len()), (Some(1_000), 0));
}

#[test]
fn only_settings_that_are_newer_than_a_change_remove_it_early() {
    let (mut scene, nodes @ [a, ..]) = history_scene();
    scene.set_wall_clock(WallTime(scene.wall_clock().0 + 60_000));
    write(&mut scene, a, "s/g/key", &[]);
    let written_at = scene.wall_clock();
    for (changed_at, is_kept) in [(WallTime(written_at.0 - 30_000), true), (written_at, false)] {
        nodes.into_iter().for_each(|node| set_view(&mut scene, node, &[]));
        run_for(&mut scene, 3_000, &[]);
        turn_history_off(&mut scene, a, changed_at);
        assert_eq!(nodes.map(|node| scene.report(node).history_bytes > 0), [is_kept; 3]);
    }
}

#[test]
fn changes_that_a_recovery_discarded_are_freed_when_the_history_is_turned_off() {
    let (mut scene, nodes @ [a, ..]) = history_scene();
    write(&mut scene, a, "s/g/old", &[]);
    lose_quorum(&mut scene, nodes);
    recover(&mut scene, nodes);
    // The replicas notice the history only at their next check.
    run_for(&mut scene, 3_000, &[]);
    assert!(scene.report(a).history_bytes > 0);
    let now = scene.wall_clock();
    turn_history_off(&mut scene, a, now);
    assert_eq!(nodes.map(|node| scene.report(node).history_bytes), [0; 3]);
}
