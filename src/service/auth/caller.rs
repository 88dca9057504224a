//! The identity of a request's sender, and the check of its permissions.

use super::credential::Credential;
use dunlin_api::{Grant, Role};
use dunlin_model::base::{Key, Tenant, WallTime};
use dunlin_model::policy::KeyPrefix;
use std::sync::Arc;

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// Any client of a node that allows anonymous access, while authentication is off. Has all permissions.
    Unrestricted,
    /// Would be [`Unrestricted`](Self::Unrestricted), but the node has just started and its peers may have users that it has not
    /// received yet. Has only the `metrics` role until then.
    Unsynchronized,
    /// A client without credentials. Can use only public endpoints.
    Unauthenticated,
    /// A client with valid credentials.
    Authenticated(Arc<Principal>),
}

/// An authenticated user or token.
#[derive(Debug, PartialEq, Eq)]
pub struct Principal {
    grants: Vec<Grant>,
    freshness: RulesFreshness,
    credential: Credential,
    /// Derived from `credential` once, because a request uses them many times.
    name: String,
    tenant: Tenant,
    privilege: Option<Privilege>,
}

/// What an admin can request beyond the ordinary access to keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Privilege {
    /// See [`Caller::reading_restores`].
    ReadRestores,
    /// See [`Caller::restoring`].
    Restore,
}

/// Whether the rules that authenticated a caller are up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RulesFreshness {
    Synchronized,
    /// The rules were loaded from disk at startup. The grants may have been revoked while the node was down.
    PossiblyStale,
    /// Like `PossiblyStale`, but the node has stopped waiting for its peers.
    Saved,
}

/// The reason that a caller may not perform an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    /// The node cannot decide until it has received the current users and tokens from a peer.
    #[error(
        "the node is starting and has not synchronized users and tokens yet; retry, start more nodes, or authenticate \
         with the admin-token file in this node's data directory"
    )]
    NotSynchronized,
    /// The node serves under its saved policies, and the request would change them or the cluster.
    #[error(
        "this node has not synchronized users, tokens and namespaces since it started, so it refuses this change; \
         start more nodes, or authenticate with the admin-token file in this node's data directory"
    )]
    SavedRules,
    /// The node lacks a majority, so the caller may have lost its access. Nothing was changed.
    #[error(
        "this node cannot reach a majority of the nodes, so it cannot confirm your access; use another node, start more \
         nodes, or authenticate with the admin-token file in this node's data directory. Keys stay available if their \
         namespace or the node's defaults set sloppy, or an r or w below a majority"
    )]
    CutOff,
    /// The keys with this prefix are partly restored.
    #[error(
        "a restore of the prefix {0:?} is unfinished, so its keys are unavailable; retry. If the restore has stopped, an \
         admin must repeat or abandon it, as `dunlin cluster status` shows"
    )]
    Restoring(KeyPrefix),
    /// The caller sent no credentials.
    #[error("authentication is required: send a bearer token, a user name and password, or a client certificate")]
    Unauthenticated,
    /// The caller's kind of credential cannot create scoped tokens.
    #[error(
        "this credential cannot create scoped tokens; use a password, a token from `dunlin token create`, or a client \
         certificate that `dunlin certs list` shows"
    )]
    CannotDelegate,
    /// A scoped token tried to append to a value. The parts would end with the token, and the protocol could not report that.
    #[error("a scoped token cannot send a value in several requests on this route; send it at once, or use /uploads")]
    CannotAppend,
    /// A scoped token tried to read values that may have been replaced before it was created.
    #[error("this scoped token cannot read a history; create one with \"history\": true")]
    CannotReadHistory,
    /// The caller lacks the role.
    #[error("{caller} does not have the {} role{scope}", role.name())]
    Forbidden {
        /// The name of the caller.
        caller: String,
        /// The required role.
        role: Role,
        /// The keys for which the role is required, as the end of the message.
        scope: &'static str,
    },
}

impl Caller {
    pub(super) fn authenticated(credential: Credential, grants: Vec<Grant>, freshness: RulesFreshness) -> Caller {
        let name = credential.name();
        let tenant = Tenant::named(&name);
        Caller::Authenticated(Arc::new(Principal { grants, freshness, credential, name, tenant, privilege: None }))
    }

