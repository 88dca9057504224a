//! Fault injection against real Dunlin processes. The deterministic simulator is the `dunlin-sim` crate.

#![allow(clippy::indexing_slicing, reason = "the harness indexes only its own tables; a panic is a harness bug")]

#[cfg(feature = "live")]
pub mod live;
