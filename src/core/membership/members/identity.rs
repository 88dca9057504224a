//! The description of itself that a node gossips.

use dunlin_model::base::{ClusterId, NodeId, VersionRange};
use serde::{Deserialize, Serialize};

/// Maximum length of a node name, in bytes. These limits ensure that two full records fit in one datagram.
pub const MAX_NAME_BYTES: usize = 64;

/// Maximum length of a `host:port` address, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 96;

/// Maximum length of a zone name, in bytes.
pub const MAX_ZONE_BYTES: usize = 32;

/// Maximum length of the program version, in bytes.
pub const MAX_VERSION_BYTES: usize = 32;

/// A node's description of itself. Only that node changes it, and raises its incarnation each time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// The node's id, which never changes.
    pub node: NodeId,
    /// The node's cluster. Records of other clusters are rejected.
    pub cluster: ClusterId,
    /// The operator's name for the node.
    pub name: String,
    /// The address for data requests from peers.
    pub peer_address: String,
    /// The address of the failure detector.
    pub membership_address: String,
    /// The address of the HTTP API.
    pub http_address: String,
    /// The node's failure domain.
    pub zone: String,
    /// The node's relative share of the data.
    pub capacity: u32,
    /// The version of the Dunlin binary.
    pub version: String,
    /// The cluster versions that the binary supports.
    pub cluster_versions: VersionRange,
    /// The current actor of the node's store (unique-dot rule).
    pub actor: u64,
    /// The node's newest layout version. Kept up to date only while the node is not in that layout.
    pub layout_version: u64,
    /// The hash of that layout. Equal versions must have equal hashes.
    pub layout_hash: u64,
}

/// Why an identity is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// A field exceeds its length limit.
    #[error("{field} is {bytes} bytes long; at most {limit} are allowed")]
    TooLong {
        /// The field's name.
        field: &'static str,
        /// The field's length in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// An update tried to change the node id or the cluster id.
    #[error("the node id and the cluster id cannot be changed")]
    IdChanged,
}

impl Identity {
    /// Checks that all fields are within their length limits.
    pub fn check(&self) -> Result<(), IdentityError> {
        let texts = [
            ("name", &self.name, MAX_NAME_BYTES),
            ("peer_address", &self.peer_address, MAX_ADDRESS_BYTES),
            ("membership_address", &self.membership_address, MAX_ADDRESS_BYTES),
            ("http_address", &self.http_address, MAX_ADDRESS_BYTES),
            ("zone", &self.zone, MAX_ZONE_BYTES),
            ("version", &self.version, MAX_VERSION_BYTES),
        ];
        match texts.into_iter().find(|(_, text, limit)| text.len() > *limit) {
            Some((field, text, limit)) => Err(IdentityError::TooLong { field, bytes: text.len(), limit }),
            None => Ok(()),
        }
    }

    /// Checks that `next` is valid and has the same node and cluster ids.
    pub(crate) fn check_update(&self, next: &Identity) -> Result<(), IdentityError> {
        if (next.node, next.cluster) != (self.node, self.cluster) {
            return Err(IdentityError::IdChanged);
        }
        next.check()
    }

    /// Returns whether all addresses are equal. Different addresses indicate different processes.
    pub(crate) fn same_addresses(&self, other: &Identity) -> bool {
        self.peer_address == other.peer_address
            && self.membership_address == other.membership_address
            && self.http_address == other.http_address
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::identity;

    #[test]
    fn error_names_the_field_that_is_too_long() {
        let long = Identity { zone: "z".repeat(MAX_ZONE_BYTES + 1), ..identity(1) };
        assert_eq!(
            long.check(),
            Err(IdentityError::TooLong { field: "zone", bytes: MAX_ZONE_BYTES + 1, limit: MAX_ZONE_BYTES })
        );
    }

    #[test]
    fn update_cannot_change_the_node_id() {
        let me = identity(1);
        assert_eq!(me.check_update(&identity(2)), Err(IdentityError::IdChanged));
        assert_eq!(me.check_update(&Identity { capacity: 9, ..me.clone() }), Ok(()));
    }
}
