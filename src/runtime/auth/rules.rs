//! The cluster's policies, as this program understands them.

use super::password::PasswordHash;
use super::role::{Grant, Role};
use crate::base::WallTime;
use crate::policy::{KeyPrefix, Namespaces, Policies, parse_namespaces};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Kinds of policies: what their names begin with.
const USER: &str = "user/";
const TOKEN: &str = "token/";

/// One snapshot, for many requests.
#[derive(Debug, Default)]
pub struct AccessRules {
    /// What holds for which keys.
    pub namespaces: Namespaces,
    /// By name.
    pub users: BTreeMap<String, User>,
    /// By id.
    pub tokens: BTreeMap<String, Token>,
    /// Is anybody known, understood or not? Then all others are refused.
    pub requires_authentication: bool,
    /// Of all policies.
    policy_names: BTreeSet<String>,
}

/// Somebody with a password, or with a certificate in this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// None: a certificate alone will do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
    /// What may be done.
    pub grants: Vec<Grant>,
}

/// A bearer token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// BLAKE3 of the secret, in hexadecimal digits.
    pub hash: String,
    /// What may be done.
    pub grants: Vec<Grant>,
    /// When it was made.
    pub created_at: WallTime,
    /// From when on it is worth nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<WallTime>,
    /// What it is for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl AccessRules {
    /// Reads what the cluster has agreed on. A user or token that cannot be understood may do nothing; a namespace that
    /// cannot be counts as not set.
    pub fn of(policies: &Policies) -> AccessRules {
        let mut rules = AccessRules::default();
        for (name, text) in policies.iter() {
            rules.policy_names.insert(name.to_owned());
            rules.requires_authentication |= name.starts_with(USER) || name.starts_with(TOKEN);
            if let Some(user) = name.strip_prefix(USER) {
                rules.users.extend(parse_policy(name, text).map(|value| (unescaped(user), value)));
            } else if let Some(id) = name.strip_prefix(TOKEN) {
                rules.tokens.extend(parse_policy(name, text).map(|value| (unescaped(id), value)));
            }
        }
        rules.namespaces =
            parse_namespaces(policies, |name, error| tracing::warn!(name, %error, "ignoring an invalid namespace"));
        rules
    }

    /// Is there a policy of this name, understood or not?
    pub(crate) fn has_policy(&self, policy: &str) -> bool {
        self.policy_names.contains(policy)
    }

    /// Is there somebody, besides the one under this policy, who may do everything and will tomorrow?
    pub(crate) fn has_other_admin(&self, than: &str) -> bool {
        let is_admin = |grants: &[Grant]| grants.iter().any(|grant| grant.allows(Role::Admin, b""));
        let users = self.users.iter().filter(|(name, user)| policy_of_user(name) != than && is_admin(&user.grants));
        let tokens = self
            .tokens
            .iter()
            .filter(|(id, token)| policy_of_token(id) != than && token.expires_at.is_none() && is_admin(&token.grants));
        users.count() + tokens.count() > 0
    }

    /// The tokens that expired before this, the longest ago first. None unless somebody stays who may do everything: a cluster
    /// that forgets the last one it knows is open to everybody.
    pub(crate) fn expired_tokens(&self, before: WallTime) -> Vec<String> {
        if !self.has_other_admin("") {
            return Vec::new();
        }
        let expired = self.tokens.iter().filter_map(|(id, token)| Some((token.expires_at?, id)));
        let mut expired: Vec<_> = expired.filter(|(at, _)| *at < before).collect();
        expired.sort_unstable();
        expired.into_iter().map(|(_, id)| id.clone()).collect()
    }
}

fn parse_policy<T: DeserializeOwned>(name: &str, text: &str) -> Option<T> {
    let read = serde_json::from_str(text);
    if let Err(error) = &read {
        tracing::warn!(name, %error, "a policy that this program does not understand grants and changes nothing");
    }
    read.ok()
}

fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The policy's name.
pub(crate) fn policy_of_user(name: &str) -> String {
    format!("{USER}{}", KeyPrefix::new(name))
}

/// The policy's name.
pub(crate) fn policy_of_token(id: &str) -> String {
    format!("{TOKEN}{}", KeyPrefix::new(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;

    fn policies(entries: &[(&str, &str)]) -> Policies {
        let mut policies = Policies::default();
        for (name, value) in entries {
            policies.write(WallTime(1), NodeId(1), name, Some((*value).to_owned())).unwrap();
        }
        policies
    }

    #[test]
    fn what_is_not_understood_guards_and_grants_nothing() {
        let rules = AccessRules::of(&policies(&[("user/a", r#"{"grants":[{"role":"emperor"}]}"#)]));
        assert!(rules.requires_authentication && rules.users.is_empty());
        let rules = AccessRules::of(&policies(&[("namespace/a", r#"{"ttl_ms":5,"from_later":1}"#), ("future/x", "?")]));
        assert!(!rules.requires_authentication);
        assert_eq!(rules.namespaces.longest_match(b"ab").unwrap().ttl_ms, Some(5));
    }

    #[test]
    fn expired_tokens_go_unless_nobody_else_would_be_known() {
        let token = |grant: &str, expires_at: u64| {
            format!(r#"{{"hash":"","grants":[{{"role":"{grant}"}}],"created_at":1,"expires_at":{expires_at}}}"#)
        };
        let (late, early, admin) = (token("read", 9), token("read", 5), token("admin", 7));
        let mut entries = vec![("token/a", &*late), ("token/b", &early), ("token/c", &admin)];
        assert!(
            AccessRules::of(&policies(&entries)).expired_tokens(WallTime(99)).is_empty(),
            "the cluster would be open"
        );
        entries.push(("user/root", r#"{"grants":[{"role":"admin"}]}"#));
        let rules = AccessRules::of(&policies(&entries));
        assert_eq!(rules.expired_tokens(WallTime(99)), ["b", "c", "a"]);
        assert_eq!(rules.expired_tokens(WallTime(9)), ["b", "c"]);
    }

    #[test]
    fn the_last_admin_is_known() {
        let admin = r#"{"grants":[{"role":"admin"}]}"#;
        let rules = AccessRules::of(&policies(&[("user/a", admin), ("user/b", r#"{"grants":[{"role":"write"}]}"#)]));
        assert!(!rules.has_other_admin("user/a") && rules.has_other_admin("user/b"));
    }
}
