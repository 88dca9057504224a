//! The reasons that a migration fails.

use dunlin_host::data_dir::state_files::StateError;
use dunlin_model::policy::PolicyError;
use dunlin_model::ring::PartitionId;
use dunlin_store::{AppendError, DiskError, OpenError};

/// A failed migration. It has lost nothing, and can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// Another process has locked the directory.
    #[error("another process is using this directory; stop all nodes of the cluster first")]
    Running,
    /// A file that the node cannot do without has no usable copy.
    #[error(
        "{0} is missing or corrupt. Restore the file or a backup of this node, or treat its disk as lost after the other \
         nodes are migrated"
    )]
    Damaged(String),
    /// A record has a valid checksum, but no known format.
    #[error("cannot read the record at offset {offset} of {file}: {reason}")]
    Undecodable {
        /// The name of the segment.
        file: String,
        /// The offset of the record's frame.
        offset: u32,
        /// The step that failed.
        reason: &'static str,
    },
    /// A transaction of cluster version 1 has locked keys. Its outcome may be stored only on other nodes.
    #[error(
        "the node stopped while a transaction was committing in partition {0}. Start the nodes that are not migrated yet \
         with their old release and without clients, stop them after a minute, and repeat this command. If most replicas \
         are already migrated, the transaction has ended there: treat this node's disk as lost instead"
    )]
    OpenTransaction(PartitionId),
    /// The policies have no room for a new entry.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// A store cannot be read or created.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// A state file cannot be serialized.
    #[error(transparent)]
    State(StateError),
    /// A disk call failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<StateError> for MigrateError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Disk(error) => Self::Disk(error),
            other => Self::State(other),
        }
    }
}

impl From<AppendError> for MigrateError {
    fn from(error: AppendError) -> Self {
        Self::Disk(error.into_disk_error())
    }
}
