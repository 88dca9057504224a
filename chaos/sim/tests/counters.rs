//! Convergent counters and sets. Use `chaos sim --counters --seeds` to run counters under random faults.

use crate::sweep;
use dunlin_sim::{counter_sizes, partitioned_updates};
use dunlin_store::Durability;

/// The size of the subtotals of two rounds of actor GC, which each collect about 19 actors.
const MAX_BYTES: usize = 800;

#[test]
fn counters_and_sets_merge_the_updates_from_both_sides_of_a_partition() {
    for seed in 0..sweep::size(2, 200) {
        assert_eq!(partitioned_updates(seed), Ok(()), "seed {seed}");
    }
}

#[test]
#[ignore = "slow tier"]
fn counter_size_is_bounded_over_increments_and_restarts() {
    for durability in [Durability::Fsync, Durability::Memory].into_iter().take(sweep::size(1, 2)) {
        let sizes = counter_sizes(durability, sweep::size(55, 1_000)).unwrap();
        println!("{durability:?}: {sizes:?}");
        // Each of the three subtotals has two integers that gain a byte.
        assert!(sizes.without_restarts.iter().all(|bytes| *bytes <= sizes.without_restarts[0] + 6));
        assert!(sizes.with_restarts.iter().all(|bytes| *bytes <= MAX_BYTES), "the counter keeps growing");
    }
}
