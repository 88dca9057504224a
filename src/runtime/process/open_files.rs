//! The process's limit on open file descriptors.

use crate::store::{DEFAULT_OPEN_SEGMENTS, MAX_COMPACTION_KEY_FILES, MAX_OPEN_KEY_FILES};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Allowance for miscellaneous descriptors: the log writer, compaction, the scrubber, the data directory and the QUIC
/// sockets.
const OTHER_FILES: u64 = 256;

/// Descriptors that a node needs in addition to client connections.
const OWN_FILES: u64 = (DEFAULT_OPEN_SEGMENTS + MAX_OPEN_KEY_FILES + MAX_COMPACTION_KEY_FILES) as u64 + OTHER_FILES;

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

    /// Returns how many segments may be kept open for reading: the store's default plus half of the spare descriptors.
    pub(crate) fn for_segments(self, max_connections: usize) -> usize {
        let left = self.soft.unwrap_or(u64::MAX).saturating_sub(max_connections as u64 + OWN_FILES);
        let more = (left / 2).min(MAX_OPEN_SEGMENTS - DEFAULT_OPEN_SEGMENTS as u64);
        DEFAULT_OPEN_SEGMENTS + more as usize
    }

    /// Logs the limits, and warns if `max_connections` clients could leave too few descriptors for the log.
    pub(crate) fn report(self, max_connections: usize) {
        let show = |limit: Option<u64>| limit.map_or_else(|| "unlimited".into(), |limit| limit.to_string());
        tracing::info!(soft = show(self.soft), hard = show(self.hard), "open file limit");
        let wanted = max_connections as u64 + OWN_FILES;
        if self.soft.is_some_and(|soft| soft < wanted) {
            tracing::warn!(wanted, "the open file limit is too low for limits.max_connections; raise the hard limit");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_get_half_of_the_spare_descriptors() {
        let segments = |soft| OpenFiles { soft, hard: None }.for_segments(10_000);
        assert_eq!(segments(Some(1024)), 256);
        assert_eq!(segments(Some(10_000 + OWN_FILES)), 256);
        assert_eq!(segments(Some(10_000 + OWN_FILES + 2 * 5_000)), 256 + 5_000);
        assert_eq!(segments(Some(1 << 20)), 16_384);
        assert_eq!(segments(None), 16_384);
    }

    #[test]
    fn docs_state_the_required_number_of_descriptors() {
        let page = include_str!("../../../docs/guide/operations.md");
        assert!(page.contains(&format!("`limits.max_connections` and {OWN_FILES} more")), "{OWN_FILES}");
    }
}
