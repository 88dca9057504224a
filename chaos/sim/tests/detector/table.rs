//! The standard set of cases for `chaos detector --table`.

use super::case::Case;
use dunlin_core::membership::Lifeguard;
use std::time::Duration;

/// Packet loss in percent, stalling nodes in percent, and the maximum stall in seconds.
const FAULTS: [(u32, u32, u64); 6] = [(0, 0, 5), (5, 0, 5), (20, 0, 5), (5, 1, 5), (5, 1, 10), (5, 10, 10)];

/// Returns `case` with each combination of faults, first without and then with Lifeguard.
pub(super) fn cases(case: &Case) -> impl Iterator<Item = Case> {
    FAULTS.into_iter().flat_map(move |(loss, stalling, longest)| {
        [Lifeguard::Off, Lifeguard::On].map(|lifeguard| Case {
            loss: f64::from(loss) / 100.0,
            stalling: f64::from(stalling) / 100.0,
            longest_stall: Duration::from_secs(longest),
            lifeguard,
            ..case.clone()
        })
    })
}
