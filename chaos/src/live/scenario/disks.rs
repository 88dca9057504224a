//! Scenarios with corrupt, wiped, full, slow or failing disks.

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

async fn corrupt(harness: &mut Harness, corruption: Corruption) -> Result<(), String> {
    let victim = harness.any_node();
    harness.start_load(Fraction::WHOLE);
    harness.wait_for_progress(Fraction(1, 2)).await;
    let corrupted_ms = disk::corrupt(harness, victim, corruption)?;
    harness.join_clients().await;
    // Every node reads its own copy of every record, so the victim detects all corruption in live records.
    harness.read_from_majority().await?;
    disk::wait_for_repair(harness, victim).await?;
    harness.wait_for_handoff(corrupted_ms).await;
    harness.wait_for_convergence(corrupted_ms).await;
    harness.read_back(&BTreeSet::new()).await
}

pub(super) async fn wipe(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    process::kill(harness, &[victim])?;
    harness.wait_for_progress(Fraction(2, 3)).await;
    disk::wipe(harness, victim)?;
    let restarted_ms = process::restart(harness, &[victim])?;
    // Finish the load first: bootstrap yields to client requests, so its duration under load is not guaranteed.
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
    let injector = slowness::slow_disk(harness, victim).await?;
    sleep(harness.fault_duration()).await;
    injector.detach().await?;
    let ended_ms = slowness::end(harness);
    harness.finish_and_verify(ended_ms).await
}

pub(super) async fn sync_error(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    slowness::fail_sync(harness, victim).await?;
    sleep(harness.fault_duration()).await;
    let restarted_ms = process::restart(harness, &[victim])?;
    // After an fsync error the node bootstraps again, so finish the load first, as after a wipe.
    harness.finish_load().await;
    harness.finish_and_verify(restarted_ms).await
}
