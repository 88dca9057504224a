//! Dead actors leave the clocks: after a hundred lost disks and replacements clocks and tokens are as small as before.

use dunlin_core::node::Sealing;
use dunlin_sim::{Wear, wear};

#[test]
fn after_a_hundred_losses_clocks_and_tokens_are_as_small_as_before() {
    let wear = wear(1, 100, Sealing::OnRequest);
    println!("{wear:?}");
    assert_eq!(wear.broken, []);
    assert!(wear.seals == 0 && wear.worn.entries > 50, "the losses leave their mark: {wear:?}");
    is_as_good_as_new(&wear);
}

#[test]
fn nodes_seal_of_themselves_when_clocks_are_full_of_the_dead() {
    let wear = wear(2, 60, Sealing::Automatic);
    println!("{wear:?}");
    assert_eq!(wear.broken, []);
    assert!(wear.seals > 0, "{wear:?}");
    is_as_good_as_new(&wear);
}

/// One entry stands for all the dead: ten bytes, fourteen characters. Another node may have written.
fn is_as_good_as_new(wear: &Wear) {
    assert!(wear.sealed.entries <= wear.new.entries + 2, "{wear:?}");
    assert!(wear.sealed.token_bytes <= wear.new.token_bytes + 2 * 14, "{wear:?}");
}
