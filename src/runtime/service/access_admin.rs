//! Where operators say who may do what, and what holds for which keys.

use super::attributes::MAX_TTL_MS;
use crate::base::WallTime;
use crate::policy::{KeyPrefix, Namespace, PolicyError, namespace_entry_name};
use crate::runtime::auth::{
    Authenticator, BearerToken, Grant, MAX_PASSWORD_BYTES, PasswordHash, Role, Token, User, policy_of_token,
    policy_of_user,
};
use crate::runtime::cluster::control_handle::ControlHandle;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use utoipa::ToSchema;

/// Longest name of a user, in bytes. A colon ends it in `Authorization: Basic`.
const MAX_USER_NAME_BYTES: usize = 128;

/// Most grants of one user or token: for every request they are looked through.
const MAX_GRANTS: usize = 64;

/// An expired token stays listed for so long: its holder asks why it is refused, and clocks differ.
const EXPIRED_TOKEN_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Between two looks for tokens that expired before that.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Most tokens forgotten in one look: each is a change that goes to every node. More than anybody makes for long.
const MAX_TOKENS_PER_SWEEP: usize = 64;

/// Longest note of a token, in bytes.
const MAX_NOTE_BYTES: usize = 200;

/// One node's desk. What it is told is durable here before it is answered, and at the other nodes within seconds.
#[derive(Debug)]
pub struct AccessAdmin {
    control: ControlHandle,
    authenticator: Arc<Authenticator>,
}

/// A user, as an operator wants one.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// None: as it was; of a new user: a certificate alone will do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 1024)]
    pub password: Option<String>,
    /// None: as they were.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants: Option<Vec<Grant>>,
}

impl UserRequest {
    /// The same for a log: that there is a password, and not which.
    pub fn redacted(&self) -> UserRequest {
        UserRequest { password: self.password.as_ref().map(|_| "...".into()), grants: self.grants.clone() }
    }
}

/// A token, as an operator wants one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// What it allows.
    pub grants: Vec<Grant>,
    /// For how long, in milliseconds; none: until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1)]
    pub ttl_ms: Option<u64>,
    /// What it is for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(max_length = 200)]
    pub note: String,
}

/// A token that was just made: the only time that it is shown.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// What it is listed and revoked by.
    pub id: String,
    /// For its holder.
    pub token: String,
}

/// Will it still let somebody in tomorrow?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Permanent,
    Expiring,
}

/// Why a request of an operator is not done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// No such user, token or namespace.
    #[error("there is no {0}")]
    NotFound(String),
    /// Something about it is not allowed.
    #[error("{0}")]
    Invalid(String),
    /// Afterwards nobody could give anybody any right.
    #[error("{0} is the only admin; make another one first, or remove all others and it last")]
    LastAdmin(String),
    /// It does not fit.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// The node is ending.
    #[error("this node is ending; ask another")]
    ShuttingDown,
}

impl AccessAdmin {
    /// The desk of the node with this gate.
    pub(crate) fn new(control: ControlHandle, authenticator: Arc<Authenticator>) -> AccessAdmin {
        AccessAdmin { control, authenticator }
    }

    /// Sets what holds for the keys with a prefix, in place of what did.
    pub async fn set_namespace(&self, prefix: &KeyPrefix, namespace: &Namespace) -> Result<(), AccessError> {
        if namespace.ttl_ms.is_some_and(|ttl_ms| !(1..=MAX_TTL_MS).contains(&ttl_ms)) {
            return Err(AccessError::Invalid(format!("ttl_ms is 1 to {MAX_TTL_MS}; none: values do not expire")));
        }
        self.set(namespace_entry_name(prefix), namespace).await
    }

    /// Nothing particular holds for them any more.
    pub async fn remove_namespace(&self, prefix: &KeyPrefix) -> Result<(), AccessError> {
        self.remove(namespace_entry_name(prefix), || format!("namespace {prefix:?}")).await
    }

    /// Makes a user, or changes one.
    pub async fn set_user(&self, name: &str, request: UserRequest) -> Result<(), AccessError> {
        check_user_name(name)?;
        let UserRequest { password, grants } = request;
        let before = self.authenticator.rules().users.get(name).cloned();
        let grants = grants.or_else(|| before.as_ref().map(|user| user.grants.clone()));
        let grants = grants.ok_or_else(|| AccessError::Invalid("a new user needs grants: [{\"role\": ...}]".into()))?;
        self.check_grants(&policy_of_user(name), &grants, Lifetime::Permanent)?;
        let password = match password {
            Some(password) => Some(hash_password(password).await?),
            None => before.and_then(|user| user.password),
        };
        self.set(policy_of_user(name), &User { password, grants }).await
    }

