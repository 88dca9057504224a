//! Maintenance of the data directory: background compaction, scrubbing and indexing, and backups.

pub mod backup;
mod compaction_throttle;
pub(crate) mod compactor;
pub(crate) mod handle;
pub(crate) mod indexer;
pub(crate) mod restore;
pub(crate) mod scrubber;
pub(crate) mod unknown_files;
