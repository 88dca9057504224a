//! A random network fault together with a random process fault.

use super::network::{self, BAD, LOSSY, SLOW};
use super::process;
use crate::live::harness::Harness;
use std::time::Duration;
use tokio::time::sleep;

/// Range of a node's downtime, which spans the failure detection time.
const AWAY_MS: (u64, u64) = (200, 6_000);

/// Injects and heals a network fault and a process fault of `victim`, and waits until all nodes are ready. Returns the
/// run time at which the faults ended.
pub(crate) async fn inject_and_heal(harness: &mut Harness, victim: usize) -> Result<u64, String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    let side = harness.minority();
    match harness.random.below(5) {
        0 => network::cut_off(harness, &side)?,
        1 => network::cut_one_way(harness, victim, (victim + 1) % all.len())?,
        2 => network::degrade(harness, &side, SLOW)?,
        3 => network::degrade(harness, &all, LOSSY)?,
        _ => network::degrade(harness, &all, BAD)?,
    }
    let away = Duration::from_millis(harness.random.between(AWAY_MS.0, AWAY_MS.1));
    match harness.random.below(3) {
        0 => process::kill(harness, &[victim])?,
        1 => process::pause(harness, victim)?,
        _ => process::stop(harness, victim).await?,
    }
    sleep(away).await;
    process::recover(harness, victim)?;
    let healed_ms = network::heal(harness)?;
    harness.wait_until_ready().await?;
    Ok(healed_ms)
}