    /// Removes a user. What it has begun ends; its next request is refused.
    pub async fn remove_user(&self, name: &str) -> Result<(), AccessError> {
        let policy = policy_of_user(name);
        self.check_last_admin(&policy, name)?;
        self.remove(policy, || format!("user {name:?}")).await
    }

    /// Makes a token.
    pub async fn create_token(&self, request: TokenRequest, now: WallTime) -> Result<NewToken, AccessError> {
        let TokenRequest { grants, ttl_ms, note } = request;
        if note.len() > MAX_NOTE_BYTES {
            return Err(AccessError::Invalid(format!("a note has at most {MAX_NOTE_BYTES} bytes")));
        }
        let token = BearerToken::generate();
        let permanence = if ttl_ms.is_none() { Lifetime::Permanent } else { Lifetime::Expiring };
        self.check_grants(&policy_of_token(token.id()), &grants, permanence)?;
        let expires_at = ttl_ms.map(|ttl_ms| WallTime(now.0.saturating_add(ttl_ms)));
        let kept = Token { hash: token.hash().to_hex().to_string(), grants, created_at: now, expires_at, note };
        self.set(policy_of_token(token.id()), &kept).await?;
        Ok(NewToken { id: token.id().into(), token: token.reveal() })
    }

    /// Makes a token worthless.
    pub async fn revoke_token(&self, id: &str) -> Result<(), AccessError> {
        let policy = policy_of_token(id);
        self.check_last_admin(&policy, id)?;
        self.remove(policy, || format!("token {id:?}")).await
    }

    /// Forgets tokens some time after they have expired, for as long as it is polled. Every node does; the first to come
    /// spares the others the work.
    pub(crate) async fn sweep_expired_tokens(&self, now: impl Fn() -> WallTime) {
        let mut due = tokio::time::interval(SWEEP_INTERVAL);
        due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            due.tick().await;
            let kept_ms = u64::try_from(EXPIRED_TOKEN_RETENTION.as_millis()).unwrap_or(u64::MAX);
            let before = WallTime(now().0.saturating_sub(kept_ms));
            let expired = self.authenticator.rules().expired_tokens(before);
            for id in expired.into_iter().take(MAX_TOKENS_PER_SWEEP) {
                if let Err(error) = self.remove(policy_of_token(&id), || format!("token {id:?}")).await {
                    tracing::debug!(id, %error, "an expired token is still listed");
                }
            }
        }
    }

    /// The first one known must be able to let in others for as long as the cluster lives: from then on everybody else is
    /// refused.
    fn check_grants(&self, policy: &str, grants: &[Grant], permanence: Lifetime) -> Result<(), AccessError> {
        let invalid = |why: &str| Err(AccessError::Invalid(why.into()));
        if !(1..=MAX_GRANTS).contains(&grants.len()) {
            return Err(AccessError::Invalid(format!(
                "1 to {MAX_GRANTS} grants are allowed, {} are given",
                grants.len()
            )));
        }
        if !grants.iter().all(Grant::is_valid) {
            return invalid("admin is for the whole cluster; it takes no prefix");
        }
        let is_admin = grants.iter().any(|grant| grant.role == Role::Admin);
        if (is_admin && permanence == Lifetime::Permanent) || self.authenticator.rules().has_other_admin(policy) {
            return Ok(());
        }
        if is_admin {
            return invalid(
                "the cluster has no other admin yet, and this token expires: then nobody could let in anybody. Begin with a \
                 user or token that does not",
            );
        }
        invalid("the cluster has no other admin yet: begin with one, or nobody could let in anybody")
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
        let text = serde_json::to_string(value).map_err(|error| AccessError::Invalid(error.to_string()))?;
        Ok(self.control.set_policy(name, Some(text)).await.ok_or(AccessError::ShuttingDown)??)
    }

    async fn remove(&self, name: String, what: impl FnOnce() -> String) -> Result<(), AccessError> {
        if !self.authenticator.rules().has_policy(&name) {
            return Err(AccessError::NotFound(what()));
        }
        Ok(self.control.set_policy(name, None).await.ok_or(AccessError::ShuttingDown)??)
    }
}

fn check_user_name(name: &str) -> Result<(), AccessError> {
    let printable = !name.contains(|c: char| c == ':' || c.is_control());
    if (1..=MAX_USER_NAME_BYTES).contains(&name.len()) && printable {
        return Ok(());
    }
    let allowed = format!("a user's name has 1 to {MAX_USER_NAME_BYTES} bytes, none of them a colon or a control");
    Err(AccessError::Invalid(allowed))
}

async fn hash_password(password: String) -> Result<PasswordHash, AccessError> {
    let hashed = tokio::task::spawn_blocking(move || PasswordHash::of(password.as_bytes())).await;
    let allowed = || AccessError::Invalid(format!("a password has 1 to {MAX_PASSWORD_BYTES} bytes"));
    hashed.ok().flatten().ok_or_else(allowed)
}
