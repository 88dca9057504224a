//! Changes the policy document: namespaces, users, tokens, and the records of backups and restores.

mod access_admin;
mod backups;

pub use access_admin::{AccessAdmin, AccessError};
pub use backups::BackupRecords;
