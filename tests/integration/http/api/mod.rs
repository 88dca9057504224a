//! The HTTP API against a core of a few lines: every status, header and code, over real sockets.

mod batches;
mod docs;
mod fixture;
mod limits;
mod listing;
mod node;
mod siblings;
mod values;
