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

/// For news of the layouts to reach a node, and its status.
const LAYOUT_GOSSIP_DELAY: Duration = Duration::from_secs(1);

/// Among the reasons why a node is not ready.
const LAYOUT_PERSIST_FAILED: &str = "the layouts cannot be kept";

/// The disk of a killed node is lost. Its own files are there again: settings, certificate and key.
pub(crate) fn wipe(harness: &mut Harness, node: usize) -> Result<(), String> {
    let data = harness.cluster.nodes[node].data_dir();
    std::fs::remove_dir_all(&data).map_err(|error| format!("{}: {error}", data.display()))?;
    harness.log_event(&format!("all data of {} are lost", harness.names(&[node]).join("")));
    Ok(())
}

/// Another program fills the small disk; returns when its node has seen it.
pub(crate) async fn fill(harness: &mut Harness) -> Result<(), String> {
    let disk = harness.cluster.small_disk.as_ref().ok_or("this scenario has no small disk")?;
    let taken = disk.fill(usize::MAX)?;
    let begun = Instant::now();
    while harness.probe().metric(SMALL_DISK_NODE, "dunlin_disk_free_bytes").await? >= SMALL_DISK_RESERVE_BYTES {
        if begun.elapsed() >= CONVERGENCE_LIMIT {
            return Err(harness.fail_cluster("the node does not notice that its disk is full".into()));
        }
        sleep(POLL_INTERVAL).await;
    }
    harness.load.note_fault();
    let name = harness.names(&[SMALL_DISK_NODE]).join("");
    let at_ms = harness.log_event(&format!("no space left for {name}: another program has taken {} MiB", taken >> 20));
    harness.report.faults.begin(FaultKind::DiskFull, at_ms, vec![name]);
    Ok(())
}

/// News of the layouts comes while the small disk has no room for them; returns when its node says so (decision 0069).
pub(crate) async fn fail_layout_persist(harness: &mut Harness) -> Result<(), String> {
    let begun = Instant::now();
    while begun.elapsed() < CONVERGENCE_LIMIT {
        // The node gives up files that it had begun, and the layouts would fit there.
        harness.cluster.small_disk.as_ref().ok_or("this scenario has no small disk")?.fill(usize::MAX)?;
        admin::pause_and_resume(harness, (SMALL_DISK_NODE + 1) % harness.cluster.nodes.len()).await?;
        sleep(LAYOUT_GOSSIP_DELAY).await;
        if harness.probe().ready(SMALL_DISK_NODE).await.is_err_and(|why| why.contains(LAYOUT_PERSIST_FAILED)) {
            harness.log_event("the layouts wait for room");
            return Ok(());
        }
    }
    Err("the layouts never met the full disk".into())
}

/// It gives everything back. Returns when, in the run's time.
pub(crate) fn free(harness: &mut Harness) -> Result<u64, String> {
    harness.cluster.small_disk.as_ref().ok_or("this scenario has no small disk")?.free()?;
    harness.load.note_fault();
    let at_ms = harness.log_event("there is space again");
    harness.report.faults.end(&[FaultKind::DiskFull], at_ms, None);
    Ok(at_ms)
}

/// Damages a node's sealed segments while it runs. Returns when, in the run's time.
pub(crate) fn corrupt(harness: &mut Harness, node: usize, decay: Corruption) -> Result<u64, String> {
    let data = harness.cluster.nodes[node].data_dir();
    let Corrupted { segments, bytes } =
        corrupt_segments(&data, decay, &mut harness.random).map_err(|error| error.to_string())?;
    let name = harness.names(&[node]).join("");
    let done = if decay == Corruption::BitFlips { "changed in" } else { "cut off" };
    let at_ms = harness.log_event(&format!("{bytes} bytes {done} {segments} sealed segments of {name}"));
    harness.report.faults.begin(FaultKind::Rotten, at_ms, vec![name]);
    let before = harness.report.rot.unwrap_or_default();
    let (segments, bytes) = (before.segments + segments, before.bytes + bytes);
    harness.report.rot = Some(CorruptionReport { segments, bytes, ..before });
    Ok(at_ms)
}

/// Waits until the node has repaired all that it has found.
pub(crate) async fn wait_for_repair(harness: &mut Harness, node: usize) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let damaged = harness.probe().metric(node, "dunlin_corrupt_records_total").await?;
        let repaired = harness.probe().metric(node, "dunlin_repaired_records_total").await?;
        let done = damaged > 0 && damaged == repaired;
        let took_ms = begun.elapsed().as_millis() as u64;
        let rot = harness.report.rot.get_or_insert_default();
        (rot.damaged, rot.repaired, rot.repaired_after_ms) = (damaged, repaired, done.then_some(took_ms));
        if done || begun.elapsed() >= CONVERGENCE_LIMIT {
            let at_ms =
                harness.log_event(&format!("{repaired} of {damaged} damaged records repaired after {took_ms} ms"));
            harness.report.faults.end(&[FaultKind::Rotten], at_ms, None);
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
