//! Creates, changes and removes users, tokens and namespaces.

use super::attributes::MAX_TTL_MS;
use crate::auth::{
    AccessRules, Authenticator, BearerToken, Certificate, MAX_PASSWORD_BYTES, PasswordHash, RESTORE_POLICY, Token,
    User, policies_of_certificate, policy_of_token, policy_of_user,
};
use crate::cluster::clock::ClusterClock;
use crate::cluster::control_handle::ControlHandle;
use dunlin_api::{Grant, NewToken, Role, TokenRequest, UserRequest};
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_model::base::WallTime;
use dunlin_model::filter::Pointer;
use dunlin_model::policy::{KeyPrefix, Namespace, PolicyError, namespace_entry_name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use utoipa::ToSchema;

/// Maximum number of indexes per namespace. Each one reads every record of the namespace once more.
const MAX_INDEXES: usize = 12;

/// Maximum length of a user name in bytes.
const MAX_USER_NAME_BYTES: usize = 128;

/// Maximum number of grants per user or token. Every request scans them.
const MAX_GRANTS: usize = 64;

/// How long an expired token stays listed. This lets an operator see why it is rejected, and tolerates clock skew.
const EXPIRED_TOKEN_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Interval between sweeps for expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of tokens removed per sweep. Each removal is replicated to every node.
const MAX_TOKENS_PER_SWEEP: usize = 64;

/// Limits on the unrevoked certificates that are recorded at their first use, in total and per user. They keep clients
/// from filling the policy document.
const MAX_CERTIFICATES: usize = 1024;
const MAX_CERTIFICATES_PER_USER: usize = 64;

/// Maximum length of a token's note in bytes.
const MAX_NOTE_BYTES: usize = 200;

/// Changes the cluster's access policies. A change is durable on this node when the call returns, and reaches the other
/// nodes within seconds.
#[derive(Debug)]
pub struct AccessAdmin {
    /// Held while a certificate is recorded, so that concurrent requests cannot exceed the limits.
    recording: Mutex<()>,
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
}

/// Users and tokens as they are stored, with the hashes of their passwords and secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredCredentials {
    /// Users by name.
    #[schema(value_type = Object)]
    pub users: BTreeMap<String, User>,
    /// Tokens by id.
    #[schema(value_type = Object)]
    pub tokens: BTreeMap<String, Token>,
    /// Client certificates by fingerprint, including the revoked ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub certificates: BTreeMap<String, Certificate>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Permanent,
    Expiring,
}

/// The reason that a change to the access policies failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The user, token or namespace does not exist.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The change would leave users or tokens without any admin.
    #[error("{0} is the only admin; create another admin first, or remove all other users and tokens before this one")]
    LastAdmin(String),
    /// The change exceeds a limit of the policy document.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// The node is shutting down.
    #[error("the node is shutting down; retry on another node")]
    ShuttingDown,
}

impl AccessAdmin {
    /// Creates the service, which changes policies through `control`.
    pub fn new(control: ControlHandle, authenticator: Arc<Authenticator>) -> AccessAdmin {
        AccessAdmin { recording: Mutex::new(()), control, authenticator }
    }

