//! The reference model: the history of client writes, and the values that this history allows a key to have.
//!
//! The oracle does not use dots, clocks or contexts, so it cannot share a bug with the core's causality tracking.

mod history;
mod value;
mod write_set;

pub use history::{Oracle, Remains, Seen, Write, WriteKind, WriteStatus};
pub(crate) use value::FRAME_BYTES;
pub use value::{value_of, write_of};
pub use write_set::{WriteId, WriteSet};
