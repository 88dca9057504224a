//! A cluster of one node under the register workload, in which no replica can hide a lost write.

use super::{POLL_INTERVAL, READY_TIMEOUT};
use crate::live::cluster::local::{Cluster, Topology, find_binary};
use crate::live::cluster::probe::Probe;
use crate::live::cluster::process::NodeProcess;
use crate::live::config::options::Options;
use crate::live::config::scenario::SEGMENT_BYTES;
use crate::live::report::summary::{BuildReport, Report};
use crate::live::workload::history::History;
use crate::live::workload::registers::{Disks, Registers};
use crate::live::workload::tracker::NodeTracker;
use dunlin_model::base::Random;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const CLIENTS: usize = 8;

/// With this padding, a segment fills after about 200 puts and soon qualifies for compaction.
const MAX_PADDING: u64 = 10_000;

/// One node and its clients. Dropping it kills the node.
pub(crate) struct SingleNode {
    pub(crate) cluster: Cluster,
    pub(crate) registers: Arc<Registers>,
}

/// Returns the initial report of a single-node scenario.
pub(crate) fn new_report(options: &Options) -> Result<Report, String> {
    let build = BuildReport::of(&find_binary(options.binary.as_deref())?)?;
    let report = options.report(1, 1, &options.generate_records(String::new()));
    Ok(Report { build, connections: 0, register_clients: CLIENTS, input: Default::default(), ..report })
}

impl SingleNode {
    /// Creates the node's files without starting it. `seed` determines the requests.
    pub(crate) fn create(options: &Options, seed: u64) -> Result<SingleNode, String> {
        let binary = find_binary(options.binary.as_deref())?;
        let mut cluster = Cluster::create(&binary, (Topology::single_zone(1), 0), None, options.keep_policy(), None)?;
        cluster.nodes[0].set("DUNLIN_NODE_SHARDS", "auto");
        cluster.nodes[0].set("DUNLIN_STORAGE_SEGMENT_BYTES", SEGMENT_BYTES);
        // A nearly full shared disk must not make the node refuse writes.
        cluster.nodes[0].set("DUNLIN_STORAGE_RESERVE_BYTES", "0");
        let history = Arc::new(History::create(&cluster.directory().join("history.ndjson"))?);
        let tracker = Arc::new(NodeTracker::new(1, 0));
        let registers = Registers::new(cluster.client()?, tracker, history, String::new(), Random::from_seed(seed));
        Ok(SingleNode { cluster, registers: Arc::new(registers.with_max_padding(MAX_PADDING)) })
    }

    pub(crate) fn process(&mut self) -> &mut NodeProcess {
        &mut self.cluster.nodes[0]
    }

    /// Kills the node if it is running, starts it and waits until it is ready.
    pub(crate) async fn restart(&mut self) -> Result<(), String> {
        self.cluster.kill(&[0])?;
        self.process().start()?;
        self.wait_until_ready().await?.map_or(Ok(()), |status| Err(self.process().exit_message(status)))
    }

    /// Waits until the node is ready. Returns its exit status if it exits first.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<Option<ExitStatus>, String> {
        let probe = Probe::new(self.cluster.client()?);
        let begun = Instant::now();
        while let Err(why) = probe.ready(0).await {
            if let Some(status) = self.wait_for_exit(POLL_INTERVAL).await {
                return Ok(Some(status));
            }
            if begun.elapsed() >= READY_TIMEOUT {
                return Err(format!("not ready after {} s: {why}", READY_TIMEOUT.as_secs()));
            }
        }
        Ok(None)
    }

    /// Returns the node's exit status, or `None` if it still runs after `timeout`.
    pub(crate) async fn wait_for_exit(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let begun = Instant::now();
        while begun.elapsed() < timeout {
            sleep(POLL_INTERVAL).await;
            if let Some(status) = self.process().exit_status() {
                return Some(status);
            }
        }
        None
    }

    /// Runs the clients for `duration`. Returns early with the node's exit status if it exits.
    pub(crate) async fn run_load(&mut self, duration: Duration) -> Option<ExitStatus> {
        let clients = self.registers.start(CLIENTS);
        let status = self.wait_for_exit(duration).await;
        self.registers.halt();
        clients.join_all().await;
        status
    }

    /// Reads every key, for the checkers that [`SingleNode::close`] runs.
    pub(crate) async fn read_back(&self) {
        self.registers.read_back(CLIENTS).await;
    }

    /// Runs the checkers, and adds their results and the scenario's `failure` to the report under `label`.
    pub(crate) fn close(mut self, label: &str, failure: Option<String>, report: &mut Report) {
        let (counts, mut violations) = self.registers.check(Disks::Single, &self.cluster.directory().join("registers"));
        violations.extend(failure);
        violations.extend(self.process().unexpected_exit());
        violations.extend(self.process().panics());
        if !violations.is_empty() {
            self.cluster.keep();
        }
        report.registers.add(&counts);
        report.violations.extend(violations.iter().map(|violation| format!("{label}: {violation}")));
    }
}
