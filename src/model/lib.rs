//! Dunlin's data model: keys, causality, placement, policies and filters.
//!
//! The protocols, the storage engine and the clients share these types. The crate is deterministic and performs no I/O.
//! Every module builds on [`base`], and only [`register`] uses other modules too.

pub mod base;
pub mod causal;
pub mod filter;
pub mod policy;
pub mod register;
pub mod ring;
