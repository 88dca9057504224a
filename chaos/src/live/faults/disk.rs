//! Disk faults: lost data, a full disk and corrupt segments.

use super::admin;
use super::corruption::{Corrupted, Corruption, corrupt_segments};
use crate::live::checkers::convergence::CONVERGENCE_LIMIT;
use crate::live::cluster::local::SMALL_DISK_RESERVE_BYTES;
use crate::live::harness::{Harness, SMALL_DISK_NODE};
use crate::live::report::faults::FaultKind;
use crate::live::report::summary::CorruptionReport;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time for a layout update to reach a node by gossip and appear in its status.
const LAYOUT_GOSSIP_DELAY: Duration = Duration::from_secs(1);

/// Part of the `/readyz` response of a node that cannot persist its layouts.
const LAYOUT_PERSIST_FAILED: &str = "cannot save the layouts";

/// Deletes the data directory of a killed node. Its configuration, certificate and key remain.
pub(crate) fn wipe(harness: &mut Harness, node: usize) -> Result<(), String> {
    let data = harness.cluster.nodes[node].data_dir();
    std::fs::remove_dir_all(&data).map_err(|error| format!("{}: {error}", data.display()))?;
    harness.log_event(&format!("deleted the data directory of {}", harness.names(&[node]).join("")));
    Ok(())
}

/// Fills the small disk with a ballast file and waits until its node reports the lack of space.
pub(crate) async fn fill(harness: &mut Harness) -> Result<(), String> {
    let disk = harness.cluster.small_disk()?;
    let taken = disk.fill(usize::MAX)?;
    let begun = Instant::now();
    while harness.probe().metric(SMALL_DISK_NODE, "dunlin_disk_free_bytes").await? >= SMALL_DISK_RESERVE_BYTES {
        if begun.elapsed() >= CONVERGENCE_LIMIT {
            return Err(harness.fail_cluster("the node did not detect that its disk is full".into()));
        }
        sleep(POLL_INTERVAL).await;
    }
    harness.load.note_fault();
    let name = harness.names(&[SMALL_DISK_NODE]).join("");
    let at_ms = harness.log_event(&format!("filled the disk of {name} with a file of {} MiB", taken >> 20));
    harness.report.faults.begin(FaultKind::DiskFull, at_ms, vec![name]);
    Ok(())
}

/// Sends layout updates to the node on the full disk until it reports that it cannot persist them.
pub(crate) async fn fail_layout_persist(harness: &mut Harness) -> Result<(), String> {
    let begun = Instant::now();
    while begun.elapsed() < CONVERGENCE_LIMIT {
        // Fill the disk again: the node deletes unfinished files, which frees enough space for the layouts.
        harness.cluster.small_disk()?.fill(usize::MAX)?;
        admin::pause_and_resume(harness, (SMALL_DISK_NODE + 1) % harness.cluster.nodes.len()).await?;
        sleep(LAYOUT_GOSSIP_DELAY).await;
        if harness.probe().ready(SMALL_DISK_NODE).await.is_err_and(|why| why.contains(LAYOUT_PERSIST_FAILED)) {
            harness.log_event("the node has no space to persist its layouts");
            return Ok(());
        }
    }
    Err("the node on the full disk never failed to persist its layouts".into())
}

/// Deletes the ballast file from the small disk. Returns the run time in milliseconds.
pub(crate) fn free(harness: &mut Harness) -> Result<u64, String> {
    harness.cluster.small_disk()?.free()?;
    harness.load.note_fault();
    let at_ms = harness.log_event("freed the disk");
    harness.report.faults.end(&[FaultKind::DiskFull], at_ms, None);
    Ok(at_ms)
}

/// Corrupts sealed segments of a running node. Returns the run time in milliseconds.
pub(crate) fn corrupt(harness: &mut Harness, node: usize, corruption: Corruption) -> Result<u64, String> {
    let data = harness.cluster.nodes[node].data_dir();
    let Corrupted { segments, bytes } =
        corrupt_segments(&data, corruption, &mut harness.random).map_err(|error| error.to_string())?;
    let name = harness.names(&[node]).join("");
    let done = if corruption == Corruption::BitFlips { "changed in" } else { "truncated from" };
    let at_ms = harness.log_event(&format!("{bytes} bytes {done} {segments} sealed segments of {name}"));
    harness.report.faults.begin(FaultKind::Rotten, at_ms, vec![name]);
    let before = harness.report.rot.unwrap_or_default();
    let segments = before.segments + segments;
    let bytes = before.bytes + bytes;
    harness.report.rot = Some(CorruptionReport { segments, bytes, ..before });
    Ok(at_ms)
}

/// Waits until the node has repaired every corrupt record it has detected, or until the convergence limit.
pub(crate) async fn wait_for_repair(harness: &mut Harness, node: usize) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let damaged = harness.probe().metric(node, "dunlin_corrupt_records_total").await?;
        let repaired = harness.probe().metric(node, "dunlin_repaired_records_total").await?;
        let done = damaged > 0 && damaged == repaired;
        let took_ms = begun.elapsed().as_millis() as u64;
        let rot = harness.report.rot.get_or_insert_default();
        rot.damaged = damaged;
        rot.repaired = repaired;
        rot.repaired_after_ms = done.then_some(took_ms);
        if done || begun.elapsed() >= CONVERGENCE_LIMIT {
            let at_ms =
                harness.log_event(&format!("{repaired} of {damaged} corrupt records repaired after {took_ms} ms"));
            harness.report.faults.end(&[FaultKind::Rotten], at_ms, None);
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
