//! Cluster membership and failure detection.
//!
//! Implements SWIM (Das, Gupta and Motivala, 2002) with the Lifeguard extensions (Dadgar, Phillips and Currey, 2018).
//! [`Detector`] is the entry point. Its parts, from the bottom up:
//!
//! - `members`: member records, and the tables that hold them.
//! - `context`: configuration, inputs, effects, timers and local health.
//! - `gossip`: merging and spreading records, suspicion, full sync, and the wire format.
//! - `probing`: direct and indirect pings.
//!
//! Member states affect request routing but never data ownership. Requests may go to a [`MemberState::Suspect`]
//! member but not to a [`MemberState::Down`] one.
//!
//! Invariants: a record is only ever replaced by one that [supersedes](Member::supersedes) it, so nodes converge
//! regardless of message order. Only a member itself raises its incarnation, so a live member can always refute a false
//! suspicion. See docs/internals/membership.md.

mod context;
mod detector;
mod gossip;
mod members;
mod probing;

#[cfg(test)]
mod tests;

pub use context::{Counters, DetectorConfig, DetectorEffect, DetectorInput};
pub use detector::Detector;
pub use gossip::{MAX_DATAGRAM_BYTES, MAX_FULL_SYNC_BYTES};
pub use members::{
    Identity, IdentityError, MAX_ADDRESS_BYTES, MAX_INCARNATION, MAX_MEMBERS, MAX_NAME_BYTES, MAX_VERSION_BYTES,
    MAX_ZONE_BYTES, Member, MemberEvent, MemberState, MemberTable,
};
