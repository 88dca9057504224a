//! Creates, changes and removes users, tokens and namespaces.

use super::backups::edits_to_record;
use super::claims::Claims;
use super::confirmation::{AUTHENTICATION_UNCONFIRMED, Impact, catch_up, confirm, log_if_slow};
use super::entries::{
    Edits, MAX_REMOVED_USERS, certificate_entries, check_grant_list, check_user_name, import_edits, to_text,
};
use super::error::AccessError;
use crate::auth::{
    AUTHENTICATION_DISABLED, AccessDenied, Authenticator, BearerToken, Caller, Certificate, Credential,
    MAX_PASSWORD_BYTES, PasswordHash, StoredCredentials, Token, policy_of_removed_user, policy_of_token,
    policy_of_user,
};
use crate::kv::{KeyAccess, KeyValueService, MAX_TTL_MS};
use crate::prefixes::Switch;
use dunlin_api::{BackupRequest, Consistency, Grant, NewToken, RestoreMarker, Role, TokenRequest, UserRequest};
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::filter::Pointer;
use dunlin_model::policy::{
    AUTHENTICATION_ENTRY, INHERITS_FIELD, KeyPrefix, Namespace, PolicyEdit, PolicyError, namespace_entry_name,
};
use dunlin_runtime::cluster::backups::entry_name;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::reports::ReportExchange;
use dunlin_runtime::cluster::restores::policy_of_restore;
use dunlin_runtime::handle::ConsistencyMap;
use serde_json::{Map, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, Semaphore};

/// Maximum number of indexes per namespace. Each one reads every record of the namespace once more.
const MAX_INDEXES: usize = 12;

/// How long an expired token stays listed. This lets an operator see why it is rejected, and tolerates clock skew.
const EXPIRED_TOKEN_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Interval between sweeps for expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of expired entries that one change removes.
const MAX_EXPIRIES_PER_CHANGE: usize = 1000;

/// Maximum number of times that a refused change removes expired entries to make room. Enough to remove all of them.
const MAX_EVICTIONS: usize = 32;

/// Limits on the unrevoked certificates that are recorded at their first use, in total and per user. They keep clients
/// from filling the policy document.
const MAX_CERTIFICATES: usize = 1024;
const MAX_CERTIFICATES_PER_USER: usize = 64;

/// How long a restore waits for earlier writes. That exceeds the default timeout, and the time to detect a failed node.
const MAX_WAIT_FOR_WRITES: Duration = Duration::from_secs(15);

/// Maximum length of a token's note in bytes.
const MAX_NOTE_BYTES: usize = 200;

/// Changes the cluster's access policies. When a call succeeds, a majority of the nodes has saved the change, it is in
/// force on all responsive nodes, and the others no longer serve an access that it has ended. After
/// [`PolicyError::NotDurable`] or [`PolicyError::Unconfirmed`], it is in force at least on this node.
#[derive(Debug, Clone)]
pub struct AccessAdmin {
    /// Held from a check of the rules until the change that depends on it is in force on this node.
    checking: Arc<Mutex<()>>,
    /// The client that requests the changes, unless this node makes them itself.
    caller: Option<Caller>,
    /// The impact of ending or narrowing a user, a token or a certificate.
    revocation: Impact,
    clock: ClusterClock,
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Permanent,
    Expiring,
}

/// What a write of a user expects to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Absent,
    Present,
    Either,
}

impl AccessAdmin {
    /// Creates the service, which changes policies through `control`.
    pub fn new(control: ControlHandle, authenticator: Arc<Authenticator>, clock: ClusterClock) -> AccessAdmin {
        AccessAdmin {
            checking: Arc::default(),
            caller: None,
            revocation: Impact::Revocation,
            clock,
            control,
            authenticator,
        }
    }

