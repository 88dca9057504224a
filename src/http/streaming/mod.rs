//! Request and response bodies that are too large for memory, and byte ranges.

mod range;
mod receive;
mod send;

pub(super) use receive::{receive_part, receive_value};
pub(super) use send::send;
