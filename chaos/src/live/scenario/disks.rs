//! Disks that rot, are lost, or are full.

use crate::live::rot::Corruption;
use crate::live::stage::{Fraction, Harness};
use std::collections::BTreeSet;
use tokio::time::sleep;

pub(super) async fn rot(stage: &mut Harness) -> Result<(), String> {
    corrupt(stage, Corruption::BitFlips).await
}

pub(super) async fn truncation(stage: &mut Harness) -> Result<(), String> {
    corrupt(stage, Corruption::Truncation).await
}

async fn corrupt(stage: &mut Harness, decay: Corruption) -> Result<(), String> {
    let victim = stage.any_node();
    stage.start_load(Fraction::WHOLE);
    stage.wait_for_progress(Fraction(1, 2)).await;
    let rotted_ms = stage.rot(victim, decay)?;
    stage.join_clients().await;
    // Each record is asked of each node, which reads its own copy, so all damage that counts is met.
    stage.read_from_majority().await?;
    stage.until_repaired(victim).await?;
    stage.wait_for_handoff(rotted_ms).await;
    stage.wait_for_convergence(rotted_ms).await;
    stage.read_back(&BTreeSet::new()).await
}

pub(super) async fn wipe(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    stage.kill(&[victim])?;
    stage.wait_for_progress(Fraction(2, 3)).await;
    stage.wipe(victim)?;
    let restarted_ms = stage.restart(&[victim])?;
    // Clients come first: beside them a node fills at a pace that no promise is about.
    stage.finish_load().await;
    stage.finish_and_verify(restarted_ms).await
}

pub(super) async fn disk_full(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    stage.fill_disk().await?;
    sleep(stage.fault_duration() / 2).await;
    stage.crowd_out_layouts().await?;
    sleep(stage.fault_duration() / 2).await;
    let freed_ms = stage.free_disk()?;
    stage.finish_and_verify(freed_ms).await
}

pub(super) async fn slow_disk(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    let meddler = stage.slow_disk(victim).await?;
    sleep(stage.fault_duration()).await;
    meddler.detach().await?;
    let ended_ms = stage.end_slowness();
    stage.finish_and_verify(ended_ms).await
}

pub(super) async fn sync_error(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    stage.fail_sync(victim).await?;
    sleep(stage.fault_duration()).await;
    let restarted_ms = stage.restart(&[victim])?;
    // It distrusts its disk and fills anew; clients come first, as after a wipe.
    stage.finish_load().await;
    stage.finish_and_verify(restarted_ms).await
}
