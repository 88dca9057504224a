//! Tracks the resident memory of node processes and computes its documented upper bound.

use dunlin_host::platform::platform;
use dunlin_model::base::limits::MAX_OPEN_TRANSACTION_BYTES;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;

/// The kernel records the peak, so polling misses only growth just before a process exits.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Memory allowed for a node without data: the documented 64 MiB, less 16 MiB for the code of a release binary.
const BASELINE_BYTES: u64 = 48 << 20;

/// The default of `storage.cache_bytes`. No scenario changes it.
const CACHE_BYTES: u64 = 24 << 20;

/// Memory allowed per key (see docs/guide/sizing.md).
const KEY_BYTES: u64 = 90;

/// The default of `limits.max_buffered_body_bytes`, which bounds the bodies of all requests in flight.
const MAX_BODY_BYTES: u64 = 256 << 20;

/// How much memory the request bodies of a scenario may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyMemory {
    /// A few hundred clients with small values.
    Negligible,
    /// A thousand clients or more, which may reach `limits.max_buffered_body_bytes`.
    AtLimit,
    /// Like `AtLimit`, and open transactions reach their limit too.
    WithTransactions,
}

impl BodyMemory {
    /// Returns the documented upper bound on the memory of a node that stores `keys` keys.
    pub(crate) fn allowed_bytes(self, keys: u64) -> u64 {
        let bodies = match self {
            Self::Negligible => 0,
            Self::AtLimit => MAX_BODY_BYTES,
            Self::WithTransactions => MAX_BODY_BYTES + MAX_OPEN_TRANSACTION_BYTES as u64,
        };
        BASELINE_BYTES + CACHE_BYTES + KEY_BYTES * keys + bodies
    }
}

/// The memory usage of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct MemoryReport {
    /// The documented upper bound for one node.
    pub(crate) allowed_bytes: u64,
    /// Usage by node name. Empty for an external cluster.
    pub(crate) nodes: BTreeMap<String, Usage>,
}

/// Resident memory of a node without its code, across restarts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Usage {
    /// The peak.
    pub(crate) peak_bytes: u64,
    /// The value at the last poll.
    pub(crate) last_bytes: u64,
}

/// Polls the memory usage of a node's current process.
#[derive(Debug, Default)]
pub(crate) struct MemoryMonitor {
    usage: Arc<Mutex<Usage>>,
    task: JoinSet<()>,
}

impl MemoryMonitor {
    /// Switches to a new process of the node.
    pub(crate) fn follow(&mut self, process: u32) {
        self.task = JoinSet::new();
        let usage = Arc::clone(&self.usage);
        self.task.spawn(async move {
            let mut sampler = Sampler::new(process);
            while let Some(now) = sampler.sample() {
                {
                    let mut usage = usage.lock().unwrap_or_else(PoisonError::into_inner);
                    *usage = Usage { peak_bytes: usage.peak_bytes.max(now.peak_bytes), ..now };
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// Returns the usage observed so far, or zeros if the process cannot be inspected.
    pub(crate) fn usage(&self) -> Usage {
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the usage of one process repeatedly.
///
/// The code of a debug binary is several times larger than that of a release binary, so it is not counted. The kernel's
/// peak includes the code, and the kernel can evict code at any time, so each sample covers only the time since the last.
struct Sampler {
    process: u32,
    /// The resident code at the previous sample.
    code_bytes: u64,
}

impl Sampler {
    fn new(process: u32) -> Sampler {
        Sampler { process, code_bytes: 0 }
    }

    /// Returns `None` if the process has exited.
    fn sample(&mut self) -> Option<Usage> {
        let process = platform().process(self.process)?;
        // If this fails, later samples can only be too high.
        let _ = platform().reset_peak_memory(self.process);
        Some(self.without_code(process.peak_resident_bytes, process.resident_bytes, process.anonymous_bytes))
    }

    fn without_code(&mut self, peak_bytes: u64, resident_bytes: u64, anonymous_bytes: u64) -> Usage {
        let previous = std::mem::replace(&mut self.code_bytes, resident_bytes.saturating_sub(anonymous_bytes));
        let peak_bytes = peak_bytes.saturating_sub(previous.max(self.code_bytes));
        Usage { peak_bytes: peak_bytes.max(anonymous_bytes), last_bytes: anonymous_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_in_bytes_and_absent_after_exit() {
        let usage = Sampler::new(std::process::id()).sample().unwrap();
        assert!(usage.peak_bytes >= usage.last_bytes && usage.last_bytes > 1 << 16, "{usage:?}");

        let mut child = std::process::Command::new("true").spawn().unwrap();
        // The child stays a zombie until `wait`, so this loop ends only if a zombie has no usage.
        while Sampler::new(child.id()).sample().is_some() {
            std::thread::yield_now();
        }
        child.wait().unwrap();
    }

    #[test]
    fn evicted_code_neither_raises_the_peak_nor_hides_a_later_one() {
        let mut sampler = Sampler::new(0);
        assert_eq!(sampler.without_code(95, 90, 60).peak_bytes, 65);
        assert_eq!(sampler.without_code(90, 80, 60).peak_bytes, 60);
        assert_eq!(sampler.without_code(88, 80, 60).peak_bytes, 68);
    }

    #[tokio::test]
    async fn monitor_polls_process_and_keeps_peak() {
        let mut watch = MemoryMonitor::default();
        watch.usage.lock().unwrap().peak_bytes = u64::MAX;
        watch.follow(std::process::id());
        while watch.usage().last_bytes == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(watch.usage().peak_bytes, u64::MAX);
    }
}
