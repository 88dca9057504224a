//! The scenario that moves a cluster between two binaries under load, and then raises its cluster version.

mod application;

use crate::live::cluster::local::find_binary;
use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::faults::process;
use crate::live::harness::Harness;
use crate::live::workload::watchers::Watchers;
use application::Application;
use dunlin_client::{Cluster, InDoubt};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_128;

const NODES: usize = 3;

const PHASES: [Phase; 4] = [Phase::Upgrade, Phase::Downgrade, Phase::SecondUpgrade, Phase::RaiseVersion];

/// Time allowed for all nodes to report the versions of a restarted node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than the 200 ms for which a node caches its status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Exit status of a node that cannot use its files.
const REFUSED: i32 = 2;

/// One restart of each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Upgrade,
    /// One node is killed, so the old binary recovers a log of the new one.
    Downgrade,
    /// One node is killed, so the new binary recovers a log of the old one.
    SecondUpgrade,
    /// Starts with `dunlin cluster upgrade`. The restarts switch the stores to the new formats.
    RaiseVersion,
}

/// The two binaries, and the versions that every node should report.
struct Rollout {
    old: PathBuf,
    new: PathBuf,
    cluster_version: u8,
    /// The newest cluster version that each node supports, by name.
    newest: BTreeMap<String, u8>,
}

/// Returns the options for three nodes and an unlimited number of records. Skips the run without `--old-binary`.
pub(super) fn adjust(options: &Options) -> Result<Options, RunError> {
    let Some(old) = &options.old_binary else {
        return Err(RunError::Skipped("this scenario needs --old-binary".into()));
    };
    let mut adjusted = options.clone();
    adjusted.old_binary = Some(find_binary(Some(old))?);
    adjusted.duration.get_or_insert(options.fault_duration());
    adjusted.nodes = NODES as u64;
    adjusted.records = None;
    adjusted.input = None;
    Ok(adjusted)
}

/// Runs all phases on a cluster of the old binary, and then ends the load. Returns the run time at that point.
pub(super) async fn upgrade(harness: &mut Harness, options: &Options) -> Result<u64, String> {
    let old = find_binary(options.old_binary.as_deref())?;
    let new = find_binary(options.binary.as_deref())?;
    let (cluster_version, newest) = harness.probe().versions(0).await?;
    let mut rollout = Rollout { old, new, cluster_version, newest };
    let cluster = Cluster::connect(harness.cluster.urls()).await.map_err(|error| error.to_string())?;
    let watchers = Watchers::start(&cluster, NODES).await?;
    let application = Application::new(cluster, Arc::clone(&harness.load.tracker));
    harness.load.end_at(None);
    for phase in PHASES {
        // A clean restart must not cause even an unknown outcome.
        let in_doubt = if phase.has_kill() { InDoubt::Retry } else { InDoubt::Report };
        let ended = application.run_during(in_doubt, harness.random.fork(), rollout.run(harness, phase)).await;
        for violation in application.take_violations() {
            harness.report.violations.push(format!("in the phase {phase:?}, {violation}"));
        }
        ended.map_err(|why| harness.fail_cluster(why))?;
        match watchers.compare().await {
            Ok(summary) => _ = harness.log_event(&format!("after {phase:?}: {summary}")),
            Err(difference) => harness.report.violations.push(format!("after {phase:?}: {difference}")),
        }
    }
    harness.load.halt();
    let ended_ms = harness.log_event(&application.summary());
    harness.wait_for_handoff(ended_ms).await;
    watchers.delete_keys().await.map_err(|why| harness.fail_cluster(why))?;
    application.check_and_delete_accounts().await.map_err(|why| harness.fail_cluster(why))?;
    Ok(ended_ms)
}

impl Phase {
    fn has_kill(self) -> bool {
        matches!(self, Phase::Downgrade | Phase::SecondUpgrade)
    }
}