    /// Returns a service that checks `caller` again before each change, because a request can be slower than a revocation.
    #[must_use]
    pub fn for_caller(&self, caller: &Caller, service: &KeyValueService) -> AccessAdmin {
        let is_leased = !KeyAccess::new(service, caller).has_any_weak_quorums();
        let revocation = if is_leased { Impact::Revocation } else { Impact::UnleasedRevocation };
        AccessAdmin { caller: Some(caller.clone()), revocation, ..self.clone() }
    }

    pub(crate) fn claims(&self, me: NodeId) -> Claims {
        Claims::new(me, self.control.clone(), Arc::clone(&self.authenticator), self.clock.clone())
    }

    /// Checks with a majority of the nodes that `caller` still has its access, so that it may grant access to others.
    pub async fn authorize_grant(&self, caller: &Caller) -> Result<(), AccessDenied> {
        self.authenticator.authorize_policy_change(caller)?;
        if self.authenticator.is_revocable(caller) && self.control.refresh_policies().await != Some(Ok(())) {
            return Err(AccessDenied::CutOff);
        }
        self.authenticator.confirm(caller, self.clock.now())
    }

    /// Checks the limits of a namespace's settings.
    pub fn check_namespace(namespace: &Namespace) -> Result<(), AccessError> {
        if namespace.default_ttl_ms().is_some_and(|ttl_ms| !(1..=MAX_TTL_MS).contains(&ttl_ms)) {
            return Err(AccessError::Invalid(format!(
                "ttl_ms must be between 1 and {MAX_TTL_MS}, or \"none\" if values should not expire"
            )));
        }
        let indexes = namespace.indexes.as_deref().unwrap_or_default();
        if indexes.len() > MAX_INDEXES {
            return Err(AccessError::Invalid(format!("indexes: a namespace may have at most {MAX_INDEXES}")));
        }
        for (position, field) in indexes.iter().enumerate() {
            let invalid = |reason: String| AccessError::Invalid(format!("indexes[{position}]: {reason}"));
            Pointer::try_from(field.clone()).map_err(|error| invalid(error.to_string()))?;
            if indexes.iter().take(position).any(|earlier| earlier == field) {
                return Err(invalid(format!("{field:?} is listed twice")));
            }
        }
        Ok(())
    }

    /// Changes or removes the settings of namespaces in one atomic change. The caller must have checked the results with
    /// [`Self::check_namespace`].
    pub async fn edit_namespaces(&self, switches: &[Switch]) -> Result<(), AccessError> {
        self.apply(Impact::None, switches.iter().filter_map(Switch::policy_edit).collect()).await
    }

    /// Fails unless the namespace has settings, or was removed recently.
    pub fn check_namespace_exists(&self, prefix: &KeyPrefix) -> Result<(), AccessError> {
        self.check_exists(&namespace_entry_name(prefix), || format!("namespace {prefix:?}"))
    }

    /// Lets the namespaces under `prefix` that are from before cluster version 4 inherit from now on. They get the
    /// `defaults` in place of the settings that they would inherit at present.
    pub async fn convert_namespaces(
        &self,
        prefix: &KeyPrefix,
        defaults: &Namespace,
        schemas: &ConsistencyMap,
    ) -> Result<(), AccessError> {
        let checking = self.checking.lock().await;
        let rules = Arc::clone(&self.authenticator.rules());
        let mut edits = Edits::new();
        for inner in rules.namespaces.unconverted() {
            if inner.as_bytes().starts_with(prefix.as_bytes()) {
                let mut fields =
                    schemas.applicable(inner.as_bytes(), rules.namespaces.overrides(inner, defaults)).fields();
                // Release 0.2.0 did not record whether an inherited consistency was also requested.
                if schemas.of(inner.as_bytes()) == Consistency::Strong {
                    fields.insert("consistency".into(), json!(Consistency::Strong));
                }
                fields.insert(INHERITS_FIELD.into(), true.into());
                edits.push((namespace_entry_name(inner), PolicyEdit::Update(fields)));
            }
        }
        if edits.is_empty() {
            return Ok(());
        }
        match self.apply_checked(checking, Impact::None, edits).await {
            // The change that follows must apply without a majority too, and reports this itself.
            Err(AccessError::Policy(PolicyError::NotDurable { .. })) => Ok(()),
            result => result,
        }
    }

