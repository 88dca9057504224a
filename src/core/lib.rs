//! The deterministic core of Dunlin: replication, membership, placement and log storage.
//!
//! This crate performs no I/O. It reads no clock and no entropy, and opens no socket or file. A driver passes inputs
//! to a [`node::Node`] and executes the effects that it returns. There are two drivers: the runtime in the `dunlin`
//! crate and the simulator in `dunlin-sim`.
//!
//! Modules form layers, and a module depends only on lower layers:
//!
//! | Layer | Modules |
//! |---|---|
//! | 0 | [`base`] |
//! | 1 | [`causal`], [`ring`], [`policy`], [`filter`] |
//! | 2 | [`register`], [`membership`] |
//! | 3 | [`store`] |
//! | 4 | [`replication`] |
//! | 5 | [`control`], [`large`] |
//! | 6 | [`node`] |

pub mod base;
pub mod causal;
pub mod control;
pub mod filter;
pub mod large;
pub mod membership;
pub mod node;
pub mod policy;
pub mod register;
pub mod replication;
pub mod ring;
pub mod store;
