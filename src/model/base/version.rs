//! Cluster versions, which select the formats of messages and files. See docs/internals/versions.md.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A set of message and file formats. The layout names the version in effect, which never decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterVersion(pub u8);

impl ClusterVersion {
    /// The version of a layout that names none. A cluster keeps its first layout and its records when its version rises.
    pub const FIRST: Self = Self(1);
    /// The formats of release 0.4.0.
    pub const V5: Self = Self(5);
    /// The formats of release 0.5.0.
    pub const V6: Self = Self(6);
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

/// The cluster versions that a binary can run under.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VersionRange {
    /// The lowest version, inclusive.
    pub oldest: ClusterVersion,
    /// The highest version, inclusive.
    pub newest: ClusterVersion,
}

impl VersionRange {
    /// The range of this binary.
    pub const SUPPORTED: Self = Self { oldest: ClusterVersion::V5, newest: ClusterVersion::V6 };

    /// Returns the versions in ascending order.
    pub fn iter(self) -> impl Iterator<Item = ClusterVersion> {
        (self.oldest.0..=self.newest.0).map(ClusterVersion)
    }

    /// Checks that the binary can run in a cluster whose version is exactly `version`.
    pub fn check(self, version: ClusterVersion) -> Result<(), VersionError> {
        if version < self.oldest {
            return Err(VersionError::TooNew { supported: self, version });
        }
        self.check_at_least(version)
    }

    /// Checks that the binary may be able to run in a cluster whose version is `version` or higher.
    pub fn check_at_least(self, version: ClusterVersion) -> Result<(), VersionError> {
        if version > self.newest { Err(VersionError::TooOld { supported: self, version }) } else { Ok(()) }
    }
}

/// The versions of one node, which it announces on every connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeVersions {
    /// The range of the node's binary.
    pub supported: VersionRange,
    /// The version in the node's newest layout. The cluster's version is higher if that layout is outdated.
    pub current: ClusterVersion,
}

impl NodeVersions {
    /// Returns the versions of a node that runs this binary.
    pub const fn at(current: ClusterVersion) -> Self {
        Self { supported: VersionRange::SUPPORTED, current }
    }

    /// Returns the version whose formats the node writes. A node that has lost its disk starts from the cluster's
    /// first layout, whose version its binary may no longer support.
    pub fn written(self) -> ClusterVersion {
        self.current.max(self.supported.oldest)
    }

    /// Returns whether each of the two nodes can read what the other writes.
    pub fn is_compatible_with(self, peer: NodeVersions) -> bool {
        self.written().max(peer.written()) <= self.supported.newest.min(peer.supported.newest)
    }

    /// Returns whether `peer` writes a version that is too old for this binary. Its own binary may support both, so neither
    /// node has to exit. It needs a migration, and would mistake the renumbered layouts of a migrated node for its own lost state.
    pub fn is_ahead_of(self, peer: NodeVersions) -> bool {
        peer.written() < self.supported.oldest
    }

    /// Fails if `peer` shows that this node has the wrong binary. Of two incompatible nodes, at least one has.
    pub fn check_against(self, peer: NodeVersions) -> Result<(), VersionError> {
        self.supported.check_at_least(peer.current)?;
        if self.current <= peer.supported.newest && !self.is_compatible_with(peer) {
            return self.supported.check(self.current.max(peer.current));
        }
        Ok(())
    }
}

impl Default for NodeVersions {
    /// The versions in a cluster that this binary has created.
    fn default() -> Self {
        Self::at(VersionRange::SUPPORTED.newest)
    }
}

/// The reason that a binary cannot run in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// The cluster has been upgraded beyond the binary.
    #[error(
        "this binary is too old: the cluster version is {version}, and it supports {supported}. Install a release that \
         supports cluster version {version}. An upgraded cluster cannot return to an older version, except from a backup"
    )]
    TooOld {
        /// The range of the binary.
        supported: VersionRange,
        /// The version of the cluster.
        version: ClusterVersion,
    },
    /// The cluster is too old for a rolling upgrade.
    #[error(
        "this binary is too new: the cluster version is {version}, and it supports {supported}. Stop all nodes, and \
         run `dunlin migrate` on each"
    )]
    TooNew {
        /// The range of the binary.
        supported: VersionRange,
        /// The version of the cluster.
        version: ClusterVersion,
    },
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest { self.newest.fmt(f) } else { write!(f, "{} to {}", self.oldest, self.newest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(oldest: u8, newest: u8, current: u8) -> NodeVersions {
        let supported = VersionRange { oldest: ClusterVersion(oldest), newest: ClusterVersion(newest) };
        NodeVersions { supported, current: ClusterVersion(current) }
    }

    #[test]
    fn old_binary_is_accepted_until_the_cluster_version_is_raised() {
        assert!(node(1, 1, 1).is_compatible_with(node(1, 2, 1)));
        assert!(matches!(node(1, 1, 1).check_against(node(1, 2, 2)), Err(VersionError::TooOld { .. })));
    }

    #[test]
    fn wiped_node_is_too_new_only_if_a_peer_cannot_have_been_upgraded() {
        assert!(node(2, 3, 1).is_compatible_with(node(1, 2, 2)));
        assert!(matches!(node(2, 3, 1).check_against(node(1, 1, 1)), Err(VersionError::TooNew { .. })));
    }

    #[test]
    fn migrated_node_is_ahead_of_the_previous_release_until_that_is_upgraded() {
        let migrated = node(4, 5, 4);
        assert!(migrated.is_ahead_of(node(3, 4, 3)));
        assert!(!migrated.is_ahead_of(node(3, 4, 4)) && !migrated.is_ahead_of(node(4, 5, 3)));
    }

    #[test]
    fn node_that_supports_the_cluster_version_never_exits() {
        let all = (1..=4).flat_map(|newest| {
            (1..=newest).flat_map(move |oldest| (1..=newest).map(move |current| node(oldest, newest, current)))
        });
        for (one, other) in all.clone().flat_map(|one| all.clone().map(move |other| (one, other))) {
            let exits = one.check_against(other).is_err();
            assert!(!exits || one.supported.check(one.current.max(other.current)).is_err(), "{one:?}, {other:?}");
            assert_eq!(one.is_compatible_with(other), !exits && other.check_against(one).is_ok(), "{one:?}, {other:?}");
        }
    }
}
