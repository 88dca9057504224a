//! Links and processes broken at the same time, under wrong clocks, while the layout changes.

use super::links::{BAD, LOSSY, SLOW};
use crate::live::faults::{admin, network, process};
use crate::live::harness::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long a node is away in each round: shorter and longer than it takes to give it up.
const AWAY_MS: (u64, u64) = (200, 6_000);

/// In every round the last node leaves the layout or comes back, if the others can do without it. Amid that one thing happens to
/// links and another to a node; between rounds the cluster is whole.
pub(super) async fn everything(harness: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    let spare = (all.len() > harness.cluster.replicas).then(|| harness.names(&[all.len() - 1]).join(""));
    harness.run_baseline().await;
    let (begun, mut mended_ms, mut is_gone) = (Instant::now(), 0, false);
    while begun.elapsed() < harness.fault_duration() || is_gone {
        let Some(name) = &spare else {
            mended_ms = inject_and_heal(harness, &all).await?;
            continue;
        };
        let version = admin::apply(harness, 0, &[if is_gone { "join" } else { "leave" }, name]).await?;
        mended_ms = inject_and_heal(harness, &all).await?;
        admin::wait_for_layout(harness, version).await?;
        is_gone = !is_gone;
    }
    harness.finish_and_verify(mended_ms).await
}

/// Returns once all are ready again, with the time when all was mended.
async fn inject_and_heal(harness: &mut Harness, all: &[usize]) -> Result<u64, String> {
    let (side, victim) = (harness.minority(), harness.any_node());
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
    let mended_ms = network::heal(harness)?;
    harness.wait_until_ready().await?;
    Ok(mended_ms)
}
