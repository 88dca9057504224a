//! The HTTP API against a core of a few lines: every status, header and code, over real sockets.

mod batches;
mod keys;
mod limits;
mod node;
mod siblings;
mod values;
