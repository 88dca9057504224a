//! Checks that actor GC shrinks clocks and tokens to their original size after many disk and node replacements.

use crate::sweep;
use dunlin_core::control::ActorGcMode;
use dunlin_sim::{ChurnReport, actor_churn};

#[test]
fn actor_gc_restores_clock_and_token_size_after_many_losses() {
    let losses = sweep::size(6, 50);
    let report = actor_churn(1, losses, ActorGcMode::OnRequest);
    println!("{report:?}");
    assert_eq!(report.violations, []);
    assert!(
        report.automatic_rounds == 0 && report.after_churn.entries > sweep::size(report.initial.entries + 2, 25),
        "clocks must grow without actor GC: {report:?}"
    );
    assert_original_size(&report);
}

#[test]
fn automatic_actor_gc_starts_when_clocks_have_many_dead_actors() {
    let report = actor_churn(2, sweep::size(4, 60), ActorGcMode::Automatic);
    println!("{report:?}");
    assert_eq!(report.violations, []);
    // The sample has too few losses to start a round.
    assert_eq!(report.automatic_rounds > 0, sweep::is_exhaustive(), "{report:?}");
    assert_original_size(&report);
}

/// Allows two extra entries of 14 token characters each: one for the watermark, and one for a node that had not written
/// at first.
fn assert_original_size(report: &ChurnReport) {
    assert!(report.after_gc.entries <= report.initial.entries + 2, "{report:?}");
    assert!(report.after_gc.token_bytes <= report.initial.token_bytes + 2 * 14, "{report:?}");
}
