//! Disks that rot, are lost, or are full.

use crate::live::rot::Decay;
use crate::live::stage::{Part, Stage};
use std::collections::BTreeSet;
use tokio::time::sleep;

pub(super) async fn rot(stage: &mut Stage) -> Result<(), String> {
    decay(stage, Decay::Flips).await
}

pub(super) async fn truncation(stage: &mut Stage) -> Result<(), String> {
    decay(stage, Decay::Truncation).await
}

async fn decay(stage: &mut Stage, decay: Decay) -> Result<(), String> {
    let victim = stage.any_node();
    stage.start_load(Part::WHOLE);
    stage.until(Part(1, 2)).await;
    let rotted_ms = stage.rot(victim, decay)?;
    stage.end_load().await;
    // Each record is asked of each node, which reads its own copy, so all damage that counts is met.
    stage.read_from_majority().await?;
    stage.until_repaired(victim).await?;
    stage.until_no_hints(rotted_ms).await;
    stage.until_converged(rotted_ms).await;
    stage.read_back(&BTreeSet::new()).await
}

pub(super) async fn wipe(stage: &mut Stage) -> Result<(), String> {
    let victim = stage.any_node();
    stage.begin().await;
    stage.kill(&[victim])?;
    stage.until(Part(2, 3)).await;
    stage.wipe(victim)?;
    let restarted_ms = stage.restart(&[victim])?;
    // Clients come first: beside them a node fills at a pace that no promise is about.
    stage.finish_load().await;
    stage.settle(restarted_ms).await
}

pub(super) async fn disk_full(stage: &mut Stage) -> Result<(), String> {
    stage.begin().await;
    stage.fill_disk().await?;
    sleep(stage.cut_length() / 2).await;
    stage.crowd_out_layouts().await?;
    sleep(stage.cut_length() / 2).await;
    let freed_ms = stage.free_disk()?;
    stage.settle(freed_ms).await
}

pub(super) async fn slow_disk(stage: &mut Stage) -> Result<(), String> {
    let victim = stage.any_node();
    stage.begin().await;
    let meddler = stage.slow_disk(victim).await?;
    sleep(stage.cut_length()).await;
    meddler.detach().await?;
    let ended_ms = stage.end_slowness();
    stage.settle(ended_ms).await
}

pub(super) async fn sync_error(stage: &mut Stage) -> Result<(), String> {
    let victim = stage.any_node();
    stage.begin().await;
    stage.fail_sync(victim).await?;
    sleep(stage.cut_length()).await;
    let restarted_ms = stage.restart(&[victim])?;
    // It distrusts its disk and fills anew; clients come first, as after a wipe.
    stage.finish_load().await;
    stage.settle(restarted_ms).await
}
