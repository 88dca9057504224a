//! Runs `dunlin backup --follow` throughout the soak, and restores random times into new clusters.

use super::backup::{check_invariants, encryption_key, restore};
use super::deployment::retrying_client;
use super::polling::{STALL_TIMEOUT, eventually};
use crate::live::harness::Harness;
use crate::live::workload::strong::STRONG_PREFIX;
use dunlin_client::{Cluster, Request};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio::process::Child;
use tokio::time::timeout;

/// Far longer than a round, and short enough for a long run to delete old files.
const KEEP: &str = "30m";

/// The longest time between a restore point and the restored time, in milliseconds.
const MAX_OFFSET_MS: u64 = 4_000;

/// The running command. It is killed on drop.
pub(super) struct ContinuousBackup {
    process: Child,
    directory: String,
    log: PathBuf,
}

/// A write that shows whether a restored state is too old or too new.
pub(super) struct Marker {
    value: String,
    acknowledged_at: SystemTime,
}

impl Marker {
    /// Replaces the previous marker.
    pub(super) async fn write(client: &Cluster) -> Result<Marker, String> {
        let value = humantime::format_rfc3339_nanos(SystemTime::now()).to_string();
        let written = client.put(Marker::key().as_bytes(), value.clone().into_bytes()).await;
        written.map_err(|error| format!("cannot write the marker: {error}"))?;
        Ok(Marker { value, acknowledged_at: SystemTime::now() })
    }

    fn key() -> String {
        format!("{STRONG_PREFIX}marker")
    }
}

impl ContinuousBackup {
    pub(super) fn start(harness: &Harness) -> Result<ContinuousBackup, String> {
        let directory = harness.cluster.directory().join("continuous-backup").display().to_string();
        let log = harness.cluster.directory().join("continuous-backup.log");
        let urls = Vec::from_iter(harness.cluster.urls()).join(",");
        let key = encryption_key(harness)?;
        let words = ["backup", "--follow", "--to", &directory, "--keep", KEEP, "--encryption-key-file", key];
        let process = harness.cluster.operator().spawn(&urls, &words, &log)?;
        Ok(ContinuousBackup { process, directory, log })
    }

    /// Restores and checks a random time since `marker`. The bank must have had its accounts ever since.
    pub(super) async fn check_since(
        &self,
        harness: &mut Harness,
        client: &Cluster,
        marker: &Marker,
    ) -> Result<(), String> {
        let points = eventually(async || self.restore_points_since(marker.acknowledged_at)).await?;
        let point = points[harness.random.below(points.len() as u64) as usize];
        let time = SystemTime::now().min(point + Duration::from_millis(harness.random.between(1, MAX_OFFSET_MS)));
        let time = humantime::format_rfc3339_micros(time).to_string();
        Marker::write(client).await?;
        let restored = restore(harness, &[&self.directory, "--at", &time]).await?;
        let client = retrying_client(restored.client()?).await?;
        check_invariants(&client).await.map_err(|why| format!("at {time}: {why}"))?;
        let found = client.send(Request::get(Marker::key().as_bytes())).await.map_err(|error| error.to_string())?.body;
        if found != marker.value {
            return Err(format!("the backup of {time} has the marker {found:?} instead of {}", marker.value));
        }
        harness.log_event(&format!("restored the continuous backup to {time}"));
        Ok(())
    }

    /// Returns the ends of the restore points that have begun after `start`. Fails if there are none.
    fn restore_points_since(&self, start: SystemTime) -> Result<Vec<SystemTime>, String> {
        let mut ends = BTreeSet::new();
        for entry in fs::read_dir(&self.directory).map_err(|error| self.failure(error))? {
            ends.extend(entry.map_err(|error| self.failure(error))?.file_name().to_str().and_then(time_in_name));
        }
        // The first one may have begun earlier.
        let points: Vec<SystemTime> = ends.range(start..).skip(1).copied().collect();
        if points.is_empty() { Err(self.failure("no new restore point")) } else { Ok(points) }
    }

    /// Sends SIGTERM, after which the command must exit with status 0.
    pub(super) async fn stop(mut self) -> Result<(), String> {
        let pid =
            self.process.id().and_then(|id| Pid::from_raw(id as i32)).ok_or_else(|| self.failure("no process"))?;
        kill_process(pid, Signal::TERM).map_err(|error| self.failure(error))?;
        let exit = timeout(STALL_TIMEOUT, self.process.wait()).await;
        match exit {
            Ok(Ok(status)) if status.success() => Ok(()),
            other => Err(self.failure(format!("{other:?} after SIGTERM"))),
        }
    }

    fn failure(&self, why: impl std::fmt::Display) -> String {
        format!("continuous backup: {why}; see {}", self.log.display())
    }
}

/// Parses a name such as `changes-000000000002-2027-01-03T05-45-32.123Z`.
fn time_in_name(name: &str) -> Option<SystemTime> {
    let (_, time) = name.strip_prefix("base-").or(name.strip_prefix("changes-"))?.split_once('-')?;
    let (date, time) = time.strip_suffix('Z')?.split_once('T')?;
    humantime::parse_rfc3339(&format!("{date}T{}Z", time.replace('-', ":"))).ok()
}
