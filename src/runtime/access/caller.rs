//! Who asks.

use super::role::{Grant, Role};
use std::sync::Arc;

/// Somebody who sends requests, as far as is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// Nobody is known to this cluster, and whoever reaches the node may do everything.
    Unrestricted,
    /// Nobody is known to this node either, but it has just started and not heard yet whom the others know. May look at the
    /// cluster, and must come again for the rest.
    Unsynchronized,
    /// One who has said and proven nothing.
    Anonymous,
    /// One who has.
    Authenticated(Arc<Principal>),
}

/// Somebody who has proven who it is.
#[derive(Debug, PartialEq, Eq)]
pub struct Principal {
    /// For logs: `user alice`, `token 4f1c...`.
    pub(super) name: String,
    pub(super) grants: Vec<Grant>,
    pub(super) freshness: RulesFreshness,
}

/// What a right stands on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RulesFreshness {
    /// All that the cluster has agreed on.
    Synchronized,
    /// What it had when this node was last up. Revoked since, perhaps.
    PossiblyStale,
}

impl Caller {
    pub(super) fn authenticated(name: String, grants: Vec<Grant>, footing: RulesFreshness) -> Caller {
        Caller::Authenticated(Arc::new(Principal { name, grants, freshness: footing }))
    }

    /// May this be done to this key, or to all keys with this prefix? Where no key is concerned, to none.
    pub fn is_allowed(&self, role: Role, key: &[u8]) -> bool {
        match self {
            Caller::Unrestricted => true,
            Caller::Unsynchronized => role <= Role::Metrics,
            Caller::Anonymous => role == Role::Anybody,
            // An admin of yesterday could make a new one here, for the whole cluster and for good.
            Caller::Authenticated(known) if role == Role::Admin && known.freshness == RulesFreshness::PossiblyStale => {
                false
            }
            Caller::Authenticated(known) => {
                role == Role::Anybody || known.grants.iter().any(|grant| grant.allows(role, key))
            }
        }
    }

    /// Is it refused this only until the node has heard the others?
    pub fn must_wait_for_sync(&self, role: Role) -> bool {
        match self {
            Caller::Unsynchronized => true,
            Caller::Authenticated(known) => {
                role == Role::Admin && known.freshness == RulesFreshness::PossiblyStale && self.has_role(role)
            }
            Caller::Unrestricted | Caller::Anonymous => false,
        }
    }

    /// May this be done to any key at all?
    pub fn has_role(&self, role: Role) -> bool {
        match self {
            Caller::Authenticated(known) => known.grants.iter().any(|grant| grant.role >= role),
            Caller::Unrestricted | Caller::Unsynchronized | Caller::Anonymous => self.is_allowed(role, b""),
        }
    }

    /// For logs.
    pub fn name(&self) -> &str {
        match self {
            Caller::Unrestricted | Caller::Unsynchronized => "anybody",
            Caller::Anonymous => "a stranger",
            Caller::Authenticated(known) => &known.name,
        }
    }
}
