//! How much memory nodes have, by what the system says of their processes.

use procfs::process::Process;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;

/// Between two looks. The system keeps the most there ever was, so that nothing between them is missed but what a process has
/// taken just before its end.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a node may have that holds nothing: the figure that issue 4 sets.
const BASELINE_BYTES: u64 = 64 << 20;

/// `storage.cache_bytes`, which no scenario changes.
const CACHE_BYTES: u64 = 24 << 20;

/// What a key may take after a load (docs/operations.md).
const KEY_BYTES: u64 = 90;

/// `limits.max_held_body_bytes`: values on their way, of all clients together.
const MAX_BODY_BYTES: u64 = 256 << 20;

/// Are there so many clients that their values count?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyMemory {
    /// A few hundred clients with values of some hundred bytes: no.
    Negligible,
    /// Thousands.
    AtLimit,
}

impl BodyMemory {
    /// What docs/operations.md says a node with so many keys has at most.
    pub(crate) fn allowed_bytes(self, keys: u64) -> u64 {
        let bodies = if self == BodyMemory::AtLimit { MAX_BODY_BYTES } else { 0 };
        BASELINE_BYTES + CACHE_BYTES + KEY_BYTES * keys + bodies
    }
}

/// All nodes' memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct MemoryReport {
    /// By what is documented.
    pub(crate) allowed_bytes: u64,
    /// By name; none of a cluster that exists.
    pub(crate) nodes: BTreeMap<String, Usage>,
}

/// Resident memory of a node, over all its processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Usage {
    /// At any time.
    pub(crate) most_bytes: u64,
    /// At the last look.
    pub(crate) last_bytes: u64,
}

/// Looks at a node's process as long as there is one.
#[derive(Debug, Default)]
pub(crate) struct MemoryMonitor {
    usage: Arc<Mutex<Usage>>,
    task: JoinSet<()>,
}

impl MemoryMonitor {
    /// The node has a new process.
    pub(crate) fn follow(&mut self, process: u32) {
        self.task = JoinSet::new();
        let usage = Arc::clone(&self.usage);
        self.task.spawn(async move {
            while let Some(now) = Usage::of(process) {
                {
                    let mut usage = usage.lock().unwrap_or_else(PoisonError::into_inner);
                    *usage = Usage { most_bytes: usage.most_bytes.max(now.most_bytes), ..now };
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// What was seen so far; nothing but zeros if the system does not tell.
    pub(crate) fn usage(&self) -> Usage {
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Usage {
    /// By the system's account of a process; none if it has ended and has no memory any more.
    fn of(process: u32) -> Option<Usage> {
        let status = Process::new(process.cast_signed()).and_then(|process| process.status()).ok()?;
        Some(Usage { most_bytes: status.vmhwm? << 10, last_bytes: status.vmrss? << 10 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_in_bytes_and_absent_after_exit() {
        let usage = Usage::of(std::process::id()).unwrap();
        assert!(usage.most_bytes >= usage.last_bytes && usage.last_bytes > 1 << 20, "{usage:?}");

        let mut child = std::process::Command::new("true").spawn().unwrap();
        // The child stays a zombie until `wait`, so this loop ends only if a zombie has no usage.
        while Usage::of(child.id()).is_some() {
            std::thread::yield_now();
        }
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn a_process_is_followed_and_the_most_is_remembered() {
        let mut watch = MemoryMonitor::default();
        watch.usage.lock().unwrap().most_bytes = u64::MAX;
        watch.follow(std::process::id());
        while watch.usage().last_bytes == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(watch.usage().most_bytes, u64::MAX);
    }
}