    /// Checks the limits of a namespace's settings.
    pub fn check_namespace(namespace: &Namespace) -> Result<(), AccessError> {
        if namespace.ttl_ms.is_some_and(|ttl_ms| !(1..=MAX_TTL_MS).contains(&ttl_ms)) {
            return Err(AccessError::Invalid(format!(
                "ttl_ms must be between 1 and {MAX_TTL_MS}; omit it if values should not expire"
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

    /// Replaces the settings for the keys with `prefix`.
    pub async fn set_namespace(&self, prefix: &KeyPrefix, namespace: &Namespace) -> Result<(), AccessError> {
        Self::check_namespace(namespace)?;
        self.set(namespace_entry_name(prefix), namespace).await
    }

    /// Removes the settings for the keys with `prefix`.
    pub async fn remove_namespace(&self, prefix: &KeyPrefix) -> Result<(), AccessError> {
        self.remove(namespace_entry_name(prefix), || format!("namespace {prefix:?}")).await
    }

    /// Creates or updates a user.
    pub async fn set_user(&self, name: &str, request: UserRequest) -> Result<(), AccessError> {
        check_user_name(name)?;
        let UserRequest { password, grants } = request;
        let before = self.authenticator.rules().users.get(name).cloned();
        let grants = grants.or_else(|| before.as_ref().map(|user| user.grants.clone()));
        let grants = grants.ok_or_else(|| AccessError::Invalid("a new user needs grants: [{\"role\": ...}]".into()))?;
        self.check_grants(&policy_of_user(name), &grants, Lifetime::Permanent)?;
        let removed_at = self.authenticator.rules().removed_users.get(name).copied();
        let certificates_from = before.as_ref().map_or(removed_at, |user| user.certificates_from);
        let password = match password {
            Some(password) => {
                Some(hash_password(password, before.as_ref().and_then(|user| user.password.clone())).await?)
            }
            None => before.and_then(|user| user.password),
        };
        self.set(policy_of_user(name), &User { password, grants, certificates_from }).await
    }

    /// Removes a user, and revokes its recorded certificates.
    pub async fn remove_user(&self, name: &str) -> Result<(), AccessError> {
        let policy = policy_of_user(name);
        self.check_last_admin(&policy, name)?;
        self.remove(policy, || format!("user {name:?}")).await?;
        self.revoke_certificates(|_, certificate| certificate.user == name).await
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
        let _recording = self.recording.lock().await;
        if is_needed() { self.register_certificate(&used.fingerprint, &used.into()).await } else { Ok(()) }
    }

    /// Stores a client certificate. A revoked one stays revoked.
    pub async fn register_certificate(&self, fingerprint: &str, certificate: &Certificate) -> Result<(), AccessError> {
        self.set_all(certificate_entries(fingerprint, certificate)?).await
    }

    /// Revokes a stored client certificate.
    pub async fn revoke_certificate(&self, fingerprint: &str) -> Result<(), AccessError> {
        if !self.authenticator.rules().certificates.contains_key(fingerprint) {
            return Err(AccessError::NotFound(format!("certificate {fingerprint:?}")));
        }
        self.revoke_certificates(|id, _| id == fingerprint).await
    }

    async fn revoke_certificates(&self, matches: impl Fn(&str, &Certificate) -> bool) -> Result<(), AccessError> {
        let mut entries = Vec::new();
        for (id, stored) in self.authenticator.rules().certificates.iter().filter(|(id, stored)| matches(id, stored)) {
            entries.extend(certificate_entries(id, &Certificate { revoked: true, ..stored.clone() })?);
        }
        self.set_all(entries).await
    }

    /// Creates a token. Its lifetime starts at `now`.
    pub async fn create_token(
        &self,
        request: TokenRequest,
        created_by: Option<String>,
        now: WallTime,
    ) -> Result<NewToken, AccessError> {
        let TokenRequest { grants, ttl_ms, note } = request;
        if note.len() > MAX_NOTE_BYTES {
            return Err(AccessError::Invalid(format!("the note must be at most {MAX_NOTE_BYTES} bytes")));
        }
        let token = BearerToken::generate();
        let lifetime = if ttl_ms.is_none() { Lifetime::Permanent } else { Lifetime::Expiring };
        self.check_grants(&policy_of_token(token.id()), &grants, lifetime)?;
        let expires_at = ttl_ms.map(|ttl_ms| WallTime(now.0.saturating_add(ttl_ms)));
        let stored =
            Token { hash: token.hash().to_hex().to_string(), grants, created_at: now, created_by, expires_at, note };
        self.set(policy_of_token(token.id()), &stored).await?;
        Ok(NewToken { id: token.id().into(), token: token.reveal() })
    }

    /// Revokes a token.
    pub async fn revoke_token(&self, id: &str) -> Result<(), AccessError> {
        let policy = policy_of_token(id);
        self.check_last_admin(&policy, id)?;
        self.remove(policy, || format!("token {id:?}")).await
    }

    /// Records that the backup with this id is being restored, so that an interrupted restore can be recognized.
    pub async fn start_restore(&self, backup: String) -> Result<(), AccessError> {
        Ok(self.control.set_policy(RESTORE_POLICY.into(), Some(backup)).await.ok_or(AccessError::ShuttingDown)??)
    }

    /// Adds or replaces `credentials` and ends the restore, in one atomic change. Other users and tokens are kept.
    pub async fn complete_restore(&self, credentials: StoredCredentials) -> Result<(), AccessError> {
        let mut entries = vec![(RESTORE_POLICY.to_owned(), None)];
        for (name, user) in &credentials.users {
            check_user_name(name)?;
            check_grant_list(&user.grants)?;
            entries.push((policy_of_user(name), Some(to_text(user)?)));
        }
        for (id, token) in &credentials.tokens {
            check_grant_list(&token.grants)?;
            entries.push((policy_of_token(id), Some(to_text(token)?)));
        }
        let mut after = AccessRules::default();
        (after.users, after.tokens) = {
            let before = self.authenticator.rules();
            (before.users.clone(), before.tokens.clone())
        };
        after.users.extend(credentials.users);
        after.tokens.extend(credentials.tokens);
        if entries.len() > 1 && !after.has_other_admin("") {
            return Err(AccessError::Invalid("the cluster would have no admin; create an admin user first".into()));
        }
        for (id, certificate) in &credentials.certificates {
            entries.extend(certificate_entries(id, certificate)?);
        }
        self.set_all(entries).await
    }

    /// Periodically removes tokens and certificates that expired more than a day ago. Never returns. Every node runs this;
    /// a removal by one node replicates to the others.
    pub async fn sweep_expired_tokens(&self, clock: &ClusterClock) {
        let mut due = tokio::time::interval(SWEEP_INTERVAL);
        due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            due.tick().await;
            let Some(now) = clock.confirmed_now() else { continue };
            let retention_ms = u64::try_from(EXPIRED_TOKEN_RETENTION.as_millis()).unwrap_or(u64::MAX);
            let before = WallTime(now.0.saturating_sub(retention_ms));
            let expired = self.authenticator.rules().expired_tokens(before);
            for id in expired.into_iter().take(MAX_TOKENS_PER_SWEEP) {
                if let Err(error) = self.remove(policy_of_token(&id), || format!("token {id:?}")).await {
                    tracing::debug!(id, %error, "failed to remove an expired token");
                }
            }
            let rules = Arc::clone(&self.authenticator.rules());
            let expired = rules.certificates.iter().filter(|(_, certificate)| certificate.expires_at < before);
            let names = expired.take(MAX_TOKENS_PER_SWEEP).flat_map(|(id, _)| policies_of_certificate(id));
            let removals = names.map(|name| (name, None)).collect();
            if let Err(error) = self.set_all(removals).await {
                tracing::debug!(%error, "failed to remove expired certificates");
            }
        }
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
        let others = rules.users.len() + rules.tokens.len() > 1;
        if others && rules.has_policy(policy) && !rules.has_other_admin(policy) {
            Err(AccessError::LastAdmin(name.into()))
        } else {
            Ok(())
        }
    }

    async fn set(&self, name: String, value: &impl Serialize) -> Result<(), AccessError> {
        Ok(self.control.set_policy(name, Some(to_text(value)?)).await.ok_or(AccessError::ShuttingDown)??)
    }

    async fn set_all(&self, entries: Vec<(String, Option<String>)>) -> Result<(), AccessError> {
        if entries.is_empty() {
            return Ok(());
        }
        Ok(self.control.set_policies(entries).await.ok_or(AccessError::ShuttingDown)??)
    }

    async fn remove(&self, name: String, describe: impl FnOnce() -> String) -> Result<(), AccessError> {
        if !self.authenticator.rules().has_policy(&name) {
            return Err(AccessError::NotFound(describe()));
        }
        Ok(self.control.set_policy(name, None).await.ok_or(AccessError::ShuttingDown)??)
    }
}

fn to_text(value: &impl Serialize) -> Result<String, AccessError> {
    serde_json::to_string(value).map_err(|error| AccessError::Invalid(error.to_string()))
}

/// Returns the policy changes that store `certificate`.
fn certificate_entries(
    fingerprint: &str,
    certificate: &Certificate,
) -> Result<Vec<(String, Option<String>)>, AccessError> {
    check_user_name(&certificate.user)?;
    let hash = blake3::Hash::from_hex(fingerprint)
        .map_err(|_| AccessError::Invalid("a fingerprint must be 64 hexadecimal digits".into()))?;
    let ([recorded, revoked], text) = (policies_of_certificate(&hash.to_hex()), Some(to_text(certificate)?));
    Ok(if certificate.revoked { vec![(recorded, None), (revoked, text)] } else { vec![(recorded, text)] })
}

fn check_grant_list(grants: &[Grant]) -> Result<(), AccessError> {
    if !(1..=MAX_GRANTS).contains(&grants.len()) {
        let given = grants.len();
        return Err(AccessError::Invalid(format!(
            "between 1 and {MAX_GRANTS} grants are required, but {given} were given"
        )));
    }
    if !grants.iter().all(Grant::is_valid) {
        return Err(AccessError::Invalid(
            "the admin role applies to the whole cluster and cannot have a prefix".into(),
        ));
    }
    Ok(())
}

fn check_user_name(name: &str) -> Result<(), AccessError> {
    let printable = !name.contains(|c: char| c == ':' || c.is_control());
    if (1..=MAX_USER_NAME_BYTES).contains(&name.len()) && printable {
        return Ok(());
    }
    let allowed =
        format!("a user name must be 1 to {MAX_USER_NAME_BYTES} bytes long, without colons or control characters");
    Err(AccessError::Invalid(allowed))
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
