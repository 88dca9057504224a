//! Stops nodes that the user restarted manually.

use super::directory::DevNode;
use super::process::STOP_TIMEOUT;
use dunlin_host::platform::platform;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Delay between two checks for whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Terminates manually restarted nodes and waits for them. Otherwise they would outlive the cluster and its temporary
/// directory.
pub(super) async fn stop(nodes: &[DevNode]) {
    let found: Vec<_> = nodes.iter().filter_map(|node| Some((node, running_pid(node)?))).collect();
    for (node, pid) in &found {
        eprintln!("dunlin dev: stopping {}, which was started manually", node.name);
        // The second signal skips the drain period. The kernel could merge two equal signals.
        for signal in [Signal::TERM, Signal::INT] {
            // This fails if the process has just exited, which the loop below detects.
            let _ = kill_process(*pid, signal);
        }
    }
    for (node, pid) in &found {
        let ended = async {
            while running_pid(node) == Some(*pid) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(STOP_TIMEOUT, ended).await.is_err() {
            eprintln!("dunlin dev: {} did not exit within {STOP_TIMEOUT:?}; leaving it running", node.name);
        }
    }
}

/// Returns the PID from the node's PID file if that process is still this node. The PID may have been reused.
fn running_pid(node: &DevNode) -> Option<Pid> {
    let number: u32 = fs::read_to_string(node.directory.join("pid")).ok()?.trim().parse().ok()?;
    let command = platform().process(number)?.command;
    let is_node = command.contains(" serve ") && command.contains(&*node.file().to_string_lossy());
    if is_node { Pid::from_raw(number.cast_signed()) } else { None }
}