    /// Creates or updates a user.
    pub async fn set_user(&self, name: &str, request: UserRequest) -> Result<(), AccessError> {
        if self.authenticator.rules().users.contains_key(name) {
            return self.update_user(name, request).await;
        }
        self.write_user(name, request, Expected::Either).await
    }

    /// Creates a user. Fails if it exists.
    pub async fn create_user(&self, name: &str, request: UserRequest) -> Result<(), AccessError> {
        self.write_user(name, request, Expected::Absent).await
    }

    /// Changes the given fields of a user. Fails if the user does not exist, or is removed first.
    pub async fn update_user(&self, name: &str, request: UserRequest) -> Result<(), AccessError> {
        catch_up(&self.control, &self.authenticator, |rules| rules.has_had_policy(&policy_of_user(name))).await?;
        match self.write_user(name, request, Expected::Present).await {
            Err(AccessError::Policy(PolicyError::Removed)) => Err(AccessError::NotFound(format!("user {name:?}"))),
            result => result,
        }
    }

    async fn write_user(&self, name: &str, request: UserRequest, expected: Expected) -> Result<(), AccessError> {
        check_user_name(name)?;
        let mut fields = Map::new();
        if let Some(password) = request.password {
            let current = self.authenticator.rules().users.get(name).and_then(|user| user.password.clone());
            fields.insert("password".into(), json!(hash_password(password, current).await?));
        }
        let checking = self.checking.lock().await;
        let exists = self.authenticator.rules().users.contains_key(name);
        if expected == Expected::Absent && exists {
            return Err(AccessError::Exists(format!("user {name:?}")));
        }
        if let Some(grants) = request.grants {
            self.check_grants(&policy_of_user(name), &grants, Lifetime::Permanent)?;
            fields.insert("grants".into(), json!(grants));
        } else if expected != Expected::Present {
            let reason = format!("user {name:?} does not exist, and a new user needs grants: [{{\"role\": ...}}]");
            return Err(AccessError::Invalid(reason));
        }
        if let Some(removed_at) = self.last_possible_removal(name) {
            fields.insert("certificates_from".into(), json!(removed_at));
        }
        let edit = if expected == Expected::Present { PolicyEdit::Update(fields) } else { PolicyEdit::Upsert(fields) };
        let impact = if exists { self.revocation } else { Impact::NewCredential };
        self.apply_checked(checking, impact, self.with_authentication_on(vec![(policy_of_user(name), edit)])).await
    }

    /// Returns the latest time at which an earlier user with this name may have been removed.
    fn last_possible_removal(&self, name: &str) -> Option<WallTime> {
        let rules = self.authenticator.rules();
        let recorded = rules.user_removed_at(name);
        if rules.users.contains_key(name) {
            return recorded;
        }
        // Each removal that is no longer recorded preceded all those that are.
        recorded.max(rules.removed_users().get(MAX_REMOVED_USERS - 1).map(|(_, at)| *at))
    }

    /// Removes a user, and revokes its recorded certificates.
    pub async fn remove_user(&self, name: &str) -> Result<(), AccessError> {
        // An error must not repeat `name:password`.
        check_user_name(name)?;
        let policy = policy_of_user(name);
        catch_up(&self.control, &self.authenticator, |rules| rules.has_had_policy(&policy)).await?;
        let checking = self.checking.lock().await;
        self.check_exists(&policy, || format!("user {name:?}"))?;
        self.check_last_admin(&policy, name)?;
        let mut edits = self.certificate_revocations(|_, certificate| certificate.user == name)?;
        for (oldest, _) in self.authenticator.rules().removed_users().into_iter().skip(MAX_REMOVED_USERS - 1) {
            edits.push((policy_of_removed_user(&oldest), PolicyEdit::Expire));
        }
        edits.push((policy, PolicyEdit::Remove));
        edits.push((policy_of_removed_user(name), PolicyEdit::Set(String::new())));
        self.apply_checked(checking, self.revocation, self.with_authentication_kept(edits)).await
    }

