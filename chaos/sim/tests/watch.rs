//! Watches and conditional writes during rolling restarts, and with slow nodes.

use dunlin_sim::{racing_restarts, racing_slow_nodes, watched_restarts};

#[test]
#[ignore = "slow tier"]
fn rolling_restarts_reset_no_watch() {
    let counters = watched_restarts(1, 8).unwrap();
    assert_eq!(counters.get("watch: change log saved"), 8);
    assert_eq!(counters.get("watch: reset"), 0);
    assert_ne!(counters.get("watch: events of several prefixes"), 0);
}

#[test]
#[ignore = "slow tier"]
fn rolling_restarts_leave_one_winner() {
    racing_restarts(1, 4).unwrap();
}

#[test]
#[ignore = "slow tier"]
fn slow_nodes_lose_and_regain_their_roles_with_one_winner() {
    racing_slow_nodes(1).unwrap();
}
