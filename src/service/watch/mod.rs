//! Drives watches and long polls for the front end. The protocol is in the core; see docs/internals/watch.md.

mod long_poll;
mod reservation;
mod stream;

pub use long_poll::{MAX_WAIT_MS, get_when_changed};
pub use stream::{Event, EventStream, StreamRequest, Watches};
