//! The voters of a register while a layout change waits for a node that is down.

use super::Move;
use crate::node::NodeEvent;

impl Move {
    /// Gives all nodes a second version that is never settled.
    fn blocked() -> Move {
        let mut change = Move::new();
        for node in change.nodes() {
            change.scene.set_layouts(node, change.both(change.before.version));
        }
        change
    }

    fn run_for_ten_seconds(&mut self) {
        for _ in 0..100 {
            self.scene.wait(100);
            self.scene.settle();
        }
    }
}

#[test]
fn blocked_change_runs_no_rounds() {
    let mut change = Move::blocked();
    change.run_for_ten_seconds();
    assert_eq!(change.nodes().map(|node| change.scene.event_count(node, NodeEvent::StrongRoundChosen)), [0; 4]);
}

#[test]
fn leaving_owner_regains_its_vote_during_a_blocked_change() {
    let mut change = Move::blocked();
    change.scene.wipe(change.from);
    assert_eq!(change.scene.status(change.from).missing_votes, 1);
    change.run_for_ten_seconds();
    assert_eq!(change.scene.status(change.from).missing_votes, 0);
}
