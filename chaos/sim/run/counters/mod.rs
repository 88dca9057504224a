//! Scripted runs with convergent counters and sets, in which every request must succeed and every value is known.

mod partition;
mod requests;
mod size;

pub use partition::partitioned_updates;
pub use size::{CounterSizes, counter_sizes};
