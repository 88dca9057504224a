//! Administration of strong keys: making a prefix strong, and forced recovery.
//!
//! Both propose a layout that moves no data, and wait until it is the only live version.

mod admin;
mod error;

pub(crate) use admin::StrongAdmin;
pub(crate) use error::StrongAdminError;
