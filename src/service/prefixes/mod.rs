//! Administration of the prefixes in the layout: strong consistency, counters, partition keys, and forced recovery.
//!
//! The protocol is in [`dunlin_core::schema`].

mod admin;
mod error;

pub use admin::PrefixAdmin;
pub use dunlin_core::schema::Switch;
pub use error::PrefixAdminError;
