use super::scene::{CommandExt, Scene, get, put, values, written};
use crate::replication::Quorum;

#[test]
fn record_is_read_from_its_location_after_compaction() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.compact(a);
    scene.compact(a);
    assert_eq!(values(&scene.run(a, get("k"))), ["1"]);
}

#[test]
fn read_is_retried_if_its_record_moves() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.hold_reads(a);
    let mut command = get("k");
    command.options.r = Quorum::Count(1);
    let read = scene.command(a, command);
    scene.compact(a);
    scene.read(a);
    assert_eq!(values(&scene.outcome(read).expect("the retry completes the read")), ["1"]);
}

#[test]
fn write_replaces_a_record_that_moves_while_it_is_read() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    // Moving the record invalidates its version cache entry, which forces a disk read.
    scene.compact(a);
    scene.hold_reads(a);
    let second = scene.command(a, CommandExt::with_context(put("k", "2"), &first.context).unread());
    assert_eq!(scene.reads_waiting(a), 1);
    scene.compact(a);
    scene.read(a);
    scene.settle();
    written(scene.outcome(second).unwrap());
    assert_eq!(scene.report(a).keys, 1, "the key has only one index entry");
}

#[test]
fn write_replaces_a_record_that_moves_while_the_append_is_in_flight() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    let first = written(scene.run(a, put("k", "1")));
    scene.command(a, CommandExt::with_context(put("k", "2"), &first.context).unread());
    assert_eq!(scene.appended(a).len(), 1);
    scene.compact(a);
    scene.settle();
    assert_eq!(scene.report(a).keys, 1);
    assert_eq!(values(&scene.run(a, get("k"))), ["2"]);
}

#[test]
fn moved_hint_is_still_delivered() {
    let mut scene = Scene::of(4);
    let [a, b, c] = scene.primaries();
    let [fallback] = scene.fallbacks();
    [a, c, fallback].into_iter().for_each(|by| scene.down(by, b));
    scene.run(a, put("k", "1"));
    assert_eq!(scene.hints(fallback, b), 1);
    scene.compact(fallback);
    scene.up(fallback, b);
    scene.settle();
    assert_eq!((scene.hints(fallback, b), scene.report(b).keys), (0, 1));
}
