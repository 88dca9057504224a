//! Changes the policy document: namespaces, users, tokens, and the records of backups and restores.

mod access_admin;
mod backups;
mod claims;
mod confirmation;
mod entries;
mod error;
mod renewal;

pub use access_admin::AccessAdmin;
pub use claims::Claims;
pub(crate) use confirmation::{Impact, confirm};
pub use error::AccessError;
pub use renewal::renew_lease;
