//! The inputs and the errors of all steps of a migration.

mod error;
pub(crate) mod files;

pub use error::MigrateError;

use dunlin_model::base::{ClusterVersion, NodeId, WallTime};
use dunlin_store::Encryption;

/// The cluster version of a migrated directory.
pub const TARGET_VERSION: ClusterVersion = ClusterVersion::V5;

/// What a migration needs besides the directory.
#[derive(Debug, Clone)]
pub struct Options {
    /// The keys of an encrypted store.
    pub encryption: Option<Encryption>,
    /// The size of new segments in bytes.
    pub segment_bytes: u32,
    /// The nodes in the former setting `cluster.banned`. They are revoked.
    pub banned: Vec<NodeId>,
    /// The hash of the kernel's boot id, which shows whether unsynced records may have been lost.
    pub boot: u64,
    /// The time of new policy entries.
    pub now: WallTime,
}
