//! Disks that rot, are lost, or are full.

use crate::live::faults::corruption::Corruption;
use crate::live::faults::{disk, process, slowness};
use crate::live::harness::{Fraction, Harness};
use std::collections::BTreeSet;
use tokio::time::sleep;

pub(super) async fn rot(harness: &mut Harness) -> Result<(), String> {
    corrupt(harness, Corruption::BitFlips).await
}

pub(super) async fn truncation(harness: &mut Harness) -> Result<(), String> {
    corrupt(harness, Corruption::Truncation).await
}

async fn corrupt(harness: &mut Harness, decay: Corruption) -> Result<(), String> {
    let victim = harness.any_node();
    harness.start_load(Fraction::WHOLE);
    harness.wait_for_progress(Fraction(1, 2)).await;
    let rotted_ms = disk::corrupt(harness, victim, decay)?;
    harness.join_clients().await;
    // Each record is asked of each node, which reads its own copy, so all damage that counts is met.
    harness.read_from_majority().await?;
    disk::wait_for_repair(harness, victim).await?;
    harness.wait_for_handoff(rotted_ms).await;
    harness.wait_for_convergence(rotted_ms).await;
    harness.read_back(&BTreeSet::new()).await
}

pub(super) async fn wipe(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    process::kill(harness, &[victim])?;
    harness.wait_for_progress(Fraction(2, 3)).await;
    disk::wipe(harness, victim)?;
    let restarted_ms = process::restart(harness, &[victim])?;
    // Clients come first: beside them a node fills at a pace that no promise is about.
    harness.finish_load().await;
    harness.finish_and_verify(restarted_ms).await
}

pub(super) async fn disk_full(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    disk::fill(harness).await?;
    sleep(harness.fault_duration() / 2).await;
    disk::fail_layout_persist(harness).await?;
    sleep(harness.fault_duration() / 2).await;
    let freed_ms = disk::free(harness)?;
    harness.finish_and_verify(freed_ms).await
}

pub(super) async fn slow_disk(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    let meddler = slowness::slow_disk(harness, victim).await?;
    sleep(harness.fault_duration()).await;
    meddler.detach().await?;
    let ended_ms = slowness::end(harness);
    harness.finish_and_verify(ended_ms).await
}

pub(super) async fn sync_error(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    slowness::fail_sync(harness, victim).await?;
    sleep(harness.fault_duration()).await;
    let restarted_ms = process::restart(harness, &[victim])?;
    // It distrusts its disk and fills anew; clients come first, as after a wipe.
    harness.finish_load().await;
    harness.finish_and_verify(restarted_ms).await
}
