//! The deterministic core of Dunlin: replication, membership, consensus and log storage.
//!
//! This crate performs no I/O. It reads no clock and no entropy, and opens no socket or file. A driver passes inputs
//! to a [`node::Node`] and executes the effects that it returns. There are two drivers: `dunlin-runtime` and the
//! simulator, `dunlin-sim`.
//!
//! The data types are in `dunlin-model`. Each module here uses only the ones before it: [`membership`], [`store`],
//! [`replication`], [`control`] and [`large`], [`node`].

pub mod control;
pub mod large;
pub mod membership;
pub mod node;
pub mod replication;
pub mod store;
pub mod usage;
