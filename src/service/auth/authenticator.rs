//! Verifies the credentials of clients.

use super::caller::{AccessDenied, Caller, RulesFreshness};
use super::credential::Credential;
use super::lease::Lease;
use super::password::{LoginOrigin, PasswordVerifierCache};
use super::rules::{AccessRules, User};
use super::scoped_token::{Claims, Delegation, Visitor};
use super::token::BearerToken;
use arc_swap::{ArcSwap, Guard};
use dunlin_api::{Grant, Role};
use dunlin_core::large::UploadOwner;
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::TokenSecret;
use dunlin_model::policy::{KeyPrefix, Policies, PolicyVersion};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How often a node checks the credentials of the requests and transactions in progress.
pub const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    lease: Lease,
}

/// Whether clients without credentials are allowed while authentication is off.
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
    /// A verified client certificate.
    pub certificate: Option<&'a ClientCertificate>,
    /// The connection that carries the password.
    pub origin: Option<&'a LoginOrigin>,
}

/// The reason that authentication failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthError {
    /// The token or password is wrong, expired or revoked.
    InvalidCredentials,
    /// The scoped token was created with the admin token of another node, or of an earlier process.
    OtherAdminToken,
    /// The password was not checked in time, because of other checks.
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
            lease: Lease::unlimited(),
        }
    }

    /// Marks the policies as possibly stale. Until [`mark_synchronized`](Self::mark_synchronized) is called,
    /// requests get a retryable error instead of a final decision.
    pub fn mark_unsynchronized(&self) {
        self.synchronized.store(false, Ordering::Release);
    }

    /// Records that the policies have been compared with those of a peer.
    pub fn mark_synchronized(&self) {
        self.synchronized.store(true, Ordering::Release);
    }

    /// Stops waiting for peers. Until the policies are synchronized, the node counts as [cut off](Self::check_majority).
    pub fn use_saved_rules(&self) {
        self.uses_saved_rules.store(true, Ordering::Release);
    }

    /// Returns the lease without which the node counts as cut off.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Fails if this node is cut off from the majority, and so cannot know whether `caller` still has its access.
    pub fn check_majority(&self, caller: &Caller) -> Result<(), AccessDenied> {
        let is_cut_off =
            caller.freshness().is_some_and(|rules| rules == RulesFreshness::Saved || self.lease.has_ended());
        if is_cut_off && self.is_revocable(caller) { Err(AccessDenied::CutOff) } else { Ok(()) }
    }

    /// Returns whether another node can have ended the access of `caller`, while authentication is on.
    pub fn is_revocable(&self, caller: &Caller) -> bool {
        *caller.credential() != Credential::NodeAdmin && self.rules.load().requires_authentication
    }

    /// Checks that `caller`, an admin, may change users, tokens and namespaces. Under saved rules only the node's admin token
    /// may. Any other caller may have lost its access while the node was down, and its change would reach all nodes.
    pub fn authorize_policy_change(&self, caller: &Caller) -> Result<(), AccessDenied> {
        self.check_majority(caller)?;
        let is_current = caller.freshness().unwrap_or_else(|| self.freshness()) == RulesFreshness::Synchronized;
        if is_current { Ok(()) } else { Err(AccessDenied::SavedRules) }
    }

    /// Returns whether this node has received its peers' policies since it started.
    pub fn is_synchronized(&self) -> bool {
        self.freshness() == RulesFreshness::Synchronized
    }

    /// Returns whether this node has neither received its peers' policies nor fallen back to its saved ones.
    pub fn awaits_rules(&self) -> bool {
        self.freshness() == RulesFreshness::PossiblyStale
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

    fn admin_id(&self) -> Option<&str> {
        self.admin.as_ref().map(BearerToken::id)
    }

    fn allows_anonymous(&self, rules: &AccessRules) -> bool {
        self.anonymous_access == AnonymousAccess::Allowed && !rules.requires_authentication
    }

    /// Replaces the rules.
    pub fn publish(&self, policies: &Policies) {
        // No revocation relies on leases before all nodes have confirmed that authentication is on.
        if self.is_synchronized() && !self.rules.load().requires_authentication {
            self.lease.renew(Instant::now());
        }
        self.rules.store(Arc::new(self.rules.load().updated(policies)));
    }

    /// Returns the current rules.
    pub fn rules(&self) -> Guard<Arc<AccessRules>> {
        self.rules.load()
    }

    /// Returns whether a client without credentials can use more than the public endpoints.
    pub fn allows_anonymous_clients(&self) -> bool {
        self.allows_anonymous(&self.rules.load())
    }

    /// Returns whether this node allows clients without credentials while authentication is off.
    pub fn anonymous_access(&self) -> AnonymousAccess {
        self.anonymous_access
    }

    /// Returns whether every client has all permissions, unless it presents a scoped token.
    pub fn is_open(&self) -> bool {
        // The flag must be read before the rules, because the rules are published before the flag is set.
        self.freshness() == RulesFreshness::Synchronized && self.allows_anonymous(&self.rules.load())
    }

    /// Identifies the caller. A token or a cached password costs one BLAKE3 hash; any other password costs an Argon2
    /// hash.
    pub async fn authenticate(&self, credentials: Credentials<'_>, now: WallTime) -> Result<Caller, AuthError> {
        // The flag must be read before the rules, because the rules are published before the flag is set.
        let freshness = self.freshness();
        let is_unsynchronized = freshness == RulesFreshness::PossiblyStale;
        let rejection = if is_unsynchronized { AuthError::NotSynchronized } else { AuthError::InvalidCredentials };
        if let Some(text) = credentials.bearer {
            return self.authenticate_token(text, now, freshness).ok_or(rejection);
        }
        if let Some((name, password)) = credentials.basic {
            return self.authenticate_user(name, password, credentials.origin, freshness).await?.ok_or(rejection);
        }
        let rules = self.rules.load();
        let holder =
            credentials.certificate.filter(|certificate| rules.trusts_issuer(certificate)).and_then(|certificate| {
                let ClientCertificate { user: name, fingerprint, .. } = certificate;
                let stored = rules.certificates.get(fingerprint).cloned().unwrap_or_else(|| certificate.into());
                let user = rules.users.get(name).filter(|user| user.accepts(&stored, now))?;
                Some(Caller::authenticated(
                    Credential::Certificate { user: name.clone(), fingerprint: fingerprint.clone() },
                    user.grants.clone(),
                    freshness,
                ))
            });
        Ok(match holder {
            Some(caller) => caller,
            None if self.allows_anonymous(&rules) => {
                if freshness == RulesFreshness::Synchronized {
                    Caller::Unrestricted
                } else {
                    Caller::Unsynchronized
                }
            }
            None => Caller::Unauthenticated,
        })
    }

    /// Returns a scoped token for access that `caller` must have.
    pub fn sign_scoped_token(
        &self,
        secret: &TokenSecret,
        caller: &Caller,
        delegation: Delegation,
        visitor: Option<Visitor>,
        now: WallTime,
    ) -> Result<String, AccessDenied> {
        self.check_majority(caller)?;
        // The caller is checked after the rules are loaded, so that an old password cannot get a token of the new one.
        let rules = self.rules.load();
        let current = self.resolve(caller.credential(), now);
        for prefix in delegation.scope() {
            current.check_grants(delegation.role, prefix)?;
        }
        let credential_id = match caller.credential() {
            Credential::Scoped(_) | Credential::Unauthenticated => return Err(AccessDenied::CannotDelegate),
            Credential::NodeAdmin => self.admin_id(),
            Credential::Certificate { fingerprint, .. } => Some(fingerprint.as_str()),
            Credential::Anonymous | Credential::Password { .. } | Credential::Token(_) => None,
        };
        let creator = caller.credential().grantee();
        let claims = creator.and_then(|creator| Claims::new(&rules, creator, credential_id, delegation, visitor, now));
        Ok(claims.ok_or(AccessDenied::CannotDelegate)?.sign(&rules, secret))
    }

    /// Identifies the holder of a scoped token, which is limited to its grant even while authentication is off.
    pub fn authenticate_scoped_token<'a>(
        &self,
        secrets: impl IntoIterator<Item = &'a TokenSecret>,
        token: &str,
        now: WallTime,
    ) -> Result<Caller, AuthError> {
        let freshness = self.freshness();
        let is_unsynchronized = freshness == RulesFreshness::PossiblyStale;
        let rejection = if is_unsynchronized { AuthError::NotSynchronized } else { AuthError::InvalidCredentials };
        let rules = self.rules.load();
        let claims = Claims::verify(&rules, secrets, token).ok_or(rejection)?;
        if claims.is_anonymous() && (freshness != RulesFreshness::Synchronized || !self.allows_anonymous(&rules)) {
            return Err(rejection);
        }
        if claims.is_from_other_admin_token(self.admin_id()) {
            return Err(AuthError::OtherAdminToken);
        }
        let grants = claims.grants(&rules, now).ok_or(rejection)?;
        Ok(Caller::authenticated(Credential::Scoped(claims.into()), grants, freshness))
    }

    /// Returns the holder of a [`Caller::credential`] with its current grants. The result is unauthenticated if the token
    /// or certificate has been revoked or has expired, if the user was removed or has another password, or if anonymous
    /// access has ended.
    pub fn resolve(&self, credential: &Credential, now: WallTime) -> Caller {
        let freshness = self.freshness();
        let rules = self.rules.load();
        let grants = match credential {
            Credential::Anonymous if !rules.requires_authentication => return Caller::Unrestricted,
            Credential::Anonymous | Credential::Unauthenticated => None,
            Credential::NodeAdmin => return admin(),
            Credential::Password { user, salt } => {
                let is_current = |user: &&User| user.password.as_ref().is_some_and(|stored| stored.salt() == salt);
                rules.users.get(user).filter(is_current).map(|user| user.grants.clone())
            }
            Credential::Certificate { user, fingerprint } => {
                let stored = rules.certificates.get(fingerprint);
                let is_current = |user: &&User| stored.is_none_or(|stored| user.accepts(stored, now));
                rules.users.get(user).filter(is_current).map(|user| user.grants.clone())
            }
            Credential::Token(_) if rules.restores.has_token(credential) => {
                let is_admin =
                    |creator| !rules.restores.has_token(&creator) && self.resolve(&creator, now).has_role(Role::Admin);
                rules.restores.creator_of(credential).is_none_or(is_admin).then(admin_grants)
            }
            Credential::Token(id) => {
                let token = rules.tokens.get(id.as_str()).filter(|token| token.expires_at.is_none_or(|at| now < at));
                token.map(|token| token.grants.clone())
            }
            Credential::Scoped(claims) => claims.grants(&rules, now),
        };
        grants.map_or(Caller::Unauthenticated, |grants| Caller::authenticated(credential.clone(), grants, freshness))
    }

    /// Like [`Self::resolve`], for the owner of a transaction or an upload. These outlive the expiry of a scoped token,
    /// because a renewed one can continue them.
    pub(crate) fn resolve_owner(&self, credential: &Credential, now: WallTime) -> Caller {
        let Credential::Scoped(claims) = credential else { return self.resolve(credential, now) };
        let freshness = self.freshness();
        let grants = claims.grants_if_renewed(&self.rules.load(), now);
        grants.map_or(Caller::Unauthenticated, |grants| Caller::authenticated(credential.clone(), grants, freshness))
    }

    /// Fails if `caller` has lost any permission since it was authenticated.
    pub fn confirm(&self, caller: &Caller, now: WallTime) -> Result<(), AccessDenied> {
        let current = self.resolve(caller.credential(), now);
        let mut checks = caller
            .grants()
            .into_iter()
            .flatten()
            .map(|grant| current.check_grants(grant.role, grant.prefix.as_bytes()));
        checks.find(|check| !matches!(check, Ok(()) | Err(AccessDenied::NotSynchronized))).unwrap_or(Ok(()))
    }

    /// Returns the owner to record with an upload that `caller` begins.
    pub(crate) fn upload_owner(&self, caller: &Caller) -> UploadOwner {
        UploadOwner { credential: caller.credential().to_string(), version: self.version_of(caller.credential()) }
    }

    /// Returns whether `owner` may no longer write `key`. Rules from before the upload began cannot show that.
    pub(crate) fn is_revoked(&self, owner: &UploadOwner, key: &Key, now: WallTime) -> bool {
        let credential = Credential::from_recorded(&owner.credential);
        self.version_of(&credential) >= owner.version
            && self.resolve_owner(&credential, now).authorize_key(Role::Write, key).is_err()
    }

    fn version_of(&self, credential: &Credential) -> Option<PolicyVersion> {
        self.rules().version_of(&credential.grantee()?)
    }

    /// Identifies a caller while authentication is off. Only the token of a restore is checked then, so that the restore
    /// stops once it has been abandoned or taken over.
    pub fn authenticate_open(&self, bearer: Option<&str>, now: WallTime) -> Result<Caller, AuthError> {
        match bearer.filter(|text| BearerToken::parse(text).is_some_and(|token| token.is_of_restore())) {
            Some(text) => self.authenticate_restore(text, now).ok_or(AuthError::InvalidCredentials),
            None => Ok(Caller::Unrestricted),
        }
    }

    fn authenticate_restore(&self, text: &str, now: WallTime) -> Option<Caller> {
        let given = BearerToken::parse(text)?;
        let credential = Credential::Token(given.id().into());
        if self.rules.load().restores.token_hash(&credential)? != given.hash() {
            return None;
        }
        Some(self.resolve(&credential, now)).filter(|caller| caller.has_role(Role::Admin))
    }

    fn authenticate_token(&self, text: &str, now: WallTime, freshness: RulesFreshness) -> Option<Caller> {
        let given = BearerToken::parse(text)?;
        if let Some(own) = self.admin.as_ref().filter(|own| own.id() == given.id()) {
            return (own.hash() == given.hash()).then(admin);
        }
        let rules = self.rules.load();
        let Some(token) = rules.tokens.get(given.id()) else { return self.authenticate_restore(text, now) };
        let matches = blake3::Hash::from_hex(&token.hash).is_ok_and(|hash| hash == given.hash());
        let is_unexpired = token.expires_at.is_none_or(|expires_at| now < expires_at);
        let caller = || Caller::authenticated(Credential::Token(given.id().into()), token.grants.clone(), freshness);
        (matches && is_unexpired).then(caller)
    }

    async fn authenticate_user(
        &self,
        name: &str,
        password: &[u8],
        origin: Option<&LoginOrigin>,
        freshness: RulesFreshness,
    ) -> Result<Option<Caller>, AuthError> {
        let stored = self.rules.load().users.get(name).and_then(|user| user.password.clone());
        let check =
            self.passwords.check(stored.as_ref(), name, password, origin.unwrap_or(&LoginOrigin::default())).await;
        let is_valid = check.map_err(|_| AuthError::Busy)?;
        let Some(stored) = stored.filter(|_| is_valid) else { return Ok(None) };
        // The user may have changed during the check.
        let user = self.rules.load().users.get(name).filter(|user| user.password.as_ref() == Some(&stored)).cloned();
        let credential = Credential::Password { user: name.into(), salt: stored.salt().into() };
        Ok(user.map(|user| Caller::authenticated(credential, user.grants, freshness)))
    }
}

