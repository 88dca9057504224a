//! The quorums and other settings of one request.

use super::Explain;
use dunlin_model::base::NodeId;
use dunlin_model::policy::{Namespace, Quorum};
use serde::{Deserialize, Serialize};

/// Whether fallbacks count toward a quorum in place of unreachable primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sloppiness {
    /// Fallbacks count. For a write, a durable hint is a copy.
    Sloppy,
    /// Only primaries count.
    Strict,
}

impl Sloppiness {
    /// Returns whether fallbacks count toward `quorum`. They never count toward a local one, whose reads would then
    /// miss its writes.
    #[must_use]
    pub fn of(self, quorum: Quorum) -> Sloppiness {
        if quorum == Quorum::LocalMajority { Sloppiness::Strict } else { self }
    }
}

/// When a read stores its result on the replicas that lacked it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ReadRepair {
    /// After the response.
    #[default]
    Background,
    /// Before the response, so that no later read of a strict majority returns an older state. The read queries all
    /// primaries that are up.
    Blocking,
    /// Never, because the read queries only this primary. It needs a quorum of one.
    SingleReplica(NodeId),
}

/// The writes that a read or listing must see. They can change the size of a quorum that the client did not choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Overlap {
    /// Not known, so the read needs exactly its `r`.
    #[default]
    Unknown,
    /// None, because the client has chosen a quorum that can miss writes. A copy then counts before a peer has checked
    /// it for a rollback.
    Waived,
    /// Those on a majority. Half of an even number of replicas include one of them, and suffice if the others fail.
    Majority,
    /// Also those on a local quorum of this zone, which a majority can miss.
    LocalMajority,
}

/// Per-request settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The read quorum. It also selects the replicas from which a plain write reads its context (plain-write rule).
    pub r: Quorum,
    /// The number of durable copies that a write waits for.
    pub w: Quorum,
    /// Whether fallbacks count toward the quorums.
    pub sloppiness: Sloppiness,
    /// The request timeout in milliseconds.
    pub timeout_ms: u64,
    /// Whether to return an [`super::Explanation`] with the outcome.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub explain: Explain,
    /// When a read repairs stale replicas. It is not sent, because reads are never forwarded.
    #[serde(skip)]
    pub read_repair: ReadRepair,
    /// The writes that a read must see. It is not sent either.
    #[serde(skip)]
    pub overlap: Overlap,
}

impl Options {
    /// Returns these options with the defaults that `namespace` sets applied on top.
    pub fn with_namespace(self, namespace: &Namespace) -> Options {
        let sloppiness = namespace.sloppy.map(|sloppy| if sloppy { Sloppiness::Sloppy } else { Sloppiness::Strict });
        Options {
            r: namespace.r.unwrap_or(self.r),
            w: namespace.w.unwrap_or(self.w),
            sloppiness: sloppiness.unwrap_or(self.sloppiness),
            ..self
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            r: Quorum::Majority,
            w: Quorum::Majority,
            sloppiness: Sloppiness::Strict,
            timeout_ms: 2_000,
            explain: Explain::No,
            read_repair: ReadRepair::Background,
            overlap: Overlap::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_overrides_only_the_options_that_it_sets() {
        let defaults = Options::default();
        assert_eq!(defaults.with_namespace(&Namespace::default()), defaults);
        let sloppy = Namespace { w: Some(Quorum::All), sloppy: Some(true), ..Namespace::default() };
        let expected = Options { w: Quorum::All, sloppiness: Sloppiness::Sloppy, ..defaults };
        assert_eq!(defaults.with_namespace(&sloppy), expected);
    }
}
