//! The voters of a register during layout changes.

use super::Move;
use crate::control::LiveLayouts;
use crate::node::NodeEvent;
use crate::node::tests::scene::Scene;
use std::sync::Arc;

impl Move {
    /// Gives all nodes a second version that is never settled.
    fn blocked() -> Move {
        let mut change = Move::new();
        for node in change.nodes() {
            change.scene.set_layouts(node, change.both(change.before.version));
        }
        change
    }
}

fn run_for_ten_seconds(scene: &mut Scene) {
    for _ in 0..100 {
        scene.wait(100);
        scene.settle();
    }
}

#[test]
fn blocked_change_runs_no_rounds() {
    let mut change = Move::blocked();
    run_for_ten_seconds(&mut change.scene);
    assert_eq!(change.nodes().map(|node| change.scene.event_count(node, NodeEvent::StrongRoundChosen)), [0; 4]);
}

#[test]
fn leaving_owner_regains_its_vote_during_a_blocked_change() {
    let mut change = Move::blocked();
    change.scene.wipe(change.from);
    assert_eq!(change.scene.status(change.from).missing_votes, 1);
    run_for_ten_seconds(&mut change.scene);
    assert_eq!(change.scene.status(change.from).missing_votes, 0);
}

#[test]
fn owner_that_returns_is_not_added_with_its_former_voter_id() {
    let mut scene = Scene::in_zones("aa", 2);
    let mut before = scene.first_layout();
    let nodes = Vec::from_iter(before.nodes.iter().map(|node| node.id));
    for replicas in [1, 2, 1, 2] {
        let after = Arc::new(before.change(before.nodes.clone(), replicas).unwrap());
        let versions = vec![Arc::clone(&before), Arc::clone(&after)];
        let both = LiveLayouts { versions, ..LiveLayouts::single(Arc::clone(&before)) };
        for layouts in
            [both.clone(), LiveLayouts { settled: after.version, ..both }, LiveLayouts::single(after.clone())]
        {
            nodes.iter().for_each(|node| scene.set_layouts(*node, layouts.clone()));
            run_for_ten_seconds(&mut scene);
        }
        for node in &nodes {
            // A register with strong keys could not be rebuilt, and would stay without a quorum.
            assert_eq!(scene.event_count(*node, NodeEvent::RegisterRebuilt), 0, "N = {replicas}");
            assert_eq!(scene.status(*node).missing_votes, 0, "N = {replicas}");
        }
        before = after;
    }
}
