//! Watches and conditional writes during rolling restarts.

use dunlin_sim::{racing_restarts, watched_restarts};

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
