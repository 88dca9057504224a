//! Checks the limits of `chaos scaling` on one small cluster.

use dunlin_sim::{ScalingOptions, scaling};

/// With 12 nodes, a read or write that sends a message to every node already exceeds its limit.
#[test]
#[ignore = "slow tier"]
fn costs_stay_within_their_limits() {
    let report = scaling(&[12], ScalingOptions { seed: 1, partitions: 32, requests: 40 }).unwrap();
    assert_eq!(report.exceeded_limits(), [""; 0], "\n{report}");
}