    /// Turns an admin into a caller that can only read, but also the keys of unfinished restores. Others are unchanged.
    #[must_use]
    pub fn reading_restores(self) -> Caller {
        self.with_privilege(Privilege::ReadRestores, Role::Read)
    }

    /// Makes the writes of an admin exempt from quotas. Other callers are unchanged.
    #[must_use]
    pub fn restoring(self) -> Caller {
        self.with_privilege(Privilege::Restore, Role::Admin)
    }

    fn with_privilege(self, privilege: Privilege, role: Role) -> Caller {
        if self.authorize(Role::Admin, b"").is_err() {
            return self;
        }
        Caller::Authenticated(Arc::new(Principal {
            grants: vec![Grant { role, prefix: KeyPrefix::default() }],
            freshness: self.freshness().unwrap_or(RulesFreshness::Saved),
            credential: self.credential().clone(),
            name: self.name().to_owned(),
            tenant: self.tenant(),
            privilege: Some(privilege),
        }))
    }

    pub(super) fn has_privilege(&self, privilege: Privilege) -> bool {
        matches!(self, Caller::Authenticated(principal) if principal.privilege == Some(privilege))
    }

    /// Checks that the caller has `role` for all keys that start with `prefix`. Pass an empty prefix for an operation
    /// that does not concern particular keys.
    pub fn authorize(&self, role: Role, prefix: &[u8]) -> Result<(), AccessDenied> {
        self.check_grants(role, prefix)?;
        if role != Role::Public && self.only_key().is_some() {
            return Err(self.forbidden(role, " for a prefix or a history, because the token is valid for only one key"));
        }
        Ok(())
    }

    /// Checks that the caller has `role` for one key.
    pub fn authorize_key(&self, role: Role, key: &Key) -> Result<(), AccessDenied> {
        if self.only_key().is_some_and(|only| only != key.as_bytes()) {
            return Err(self.forbidden(role, " for this key, because the token is valid for only one other key"));
        }
        self.check_grants(role, key.as_bytes())
    }

    /// Checks that the caller may read the history of the keys that it may read.
    pub(crate) fn authorize_history(&self) -> Result<(), AccessDenied> {
        match self.credential() {
            Credential::Scoped(claims) if !claims.reads_history() => Err(AccessDenied::CannotReadHistory),
            _ => Ok(()),
        }
    }

    /// Returns the key to which a scoped token restricts the caller's grants, if it does.
    pub fn only_key(&self) -> Option<&[u8]> {
        let Credential::Scoped(claims) = self.credential() else { return None };
        claims.key()
    }

    /// Checks that a grant covers `key`, regardless of [`Self::only_key`].
    pub(super) fn check_grants(&self, role: Role, key: &[u8]) -> Result<(), AccessDenied> {
        let principal = match self {
            _ if role == Role::Public => return Ok(()),
            Caller::Unrestricted => return Ok(()),
            Caller::Unsynchronized if role <= Role::Metrics => return Ok(()),
            Caller::Unsynchronized => return Err(AccessDenied::NotSynchronized),
            Caller::Unauthenticated => return Err(AccessDenied::Unauthenticated),
            Caller::Authenticated(principal) => principal,
        };
        // The grants and the namespaces may have changed while this node was down.
        if role > Role::Metrics && principal.freshness == RulesFreshness::PossiblyStale {
            return Err(AccessDenied::NotSynchronized);
        }
        if principal.grants.iter().any(|grant| grant.allows(role, key)) {
            return Ok(());
        }
        let looks_mistaken = |grant: &Grant| {
            let prefix = grant.prefix.as_bytes();
            prefix.contains(&b'*') || (prefix.starts_with(b"/") && !key.starts_with(b"/"))
        };
        let scope = match role {
            Role::Read | Role::Write if key.is_empty() => " for all keys",
            Role::Read | Role::Write if principal.grants.iter().any(looks_mistaken) => {
                " for this key or prefix; prefixes are literal, so grant a/ instead of a/* or /a/"
            }
            Role::Read | Role::Write => " for this key or prefix",
            Role::Public | Role::Metrics | Role::Admin => "",
        };
        Err(self.forbidden(role, scope))
    }

