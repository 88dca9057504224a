//! Changes the policy document: namespaces, users, tokens, and the records of backups and restores.

mod access_admin;
mod backups;
mod claims;
mod entries;
mod error;
mod majority;

pub use access_admin::AccessAdmin;
pub use claims::Claims;
pub use error::AccessError;
pub use majority::follow_majority;