    /// Turns authentication on. Without an admin, only the admin token of a node can then create one.
    pub async fn enable_authentication(&self) -> Result<(), AccessError> {
        self.apply(Impact::Revocation, self.turning_authentication_on()).await
    }

    /// Turns authentication off, until it is enabled or a user or token is written. Users and tokens are kept.
    pub async fn disable_authentication(&self) -> Result<(), AccessError> {
        let checking = self.checking.lock().await;
        self.apply_checked(checking, Impact::None, switch(AUTHENTICATION_DISABLED, AUTHENTICATION_ENTRY)).await
    }

    /// Adds the edits that save that authentication is on, unless that is already saved.
    fn with_authentication_on(&self, mut edits: Edits) -> Edits {
        let rules = self.authenticator.rules();
        if !rules.has_policy(AUTHENTICATION_ENTRY) || rules.has_policy(AUTHENTICATION_DISABLED) {
            edits.extend(self.turning_authentication_on());
        }
        edits
    }

    fn turning_authentication_on(&self) -> Edits {
        let mut edits = switch(AUTHENTICATION_ENTRY, AUTHENTICATION_DISABLED);
        if !self.authenticator.rules().requires_authentication {
            edits.push((AUTHENTICATION_UNCONFIRMED.into(), PolicyEdit::Set("true".into())));
        }
        edits
    }

    /// Keeps `removals` from turning authentication off if only a user or token has turned it on.
    fn with_authentication_kept(&self, removals: Edits) -> Edits {
        if self.authenticator.rules().requires_authentication {
            self.with_authentication_on(removals)
        } else {
            removals
        }
    }

    /// Records a client certificate that has authenticated a request, unless it is known or a limit has been reached.
    pub async fn record_certificate(&self, used: &ClientCertificate) -> Result<(), AccessError> {
        let is_needed = || {
            let rules = self.authenticator.rules();
            let valid = || rules.certificates.values().filter(|stored| !stored.revoked);
            !rules.certificates.contains_key(&used.fingerprint)
                && valid().count() < MAX_CERTIFICATES
                && valid().filter(|stored| stored.user == used.user).count() < MAX_CERTIFICATES_PER_USER
        };
        if !is_needed() {
            return Ok(());
        }
        let _checking = self.checking.lock().await;
        // The client's request must not wait for other nodes.
        if is_needed() {
            self.apply_locally(certificate_entries(&used.fingerprint, &used.into())?).await
        } else {
            Ok(())
        }
    }

    /// Stores a client certificate. A revoked one stays revoked.
    pub async fn register_certificate(&self, fingerprint: &str, certificate: &Certificate) -> Result<(), AccessError> {
        self.apply(Impact::Revocation, certificate_entries(fingerprint, certificate)?).await
    }

    /// Revokes a stored client certificate.
    pub async fn revoke_certificate(&self, fingerprint: &str) -> Result<(), AccessError> {
        catch_up(&self.control, &self.authenticator, |rules| rules.certificates.contains_key(fingerprint)).await?;
        if !self.authenticator.rules().certificates.contains_key(fingerprint) {
            return Err(AccessError::NotFound(format!("certificate {fingerprint:?}")));
        }
        self.apply(self.revocation, self.certificate_revocations(|id, _| id == fingerprint)?).await
    }

    fn certificate_revocations(&self, matches: impl Fn(&str, &Certificate) -> bool) -> Result<Edits, AccessError> {
        let mut entries = Vec::new();
        for (id, stored) in self.authenticator.rules().certificates.iter().filter(|(id, stored)| matches(id, stored)) {
            entries.extend(certificate_entries(id, &Certificate { revoked: true, ..stored.clone() })?);
        }
        Ok(entries)
    }