impl Rollout {
    async fn run(&mut self, harness: &mut Harness, phase: Phase) -> Result<(), String> {
        harness.log_event(&format!("started the phase {phase:?}"));
        if phase == Phase::RaiseVersion {
            self.raise_version(harness, 0).await?;
            self.cluster_version = self.newest.values().copied().max().unwrap_or_default();
            self.wait_for_status(harness).await?;
        }
        let pause = harness.duration() / (PHASES.len() * (NODES + 1)) as u32;
        let victim = if phase.has_kill() { Some(harness.any_node()) } else { None };
        for node in 0..NODES {
            sleep(pause).await;
            if victim == Some(node) {
                process::kill(harness, &[node])?;
            } else {
                process::stop(harness, node).await?;
            }
            start(harness, node, if phase == Phase::Downgrade { &self.old } else { &self.new }).await?;
            self.check_versions(harness, node, phase).await?;
        }
        sleep(pause).await;
        if phase == Phase::RaiseVersion { self.check_old_binary_is_refused(harness).await } else { Ok(()) }
    }

    async fn raise_version(&self, harness: &Harness, node: usize) -> Result<(), String> {
        let operator = harness.cluster.operator().with_binary(&self.new);
        operator.cluster_command(&harness.cluster.nodes[node].url(), &["upgrade"]).await
    }

    /// Checks that all nodes report the binary of the restarted `node`, and that a mixed cluster keeps its version.
    async fn check_versions(&mut self, harness: &mut Harness, node: usize, phase: Phase) -> Result<(), String> {
        let name = harness.cluster.nodes[node].name.clone();
        let newest = harness.probe().versions(node).await?.1.remove(&name).unwrap_or_default();
        if phase == Phase::Upgrade && newest <= self.cluster_version {
            return Err(format!("--binary must support a newer cluster version than {}", self.cluster_version));
        }
        self.newest.insert(name, newest);
        self.wait_for_status(harness).await?;
        if self.newest.values().any(|other| *other != newest) {
            let refusal = self.raise_version(harness, node).await.err();
            let refusal = refusal.ok_or("`dunlin cluster upgrade` succeeded although a node has the old binary")?;
            harness.log_event(&format!("refused with the versions {:?}: {refusal}", self.newest));
            self.wait_for_status(harness).await?;
        }
        Ok(())
    }

    async fn wait_for_status(&self, harness: &Harness) -> Result<(), String> {
        let begun = Instant::now();
        let expected = (self.cluster_version, self.newest.clone());
        for (node, process) in harness.cluster.nodes.iter().enumerate() {
            while let found = harness.probe().versions(node).await?
                && found != expected
            {
                if begun.elapsed() >= STATUS_TIMEOUT {
                    return Err(format!("{} reports the versions {found:?} instead of {expected:?}", process.name));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn check_old_binary_is_refused(&self, harness: &mut Harness) -> Result<(), String> {
        let node = harness.any_node();
        process::stop(harness, node).await?;
        let process = &mut harness.cluster.nodes[node];
        let before = hash_files(&process.data_dir())?;
        process.set_binary(&self.old);
        process.start()?;
        process.wait_for_exit(REFUSED).await?;
        let message = process.log_since_start();
        let after = hash_files(&process.data_dir())?;
        if !message.contains("cluster version") {
            return Err(format!("the old binary exited without naming the cluster version: {message}"));
        }
        if let Some(path) = before.keys().chain(after.keys()).find(|path| before.get(*path) != after.get(*path)) {
            return Err(format!("the old binary changed {} before it exited", path.display()));
        }
        harness.log_event(&format!("the old binary exited and changed no file: {}", message.trim()));
        start(harness, node, &self.new).await
    }
}

async fn start(harness: &mut Harness, node: usize, binary: &Path) -> Result<(), String> {
    harness.cluster.nodes[node].set_binary(binary);
    process::restart(harness, &[node])?;
    harness.wait_until_ready().await
}

/// Returns the hash of each file in a directory.
fn hash_files(directory: &Path) -> Result<BTreeMap<PathBuf, u128>, String> {
    let hash = |entry: io::Result<fs::DirEntry>| {
        let path = entry?.path();
        fs::read(&path).map(|bytes| (path, xxh3_128(&bytes)))
    };
    let hashes = fs::read_dir(directory).and_then(|entries| entries.map(hash).collect());
    hashes.map_err(|error| format!("{}: {error}", directory.display()))
}
