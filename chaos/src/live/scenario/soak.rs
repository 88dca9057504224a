//! A long quiet run with a fault now and then.

use crate::live::stage::{Fraction, Harness};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The part of the duration in which new records are written. From then on they are written again and again, so that nothing has a
/// reason to grow.
const NEW_RECORDS: Fraction = Fraction(1, 10);

/// How long a fault lasts: shorter and longer than it takes to give a node up.
const FAULT_MS: (u64, u64) = (200, 6_000);

/// How much longer the cluster is whole after it.
const RECOVERY_FACTOR: u32 = 4;

pub(super) async fn soak(stage: &mut Harness) -> Result<(), String> {
    let begun = Instant::now();
    stage.begin_rounds(NEW_RECORDS).await;
    while begun.elapsed() < stage.duration() {
        let away = Duration::from_millis(stage.random.between(FAULT_MS.0, FAULT_MS.1));
        let victim = stage.any_node();
        match stage.random.below(4) {
            0 => stage.kill(&[victim])?,
            1 => stage.pause(victim)?,
            2 => stage.stop(victim).await?,
            _ => stage.cut_off(&[victim])?,
        }
        sleep(away).await;
        stage.bring_back(victim)?;
        stage.heal()?;
        stage.wait_until_ready().await?;
        sleep(away * RECOVERY_FACTOR).await;
    }
    stage.end_rounds().await
}
