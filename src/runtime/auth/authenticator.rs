//! Verifies the credentials of clients.

use super::caller::{AccessDenied, Caller, RulesFreshness};
use super::password::{PasswordCheck, PasswordVerifierCache, Requester};
use super::rules::AccessRules;
use super::token::BearerToken;
use arc_swap::{ArcSwap, Guard};
use dunlin_api::{Grant, Role};
use dunlin_model::base::WallTime;
use dunlin_model::policy::{KeyPrefix, Policies};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Holds a node's current access rules and authenticates clients against them. Shared by all threads; reading the rules
/// takes no lock.
#[derive(Debug)]
pub struct Authenticator {
    rules: ArcSwap<AccessRules>,
    anonymous_access: AnonymousAccess,
    /// The node's own admin token. It is regenerated at each start and written to the data directory.
    admin: Option<BearerToken>,
    passwords: PasswordVerifierCache,
    /// Whether the node has compared its policies with a peer since it started.
    synchronized: AtomicBool,
    /// Whether the node has stopped waiting for that, and serves under the policies on its disk.
    uses_saved_rules: AtomicBool,
}

/// Whether clients without credentials are admitted while the cluster has no users or tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnonymousAccess {
    /// They have all permissions. Used for a loopback listener or with `tls.allow_insecure_http`.
    Allowed,
    /// They can use only public endpoints.
    Denied,
}

/// The credentials of a request. The first kind that is present is used.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// A bearer token.
    pub bearer: Option<&'a str>,
    /// A user name and password.
    pub basic: Option<(&'a str, &'a [u8])>,
    /// The common name of a verified client certificate.
    pub certificate: Option<&'a str>,
    /// The client's IP address. It proves nothing, but each address gets its own share of the password checks.
    pub address: Option<IpAddr>,
}

/// The reason that authentication failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthError {
    /// The token or password is wrong, expired or revoked.
    InvalidCredentials,
    /// Too many password checks are queued.
    Busy,
    /// The credentials are unknown here, but the node has just started and its peers may have newer policies.
    NotSynchronized,
}

impl Authenticator {
    /// Creates an authenticator whose `policies` are considered up to date.
    pub fn new(policies: &Policies, anonymous_access: AnonymousAccess, admin: Option<BearerToken>) -> Authenticator {
        let rules = ArcSwap::from_pointee(AccessRules::of(policies));
        Authenticator {
            rules,
            anonymous_access,
            admin,
            passwords: PasswordVerifierCache::new(),
            synchronized: AtomicBool::new(true),
            uses_saved_rules: AtomicBool::new(false),
        }
    }

    /// Marks the policies as possibly stale. Until [`mark_synchronized`](Self::mark_synchronized) is called, unknown
    /// credentials and anonymous requests get a retryable error instead of a final decision.
    pub fn unsynchronized(mut self) -> Authenticator {
        self.synchronized = AtomicBool::new(false);
        self
    }

    /// Records that the policies have been compared with those of a peer.
    pub fn mark_synchronized(&self) {
        self.synchronized.store(true, Ordering::Release);
    }

    /// Stops waiting for peers. Until the policies are synchronized, the saved ones decide every request, but users and
    /// tokens cannot be changed: see [`authorize_credential_change`](Self::authorize_credential_change).
    pub fn use_saved_rules(&self) {
        self.uses_saved_rules.store(true, Ordering::Release);
    }

    /// Returns whether clients get final decisions: the node has users or tokens, or may assume that none exist.
    pub fn can_authenticate(&self) -> bool {
        self.freshness() != RulesFreshness::PossiblyStale || self.rules.load().requires_authentication
    }

    /// Checks that `caller`, an admin, may change users and tokens. Under saved rules only the node's admin token may. Any
    /// other caller may have lost its access while the node was down, and the change would restore it on all nodes.
    pub fn authorize_credential_change(&self, caller: &Caller) -> Result<(), AccessDenied> {
        let is_current = caller.freshness().unwrap_or_else(|| self.freshness()) == RulesFreshness::Synchronized;
        if is_current { Ok(()) } else { Err(AccessDenied::SavedRules) }
    }

    fn freshness(&self) -> RulesFreshness {
        if self.synchronized.load(Ordering::Acquire) {
            RulesFreshness::Synchronized
        } else if self.uses_saved_rules.load(Ordering::Acquire) {
            RulesFreshness::Saved
        } else {
            RulesFreshness::PossiblyStale
        }
    }

    fn admits_anonymous(&self, rules: &AccessRules) -> bool {
        self.anonymous_access == AnonymousAccess::Allowed && !rules.requires_authentication
    }

    /// Replaces the rules. The change applies from the next request.
    pub fn publish(&self, policies: &Policies) {
        self.rules.store(Arc::new(AccessRules::of(policies)));
    }

    /// Returns the current rules.
    pub fn rules(&self) -> Guard<Arc<AccessRules>> {
        self.rules.load()
    }

    /// Returns whether a client without credentials can use more than the public endpoints.
    pub fn admits_anonymous_clients(&self) -> bool {
        self.admits_anonymous(&self.rules.load())
    }

