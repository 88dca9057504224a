//! The scenario that combines network faults, process faults, clock faults and layout changes.

use super::links::{BAD, LOSSY, SLOW};
use crate::live::faults::{admin, network, process};
use crate::live::harness::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Range of a node's downtime in each round, which spans the failure detection time.
const AWAY_MS: (u64, u64) = (200, 6_000);

/// Each round injects one network fault and one process fault, and ends with a healthy cluster. If there are more nodes
/// than replicas, the last node also leaves or rejoins the layout in each round.
pub(super) async fn everything(harness: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    let spare = (all.len() > harness.cluster.replicas).then(|| harness.names(&[all.len() - 1]).join(""));
    harness.run_baseline().await;
    let begun = Instant::now();
    let mut healed_ms = 0;
    let mut is_gone = false;
    while begun.elapsed() < harness.fault_duration() || is_gone {
        let Some(name) = &spare else {
            healed_ms = inject_and_heal(harness, &all).await?;
            continue;
        };
        let version = admin::apply(harness, 0, &[if is_gone { "join" } else { "leave" }, name]).await?;
        healed_ms = inject_and_heal(harness, &all).await?;
        admin::wait_for_layout(harness, version).await?;
        is_gone = !is_gone;
    }
    harness.finish_and_verify(healed_ms).await
}

/// Injects and heals both faults and waits until all nodes are ready. Returns the run time at which the faults ended.
async fn inject_and_heal(harness: &mut Harness, all: &[usize]) -> Result<u64, String> {
    let side = harness.minority();
    let victim = harness.any_node();
    match harness.random.below(5) {
        0 => network::cut_off(harness, &side)?,
        1 => network::cut_one_way(harness, victim, (victim + 1) % all.len())?,
        2 => network::degrade(harness, &side, SLOW)?,
        3 => network::degrade(harness, all, LOSSY)?,
        _ => network::degrade(harness, all, BAD)?,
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