/// The holder of the node's admin token. Anyone who can read that file can also read the node's key and the cluster
/// secret.
fn admin() -> Caller {
    Caller::authenticated(Credential::NodeAdmin, admin_grants(), RulesFreshness::Synchronized)
}

fn admin_grants() -> Vec<Grant> {
    vec![Grant { role: Role::Admin, prefix: KeyPrefix::default() }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;

    #[test]
    fn token_of_a_restore_and_its_uploads_end_with_its_marker() {
        let (mut policies, now, key) = (Policies::default(), WallTime(1), Key::new("k").unwrap());
        let [token, wrong] = ["id"; 2].map(BearerToken::for_restore);
        let marker = serde_json::json!({"prefix": "", "forced": false, "token_hash": token.hash().to_string()});
        let unaware = Authenticator::new(&policies, AnonymousAccess::Denied, None);
        let [running, ended] = [Some(marker.to_string()), None].map(|marker| {
            policies.write(now, NodeId(1), "restore/id", marker).unwrap();
            Authenticator::new(&policies, AnonymousAccess::Denied, None)
        });
        assert!(running.authenticate_restore(&wrong.reveal(), now).is_none());
        assert!(ended.authenticate_restore(&token.reveal(), now).is_none());
        let owner = running.upload_owner(&running.authenticate_restore(&token.reveal(), now).unwrap());
        assert_eq!([unaware, running, ended].map(|node| node.is_revoked(&owner, &key, now)), [false, false, true]);
    }

    #[test]
    fn upload_is_revoked_only_by_rules_that_are_at_least_as_new() {
        let (mut policies, now, key) = (Policies::default(), WallTime(1), Key::new("k").unwrap());
        let unaware = Authenticator::new(&policies, AnonymousAccess::Denied, None);
        let [before, granted, reduced, removed] = [Some("read"), Some("write"), Some("read"), None].map(|role| {
            let user = role.map(|role| serde_json::json!({"grants": [{"role": role}]}).to_string());
            policies.write(now, NodeId(1), "user/eve", user).unwrap();
            Authenticator::new(&policies, AnonymousAccess::Denied, None)
        });
        let owner = granted.upload_owner(&granted.resolve(&Credential::from_recorded("user eve:certificate f"), now));
        let revoked = [unaware, before, granted, reduced, removed].map(|node| node.is_revoked(&owner, &key, now));
        assert_eq!(revoked, [false, false, false, true, true]);
    }
}