    /// Returns whether every client has all permissions, regardless of its credentials.
    pub fn is_open(&self) -> bool {
        // The flag must be read before the rules, because the rules are published before the flag is set.
        self.freshness() == RulesFreshness::Synchronized && self.admits_anonymous(&self.rules.load())
    }

    /// Identifies the caller. A token or a cached password costs one BLAKE3 hash; any other password costs an Argon2
    /// hash.
    pub async fn authenticate(&self, credentials: Credentials<'_>, now: WallTime) -> Result<Caller, AuthError> {
        // The flag must be read before the rules, because the rules are published before the flag is set.
        let freshness = self.freshness();
        let is_unsynchronized = freshness == RulesFreshness::PossiblyStale;
        let rejection = if is_unsynchronized { AuthError::NotSynchronized } else { AuthError::InvalidCredentials };
        let token = credentials.bearer.map(|text| self.authenticate_token(text, now, freshness).ok_or(rejection));
        // Like an open cluster, saved rules without users ignore all credentials except the node's admin token.
        if freshness == RulesFreshness::Saved && self.admits_anonymous(&self.rules.load()) {
            return Ok(token.and_then(Result::ok).unwrap_or(Caller::Unrestricted));
        }
        if let Some(caller) = token {
            return caller;
        }
        if let Some((name, password)) = credentials.basic {
            let from = Requester { address: credentials.address, user: name.to_owned() };
            return self.authenticate_user(name, password, from, freshness).await.map_err(|error| match error {
                AuthError::InvalidCredentials => rejection,
                other => other,
            });
        }
        let rules = self.rules.load();
        let named = credentials.certificate.and_then(|name| Some((name, rules.users.get(name)?)));
        Ok(match named {
            Some((name, user)) => Caller::authenticated(format!("user {name}"), user.grants.clone(), freshness),
            None if self.admits_anonymous(&rules) => {
                if is_unsynchronized {
                    Caller::Unsynchronized
                } else {
                    Caller::Unrestricted
                }
            }
            None => Caller::Unauthenticated,
        })
    }

    /// Returns the caller of a long request with its current grants. The result is unauthenticated if its token has been
    /// revoked or has expired, if its user was removed or has another password, or if anonymous access has ended.
    pub fn revalidate(&self, caller: &Caller, now: WallTime) -> Caller {
        let rules = self.rules.load();
        let grants = match caller.name().split_once(' ') {
            Some(("user", name)) => {
                let user = rules.users.get(name);
                let user = user.filter(|user| caller.password().is_none_or(|old| user.password.as_ref() == Some(old)));
                user.map(|user| user.grants.clone())
            }
            Some(("token", id)) => {
                let token = rules.tokens.get(id).filter(|token| token.expires_at.is_none_or(|at| now < at));
                token.map(|token| token.grants.clone())
            }
            _ if *caller == Caller::Unrestricted && !self.admits_anonymous(&rules) => None,
            // The node's admin token is valid until the process exits.
            _ => return caller.clone(),
        };
        let current = |grants| Caller::authenticated(caller.name().to_owned(), grants, self.freshness());
        grants.map_or(Caller::Unauthenticated, current)
    }

    fn authenticate_token(&self, text: &str, now: WallTime, freshness: RulesFreshness) -> Option<Caller> {
        let given = BearerToken::parse(text)?;
        if let Some(own) = self.admin.as_ref().filter(|own| own.id() == given.id()) {
            return (own.hash() == given.hash()).then(admin);
        }
        let rules = self.rules.load();
        let token = rules.tokens.get(given.id())?;
        let matches = blake3::Hash::from_hex(&token.hash).is_ok_and(|hash| hash == given.hash());
        let is_unexpired = token.expires_at.is_none_or(|expires_at| now < expires_at);
        let caller = || Caller::authenticated(format!("token {}", given.id()), token.grants.clone(), freshness);
        (matches && is_unexpired).then(caller)
    }

    async fn authenticate_user(
        &self,
        name: &str,
        password: &[u8],
        from: Requester,
        freshness: RulesFreshness,
    ) -> Result<Caller, AuthError> {
        let user_entry = self.rules.load().users.get(name).cloned();
        let stored = user_entry.as_ref().and_then(|user| user.password.clone());
        let check = self.passwords.check(stored.as_ref(), password, from).await;
        match (check, user_entry.zip(stored)) {
            (PasswordCheck::Valid, Some((user, stored))) => {
                Ok(Caller::with_password(format!("user {name}"), user.grants, freshness, stored))
            }
            (PasswordCheck::Busy, _) => Err(AuthError::Busy),
            _ => Err(AuthError::InvalidCredentials),
        }
    }
}

/// The holder of the node's admin token. Anyone who can read that file can also read the node's key and the cluster
/// secret.
fn admin() -> Caller {
    Caller::authenticated(
        "node admin token".into(),
        vec![Grant { role: Role::Admin, prefix: KeyPrefix::default() }],
        RulesFreshness::Synchronized,
    )
}
