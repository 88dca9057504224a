//! Dead actors leave the clocks: after a hundred lost disks and replacements clocks and tokens are as small as before.

use dunlin_core::node::ActorGcMode;
use dunlin_sim::{ChurnReport, actor_churn};

#[test]
fn after_a_hundred_losses_clocks_and_tokens_are_as_small_as_before() {
    let wear = actor_churn(1, 100, ActorGcMode::OnRequest);
    println!("{wear:?}");
    assert_eq!(wear.violations, []);
    assert!(wear.automatic_rounds == 0 && wear.after_churn.entries > 50, "the losses leave their mark: {wear:?}");
    is_as_good_as_new(&wear);
}

#[test]
fn nodes_seal_of_themselves_when_clocks_are_full_of_the_dead() {
    let wear = actor_churn(2, 60, ActorGcMode::Automatic);
    println!("{wear:?}");
    assert_eq!(wear.violations, []);
    assert!(wear.automatic_rounds > 0, "{wear:?}");
    is_as_good_as_new(&wear);
}

/// One entry stands for all the dead: ten bytes, fourteen characters. Another node may have written.
fn is_as_good_as_new(wear: &ChurnReport) {
    assert!(wear.after_gc.entries <= wear.initial.entries + 2, "{wear:?}");
    assert!(wear.after_gc.token_bytes <= wear.initial.token_bytes + 2 * 14, "{wear:?}");
}
