//! Assembles a node from the runtime and the HTTP server, and administers it.
//!
//! [`run`] starts and stops all components. This crate also has the control thread, joins, layout changes and the routes
//! for operators. No request for a key runs through it.

mod admission;
mod control;
mod drain;
pub mod join;
mod layouts;
mod lifecycle;
mod prefixes;
mod routes;
mod shard_threads;

pub use lifecycle::run;
pub use routes::api;