    /// Creates a token. Its lifetime starts now. A token that is not confirmed yet is returned with that error, because it
    /// may be the only credential of the cluster.
    pub async fn create_token(
        &self,
        request: TokenRequest,
        created_by: Option<String>,
    ) -> Result<(NewToken, Option<PolicyError>), AccessError> {
        let TokenRequest { grants, ttl_ms, note } = request;
        if note.len() > MAX_NOTE_BYTES {
            return Err(AccessError::Invalid(format!("the note must be at most {MAX_NOTE_BYTES} bytes")));
        }
        let token = BearerToken::generate();
        let lifetime = if ttl_ms.is_none() { Lifetime::Permanent } else { Lifetime::Expiring };
        self.check_grants(&policy_of_token(token.id()), &grants, lifetime)?;
        let now = self.clock.now();
        let expires_at = ttl_ms.map(|ttl_ms| WallTime(now.0.saturating_add(ttl_ms)));
        let stored =
            Token { hash: token.hash().to_hex().to_string(), grants, created_at: now, created_by, expires_at, note };
        let edits = vec![(policy_of_token(token.id()), PolicyEdit::Set(to_text(&stored)?))];
        let created = NewToken { id: token.id().into(), token: token.reveal() };
        match self.apply(Impact::NewCredential, self.with_authentication_on(edits)).await {
            Ok(()) => Ok((created, None)),
            Err(AccessError::Policy(error @ (PolicyError::NotDurable { .. } | PolicyError::Unconfirmed { .. }))) => {
                Ok((created, Some(error)))
            }
            Err(error) => Err(error),
        }
    }

    /// Revokes a token.
    pub async fn revoke_token(&self, id: &str) -> Result<(), AccessError> {
        let policy = policy_of_token(id);
        catch_up(&self.control, &self.authenticator, |rules| rules.has_had_policy(&policy)).await?;
        let checking = self.checking.lock().await;
        if policy == AUTHENTICATION_ENTRY || !self.authenticator.rules().has_had_policy(&policy) {
            let shown = BearerToken::redact(id).unwrap_or_else(|| id.to_owned());
            return Err(AccessError::NotFound(format!("token {shown:?}")));
        }
        self.check_last_admin(&policy, id)?;
        let edits = self.with_authentication_kept(vec![(policy, PolicyEdit::Remove)]);
        self.apply_checked(checking, self.revocation, edits).await
    }

    /// Records a restore until [`Self::remove_restore`]. Waits for the writes that nodes have admitted without the record.
    /// Fails if these take too long, or if another restore writes some of its keys.
    pub async fn set_restore(
        &self,
        id: &str,
        marker: RestoreMarker,
        caller: &Credential,
        reports: &ReportExchange,
    ) -> Result<(), AccessError> {
        let checking = self.checking.lock().await;
        let before = Arc::clone(&self.authenticator.rules());
        let policy = policy_of_restore(id);
        let marker = before.restores.new_marker(marker, caller);
        before.restores.check_no_other(id, &marker)?;
        let edits = vec![(policy.clone(), PolicyEdit::Set(to_text(&marker)?))];
        self.apply_checked(checking, Impact::Revocation, edits).await?;
        // Of two restores that begin on different nodes at once, at least one has the marker of the other by now.
        let checked = self.authenticator.rules().restores.check_no_other(id, &marker);
        let error = match checked {
            Err(other) if other.id() == id => return Err(other.into()),
            Err(other) => other.into(),
            Ok(()) => match tokio::time::timeout(MAX_WAIT_FOR_WRITES, reports.await_earlier_writes()).await {
                Ok(()) => return Ok(()),
                Err(_) => AccessError::WritesInProgress,
            },
        };
        if !before.has_policy(&policy) {
            self.apply(Impact::None, vec![(policy, PolicyEdit::Remove)]).await?;
        }
        Err(error)
    }

    /// Ends a restore, whether or not it has written all keys.
    pub async fn remove_restore(&self, id: &str) -> Result<(), AccessError> {
        let policy = policy_of_restore(id);
        self.check_exists(&policy, || format!("restore {id:?}"))?;
        let edits = self.authenticator.rules().restores.ending(id);
        self.apply(Impact::Revocation, edits).await
    }

