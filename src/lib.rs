//! Dunlin: a leaderless, Dynamo-style key-value store.
//!
//! This crate contains the parts that perform I/O: the server (`runtime`), the command line (`cli`), the load
//! generator (`bench`) and the Rust client (`client`). The protocols and the storage engine are in `dunlin-core`, whose
//! modules are re-exported here.
//!
//! An application that only needs the client should disable the default features and enable `client`.

pub use dunlin_core::{
    base, causal, control, filter, large, membership, node, policy, register, replication, ring, store,
};

#[cfg(feature = "client")]
pub mod api;
#[cfg(feature = "runtime")]
pub mod bench;
#[cfg(feature = "runtime")]
pub mod cli;
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "runtime")]
pub mod runtime;
