//! Requests while the schema of a prefix changes.

use crate::control::{LayoutFreshness, LiveLayouts};
use crate::node::tests::forced_recovery::{finish_generation, start_generation};
use crate::node::tests::scene::{CommandExt, Scene, failure, get, put, values, written};
use crate::replication::{Command, Failure, Outcome, Quorum};
use dunlin_model::base::{KeyPrefix, NodeId};
use dunlin_model::ring::{KeySchema, Layout, SchemaChange};
use std::sync::Arc;

const KEY: &str = "chat/room/1";

fn frozen(layout: &Layout) -> Arc<Layout> {
    let schema = KeySchema { partition_segments: Some(1), ..KeySchema::default() };
    Arc::new(SchemaChange::begin(layout, KeyPrefix::new("chat/"), schema, "{}".into()).unwrap())
}

/// Returns two live versions, of which all nodes have acknowledged the one numbered `settled`.
fn both(before: &Arc<Layout>, after: &Arc<Layout>, settled: u64) -> LiveLayouts {
    let versions = vec![Arc::clone(before), Arc::clone(after)];
    LiveLayouts { versions, settled, ..LiveLayouts::single(Arc::clone(before)) }
}

fn set_all(scene: &mut Scene, layouts: &LiveLayouts) {
    for node in layouts.members() {
        scene.set_layouts(node, layouts.clone());
    }
}

fn make_strong(scene: &mut Scene) -> Arc<Layout> {
    let ([a, ..], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::default()).unwrap());
    start_generation(scene, a, &first, &strong);
    finish_generation(scene, &strong);
    strong
}

fn run_for_three_seconds(scene: &mut Scene, cut_off: &[NodeId]) {
    for _ in 0..30 {
        scene.wait(100);
        scene.settle_without(cut_off);
    }
}

#[test]
fn key_is_writable_only_as_all_nodes_place_it() {
    for is_strong in [false, true] {
        let mut scene = Scene::of(3);
        let [a, ..] = scene.primaries();
        let first = if is_strong { make_strong(&mut scene) } else { scene.first_layout() };
        let frozen = frozen(&first);
        let active = Arc::new(SchemaChange::apply(&frozen, 1 << 50).unwrap());
        let placed = |command: Command| Command { key: active.place(command.key.clone()), ..command };

        set_all(&mut scene, &LiveLayouts::single(Arc::clone(&frozen)));
        assert_eq!(failure(Some(scene.run(a, put(KEY, "frozen")))), Failure::NotReady);
        assert!(values(&scene.run(a, get(KEY))).is_empty());
        written(scene.run(a, put("other/room/1", "1")));

        set_all(&mut scene, &both(&frozen, &active, frozen.version));
        assert_eq!(failure(Some(scene.run(a, placed(put(KEY, "early"))))), Failure::NotReady);

        set_all(&mut scene, &both(&frozen, &active, active.version));
        written(scene.run(a, placed(put(KEY, "placed"))));
        for misplaced in [put(KEY, "misplaced"), get(KEY)] {
            assert_eq!(failure(Some(scene.run(a, misplaced))), Failure::NotReady);
        }
        assert_eq!(values(&scene.run(a, placed(get(KEY)))), ["placed"]);
    }
}

#[test]
fn freeze_waits_for_a_write_that_only_a_hint_has() {
    let mut scene = Scene::of(4);
    let (primaries, [fallback], first) = (scene.primaries(), scene.fallbacks(), scene.first_layout());
    primaries.into_iter().for_each(|node| scene.down(fallback, node));
    written(scene.run(fallback, put(KEY, "1").sloppy().with(|own| own.w = Quorum::Count(1))));
    let frozen = frozen(&first);
    set_all(&mut scene, &both(&first, &frozen, frozen.version));
    run_for_three_seconds(&mut scene, &[fallback]);
    assert!(!scene.bootstrapped(fallback).contains(&frozen.version));
    primaries.into_iter().for_each(|node| scene.up(fallback, node));
    run_for_three_seconds(&mut scene, &[]);
    assert!(scene.bootstrapped(fallback).contains(&frozen.version));
    assert_eq!(values(&scene.run(primaries[0], get(KEY))), ["1"]);
}

#[test]
fn freeze_waits_until_a_strong_write_in_flight_has_left_the_register() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let strong = make_strong(&mut scene);
    let request = scene.command(a, put(KEY, "1"));
    let drained = scene.drained(a);
    let frozen = frozen(&strong);
    set_all(&mut scene, &both(&strong, &frozen, frozen.version));
    scene.wait(50);
    assert_eq!(scene.drained(a), drained);
    scene.settle();
    written(scene.outcome(request).unwrap());
    scene.wait(50);
    assert_ne!(scene.drained(a), drained);
    assert!(!scene.bootstrapped(a).contains(&frozen.version));
    run_for_three_seconds(&mut scene, &[]);
    assert!(scene.bootstrapped(a).contains(&frozen.version));
}

#[test]
fn fallback_coordinates_no_write_that_the_freeze_has_overtaken() {
    let mut scene = Scene::of(4);
    let ([fallback], first) = (scene.fallbacks(), scene.first_layout());
    let request = scene.command(fallback, put(KEY, "1"));
    set_all(&mut scene, &both(&first, &frozen(&first), first.version));
    scene.settle();
    assert_eq!(failure(scene.outcome(request)), Failure::NotReady);
}

#[test]
fn fallback_that_has_lost_its_layouts_coordinates_no_write() {
    let mut scene = Scene::of(4);
    let ([fallback], first) = (scene.fallbacks(), scene.first_layout());
    scene.set_layouts(fallback, LiveLayouts { freshness: LayoutFreshness::Unknown, ..LiveLayouts::single(first) });
    let outcome = scene.run(fallback, put(KEY, "1").sloppy().with(|own| own.w = Quorum::Count(1)));
    assert_eq!(failure(Some(outcome)), Failure::NotReady);
}

#[test]
fn write_through_a_node_that_has_missed_the_change_to_eventual_is_visible_or_refused() {
    for index in 0..4 {
        let mut scene = Scene::of(4);
        let ([a, b, c], [d]) = (scene.primaries(), scene.fallbacks());
        let mut nodes = vec![a, b, c, d];
        let stale = nodes.remove(index);
        let strong = make_strong(&mut scene);
        let frozen = SchemaChange::begin(&strong, KeyPrefix::default(), KeySchema::default(), "{}".into()).unwrap();
        let eventual = LiveLayouts::single(Arc::new(SchemaChange::apply(&frozen, 1 << 50).unwrap()));
        for node in &nodes {
            scene.set_layouts(*node, eventual.clone());
        }
        let request = scene.command(stale, put(KEY, "value"));
        run_for_three_seconds(&mut scene, &[]);
        let is_refused = matches!(scene.outcome(request), Some(Outcome::Failed(_)));
        let expected: &[&str] = if is_refused { &[] } else { &["value"] };
        scene.set_layouts(stale, eventual);
        assert_eq!(values(&scene.run(nodes[0], get(KEY))), expected, "node {index}");
    }
}
