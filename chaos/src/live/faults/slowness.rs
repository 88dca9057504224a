//! What scenarios do to make a node slow, and to have its disk fail.

use super::sync_injector::{SyncFault, SyncInjector};
use super::throttle::Throttle;
use crate::live::harness::Harness;
use crate::live::report::faults::FaultKind;
use std::time::Duration;

/// How much longer each sync of a slow disk takes: a turning disk with much to do.
const SYNC_DELAY: Duration = Duration::from_millis(50);

/// Exit status of a node that could not make a write durable.
const STORE_POISONED: i32 = 10;

/// Gives a node a fifth of the processor's time, for as long as the value is kept.
pub(crate) fn throttle(harness: &mut Harness, node: usize) -> Result<Throttle, String> {
    let throttle = Throttle::start(harness.cluster.nodes[node].pid()?)?;
    begin(harness, FaultKind::Throttled, node, "has a fifth of the time");
    Ok(throttle)
}

/// Makes each sync of a node late, until the value lets go of it.
pub(crate) async fn slow_disk(harness: &mut Harness, node: usize) -> Result<SyncInjector, String> {
    let meddler = SyncInjector::attach(harness.cluster.nodes[node].pid()?, SyncFault::Delay(SYNC_DELAY)).await?;
    begin(harness, FaultKind::SlowDisk, node, &format!("syncs {} ms late", SYNC_DELAY.as_millis()));
    Ok(meddler)
}

fn begin(harness: &mut Harness, kind: FaultKind, node: usize, how: &str) {
    harness.load.note_fault();
    let names = harness.names(&[node]);
    let at_ms = harness.log_event(&format!("{} {how}", names.join("")));
    harness.report.faults.begin(kind, at_ms, names);
}

/// No node is slow any more. Returns when that was, in the run's time.
pub(crate) fn end(harness: &mut Harness) -> u64 {
    harness.load.note_fault();
    let at_ms = harness.log_event("no node is slow any more");
    harness.report.faults.end(&[FaultKind::Throttled, FaultKind::SlowDisk], at_ms, None);
    at_ms
}

/// The next sync of a node fails. Returns when it has ended, as it must.
pub(crate) async fn fail_sync(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.note_kill(&[node]);
    let names = harness.names(&[node]);
    harness.killed.extend(names.iter().cloned());
    let meddler = SyncInjector::attach(harness.cluster.nodes[node].pid()?, SyncFault::Error).await?;
    let at_ms = harness.log_event(&format!("syncs of {} fail", names.join("")));
    harness.report.faults.begin(FaultKind::SyncFailed, at_ms, names);
    harness.cluster.nodes[node].wait_for_exit(STORE_POISONED).await?;
    meddler.detach().await?;
    harness.log_event(&format!("it has ended with {STORE_POISONED}"));
    Ok(())
}
