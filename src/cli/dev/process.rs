//! Starts, monitors and stops the node processes of a development cluster.

use super::directory::DevNode;
use anyhow::{Result, anyhow};
use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;

const SHARDS_VARIABLE: &str = "DUNLIN_NODE_SHARDS";

/// Time allowed for a graceful shutdown, including the final fsync, before a node is killed.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of log lines shown for a node that fails to start.
const LOG_TAIL_LINES: usize = 10;

/// The node processes of one cluster.
pub(super) struct Processes {
    stop: watch::Sender<bool>,
    monitors: JoinSet<Option<Exited>>,
}

/// A node process that exited unexpectedly.
pub(super) struct Exited {
    node: DevNode,
    status: String,
}

impl Processes {
    /// Starts all nodes. Requires a Tokio runtime.
    pub(super) fn start(nodes: &[DevNode]) -> Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let mut monitors = JoinSet::new();
        for node in nodes {
            let child = spawn(node, nodes.len()).map_err(|error| anyhow!("cannot start {}: {error}", node.name))?;
            monitors.spawn(monitor(node.clone(), child, stopped.clone()));
        }
        Ok(Self { stop, monitors })
    }

    /// Waits for the next unexpected exit. Never returns once all processes have exited.
    pub(super) async fn next_exit(&mut self) -> Exited {
        while let Some(ended) = self.monitors.join_next().await {
            if let Ok(Some(exited)) = ended {
                return exited;
            }
        }
        std::future::pending().await
    }

    /// Stops the remaining processes and waits for them to exit.
    pub(super) async fn stop(mut self) {
        self.stop.send_replace(true);
        while self.monitors.join_next().await.is_some() {}
    }
}

/// Spawns `dunlin serve` in its own process group, so that Ctrl-C reaches only `dev`, which then stops the nodes.
fn spawn(node: &DevNode, nodes: usize) -> std::io::Result<Child> {
    // The nodes share this machine's cores.
    let shards = std::env::var(SHARDS_VARIABLE).unwrap_or_else(|_| node.shards.per_node(nodes).to_string());
    let log = OpenOptions::new().create(true).append(true).open(log_of(node))?;
    Command::new(std::env::current_exe()?)
        .args(["serve", "--exit-with-parent", "--config"])
        .arg(node.file())
        .env(SHARDS_VARIABLE, shards)
        // The variable may be set for commands that use another cluster.
        .env_remove("DUNLIN_CLUSTER_ID")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
}

/// Waits for the child to exit, or terminates it when the cluster stops.
async fn monitor(node: DevNode, mut child: Child, mut stopped: watch::Receiver<bool>) -> Option<Exited> {
    // `wait` would close the child's stdin, which makes the node exit.
    let input = child.stdin.take();
    tokio::select! {
        status = child.wait() => {
            let status = status.map_or_else(|error| error.to_string(), |status: ExitStatus| status.to_string());
            Some(Exited { node, status })
        }
        () = stop_requested(&mut stopped) => {
            // Unlike a signal, this skips the drain period, which is useless when all nodes stop.
            drop(input);
            wait_or_kill(&node, &mut child).await;
            None
        }
    }
}

/// Waits until a stop is requested or the sender is dropped.
async fn stop_requested(stopped: &mut watch::Receiver<bool>) {
    // Drop the returned guard at once, because it must not be held across an await.
    let _ = stopped.wait_for(|stop| *stop).await;
}

async fn wait_or_kill(node: &DevNode, child: &mut Child) {
    if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        eprintln!("dunlin dev: {} did not exit within {STOP_TIMEOUT:?}; killing it", node.name);
        if let Err(error) = child.kill().await {
            eprintln!("dunlin dev: {}: {error}", node.name);
        }
    }
}

fn log_of(node: &DevNode) -> PathBuf {
    node.directory.join("log")
}

impl Exited {
    /// Describes an exit during startup, including the end of the node's log.
    pub(super) fn with_log_tail(&self) -> String {
        let log = std::fs::read_to_string(log_of(&self.node)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines.get(lines.len().saturating_sub(LOG_TAIL_LINES)..).unwrap_or_default();
        format!("{} exited before the cluster was ready ({}):\n{}", self.node.name, self.status, last.join("\n"))
    }

    /// Describes an exit after startup, including the command that restarts the node.
    pub(super) fn with_restart_command(&self) -> String {
        let name = &self.node.name;
        let status = &self.status;
        format!(
            "{name} exited ({status}); restart it with: dunlin serve --config {}",
            dunlin_api::shell_word(self.node.file().display())
        )
    }
}
