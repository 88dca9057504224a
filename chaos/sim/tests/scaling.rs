//! Checks the limits of `chaos scaling` on small clusters.

use dunlin_sim::{ScalingOptions, scaling};

/// A cost that is proportional to the nodes doubles between these sizes.
#[test]
#[ignore = "slow tier"]
fn costs_stay_within_their_limits_in_a_larger_cluster() {
    let report = scaling(&[12, 24], ScalingOptions { seed: 1, partitions: 32, requests: 40 }).unwrap();
    assert_eq!(report.exceeded_limits(), [""; 0], "\n{report}");
}
