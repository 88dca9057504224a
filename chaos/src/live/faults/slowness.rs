//! Faults that slow a node's CPU or disk, and fsync errors.

use super::sync_injector::{SyncFault, SyncInjector};
use super::throttle::Throttle;
use crate::live::cluster::process::STORE_POISONED;
use crate::live::harness::Harness;
use crate::live::report::faults::FaultKind;
use std::time::Duration;

/// Delay added to each fsync, similar to a busy hard disk.
const SYNC_DELAY: Duration = Duration::from_millis(50);

/// Limits a node to a fifth of the CPU time until the returned value is dropped.
pub(crate) fn throttle(harness: &mut Harness, node: usize) -> Result<Throttle, String> {
    let throttle = Throttle::start(harness.cluster.nodes[node].pid()?)?;
    begin(harness, FaultKind::Throttled, node, "is throttled to a fifth of the CPU time");
    Ok(throttle)
}

/// Delays each fsync of a node until the returned injector is detached.
pub(crate) async fn slow_disk(harness: &mut Harness, node: usize) -> Result<SyncInjector, String> {
    let injector = SyncInjector::attach(harness.cluster.nodes[node].pid()?, SyncFault::Delay(SYNC_DELAY)).await?;
    begin(harness, FaultKind::SlowDisk, node, &format!("has each fsync delayed by {} ms", SYNC_DELAY.as_millis()));
    Ok(injector)
}

fn begin(harness: &mut Harness, kind: FaultKind, node: usize, how: &str) {
    harness.load.note_fault();
    let names = harness.names(&[node]);
    let at_ms = harness.log_event(&format!("{} {how}", names.join("")));
    harness.report.faults.begin(kind, at_ms, names);
}

/// Records the end of all CPU and disk slowdowns. Returns the run time in milliseconds.
pub(crate) fn end(harness: &mut Harness) -> u64 {
    harness.load.note_fault();
    let at_ms = harness.log_event("slowdown ended");
    harness.report.faults.end(&[FaultKind::Throttled, FaultKind::SlowDisk], at_ms, None);
    at_ms
}

/// Fails the next fsync of a node and waits for the node to exit, as the fsync rule requires.
pub(crate) async fn fail_sync(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.note_kill(&[node]);
    let names = harness.names(&[node]);
    let injector = SyncInjector::attach(harness.cluster.nodes[node].pid()?, SyncFault::Error).await?;
    let at_ms = harness.log_event(&format!("injecting fsync errors into {}", names.join("")));
    harness.report.faults.begin(FaultKind::SyncFailed, at_ms, names);
    harness.cluster.nodes[node].wait_for_exit(STORE_POISONED).await?;
    injector.detach().await?;
    harness.log_event(&format!("the node exited with status {STORE_POISONED}"));
    Ok(())
}
