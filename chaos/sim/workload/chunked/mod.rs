//! Clients that upload, read and overwrite values with tiny chunks, and the collector of each node.
//!
//! They run the shipped code of [`dunlin_core::large`]. A task belongs to one process: it waits while that is paused, and
//! ends with it.

mod clients;
mod jobs;
mod task;

pub(crate) use clients::{ChunkedClients, is_call, is_key};
