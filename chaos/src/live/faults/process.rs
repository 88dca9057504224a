//! Process faults: killing, stopping, pausing and restarting nodes.

use crate::live::harness::Harness;
use crate::live::report::faults::FaultKind;

/// SIGKILL to these nodes, at once.
pub(crate) fn kill(harness: &mut Harness, nodes: &[usize]) -> Result<(), String> {
    harness.load.note_kill(nodes);
    let names = harness.names(nodes);
    let at_ms = harness.log_event(&format!("SIGKILL of {}", names.join(", ")));
    harness.report.faults.begin(FaultKind::Killed, at_ms, names.clone());
    harness.killed.extend(names);
    harness.cluster.kill(nodes)
}

/// SIGTERM to a node; returns when it has ended, well. Clients go on to ask it.
pub(crate) async fn stop(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.tracker.mark_stopping(node);
    let at_ms = harness.log_event(&format!("SIGTERM to {}", harness.names(&[node]).join("")));
    harness.report.faults.begin(FaultKind::Stopped, at_ms, harness.names(&[node]));
    harness.cluster.nodes[node].stop().await.map_err(|why| harness.fail_cluster(why))
}

/// Starts these nodes again, without waiting until they are ready. Returns when that was, in the run's time.
pub(crate) fn restart(harness: &mut Harness, nodes: &[usize]) -> Result<u64, String> {
    let names = harness.names(nodes);
    let at_ms = harness.log_event(&format!("restart of {}", names.join(", ")));
    for name in &names {
        harness.report.faults.end(&[FaultKind::Killed, FaultKind::Stopped, FaultKind::SyncFailed], at_ms, Some(name));
    }
    harness.report.faults.begin(FaultKind::Returning, at_ms, names);
    nodes.iter().for_each(|node| harness.load.tracker.mark_restarted(*node));
    nodes.iter().try_for_each(|node| harness.cluster.nodes[*node].start())?;
    Ok(at_ms)
}

/// SIGSTOP to a node: it keeps its connections and its beliefs, and does nothing. Clients stay away.
pub(crate) fn pause(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.note_kill(&[node]);
    let names = harness.names(&[node]);
    let at_ms = harness.log_event(&format!("SIGSTOP to {}", names.join("")));
    harness.report.faults.begin(FaultKind::Paused, at_ms, names.clone());
    harness.killed.extend(names);
    harness.cluster.nodes[node].pause()
}

/// SIGCONT to a node. Returns when that was, in the run's time.
pub(crate) fn resume(harness: &mut Harness, node: usize) -> Result<u64, String> {
    let names = harness.names(&[node]);
    let at_ms = harness.log_event(&format!("SIGCONT to {}", names.join("")));
    harness.report.faults.end(&[FaultKind::Paused], at_ms, Some(&names[0]));
    harness.report.faults.begin(FaultKind::Returning, at_ms, names);
    harness.load.tracker.mark_restarted(node);
    harness.cluster.nodes[node].resume()?;
    Ok(at_ms)
}

/// Has a node go on that may be paused, or starts it again. Returns when that was, in the run's time.
pub(crate) fn recover(harness: &mut Harness, node: usize) -> Result<u64, String> {
    if harness.cluster.nodes[node].is_running() { resume(harness, node) } else { restart(harness, &[node]) }
}
