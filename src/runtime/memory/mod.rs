//! In-memory mode: the store runs on a [`RamDisk`], within a [`MemoryBudget`]. See docs/internals/in-memory.md.

mod budget;
mod disk;

pub(crate) use budget::{MemoryBudget, MemoryMeter, fit_settings};
pub use disk::{RamDisk, RamFile};
