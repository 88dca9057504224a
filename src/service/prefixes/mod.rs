//! Administration of the prefixes in the layout: strong consistency, counters, partition keys, and forced recovery.
//!
//! Each proposes layouts that move no data, and waits until the last one is the only live version.

mod admin;
mod error;
mod group;
mod switch;

pub use admin::PrefixAdmin;
pub use error::PrefixAdminError;
pub use switch::Switch;
