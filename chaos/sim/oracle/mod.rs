//! The reference model: the history of client writes, and the values that this history allows a key to have.
//!
//! The oracle contains no dots, clocks or contexts. It derives what a plain write may supersede from the values that its
//! coordinator had stored or received, and the checkers compare the context in the response with that. The workload derives
//! the writes that remain after a majority is lost from the core's contexts.

mod history;
mod sums;
mod value;
mod write_set;

pub use history::{Oracle, Remains, Seen, Write, WriteKind, WriteStatus};
pub(crate) use sums::{Increments, MAX_INCREMENTS};
pub(crate) use value::FRAME_BYTES;
pub use value::{value_of, write_of};
pub use write_set::{WriteId, WriteSet};
