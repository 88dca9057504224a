//! What scenarios do to the nodes' processes and disks.

use super::cluster::SMALL_DISK_RESERVE_BYTES;
use super::convergence::CONVERGENCE_LIMIT;
use super::faults::FaultKind;
use super::report::CorruptionReport;
use super::rot::{Corrupted, Corruption, corrupt_segments};
use super::stage::{Harness, SMALL_DISK_NODE};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Between two looks at a node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// For news of the layouts to reach a node, and its status.
const LAYOUT_GOSSIP_DELAY: Duration = Duration::from_secs(1);

/// Among the reasons why a node is not ready.
const LAYOUT_PERSIST_FAILED: &str = "the layouts cannot be kept";

/// Counted by a node that was to hold a write for another, and had no room.
const REFUSED_HINTS: &str = "dunlin_events_total{event=\"hint_refused\"}";

impl Harness {
    /// One of all nodes, at random.
    pub(super) fn any_node(&mut self) -> usize {
        self.random.below(self.cluster.nodes.len() as u64) as usize
    }

    /// SIGKILL to these nodes, at once.
    pub(super) fn kill(&mut self, nodes: &[usize]) -> Result<(), String> {
        self.load.note_kill(nodes);
        let names = self.names(nodes);
        let at_ms = self.log_event(&format!("SIGKILL of {}", names.join(", ")));
        self.report.faults.begin(FaultKind::Killed, at_ms, names.clone());
        self.killed.extend(names);
        self.cluster.kill(nodes)
    }

    /// SIGTERM to a node; returns when it has ended, well. Clients go on to ask it.
    pub(super) async fn stop(&mut self, node: usize) -> Result<(), String> {
        self.load.tracker.mark_stopping(node);
        let at_ms = self.log_event(&format!("SIGTERM to {}", self.names(&[node]).join("")));
        self.report.faults.begin(FaultKind::Stopped, at_ms, self.names(&[node]));
        self.cluster.nodes[node].stop().await.map_err(|why| self.fail_cluster(why))
    }

    /// Starts these nodes again, without waiting until they are ready. Returns when that was, in the run's time.
    pub(super) fn restart(&mut self, nodes: &[usize]) -> Result<u64, String> {
        let names = self.names(nodes);
        let at_ms = self.log_event(&format!("restart of {}", names.join(", ")));
        for name in &names {
            self.report.faults.end(&[FaultKind::Killed, FaultKind::Stopped, FaultKind::SyncFailed], at_ms, Some(name));
        }
        self.report.faults.begin(FaultKind::Returning, at_ms, names);
        nodes.iter().for_each(|node| self.load.tracker.mark_restarted(*node));
        nodes.iter().try_for_each(|node| self.cluster.nodes[*node].start())?;
        Ok(at_ms)
    }

    /// SIGSTOP to a node: it keeps its connections and its beliefs, and does nothing. Clients stay away.
    pub(super) fn pause(&mut self, node: usize) -> Result<(), String> {
        self.load.note_kill(&[node]);
        let names = self.names(&[node]);
        let at_ms = self.log_event(&format!("SIGSTOP to {}", names.join("")));
        self.report.faults.begin(FaultKind::Paused, at_ms, names.clone());
        self.killed.extend(names);
        self.cluster.nodes[node].pause()
    }

    /// SIGCONT to a node. Returns when that was, in the run's time.
    pub(super) fn resume(&mut self, node: usize) -> Result<u64, String> {
        let names = self.names(&[node]);
        let at_ms = self.log_event(&format!("SIGCONT to {}", names.join("")));
        self.report.faults.end(&[FaultKind::Paused], at_ms, Some(&names[0]));
        self.report.faults.begin(FaultKind::Returning, at_ms, names);
        self.load.tracker.mark_restarted(node);
        self.cluster.nodes[node].resume()?;
        Ok(at_ms)
    }

    /// Has a node go on that may be paused, or starts it again. Returns when that was, in the run's time.
    pub(super) fn bring_back(&mut self, node: usize) -> Result<u64, String> {
        if self.cluster.nodes[node].is_running() { self.resume(node) } else { self.restart(&[node]) }
    }

    /// The disk of a killed node is lost. Its own files are there again: settings, certificate and key.
    pub(super) fn wipe(&mut self, node: usize) -> Result<(), String> {
        let data = self.cluster.nodes[node].data_dir();
        std::fs::remove_dir_all(&data).map_err(|error| format!("{}: {error}", data.display()))?;
        self.log_event(&format!("all data of {} are lost", self.names(&[node]).join("")));
        Ok(())
    }

