//! Short runs of the parts of `chaos crash` and `chaos flips` that cover the state files.

use crate::sweep;
use dunlin_sim::crash::Coverage;
use dunlin_sim::state_files::{damage, interrupt};

#[test]
#[ignore = "slow tier"]
fn interrupted_write_leaves_the_old_or_the_new_value() {
    assert!(interrupt(1, sweep::size(11, 1)).unwrap() > 100);
}

#[test]
#[ignore = "slow tier"]
fn damage_is_reported_and_never_read_as_a_value() {
    assert!(damage(1, Coverage { every: sweep::size(199, 9), all_bits_every: 16 }).unwrap() > 100);
}