    fn forbidden(&self, role: Role, scope: &'static str) -> AccessDenied {
        AccessDenied::Forbidden { caller: self.name().to_owned(), role, scope }
    }

    /// Returns the freshness of the rules that authenticated the caller, or `None` if it is anonymous.
    pub(super) fn freshness(&self) -> Option<RulesFreshness> {
        match self {
            Caller::Authenticated(principal) => Some(principal.freshness),
            Caller::Unrestricted | Caller::Unsynchronized | Caller::Unauthenticated => None,
        }
    }

    /// Returns whether the caller has `role` for at least one key.
    pub fn has_role(&self, role: Role) -> bool {
        match self {
            Caller::Authenticated(principal) => principal.grants.iter().any(|grant| grant.role >= role),
            Caller::Unrestricted => true,
            Caller::Unsynchronized | Caller::Unauthenticated => self.authorize(role, b"").is_ok(),
        }
    }

    /// Returns the caller's grants, which [`Self::only_key`] restricts further. Fails if it has no credentials and needs
    /// them, or if that is not known yet.
    pub fn grants(&self) -> Result<Vec<Grant>, AccessDenied> {
        match self {
            Caller::Authenticated(principal) => Ok(principal.grants.clone()),
            Caller::Unrestricted => Ok(vec![Grant { role: Role::Admin, prefix: KeyPrefix::default() }]),
            Caller::Unsynchronized => Err(AccessDenied::NotSynchronized),
            Caller::Unauthenticated => Err(AccessDenied::Unauthenticated),
        }
    }

    /// Returns the name for logs and error messages, such as `user alice` or `token 4f1c9a7be2d05836`. It also identifies the
    /// owner of a transaction, so the scoped tokens of each visitor have their own, such as `user alice:scoped 5be0-07c3d1e5a9b2f648`.
    pub fn name(&self) -> &str {
        match self {
            Caller::Unrestricted | Caller::Unsynchronized => "anonymous",
            Caller::Unauthenticated => "unauthenticated",
            Caller::Authenticated(principal) => &principal.name,
        }
    }

    /// Like [`Self::name`], but returns the name of the creator for a scoped token.
    pub fn unscoped_name(&self) -> &str {
        let name = self.name();
        if self.is_scoped() { name.split_once(':').map_or(name, |(creator, _)| creator) } else { name }
    }

    /// Returns the name under which the caller's idempotency keys are recorded. Scoped tokens without a subject share it
    /// with all tokens that could be their renewals, so they also get a number that tells them apart.
    pub fn idempotency_owner(&self) -> (String, Option<u64>) {
        match self.credential() {
            Credential::Scoped(claims) => claims.idempotency_owner(),
            _ => (self.name().to_owned(), None),
        }
    }

    /// Returns whether the caller has presented a scoped token.
    pub fn is_scoped(&self) -> bool {
        matches!(self.credential(), Credential::Scoped(_))
    }

    /// Returns the time at which the caller's scoped token expires, or `None` for other credentials.
    pub(crate) fn scoped_token_expiry(&self) -> Option<WallTime> {
        let Credential::Scoped(claims) = self.credential() else { return None };
        Some(claims.expires_at())
    }

    /// Returns the credential that the caller has presented. `Authenticator::resolve` checks it later.
    pub fn credential(&self) -> &Credential {
        match self {
            Caller::Unrestricted | Caller::Unsynchronized => &Credential::Anonymous,
            Caller::Unauthenticated => &Credential::Unauthenticated,
            Caller::Authenticated(principal) => &principal.credential,
        }
    }

    /// Returns the tenant to which the caller's requests are charged.
    pub fn tenant(&self) -> Tenant {
        match self {
            Caller::Unrestricted | Caller::Unsynchronized => Tenant::SYSTEM,
            Caller::Unauthenticated => Tenant::UNAUTHENTICATED,
            Caller::Authenticated(principal) => principal.tenant,
        }
    }
}
