//! The users, tokens and namespaces parsed from the cluster's policies.

use super::caller::split_credential;
use super::password::PasswordHash;
use dunlin_api::{Grant, Role};
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_host::tls::inspect::is_signed_by;
use dunlin_model::base::WallTime;
use dunlin_model::policy::{KeyPrefix, Namespaces, PeerRules, Policies, PolicyVersion, parse_namespaces};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name prefixes of user and token policies.
const USER: &str = "user/";
const TOKEN: &str = "token/";

/// The name prefixes of client certificates. A revocation has its own entry, so that a node that has missed it cannot
/// overwrite it by recording the certificate.
const CERTIFICATE: &str = "certificate/";
const REVOKED_CERTIFICATE: &str = "revoked-certificate/";

/// The name of the policy that holds the id of a backup while it is being restored.
pub(crate) const RESTORE_POLICY: &str = "restore";

/// An immutable snapshot of the access rules.
#[derive(Debug, Default)]
pub struct AccessRules {
    /// The settings for each key prefix.
    pub namespaces: Namespaces,
    /// Users by name.
    pub users: BTreeMap<String, User>,
    /// Tokens by id.
    pub tokens: BTreeMap<String, Token>,
    /// Recorded and revoked client certificates by fingerprint.
    pub certificates: BTreeMap<String, Certificate>,
    /// The removal time of each user whose tombstone still exists.
    pub(crate) removed_users: BTreeMap<String, WallTime>,
    /// Whether any user or token policy exists, including one that could not be parsed.
    pub requires_authentication: bool,
    /// The id of the backup whose restore has started but not completed.
    pub restoring: Option<String>,
    /// Whether any namespace has a quota.
    pub has_quotas: bool,
    /// The source of these rules, including invalid and removed entries.
    policies: Policies,
    /// The certificates (PEM) of the cluster's current CAs, once its CA has been rotated.
    authorities: Option<String>,
}

/// A user, who authenticates with a password or with a client certificate that has the user's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// `None` if the user can authenticate only with a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
    /// The user's permissions.
    pub grants: Vec<Grant>,
    /// When an earlier user with this name was removed. Certificates that were issued before are rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates_from: Option<WallTime>,
}

/// The stored form of a client certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The user that it names.
    pub user: String,
    /// When it was issued, or registered by an admin.
    pub created_at: WallTime,
    /// The time from which it is rejected.
    pub expires_at: WallTime,
    /// Whether it has been revoked, which is permanent.
    pub revoked: bool,
}

impl From<&ClientCertificate> for Certificate {
    fn from(parsed: &ClientCertificate) -> Certificate {
        Certificate {
            user: parsed.user.clone(),
            created_at: parsed.issued_at,
            expires_at: parsed.expires_at,
            revoked: false,
        }
    }
}

impl User {
    /// Returns whether `certificate`, which names this user, is valid at `now`.
    pub(super) fn accepts(&self, certificate: &Certificate, now: WallTime) -> bool {
        !certificate.revoked
            && now < certificate.expires_at
            && self.certificates_from.is_none_or(|from| from <= certificate.created_at)
    }
}

/// The stored form of a bearer token. It does not contain the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The BLAKE3 hash of the secret, in hexadecimal.
    pub hash: String,
    /// The token's permissions.
    pub grants: Vec<Grant>,
    /// The creation time.
    pub created_at: WallTime,
    /// The name of the caller that created the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The time from which the token is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<WallTime>,
    /// A description by the operator.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl AccessRules {
    /// Returns false for an unrecorded certificate from a replaced CA, whose key may be on a discarded disk.
    pub(super) fn trusts_issuer(&self, certificate: &ClientCertificate) -> bool {
        let rotated = certificate.from_cluster_authority.as_ref().zip(self.authorities.as_ref());
        self.certificates.contains_key(&certificate.fingerprint)
            || rotated.is_none_or(|(der, pem)| is_signed_by(der, pem))
    }

    /// Parses the policies. An invalid user or token has no permissions, and an invalid namespace is ignored.
    pub fn of(policies: &Policies) -> AccessRules {
        let restoring = policies.get(RESTORE_POLICY).map(str::to_owned);
        let mut rules = AccessRules { restoring, policies: policies.clone(), ..AccessRules::default() };
        let peers = PeerRules::default().with(policies.iter());
        rules.authorities = peers.generation().map(|_| peers.authorities().into_values().collect());
        for (name, text) in policies.iter() {
            rules.requires_authentication |= name.starts_with(USER) || name.starts_with(TOKEN);
            if let Some(user) = name.strip_prefix(USER) {
                rules.users.extend(parse_policy(name, text).map(|value| (unescaped(user), value)));
            } else if let Some(id) = name.strip_prefix(TOKEN) {
                rules.tokens.extend(parse_policy(name, text).map(|value| (unescaped(id), value)));
            } else if let Some(id) = name.strip_prefix(CERTIFICATE).or(name.strip_prefix(REVOKED_CERTIFICATE)) {
                // The names are sorted, so a revocation replaces the other entry.
                rules.certificates.extend(parse_policy(name, text).map(|value| (id.to_owned(), value)));
            }
        }
        let removed_user = |(name, at): (&str, WallTime)| Some((unescaped(name.strip_prefix(USER)?), at));
        rules.removed_users = policies.removals().filter_map(removed_user).collect();
        rules.namespaces =
            parse_namespaces(policies, |name, error| tracing::warn!(name, %error, "ignoring an invalid namespace"));
        rules.has_quotas = rules.namespaces.iter().any(|(_, namespace)| namespace.max_bytes.is_some());
        rules
    }

    /// Returns the version of the user or token of a credential, or of its removal.
    pub(super) fn version_of(&self, credential: &str) -> Option<PolicyVersion> {
        match split_credential(credential).0.split_once(' ')? {
            ("user", name) => self.policies.version(&policy_of_user(name)),
            ("token", id) => self.policies.version(&policy_of_token(id)),
            _ => None,
        }
    }

    /// Returns whether a policy with this name exists, even if it could not be parsed.
    pub(crate) fn has_policy(&self, policy: &str) -> bool {
        self.policies.get(policy).is_some()
    }

    /// Returns whether there is an admin user or a non-expiring admin token other than the policy named `except`.
    pub(crate) fn has_other_admin(&self, except: &str) -> bool {
        let is_admin = |grants: &[Grant]| grants.iter().any(|grant| grant.allows(Role::Admin, b""));
        let users = self.users.iter().filter(|(name, user)| policy_of_user(name) != except && is_admin(&user.grants));
        let tokens = self.tokens.iter().filter(|(id, token)| {
            policy_of_token(id) != except && token.expires_at.is_none() && is_admin(&token.grants)
        });
        users.count() + tokens.count() > 0
    }

    /// Returns the ids of the tokens that expired before `before`, oldest first. Returns none if there is no permanent
    /// admin, because removing the last token would open the cluster to anonymous clients.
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
        tracing::warn!(name, %error, "ignoring an invalid user or token policy; it grants no permissions");
    }
    read.ok()
}

fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the name of the policy that stores a user.
pub(crate) fn policy_of_user(name: &str) -> String {
    format!("{USER}{}", KeyPrefix::new(name))
}

/// Returns the names of the policies that store a client certificate before and after its revocation.
pub(crate) fn policies_of_certificate(fingerprint: &str) -> [String; 2] {
    [CERTIFICATE, REVOKED_CERTIFICATE].map(|kind| format!("{kind}{fingerprint}"))
}

/// Returns the name of the policy that stores a token.
pub(crate) fn policy_of_token(id: &str) -> String {
    format!("{TOKEN}{}", KeyPrefix::new(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;

    fn policies(entries: &[(&str, &str)]) -> Policies {
        let mut policies = Policies::default();
        for (name, value) in entries {
            policies.write(WallTime(1), NodeId(1), name, Some((*value).to_owned())).unwrap();
        }
        policies
    }

    #[test]
    fn invalid_user_grants_nothing_but_still_requires_authentication() {
        let rules = AccessRules::of(&policies(&[("user/a", r#"{"grants":[{"role":"emperor"}]}"#)]));
        assert!(rules.requires_authentication && rules.users.is_empty());
        let rules = AccessRules::of(&policies(&[("namespace/a", r#"{"ttl_ms":5,"from_later":1}"#), ("future/x", "?")]));
        assert!(!rules.requires_authentication);
        assert_eq!(rules.namespaces.longest_match(b"ab").unwrap().ttl_ms, Some(5));
    }

    #[test]
    fn expired_tokens_are_swept_only_if_a_permanent_admin_remains() {
        let token = |grant: &str, expires_at: u64| {
            format!(r#"{{"hash":"","grants":[{{"role":"{grant}"}}],"created_at":1,"expires_at":{expires_at}}}"#)
        };
        let (late, early, admin) = (token("read", 9), token("read", 5), token("admin", 7));
        let mut entries = vec![("token/a", &*late), ("token/b", &early), ("token/c", &admin)];
        assert!(
            AccessRules::of(&policies(&entries)).expired_tokens(WallTime(99)).is_empty(),
            "sweeping these would open the cluster"
        );
        entries.push(("user/root", r#"{"grants":[{"role":"admin"}]}"#));
        let rules = AccessRules::of(&policies(&entries));
        assert_eq!(rules.expired_tokens(WallTime(99)), ["b", "c", "a"]);
        assert_eq!(rules.expired_tokens(WallTime(9)), ["b", "c"]);
    }

    #[test]
    fn client_certificate_stays_revoked_if_a_stale_node_records_it() {
        let [recorded, revoked] = policies_of_certificate("f");
        let text = |revoked| format!(r#"{{"user":"a","created_at":1,"expires_at":2,"revoked":{revoked}}}"#);
        let rules = AccessRules::of(&policies(&[(&revoked, &text(true)), (&recorded, &text(false))]));
        assert!(rules.certificates["f"].revoked);
    }

    #[test]
    fn last_admin_is_detected() {
        let admin = r#"{"grants":[{"role":"admin"}]}"#;
        let rules = AccessRules::of(&policies(&[("user/a", admin), ("user/b", r#"{"grants":[{"role":"write"}]}"#)]));
        assert!(!rules.has_other_admin("user/a") && rules.has_other_admin("user/b"));
    }
}
