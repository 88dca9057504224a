//! Assembles a node from the runtime, the services and the HTTP server.
//!
//! [`run`] starts and stops all components. This crate also has the control thread, and founds or joins a cluster.
//! No request runs through it.

mod control;
mod drain;
pub mod join;
mod lifecycle;
mod service_manager;
mod shard_threads;

pub use lifecycle::run;
