//! Member records and their order of precedence.

use super::identity::Identity;
use dunlin_model::base::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum number of members, including those that are down or have left. Members are never removed and take about 1
/// KiB each. Further members are ignored and counted.
pub const MAX_MEMBERS: usize = 16_384;

/// Exclusive upper bound on incarnations, which prevents overflow when a node refutes.
pub const MAX_INCARNATION: u64 = 1 << 62;

/// The state of a member. At equal incarnations, a later variant takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberState {
    /// The member responds to probes.
    #[serde(rename = "a")]
    Alive,
    /// The member failed a probe and has time to refute. It still counts as reachable.
    #[serde(rename = "s")]
    Suspect,
    /// The member did not refute in time. It is unreachable and is retried forever.
    #[serde(rename = "d")]
    Down,
    /// The member left gracefully. It is unreachable and is retried forever.
    #[serde(rename = "l")]
    Left,
}

/// The local record of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's identity, shared with its other records while it is unchanged.
    pub identity: Arc<Identity>,
    /// Raised only by the member itself, when it restarts, refutes, changes its identity or leaves.
    pub incarnation: u64,
    /// The member's state at this incarnation.
    pub state: MemberState,
}

impl MemberState {
    /// Returns whether requests may be sent to a member in this state.
    pub fn is_reachable(self) -> bool {
        matches!(self, MemberState::Alive | MemberState::Suspect)
    }
}

impl Member {
    /// Returns the member's node id.
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Returns whether this record replaces `stored`, a record of the same node.
    ///
    /// The order is total, so all nodes keep the same record regardless of arrival order. Records that differ only in
    /// identity come from two processes with the same id, and the tie is broken arbitrarily but consistently.
    pub fn supersedes(&self, stored: &Member) -> bool {
        (self.incarnation, self.state, &self.identity) > (stored.incarnation, stored.state, &stored.identity)
    }

    /// Returns this record with another state and the same incarnation.
    pub(crate) fn with_state(&self, state: MemberState) -> Member {
        Member { state, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::MemberState::{Alive, Down, Left, Suspect};
    use super::*;
    use crate::membership::tests::identity;
    use proptest::prelude::*;

    fn record(incarnation: u64, state: MemberState) -> Member {
        Member { identity: identity(1).into(), incarnation, state }
    }

    fn merge(a: Member, b: Member) -> Member {
        if b.supersedes(&a) { b } else { a }
    }

    fn any_record() -> impl Strategy<Value = Member> {
        let states = prop_oneof![Just(Alive), Just(Suspect), Just(Down), Just(Left)];
        (0..4u64, states, 0..3u32).prop_map(|(incarnation, state, capacity)| Member {
            identity: Identity { capacity, ..identity(1) }.into(),
            incarnation,
            state,
        })
    }

    #[test]
    fn precedence_is_by_incarnation_and_then_by_state() {
        let ascending = [(1, Alive), (1, Suspect), (1, Down), (1, Left), (2, Alive), (2, Suspect)];
        for (position, (incarnation, state)) in ascending.into_iter().enumerate() {
            for (lower_incarnation, lower_state) in ascending.into_iter().take(position) {
                let (high, low) = (record(incarnation, state), record(lower_incarnation, lower_state));
                assert!(high.supersedes(&low), "{high:?} must supersede {low:?}");
                assert!(!low.supersedes(&high), "{low:?} must not supersede {high:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn merge_is_commutative_associative_and_idempotent(a in any_record(), b in any_record(), c in any_record()) {
            prop_assert_eq!(merge(a.clone(), b.clone()), merge(b.clone(), a.clone()));
            prop_assert_eq!(
                merge(merge(a.clone(), b.clone()), c.clone()),
                merge(a.clone(), merge(b, c))
            );
            prop_assert_eq!(merge(a.clone(), a.clone()), a);
        }
    }
}
