//! Links and processes broken at the same time, under wrong clocks, while the layout changes.

use super::links::{BAD, LOSSY, SLOW};
use crate::live::stage::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long a node is away in each round: shorter and longer than it takes to give it up.
const AWAY_MS: (u64, u64) = (200, 6_000);

/// In every round the last node leaves the layout or comes back, if the others can do without it. Amid that one thing happens to
/// links and another to a node; between rounds the cluster is whole.
pub(super) async fn everything(stage: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..stage.cluster.nodes.len()).collect();
    let spare = (all.len() > stage.cluster.replicas).then(|| stage.names(&[all.len() - 1]).join(""));
    stage.run_baseline().await;
    let (begun, mut mended_ms, mut is_gone) = (Instant::now(), 0, false);
    while begun.elapsed() < stage.fault_duration() || is_gone {
        let Some(name) = &spare else {
            mended_ms = inject_and_heal(stage, &all).await?;
            continue;
        };
        let version = stage.apply(0, &[if is_gone { "join" } else { "leave" }, name]).await?;
        mended_ms = inject_and_heal(stage, &all).await?;
        stage.until_alone(version).await?;
        is_gone = !is_gone;
    }
    stage.finish_and_verify(mended_ms).await
}

/// Returns once all are ready again, with the time when all was mended.
async fn inject_and_heal(stage: &mut Harness, all: &[usize]) -> Result<u64, String> {
    let (side, victim) = (stage.minority(), stage.any_node());
    match stage.random.below(5) {
        0 => stage.cut_off(&side)?,
        1 => stage.cut_one_way(victim, (victim + 1) % all.len())?,
        2 => stage.disturb(&side, SLOW)?,
        3 => stage.disturb(all, LOSSY)?,
        _ => stage.disturb(all, BAD)?,
    }
    let away = Duration::from_millis(stage.random.between(AWAY_MS.0, AWAY_MS.1));
    match stage.random.below(3) {
        0 => stage.kill(&[victim])?,
        1 => stage.pause(victim)?,
        _ => stage.stop(victim).await?,
    }
    sleep(away).await;
    stage.bring_back(victim)?;
    let mended_ms = stage.heal()?;
    stage.wait_until_ready().await?;
    Ok(mended_ms)
}
