//! Replicates the policy document by gossip. See docs/internals/policies.md.
//!
//! ```text
//!  write, messages -----> +--------------------+ ----> send (best effort)
//!  persisted -----------> |  PolicyReplicator  | ----> persist
//!  peers, tick ---------> +--------------------+ ----> publish, synced, written
//! ```
//!
//! Entry values are opaque here. Invariant: a change is durable before it is sent, published or acknowledged, so a
//! restart never reverts it.

mod confirmation;
mod initial_sync;
mod replicator;

#[cfg(test)]
mod tests;

pub(super) use confirmation::PolicyReplicas;
pub use confirmation::{POLICY_LEASE, PolicyQuorum, RESPONSIVE_TIME};
pub use replicator::{PolicyEffect, PolicyInput, PolicyReplicator};
