//! The files in the data directory that do not belong to the store: node identity, layouts, policies, runs and join
//! credentials.
//!
//! Each file is replaced atomically, so a crash leaves either the old or the new contents.

mod checksum;
pub mod disk;
pub mod identity;
pub mod join_files;
pub mod layouts;
pub mod policies;
pub mod removal;
pub mod runs;
pub mod storage_mode;

/// File with a bearer token that grants admin rights on this node. A new token is generated at each start.
pub const ADMIN_TOKEN_FILE: &str = "admin-token";

/// File with the id and membership address of each node that has moved since the layout was committed, one per line.
pub const ADDRESSES_FILE: &str = "addresses";

/// Empty file that marks the directory of a node in in-memory mode.
pub const IN_MEMORY_FILE: &str = "in-memory";

/// File with the number of the last segment that the current scrub pass has verified.
pub const SCRUB_POSITION_FILE: &str = "scrub-position";

/// File with the layout changes that are staged on this node. It is absent if there are none.
pub const STAGED_CHANGES_FILE: &str = "staged-changes.json";
