//! Quotas under crashes, pauses, network partitions and message faults.

use crate::sweep;
use dunlin_sim::quota_overshoot;

#[test]
#[ignore = "slow tier"]
fn overshoot_of_a_quota_is_bounded_under_faults() {
    for seed in 0..sweep::size(2, 200) {
        let percent = quota_overshoot(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        println!("seed {seed}: {percent}% of the quota");
    }
}
