//! The in-memory state of each partition: its clock, its hash index and its recent dots.

pub(crate) mod hash_index;
pub(crate) mod internal;
pub(crate) mod recent;
mod slot;
pub(crate) mod table;
