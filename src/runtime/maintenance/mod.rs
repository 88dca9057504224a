//! Maintenance of the data directory: background compaction, scrubbing and indexing, and backups.

pub mod backup;
mod compaction_throttle;
pub(crate) mod compactor;
pub(crate) mod directory_size;
pub(crate) mod handle;
pub(crate) mod indexer;
pub mod restore;
pub(crate) mod scrubber;
pub mod unknown_files;
