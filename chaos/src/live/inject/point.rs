//! Runs one injection point: starts a node, injects a fault under load, restarts the node and verifies its data.

use super::load;
use super::node::{Node, Started};
use super::strace::{Fault, tracer};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

/// Exit status of `dunlin serve` for a general failure, which a restart may fix.
const FAILED: i32 = 1;

/// Exit status of `dunlin serve` when it failed to make a write durable.
const STORE_POISONED: i32 = 10;

/// The signal number of SIGKILL.
const SIGKILL: i32 = 9;

/// A fault to inject into one system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) call: &'static str,
    pub(super) fault: Fault,
    /// Which call to hit, counted per thread from 1.
    pub(super) nth: u64,
    /// How long the load runs if the fault is never triggered.
    pub(super) max_duration: Duration,
    /// Seed of the load.
    pub(super) seed: u64,
}

/// The result of running a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outcome {
    /// When the process exited.
    pub(super) phase: Phase,
    /// How the store recovered at the restart: `new`, `kept`, `torn` or `reset`, or `none` if the restart failed.
    pub(super) opening: &'static str,
    /// Number of acknowledged writes.
    pub(super) acknowledged: u64,
    /// Number of keys verified.
    pub(super) read: u64,
    /// Descriptions of the failed checks.
    pub(super) violations: Vec<String>,
}

/// The phase in which the node's process exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Before the node became ready.
    Opening,
    /// Under load.
    Serving,
    /// The targeted call was never made, and the harness killed the node after the load.
    NotReached,
}

impl Outcome {
    /// Returns whether the fault was never triggered and all checks passed.
    pub(super) fn is_miss(&self) -> bool {
        self.phase == Phase::NotReached && self.violations.is_empty()
    }
}

impl Point {
    /// Runs the point in the new directory `home`. An error means that the harness failed, not the node.
    pub(super) async fn run(&self, binary: &Path, home: &Path, flags: &[&str]) -> Result<Outcome, String> {
        let mut node = Node::create(binary, home, flags)?;
        let trace = home.join("trace");
        let (started, mut violations) =
            (node.start(&tracer(self.call, Some((self.fault, self.nth)), &trace)).await?, Vec::new());
        let mut model = Default::default();
        let phase = match started {
            Started::Exited(status) => {
                violations.extend(self.check_exit(status, Phase::Opening, &node.log_text()));
                Phase::Opening
            }
            Started::Ready => {
                model = load::run(&mut node, self.seed, self.max_duration).await?;
                self.wait_for_exit(&mut node, &trace, &mut violations).await?
            }
        };
        match node.start(&[]).await? {
            Started::Ready => {}
            Started::Exited(status) => {
                violations.push(format!("the node failed to restart ({status}): {}", node.log_text()));
                return Ok(Outcome { phase, opening: "none", acknowledged: model.acknowledged, read: 0, violations });
            }
        }
        let log = node.log_text();
        let opening = opening(&log);
        violations.extend(self.check_recovery(phase, opening, &log));
        let read = load::read_back(&node.client()?, &model).await.unwrap_or_else(|what| {
            violations.push(what);
            0
        });
        node.kill().await?;
        Ok(Outcome { phase, opening, acknowledged: model.acknowledged, read, violations })
    }

    /// Waits for the node to exit after the load has stopped, and kills it if it does not.
    async fn wait_for_exit(
        &self,
        node: &mut Node,
        trace: &Path,
        violations: &mut Vec<String>,
    ) -> Result<Phase, String> {
        let injected = std::fs::read_to_string(trace).is_ok_and(|text| text.contains("(INJECTED)"));
        let polls = if injected { 500 } else { 50 };
        for _ in 0..polls {
            if let Some(status) = node.exit_status()? {
                violations.extend(self.check_exit(status, Phase::Serving, &node.log_text()));
                return Ok(Phase::Serving);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        node.kill().await?;
        if injected && self.fault == Fault::Error {
            violations.push(format!("the node kept running after {} failed", self.call));
            return Ok(Phase::Serving);
        }
        Ok(Phase::NotReached)
    }

    /// Returns a violation if the node did not exit in the way that the fault requires.
    fn check_exit(&self, status: ExitStatus, phase: Phase, log: &str) -> Option<String> {
        let is_expected = match (self.fault, phase) {
            // strace exits with the same signal as the traced process.
            (Fault::Kill, _) => status.signal() == Some(SIGKILL),
            (Fault::Error, Phase::Opening) => {
                matches!(status.code(), Some(FAILED | STORE_POISONED)) && reports_io_error(log)
            }
            (Fault::Error, _) => status.code() == Some(STORE_POISONED) && log.contains("the store is poisoned: "),
        };
        (!is_expected).then(|| format!("unexpected exit ({status}): {}", log.lines().last().unwrap_or_default()))
    }

    /// Returns a violation if the store did not recover in the way that the fault requires.
    fn check_recovery(&self, phase: Phase, opening: &str, log: &str) -> Option<String> {
        let is_expected = match (self.fault, phase) {
            (Fault::Error, Phase::Serving) => opening == "reset",
            (_, Phase::Opening) => opening != "torn",
            _ => matches!(opening, "kept" | "torn"),
        };
        (!is_expected).then(|| format!("unexpected recovery mode `{opening}`: {log}"))
    }
}

fn reports_io_error(log: &str) -> bool {
    log.lines().any(|line| line.starts_with("dunlin: ") && line.contains("os error 5"))
}

/// Determines from the node's log how the store recovered.
fn opening(log: &str) -> &'static str {
    if log.contains("new data directory") {
        "new"
    } else if log.contains("reason=TornTail") {
        "torn"
    } else if log.contains("under a new actor") {
        "reset"
    } else {
        "kept"
    }
}