    /// Another program fills the small disk; returns when its node has seen it.
    pub(super) async fn fill_disk(&mut self) -> Result<(), String> {
        let disk = self.cluster.small_disk.as_ref().ok_or("this scenario has no small disk")?;
        let taken = disk.fill(usize::MAX)?;
        let begun = Instant::now();
        while self.probe().metric(SMALL_DISK_NODE, "dunlin_disk_free_bytes").await? >= SMALL_DISK_RESERVE_BYTES {
            if begun.elapsed() >= CONVERGENCE_LIMIT {
                return Err(self.fail_cluster("the node does not notice that its disk is full".into()));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.load.note_fault();
        let name = self.names(&[SMALL_DISK_NODE]).join("");
        let at_ms = self.log_event(&format!("no space left for {name}: another program has taken {} MiB", taken >> 20));
        self.report.faults.begin(FaultKind::DiskFull, at_ms, vec![name]);
        Ok(())
    }

    /// News of the layouts comes while the small disk has no room for them; returns when its node says so (decision 0069).
    pub(super) async fn crowd_out_layouts(&mut self) -> Result<(), String> {
        let begun = Instant::now();
        while begun.elapsed() < CONVERGENCE_LIMIT {
            // The node gives up files that it had begun, and the layouts would fit there.
            self.cluster.small_disk.as_ref().ok_or("this scenario has no small disk")?.fill(usize::MAX)?;
            self.pause_and_resume((SMALL_DISK_NODE + 1) % self.cluster.nodes.len()).await?;
            sleep(LAYOUT_GOSSIP_DELAY).await;
            if self.probe().ready(SMALL_DISK_NODE).await.is_err_and(|why| why.contains(LAYOUT_PERSIST_FAILED)) {
                self.log_event("the layouts wait for room");
                return Ok(());
            }
        }
        Err("the layouts never met the full disk".into())
    }

    /// It gives everything back. Returns when, in the run's time.
    pub(super) fn free_disk(&mut self) -> Result<u64, String> {
        self.cluster.small_disk.as_ref().ok_or("this scenario has no small disk")?.free()?;
        self.load.note_fault();
        let at_ms = self.log_event("there is space again");
        self.report.faults.end(&[FaultKind::DiskFull], at_ms, None);
        Ok(at_ms)
    }

    /// Damages a node's sealed segments while it runs. Returns when, in the run's time.
    pub(super) fn rot(&mut self, node: usize, decay: Corruption) -> Result<u64, String> {
        let data = self.cluster.nodes[node].data_dir();
        let Corrupted { segments, bytes } =
            corrupt_segments(&data, decay, &mut self.random).map_err(|error| error.to_string())?;
        let name = self.names(&[node]).join("");
        let done = if decay == Corruption::BitFlips { "changed in" } else { "cut off" };
        let at_ms = self.log_event(&format!("{bytes} bytes {done} {segments} sealed segments of {name}"));
        self.report.faults.begin(FaultKind::Rotten, at_ms, vec![name]);
        let before = self.report.rot.unwrap_or_default();
        let (segments, bytes) = (before.segments + segments, before.bytes + bytes);
        self.report.rot = Some(CorruptionReport { segments, bytes, ..before });
        Ok(at_ms)
    }

    /// Waits until the node has repaired all that it has found.
    pub(super) async fn until_repaired(&mut self, node: usize) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let damaged = self.probe().metric(node, "dunlin_corrupt_records_total").await?;
            let repaired = self.probe().metric(node, "dunlin_repaired_records_total").await?;
            let done = damaged > 0 && damaged == repaired;
            let took_ms = begun.elapsed().as_millis() as u64;
            let rot = self.report.rot.get_or_insert_default();
            (rot.damaged, rot.repaired, rot.repaired_after_ms) = (damaged, repaired, done.then_some(took_ms));
            if done || begun.elapsed() >= CONVERGENCE_LIMIT {
                let at_ms =
                    self.log_event(&format!("{repaired} of {damaged} damaged records repaired after {took_ms} ms"));
                self.report.faults.end(&[FaultKind::Rotten], at_ms, None);
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The node that holds most hints, which begins to hand them over: returns while some are left.
    pub(super) async fn until_handing_over(&mut self, holder: usize) -> Result<(), String> {
        let (begun, mut most) = (Instant::now(), 0);
        loop {
            let now = self.hints_of(holder).await?;
            if 0 < now && now < most {
                self.log_event(&format!(
                    "{} has handed over {} of {most} hints",
                    self.names(&[holder]).join(""),
                    most - now
                ));
                return Ok(());
            }
            most = most.max(now);
            if (now == 0 && most > 0) || begun.elapsed() >= CONVERGENCE_LIMIT {
                return Err(format!(
                    "{now} of {most} hints left: no hand-over to be broken; more records make it longer"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The node that holds most hints.
    pub(super) async fn holder(&mut self) -> Result<usize, String> {
        let mut most = (0, 0);
        for node in self.load.tracker.up() {
            most = most.max((self.hints_of(node).await?, node));
        }
        if most.0 > 0 { Ok(most.1) } else { Err("no node holds a hint for the killed one".into()) }
    }

    /// Some node must have had no room for a hint: otherwise nobody was away for long.
    pub(super) async fn demand_refused_hints(&mut self) -> Result<(), String> {
        let mut refused = 0;
        for node in self.load.tracker.up() {
            refused += self.probe().metric(node, REFUSED_HINTS).await?;
        }
        self.log_event(&format!("{refused} hints were refused"));
        if refused > 0 { Ok(()) } else { Err("every hint found room; more records make the absence longer".into()) }
    }

    async fn hints_of(&self, node: usize) -> Result<u64, String> {
        Ok(self.probe().cluster(node).await?.hints())
    }

    /// What these nodes are called.
    pub(super) fn names(&self, nodes: &[usize]) -> Vec<String> {
        nodes.iter().map(|node| self.cluster.nodes[*node].name.clone()).collect()
    }
}
