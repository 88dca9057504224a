//! Requests do not wait for a peer that has failed but is still considered up.

use crate::large::Entry;
use crate::node::tests::scene::{CommandExt, Scene, get, put, written};
use crate::replication::{Command, ListCommand, Options, Outcome, Quorum};
use dunlin_model::base::NodeId;
use dunlin_model::causal::{DotSet, UploadId};
use dunlin_store::KeyQuery;

/// Returns the outcome after less than a tenth of the timeout.
fn early_outcome(scene: &mut Scene, request: u64, cut_off: &[NodeId]) -> Option<Outcome> {
    for _ in 0..30 {
        scene.wait(5);
        scene.settle_without(cut_off);
    }
    scene.outcome(request)
}

/// Checks that a request succeeds early without the first peer that it uses, but waits if that peer responds to probes.
fn assert_only_failed_peer_is_replaced(start: impl Fn(&mut Scene) -> (NodeId, u64)) {
    for has_failed in [true, false] {
        let mut scene = Scene::of(5);
        let (node, request) = start(&mut scene);
        let peer = scene.recipients(node)[0];
        scene.lose(node, peer);
        let cut_off = if has_failed { vec![peer] } else { Vec::new() };
        let outcome = early_outcome(&mut scene, request, &cut_off);
        assert!(outcome.is_some() == has_failed && !matches!(outcome, Some(Outcome::Failed(_))), "{outcome:?}");
    }
}

#[test]
fn listing_replaces_only_a_failed_peer() {
    assert_only_failed_peer_is_replaced(|scene| {
        let [node, ..] = scene.primaries();
        (node, scene.list_command(node, ListCommand { query: KeyQuery::default(), options: Options::default() }))
    });
}

#[test]
fn chunk_read_replaces_only_a_failed_peer() {
    assert_only_failed_peer_is_replaced(|scene| {
        let [node, _] = scene.fallbacks();
        let read = Command { key: Entry::Chunk { part: 1, index: 0 }.key(UploadId(1)), ..get("k") };
        (node, scene.command(node, read.with(|options| options.r = Quorum::Count(1))))
    });
}

#[test]
fn write_that_needs_all_replicas_replaces_only_a_failed_peer() {
    let all_copies = put("k", "1").sloppy().with_context(&DotSet::EMPTY).with(|options| options.w = Quorum::Count(3));
    let all_contexts = put("k", "1").with(|options| options.r = Quorum::All);
    for write in [all_copies, all_contexts] {
        assert_only_failed_peer_is_replaced(|scene| {
            let [node, ..] = scene.primaries();
            (node, scene.command(node, write.clone()))
        });
    }
}

#[test]
fn first_request_to_a_peer_is_hedged_after_the_peer_timeout() {
    let mut scene = Scene::of(3);
    let [node, ..] = scene.primaries();
    let request = scene.command(node, put("k", "1"));
    let queried = scene.recipients(node);
    written(early_outcome(&mut scene, request, &queried).unwrap());
}
