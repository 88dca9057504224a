//! Signals and reaps the descendants of this process.

use dunlin_host::platform::platform;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use std::time::{Duration, Instant};

/// How often a tree that is ending is checked for remaining processes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The descendants of this process.
pub(super) struct ProcessTree {
    /// A process group whose members also count. It finds orphans on systems where this process cannot adopt them.
    pub(super) group: Option<Pid>,
}

impl ProcessTree {
    /// Sends a signal to all processes, parents first.
    pub(super) fn signal(&self, signal: Signal) {
        for pid in self.members() {
            // The process may have exited, or may belong to another user.
            let _ = kill_process(pid, signal);
        }
    }

    /// Waits until all processes have exited, and kills those that remain after `grace_period`.
    pub(super) async fn end(&self, grace_period: Duration) {
        let kill_at = Instant::now() + grace_period;
        // The list of members alone could miss a process that forks and exits while the list is read.
        while reap_children(|_, _| ()) || !self.members().is_empty() {
            if Instant::now() >= kill_at {
                self.signal(Signal::KILL);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn members(&self) -> Vec<Pid> {
        let mut others = platform().process_table();
        let mut members = Vec::new();
        let mut parents = vec![std::process::id().cast_signed()];
        let group = self.group.map(|group| group.as_raw_nonzero().get());
        while let Some(parent) = parents.pop() {
            for process in others.extract_if(.., |process| process.parent == parent || Some(process.group) == group) {
                parents.push(process.pid);
                members.extend(Pid::from_raw(process.pid));
            }
        }
        members
    }
}

/// Reaps the children that have exited, and reports each status as a shell would. Returns whether any child remains.
pub(super) fn reap_children(mut report: impl FnMut(Pid, u8)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
                report(pid, code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX));
            }
            result => return result.is_ok(),
        }
    }
}
