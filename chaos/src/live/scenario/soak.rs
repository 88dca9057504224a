//! A long-running scenario with occasional faults.

use crate::live::faults::{network, process};
use crate::live::harness::{Fraction, Harness};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Fraction of the duration in which new records are written. Afterwards they are only rewritten, so memory should not
/// grow.
const NEW_RECORDS: Fraction = Fraction(1, 10);

/// Range of a fault's duration, which spans the failure detection time.
const FAULT_MS: (u64, u64) = (200, 6_000);

/// The healthy period after a fault lasts this many times as long as the fault.
const RECOVERY_FACTOR: u32 = 4;

pub(super) async fn soak(harness: &mut Harness) -> Result<(), String> {
    let begun = Instant::now();
    harness.begin_rounds(NEW_RECORDS).await;
    while begun.elapsed() < harness.duration() {
        let away = Duration::from_millis(harness.random.between(FAULT_MS.0, FAULT_MS.1));
        let victim = harness.any_node();
        match harness.random.below(4) {
            0 => process::kill(harness, &[victim])?,
            1 => process::pause(harness, victim)?,
            2 => process::stop(harness, victim).await?,
            _ => network::cut_off(harness, &[victim])?,
        }
        sleep(away).await;
        process::recover(harness, victim)?;
        network::heal(harness)?;
        harness.wait_until_ready().await?;
        sleep(away * RECOVERY_FACTOR).await;
    }
    harness.end_rounds().await
}
