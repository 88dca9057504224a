//! The files in the data directory that do not belong to the store: node identity, layouts, policies, runs and join
//! credentials. [`state_files::table`] lists them.

mod directory;
pub mod disk;
pub mod identity;
pub mod join_files;
pub mod layout_file;
pub mod layouts;
pub mod policies;
pub mod removal;
pub mod runs;
pub mod state_files;
pub mod storage_mode;

pub use directory::DataDir;
pub use state_files::table::{ADMIN_TOKEN_FILE, IN_MEMORY_FILE};