    /// Adds or replaces credentials in one atomic change. Other users and tokens are kept. Expired tokens are left out,
    /// and so are the users and tokens that this cluster has removed.
    pub async fn import_credentials(&self, new: StoredCredentials, caller: &Credential) -> Result<(), AccessError> {
        let rules = Arc::clone(&self.authenticator.rules());
        let mut edits = Edits::new();
        // A restore must be able to continue after it has replaced its own creator.
        for (name, _) in new.users.iter().filter(|(name, user)| rules.users.get(*name) != Some(user)) {
            if let Some((policy, marker)) = rules.restores.without_creator(caller, name) {
                edits.push((policy, PolicyEdit::Set(to_text(&marker)?)));
            }
        }
        let checking = self.checking.lock().await;
        let before = Arc::clone(&self.authenticator.rules());
        if new.enables_authentication() {
            edits = self.with_authentication_on(edits);
        }
        edits.extend(import_edits(&before, new, self.clock.confirmed_now())?);
        self.apply_checked(checking, Impact::Revocation, edits).await
    }

    /// Records that a backup has completed at `now`, without waiting until the record reaches the other nodes.
    pub async fn record_backup(&self, backup: &BackupRequest, now: WallTime) -> Result<(), AccessError> {
        let edits = edits_to_record(self.authenticator.rules().policies(), backup, now);
        self.submit(edits).await
    }

    /// Removes the record of a backup if it exists, without waiting for the other nodes.
    pub async fn forget_backup(&self, backup: &BackupRequest) -> Result<(), AccessError> {
        self.submit(vec![(entry_name(backup.kind, &backup.prefix), PolicyEdit::Remove)]).await
    }

