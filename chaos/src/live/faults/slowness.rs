//! What scenarios do to make a node slow, and to have its disk fail.

use super::faults::FaultKind;
use super::meddler::{SyncFault, SyncInjector};
use super::stage::Harness;
use super::throttle::Throttle;
use std::time::Duration;

/// How much longer each sync of a slow disk takes: a turning disk with much to do.
const SYNC_DELAY: Duration = Duration::from_millis(50);

/// Exit status of a node that could not make a write durable.
const STORE_POISONED: i32 = 10;

impl Harness {
    /// Gives a node a fifth of the processor's time, for as long as the value is kept.
    pub(super) fn throttle(&mut self, node: usize) -> Result<Throttle, String> {
        let throttle = Throttle::start(self.cluster.nodes[node].pid()?)?;
        self.begin_slowness(FaultKind::Throttled, node, "has a fifth of the time");
        Ok(throttle)
    }

    /// Makes each sync of a node late, until the value lets go of it.
    pub(super) async fn slow_disk(&mut self, node: usize) -> Result<SyncInjector, String> {
        let meddler = SyncInjector::attach(self.cluster.nodes[node].pid()?, SyncFault::Delay(SYNC_DELAY)).await?;
        self.begin_slowness(FaultKind::SlowDisk, node, &format!("syncs {} ms late", SYNC_DELAY.as_millis()));
        Ok(meddler)
    }

    fn begin_slowness(&mut self, kind: FaultKind, node: usize, how: &str) {
        self.load.note_fault();
        let names = self.names(&[node]);
        let at_ms = self.log_event(&format!("{} {how}", names.join("")));
        self.report.faults.begin(kind, at_ms, names);
    }

    /// No node is slow any more. Returns when that was, in the run's time.
    pub(super) fn end_slowness(&mut self) -> u64 {
        self.load.note_fault();
        let at_ms = self.log_event("no node is slow any more");
        self.report.faults.end(&[FaultKind::Throttled, FaultKind::SlowDisk], at_ms, None);
        at_ms
    }

    /// The next sync of a node fails. Returns when it has ended, as it must.
    pub(super) async fn fail_sync(&mut self, node: usize) -> Result<(), String> {
        self.load.note_kill(&[node]);
        let names = self.names(&[node]);
        self.killed.extend(names.iter().cloned());
        let meddler = SyncInjector::attach(self.cluster.nodes[node].pid()?, SyncFault::Error).await?;
        let at_ms = self.log_event(&format!("syncs of {} fail", names.join("")));
        self.report.faults.begin(FaultKind::SyncFailed, at_ms, names);
        self.cluster.nodes[node].wait_for_exit(STORE_POISONED).await?;
        meddler.detach().await?;
        self.log_event(&format!("it has ended with {STORE_POISONED}"));
        Ok(())
    }
}
