//! Runs that test ranges, partition keys and patches on one table.

mod conversion;
mod locality;
mod patches;
mod schema_requests;
mod stages;
mod stock;
mod switch;

pub use conversion::conversion;
pub use locality::partition_key_costs;
pub use patches::patches;
pub(super) use stages::config;
pub use stages::ranges;
pub use switch::schema_changes;
