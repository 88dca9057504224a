//! Where clients say who they are.

use super::caller::{Caller, RulesFreshness};
use super::password::{PasswordCheck, PasswordVerifierCache};
use super::role::{Grant, Role};
use super::rules::AccessRules;
use super::token::BearerToken;
use crate::base::WallTime;
use crate::policy::{KeyPrefix, Policies};
use arc_swap::{ArcSwap, Guard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One node's gate. Shared by its threads; reading the rules takes no lock.
#[derive(Debug)]
pub struct Authenticator {
    rules: ArcSwap<AccessRules>,
    anonymous_access: AnonymousAccess,
    /// Lets in whoever can read this node's files; another one at each start.
    admin: Option<BearerToken>,
    passwords: PasswordVerifierCache,
    /// Does it know all that the cluster has agreed on, as far as others have told?
    synchronized: AtomicBool,
}

/// What becomes of those who say nothing, as long as the cluster knows nobody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnonymousAccess {
    /// They may do everything: only this machine reaches the node, or the operator has said so.
    Allowed,
    /// They are refused.
    Denied,
}

/// How a client says who it is.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// `Authorization: Bearer`
    pub bearer: Option<&'a str>,
    /// `Authorization: Basic`, decoded: name and password.
    pub basic: Option<(&'a str, &'a [u8])>,
    /// The name in a certificate that was verified.
    pub certificate: Option<&'a str>,
}

/// Why a client is not let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthError {
    /// What it says is not so.
    InvalidCredentials,
    /// Too many others are being checked.
    Busy,
    /// This node does not know it, but has just started: others may.
    NotSynchronized,
}

impl Authenticator {
    /// A gate that knows these rules.
    pub fn new(policies: &Policies, anonymous_access: AnonymousAccess, admin: Option<BearerToken>) -> Authenticator {
        let rules = ArcSwap::from_pointee(AccessRules::of(policies));
        Authenticator {
            rules,
            anonymous_access,
            admin,
            passwords: PasswordVerifierCache::new(),
            synchronized: AtomicBool::new(true),
        }
    }

    /// The same for a node whose cluster may know somebody whom it does not: until [`Gate::compared`] nobody is let in for
    /// want of rules, or turned away for good.
    pub fn unsynchronized(mut self) -> Authenticator {
        self.synchronized = AtomicBool::new(false);
        self
    }

    /// From now on it goes by its rules alone.
    pub fn mark_synchronized(&self) {
        self.synchronized.store(true, Ordering::Release);
    }

    fn is_unsynchronized(&self) -> bool {
        !self.synchronized.load(Ordering::Acquire)
    }

    /// Others are in force, from the next request on.
    pub fn publish(&self, policies: &Policies) {
        self.rules.store(Arc::new(AccessRules::of(policies)));
    }

    /// The rules in force.
    pub fn rules(&self) -> Guard<Arc<AccessRules>> {
        self.rules.load()
    }

    /// Is everybody let in?
    pub fn is_open(&self) -> bool {
        // First whether it has compared: the rules are published before that is said.
        self.anonymous_access == AnonymousAccess::Allowed
            && !self.is_unsynchronized()
            && !self.rules.load().requires_authentication
    }

    /// Who is it? Costs a hash for a token, and for a password that was right before.
    pub async fn authenticate(&self, credentials: Credentials<'_>, now: WallTime) -> Result<Caller, AuthError> {
        // Asked before the rules are read: they are published before the node is through with comparing.
        let early = self.is_unsynchronized();
        let footing = if early { RulesFreshness::PossiblyStale } else { RulesFreshness::Synchronized };
        let wrong = if early { AuthError::NotSynchronized } else { AuthError::InvalidCredentials };
        if let Some(text) = credentials.bearer {
            return self.authenticate_token(text, now, footing).ok_or(wrong);
        }
        if let Some((name, password)) = credentials.basic {
            return self.authenticate_user(name, password, footing).await.map_err(|refusal| match refusal {
                AuthError::InvalidCredentials => wrong,
                other => other,
            });
        }
        let rules = self.rules.load();
        let named = credentials.certificate.and_then(|name| Some((name, rules.users.get(name)?)));
        Ok(match named {
            Some((name, user)) => Caller::authenticated(format!("user {name}"), user.grants.clone(), footing),
            None if self.anonymous_access == AnonymousAccess::Allowed && !rules.requires_authentication => {
                if early {
                    Caller::Unsynchronized
                } else {
                    Caller::Unrestricted
                }
            }
            None => Caller::Anonymous,
        })
    }

    fn authenticate_token(&self, text: &str, now: WallTime, footing: RulesFreshness) -> Option<Caller> {
        let given = BearerToken::parse(text)?;
        if let Some(own) = self.admin.as_ref().filter(|own| own.id() == given.id()) {
            return (own.hash() == given.hash()).then(admin);
        }
        let rules = self.rules.load();
        let token = rules.tokens.get(given.id())?;
        let right = blake3::Hash::from_hex(&token.hash).is_ok_and(|hash| hash == given.hash());
        let current = token.expires_at.is_none_or(|expires_at| now < expires_at);
        let holder = || Caller::authenticated(format!("token {}", given.id()), token.grants.clone(), footing);
        (right && current).then(holder)
    }

    async fn authenticate_user(
        &self,
        name: &str,
        password: &[u8],
        footing: RulesFreshness,
    ) -> Result<Caller, AuthError> {
        let known = self.rules.load().users.get(name).cloned();
        let stored = known.as_ref().and_then(|user| user.password.clone());
        let verdict = self.passwords.check(stored.as_ref(), password).await;
        match (verdict, known.filter(|_| stored.is_some())) {
            (PasswordCheck::Valid, Some(user)) => {
                Ok(Caller::authenticated(format!("user {name}"), user.grants, footing))
            }
            (PasswordCheck::Busy, _) => Err(AuthError::Busy),
            _ => Err(AuthError::InvalidCredentials),
        }
    }
}

/// Whoever can read a node's files: its key and the cluster's secret are among them.
fn admin() -> Caller {
    Caller::authenticated(
        "the node's admin token".into(),
        vec![Grant { role: Role::Admin, prefix: KeyPrefix::default() }],
        RulesFreshness::Synchronized,
    )
}
