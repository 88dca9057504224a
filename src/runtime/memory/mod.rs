//! In-memory mode: the store runs on a `MemoryDisk`, within a [`MemoryBudget`]. See docs/internals/in-memory.md.

mod budget;

pub use budget::fit_settings;
pub(crate) use budget::{MemoryBudget, MemoryMeter};
