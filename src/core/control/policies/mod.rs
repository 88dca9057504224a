//! How the cluster's policies spread and are kept. One page: docs/policies.md.
//!
//! ```text
//!  write, messages -----> +---------------------+ ----> send (best effort)
//!  persisted -----------> |  PolicyKeeper       | ----> persist (one answer each)
//!  peers, time ---------> +---------------------+ ----> policies in force, compared, written (once per write)
//! ```
//!
//! Owns: this node's copy of the document. Must not know: what its entries say. Invariant: nothing is told to a peer, an
//! operator or the drivers before it is durable here; so a restart takes nothing back.

mod initial_sync;
mod replicator;

#[cfg(test)]
mod tests;

pub use replicator::{PolicyEffect, PolicyInput, PolicyReplicator};
