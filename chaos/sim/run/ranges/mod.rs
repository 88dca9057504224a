//! Runs that test ranges and partition keys.

mod locality;
mod script;
mod stages;
mod switch;

pub use locality::partition_key_costs;
pub use stages::ranges;
