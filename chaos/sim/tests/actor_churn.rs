//! Checks that actor GC shrinks clocks and tokens to their original size after many disk and node replacements.

use crate::sweep;
use dunlin_core::control::ActorGcMode;
use dunlin_sim::{ChurnReport, actor_churn};

#[test]
#[ignore = "slow tier"]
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

/// The start of a round takes too many losses for the sample. `memory::clocks_stay_small_over_many_restarts` covers it.
#[test]
#[ignore = "slow tier"]
fn automatic_actor_gc_waits_until_clocks_have_many_dead_actors() {
    assert_eq!(automatic_rounds(4), 0);
    if sweep::is_exhaustive() {
        assert!(automatic_rounds(60) > 0);
    }
}

fn automatic_rounds(losses: usize) -> u64 {
    let report = actor_churn(2, losses, ActorGcMode::Automatic);
    println!("{report:?}");
    assert_eq!(report.violations, []);
    assert_original_size(&report);
    report.automatic_rounds
}

/// Allows two extra entries of 14 token characters each: one for the watermark, and one for a node that had not written
/// at first.
fn assert_original_size(report: &ChurnReport) {
    assert!(report.after_gc.entries <= report.initial.entries + 2, "{report:?}");
    assert!(report.after_gc.token_bytes <= report.initial.token_bytes + 2 * 14, "{report:?}");
}