    /// Periodically removes tokens and certificates that expired more than a day ago, and asks the nodes that have not
    /// confirmed authentication again. Never returns. Every node runs this; a removal by one node replicates to the others.
    pub async fn sweep(&self) {
        let mut due = tokio::time::interval(SWEEP_INTERVAL);
        due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            due.tick().await;
            if let Err(error) = self.remove_expired(EXPIRED_TOKEN_RETENTION).await {
                tracing::debug!(%error, "failed to remove expired tokens and certificates");
            }
            if self.authenticator.rules().has_policy(AUTHENTICATION_UNCONFIRMED)
                && let Err(error) = confirm(&self.control, &self.authenticator, Impact::NewCredential, Vec::new()).await
            {
                tracing::warn!(%error, "some nodes may still serve clients without credentials");
            }
        }
    }

    /// Removes the oldest tokens and certificates that expired more than `retention` ago. Returns whether there were any.
    async fn remove_expired(&self, retention: Duration) -> Result<bool, AccessError> {
        let Some(now) = self.clock.confirmed_now() else { return Ok(false) };
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let mut expired = self.authenticator.rules().expired_policies(WallTime(now.0.saturating_sub(retention_ms)));
        if expired.is_empty() {
            return Ok(false);
        }
        expired.truncate(MAX_EXPIRIES_PER_CHANGE);
        let removals = expired.into_iter().map(|name| (name, PolicyEdit::Expire)).collect();
        self.submit(self.with_authentication_kept(removals)).await?;
        Ok(true)
    }

    /// Validates the grants. The first user or token must be a permanent admin, because creating it ends anonymous
    /// access.
    fn check_grants(&self, policy: &str, grants: &[Grant], lifetime: Lifetime) -> Result<(), AccessError> {
        let invalid = |reason: &str| Err(AccessError::Invalid(reason.into()));
        check_grant_list(grants)?;
        let is_admin = grants.iter().any(|grant| grant.role == Role::Admin);
        if (is_admin && lifetime == Lifetime::Permanent) || self.authenticator.rules().has_other_admin(policy) {
            return Ok(());
        }
        if is_admin {
            return invalid(
                "the cluster has no permanent admin and this token expires; first create an admin user or a \
                 non-expiring admin token",
            );
        }
        invalid("the cluster would have no admin; create an admin user or token first")
    }

    fn check_last_admin(&self, policy: &str, name: &str) -> Result<(), AccessError> {
        let rules = self.authenticator.rules();
        let now = self.clock.now();
        let valid_tokens = rules.tokens.values().filter(|token| token.expires_at.is_none_or(|at| now < at));
        let is_last_admin = !rules.has_other_admin(policy) && rules.has_other_admin("");
        if is_last_admin && rules.users.len() + valid_tokens.count() > 1 {
            return Err(AccessError::LastAdmin(name.into()));
        }
        Ok(())
    }

    /// Accepts an entry that was removed, so that a client can repeat a removal until it is durable.
    fn check_exists(&self, policy: &str, describe: impl FnOnce() -> String) -> Result<(), AccessError> {
        if self.authenticator.rules().has_had_policy(policy) { Ok(()) } else { Err(AccessError::NotFound(describe())) }
    }

    /// Makes all edits or none, and waits for the other nodes.
    async fn apply(&self, impact: Impact, edits: Edits) -> Result<(), AccessError> {
        self.apply_checked(self.checking.lock().await, impact, edits).await
    }

    /// Like [`Self::apply`], after a check. Releases `checking` before the wait, so that unreachable nodes do not delay the
    /// next change.
    async fn apply_checked(
        &self,
        checking: MutexGuard<'_, ()>,
        impact: Impact,
        edits: Edits,
    ) -> Result<(), AccessError> {
        if let Some(caller) = &self.caller {
            self.authenticator.authorize_policy_change(caller)?;
            self.authenticator.confirm(caller, self.clock.now())?;
        }
        let names: Vec<_> = edits.iter().map(|(name, _)| name.clone()).collect();
        self.apply_locally(edits).await?;
        drop(checking);
        let confirmed = confirm(&self.control, &self.authenticator, impact, names.clone());
        log_if_slow(self.caller.as_ref(), impact, &names, confirmed).await
    }

    /// Makes all edits or none on this node. If they exceed a limit, expired entries make room.
    async fn apply_locally(&self, edits: Edits) -> Result<(), AccessError> {
        for _ in 0..MAX_EVICTIONS {
            match self.submit(edits.clone()).await {
                Err(AccessError::Policy(error)) if error.exceeded_limit().is_some() => {}
                result => return result,
            }
            if !self.remove_expired(Duration::ZERO).await? {
                break;
            }
        }
        // A concurrent request may have made room.
        self.submit(edits).await
    }

    async fn submit(&self, edits: Edits) -> Result<(), AccessError> {
        Ok(self.control.edit_policies(edits).await.ok_or(AccessError::ShuttingDown)??)
    }
}

/// Returns the edits that replace the policy `off` by the policy `on`.
fn switch(on: &str, off: &str) -> Edits {
    vec![(off.to_owned(), PolicyEdit::Remove), (on.to_owned(), PolicyEdit::Set("true".into()))]
}

/// Keeps `current` if it is the hash of the same password, because a new hash ends the work of the old one.
async fn hash_password(password: String, current: Option<PasswordHash>) -> Result<PasswordHash, AccessError> {
    /// Each hash takes 19 MiB, so they are computed one at a time.
    static HASHING: Semaphore = Semaphore::const_new(1);
    let permit = HASHING.acquire().await;
    let hash = move || {
        // Hashing continues if the client disconnects, so the permit is held by this closure.
        let _permit = permit;
        current.filter(|current| current.verify(password.as_bytes())).or_else(|| PasswordHash::of(password.as_bytes()))
    };
    let hashed = tokio::task::spawn_blocking(hash).await;
    let allowed = || AccessError::Invalid(format!("a password must be 1 to {MAX_PASSWORD_BYTES} bytes long"));
    hashed.ok().flatten().ok_or_else(allowed)
}
