use crate::control::LiveLayouts;
use crate::node::tests::scene::{Scene, delete, put};
use crate::replication::{Failure, ListCommand, Options, Outcome, Quorum};
use dunlin_model::base::NodeId;
use dunlin_store::{KeyQuery, PageEnd};
use std::sync::Arc;

fn list(limit: usize) -> ListCommand {
    let query = KeyQuery { limit, ..KeyQuery::default() };
    ListCommand { query, options: Options::default() }
}

fn listed(outcome: Option<Outcome>) -> (Vec<String>, PageEnd) {
    match outcome {
        Some(Outcome::Listed(page)) => (page.keys.iter().map(ToString::to_string).collect(), page.reach),
        other => panic!("{other:?}"),
    }
}

/// Runs a listing to completion and returns its outcome.
fn run_listing(scene: &mut Scene, at: NodeId, command: ListCommand) -> Option<Outcome> {
    let request = scene.list_command(at, command);
    scene.settle();
    scene.outcome(request)
}

#[test]
fn every_node_lists_all_keys() {
    let mut scene = Scene::new(16, &[1, 2, 3, 1, 2]);
    for number in 0..40 {
        scene.run(NodeId(1 + number % 5), put(Box::leak(format!("{number:02}").into_boxed_str()), "1"));
    }
    scene.run(NodeId(2), delete("17"));
    for node in 1..=5 {
        let (keys, reach) = listed(run_listing(&mut scene, NodeId(node), list(1000)));
        assert_eq!((keys.len(), reach), (39, PageEnd::End));
        assert!(keys.is_sorted() && !keys.contains(&"17".to_owned()));
        let (keys, reach) = listed(run_listing(&mut scene, NodeId(node), list(7)));
        assert_eq!(keys, ["00", "01", "02", "03", "04", "05", "06"]);
        assert!(matches!(reach, PageEnd::Through(key) if key == "06"));
    }
}

#[test]
fn key_is_listed_if_any_replica_in_the_quorum_has_it() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.command(a, put("k", "1"));
    scene.settle_without(&[c]);
    assert!(matches!(scene.outcome(request), Some(Outcome::Written(_))));
    for node in [a, b, c] {
        assert_eq!(listed(run_listing(&mut scene, node, list(9))).0, ["k"]);
    }
}

#[test]
fn bootstrapping_replica_does_not_count_for_a_listing() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.wipe(b);
    for node in [a, b, c] {
        assert_eq!(listed(run_listing(&mut scene, node, list(9))).0, ["k"]);
    }
    scene.wipe(c);
    let failed = run_listing(&mut scene, a, list(9));
    assert_eq!(failed, Some(Outcome::Failed(Failure::TooFewReplicas { required: 2, reachable: 1 })));
}

#[test]
fn listing_skips_down_replicas_and_fails_without_a_quorum() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    scene.down(a, b);
    assert_eq!(listed(run_listing(&mut scene, a, list(9))).0, ["k"]);
    let request = scene.list_command(a, list(9));
    scene.down(a, c);
    let failed = Some(Outcome::Failed(Failure::TooFewReplicas { required: 2, reachable: 1 }));
    assert_eq!(scene.outcome(request), failed, "the queried node went down");
    let mut one = list(9);
    one.options.r = Quorum::Count(1);
    assert_eq!(listed(run_listing(&mut scene, a, one)).0, ["k"]);
}

#[test]
fn late_or_failing_node_is_replaced_by_another() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    let request = scene.list_command(a, list(9));
    let queried = if scene.packets(a, b).is_empty() { c } else { b };
    scene.isolate(queried);
    scene.wait(250);
    scene.settle_without(&[queried]);
    assert_eq!(listed(scene.outcome(request)).0, ["k"]);

    scene.hold_reads(a);
    let request = scene.list_command(a, list(9));
    scene.fail_lists(a);
    scene.settle();
    assert_eq!(listed(scene.outcome(request)).0, ["k"]);
}

#[test]
fn listing_without_responses_times_out() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    let request = scene.list_command(a, list(9));
    scene.isolate(b);
    scene.isolate(c);
    scene.wait(1_900);
    [b, c].iter().for_each(|node| scene.isolate(*node));
    assert_eq!(scene.outcome(request), None);
    scene.wait(200);
    let failed = Failure::ReadTimeout { required: 2, responses: 1 };
    assert_eq!(scene.outcome(request), Some(Outcome::Failed(failed)));
}

/// Its own copy and one member's copy may not intersect the quorum of a later write.
#[test]
fn removed_node_cannot_list() {
    let mut scene = Scene::of(4);
    let ([gone, b, c], [new]) = (scene.primaries(), scene.fallbacks());
    assert!(matches!(run_listing(&mut scene, gone, list(9)), Some(Outcome::Listed(_))));
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[b, c, new]));
    [b, c, new].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&without))));
    assert!(matches!(run_listing(&mut scene, gone, list(9)), Some(Outcome::Failed(Failure::TooFewReplicas { .. }))));
    assert!(matches!(run_listing(&mut scene, b, list(9)), Some(Outcome::Listed(_))));
}
