//! The deterministic core of Dunlin: replication, membership and consensus.
//!
//! This crate performs no I/O. It reads no clock and no entropy, and opens no socket or file. A driver passes inputs
//! to a [`node::Node`] and executes the effects that it returns. There are two drivers: `dunlin-runtime` and the
//! simulator, `dunlin-sim`.
//!
//! The data types are in `dunlin-model`, and the storage engine is `dunlin-store`. Each module here uses only the ones
//! before it: [`membership`], [`replication`], [`control`], [`client`], [`large`], [`listing`], [`locks`], [`backup`],
//! [`schema`], [`node`].

pub mod backup;
pub mod client;
pub mod control;
pub mod large;
pub mod listing;
pub mod locks;
pub mod membership;
pub mod node;
pub mod replication;
pub mod schema;
pub mod usage;
