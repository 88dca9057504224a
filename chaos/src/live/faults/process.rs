//! Process faults: killing, stopping, pausing and restarting nodes.

use crate::live::harness::Harness;
use crate::live::report::faults::FaultKind;

/// Kills `nodes` with SIGKILL, all at once.
pub(crate) fn kill(harness: &mut Harness, nodes: &[usize]) -> Result<(), String> {
    harness.load.note_kill(nodes);
    let names = harness.names(nodes);
    let at_ms = harness.log_event(&format!("sent SIGKILL to {}", names.join(", ")));
    harness.report.faults.begin(FaultKind::Killed, at_ms, names);
    harness.cluster.kill(nodes)
}

/// Stops a node with SIGTERM and waits for a clean exit. Clients keep sending requests to it.
pub(crate) async fn stop(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.tracker.mark_stopping(node);
    let at_ms = harness.log_event(&format!("sent SIGTERM to {}", harness.names(&[node]).join("")));
    harness.report.faults.begin(FaultKind::Stopped, at_ms, harness.names(&[node]));
    harness.cluster.nodes[node].stop().await.map_err(|why| harness.fail_cluster(why))
}

/// Restarts `nodes` without waiting until they are ready. Returns the run time in milliseconds.
pub(crate) fn restart(harness: &mut Harness, nodes: &[usize]) -> Result<u64, String> {
    let names = harness.names(nodes);
    let at_ms = harness.log_event(&format!("restarted {}", names.join(", ")));
    for name in &names {
        harness.report.faults.end(&[FaultKind::Killed, FaultKind::Stopped, FaultKind::SyncFailed], at_ms, Some(name));
    }
    harness.report.faults.begin(FaultKind::Returning, at_ms, names);
    nodes.iter().try_for_each(|node| harness.cluster.nodes[*node].start())?;
    Ok(at_ms)
}

/// Pauses a node with SIGSTOP. Its connections stay open, and clients stop sending requests to it.
pub(crate) fn pause(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.note_kill(&[node]);
    let names = harness.names(&[node]);
    let at_ms = harness.log_event(&format!("sent SIGSTOP to {}", names.join("")));
    harness.report.faults.begin(FaultKind::Paused, at_ms, names);
    harness.cluster.nodes[node].pause()
}

/// Resumes a paused node with SIGCONT. Returns the run time in milliseconds.
pub(crate) fn resume(harness: &mut Harness, node: usize) -> Result<u64, String> {
    let names = harness.names(&[node]);
    let at_ms = harness.log_event(&format!("sent SIGCONT to {}", names.join("")));
    harness.report.faults.end(&[FaultKind::Paused], at_ms, Some(&names[0]));
    harness.report.faults.begin(FaultKind::Returning, at_ms, names);
    harness.cluster.nodes[node].resume()?;
    Ok(at_ms)
}

/// Resumes a node if its process exists, and restarts it otherwise. Returns the run time in milliseconds.
pub(crate) fn recover(harness: &mut Harness, node: usize) -> Result<u64, String> {
    if harness.cluster.nodes[node].is_running() { resume(harness, node) } else { restart(harness, &[node]) }
}
