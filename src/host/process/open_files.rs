//! The process's limit on open file descriptors, and its division between clients and storage.

use crate::settings::Settings;
use dunlin_store::{DEFAULT_OPEN_SEGMENTS, MAX_COMPACTION_KEY_FILES, MAX_OPEN_KEY_FILES};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that every node needs: standard streams, sockets, event loops, the data directory and the log writer.
const BASE_FILES: u64 = 31;

/// Descriptors of each shard's event loop and UDP socket.
const SHARD_FILES: u64 = 5;

/// Allowance for short-lived descriptors: name lookups, compaction output, the scrubber and small files being saved.
const TRANSIENT_FILES: u64 = 256;

/// The descriptors that storage gets if the limit allows it. Under a lower limit, all four parts shrink in proportion,
/// because listings and compaction derive their limits from the number of open segments.
const STORAGE_FILES: u64 =
    (DEFAULT_OPEN_SEGMENTS + MAX_OPEN_KEY_FILES + MAX_COMPACTION_KEY_FILES) as u64 + TRANSIENT_FILES;

/// Maximum number of segments kept open for reading, which covers 1 TiB of 64 MiB segments. In a larger log most reads
/// go to the disk, which takes far longer than opening a file.
const MAX_OPEN_SEGMENTS: u64 = 16_384;

/// The soft limit to ask for if there is no hard limit, as on macOS. There, higher values may be rejected.
const OPEN_MAX: u64 = 10_240;

/// The `RLIMIT_NOFILE` limits. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFiles {
    /// The limit in effect.
    pub soft: Option<u64>,
    /// The maximum to which the process can raise the soft limit.
    pub hard: Option<u64>,
}

impl OpenFiles {
    /// Returns the limits of this process.
    pub fn current() -> OpenFiles {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        OpenFiles { soft: current, hard: maximum }
    }

    /// Raises the soft limit, often only 1,024, to the hard limit. Returns the resulting limits. A failure is only
    /// logged.
    pub fn raise() -> OpenFiles {
        let before = OpenFiles::current();
        let wanted =
            Rlimit { current: before.hard.or(before.soft.map(|soft| soft.max(OPEN_MAX))), maximum: before.hard };
        if let Err(error) = setrlimit(Resource::Nofile, wanted) {
            tracing::warn!(%error, "cannot raise the open file limit");
        }
        OpenFiles::current()
    }

    /// Raises and logs the limit, and preallocates the descriptors of a node with these settings.
    pub fn prepare_node(settings: &Settings) {
        let limits = OpenFiles::raise();
        limits.report(settings);
        limits.preallocate(limits.budget(settings));
    }

    /// Grows the kernel's descriptor table to hold `budget`, within the soft limit. Each entry takes 8 bytes. A failure
    /// is only logged.
    ///
    /// Linux doubles the table on demand. In a process with several threads, each doubling blocks the calling thread
    /// for an RCU grace period, about 10 ms, so a burst of new connections would stall the shard that accepts them.
    pub fn preallocate(self, budget: DescriptorBudget) {
        let wanted = (budget.connections + budget.segments) as u64 + STORAGE_FILES + BASE_FILES;
        let highest = wanted.min(self.soft.unwrap_or(u64::MAX)).saturating_sub(1);
        // The table does not shrink when the duplicate is closed.
        if let Err(error) = fcntl_dupfd_cloexec(std::io::stderr(), i32::try_from(highest).unwrap_or(i32::MAX)) {
            tracing::debug!(%error, "cannot preallocate the descriptor table");
        }
    }

    /// Divides the descriptors for a node with these settings.
    pub fn budget(self, settings: &Settings) -> DescriptorBudget {
        self.divide(settings.limits.max_connections.into(), settings.node.shards.per_node(1) as u64)
    }

    /// Reserves a third of the descriptors for storage, up to [`STORAGE_FILES`], before connections get theirs. Half of
    /// any spare descriptors keep more segments open.
    fn divide(self, max_connections: u64, shards: u64) -> DescriptorBudget {
        let usable = self.soft.unwrap_or(u64::MAX).saturating_sub(BASE_FILES + SHARD_FILES * shards);
        let connections = (usable - (usable / 3).min(STORAGE_FILES)).min(max_connections).max(1);
        let rest = usable.saturating_sub(connections);
        let share = rest.min(STORAGE_FILES) * DEFAULT_OPEN_SEGMENTS as u64 / STORAGE_FILES;
        let segments = (share + rest.saturating_sub(STORAGE_FILES) / 2).clamp(1, MAX_OPEN_SEGMENTS);
        DescriptorBudget { connections: connections as usize, segments: segments as usize }
    }

    /// Logs the limits, and warns if they allow fewer connections than the settings do.
    fn report(self, settings: &Settings) {
        let show = |limit: Option<u64>| limit.map_or_else(|| "unlimited".into(), |limit| limit.to_string());
        tracing::info!(soft = show(self.soft), hard = show(self.hard), "open file limit");
        let connections = self.budget(settings).connections;
        let configured = u64::from(settings.limits.max_connections);
        if (connections as u64) < configured {
            let wanted =
                configured + STORAGE_FILES + BASE_FILES + SHARD_FILES * settings.node.shards.per_node(1) as u64;
            tracing::warn!(
                "the open file limit allows only {connections} client connections, fewer than limits.max_connections; \
                 raise it to {wanted} (ulimit -Hn, LimitNOFILE=)"
            );
        }
    }
}

/// The shares of the open file limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// Maximum number of client connections.
    pub connections: usize,
    /// Maximum number of segments kept open for reading.
    pub segments: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_FILES: u64 = STORAGE_FILES + BASE_FILES + SHARD_FILES;

    fn divide(soft: Option<u64>) -> (usize, usize) {
        let DescriptorBudget { connections, segments } = OpenFiles { soft, hard: None }.divide(10_000, 1);
        (connections, segments)
    }

    #[test]
    fn segments_get_half_of_the_spare_descriptors() {
        assert_eq!(divide(Some(10_000 + OWN_FILES)), (10_000, 256));
        assert_eq!(divide(Some(10_000 + OWN_FILES + 2 * 5_000)), (10_000, 256 + 5_000));
        assert_eq!([divide(Some(1 << 20)), divide(None)], [(10_000, 16_384); 2]);
    }

    #[test]
    fn connections_and_storage_fit_under_any_limit() {
        assert_eq!([divide(Some(1024)), divide(Some(9))], [(659, 94), (1, 1)]);
        for limit in 64..12_000 {
            let (connections, segments) = divide(Some(limit));
            let key_files = (segments / 2).min(MAX_OPEN_KEY_FILES) + segments.min(MAX_COMPACTION_KEY_FILES);
            let transient = segments.min(TRANSIENT_FILES as usize);
            let used = (connections + segments + key_files + transient) as u64 + BASE_FILES + SHARD_FILES;
            assert!(used <= limit, "{used} of {limit}");
        }
    }

    #[test]
    fn docs_state_the_required_number_of_descriptors() {
        let page = include_str!("../../../docs/guide/sizing.md");
        assert!(page.contains(&format!("`limits.max_connections` and {OWN_FILES} more")), "{OWN_FILES}");
    }
}
