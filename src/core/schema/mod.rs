//! Changes the prefixes in the layout: strong consistency, counters, partition keys, and forced recovery.
//!
//! Each change proposes layouts that move no data, and waits until the last one is the only live version. See
//! docs/internals/namespaces.md.

mod driver;
mod error;
mod group;
mod listing;
mod switch;

pub use driver::{SchemaDriver, can_end_freeze};
pub use error::SchemaError;
pub use switch::Switch;
