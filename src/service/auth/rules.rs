//! The users, tokens and namespaces parsed from the cluster's policies.

use super::password::PasswordHash;
use super::restores::{RESTORE_TOKEN, Restores};
use dunlin_api::{Grant, Role};
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_host::tls::inspect::is_signed_by;
use dunlin_model::base::{Grantee, WallTime};
use dunlin_model::policy::{
    AUTHENTICATION_ENTRY, KeyPrefix, Namespaces, PeerRules, Policies, PolicyEntry, PolicyVersion, REVOKED_CERTIFICATE,
    parse_namespaces,
};
use dunlin_runtime::cluster::restores::policy_of_restore;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name prefixes of user and token policies.
const USER: &str = "user/";
const TOKEN: &str = "token/";

/// The name prefix of client certificates. A revocation has its own entry, so that a node that has missed it cannot
/// overwrite it by recording the certificate.
const CERTIFICATE: &str = "certificate/";

/// The name prefix of the records of removed users. Unlike tombstones, they are not displaced by revoked tokens.
const REMOVED_USER: &str = "removed-user/";

/// The name of the policy that turns authentication off, until a user or token is written.
pub(crate) const AUTHENTICATION_DISABLED: &str = "authentication-disabled";

/// An immutable snapshot of the access rules.
#[derive(Debug, Default)]
pub struct AccessRules {
    /// The settings for each key prefix.
    pub namespaces: Namespaces,
    /// Users by name.
    pub users: BTreeMap<String, User>,
    /// Tokens by id.
    pub tokens: BTreeMap<Arc<str>, Arc<Token>>,
    /// Recorded and revoked client certificates by fingerprint.
    pub certificates: BTreeMap<String, Certificate>,
    /// Whether authentication is on. The first user or token turns it on, and only an admin turns it off.
    pub requires_authentication: bool,
    /// The restores that have started but not completed.
    pub restores: Restores,
    /// Whether any namespace has a quota.
    pub has_quotas: bool,
    /// The source of these rules, including invalid and removed entries.
    policies: Policies,
    /// The certificates (PEM) of the cluster's current CAs, once its CA has been rotated.
    authorities: Option<String>,
    /// See [`PeerRules::signing_salt`].
    signing_salt: [u8; 32],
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
        AccessRules::default().updated(policies)
    }

    /// Like [`Self::of`], but parses only the credentials that differ from these rules.
    pub(super) fn updated(&self, policies: &Policies) -> AccessRules {
        let peers = PeerRules::of(policies);
        let namespaces =
            parse_namespaces(policies, |name, error| tracing::warn!(name, %error, "ignoring an invalid namespace"));
        let has_quotas = namespaces.iter().any(|(_, namespace)| namespace.max_bytes.is_some());
        let mut rules = AccessRules {
            namespaces,
            users: self.users.clone(),
            tokens: self.tokens.clone(),
            certificates: self.certificates.clone(),
            requires_authentication: requires_authentication(policies),
            restores: Restores::of(policies),
            has_quotas,
            policies: policies.clone(),
            signing_salt: PeerRules::signing_salt(policies),
            authorities: peers.generation().map(|_| peers.authorities().into_values().collect()),
        };
        for (name, entry) in policies.differences(&self.policies) {
            if &**name == AUTHENTICATION_ENTRY {
                continue;
            }
            if let Some(user) = name.strip_prefix(USER) {
                replace(&mut rules.users, unescaped(user), entry.and_then(|entry| parse_user(name, entry)));
            } else if let Some(id) = name.strip_prefix(TOKEN) {
                let token = entry.and_then(|entry| parse_policy(name, entry.value()?));
                replace(&mut rules.tokens, unescaped(id).into(), token);
            } else if let Some(id) = name.strip_prefix(CERTIFICATE).or(name.strip_prefix(REVOKED_CERTIFICATE)) {
                let [recorded, revoked] = policies_of_certificate(id);
                let text = policies.get(&revoked).or(policies.get(&recorded));
                replace(&mut rules.certificates, id.to_owned(), text.and_then(|text| parse_policy(name, text)));
            }
        }
        rules
    }

    /// Returns the note of the caller with this name, if that is a token with a note.
    pub fn note_of(&self, caller: &str) -> Option<String> {
        let Ok(Grantee::Token(id)) = caller.parse::<Grantee>() else { return None };
        self.tokens.get(id.as_str()).map(|token| token.note.clone()).filter(|note| !note.is_empty())
    }

    /// Returns whether there is any user or token.
    pub fn has_credentials(&self) -> bool {
        !self.users.is_empty() || !self.tokens.is_empty()
    }

    /// Returns when the last user with this name was removed, if that is still recorded.
    pub(crate) fn user_removed_at(&self, name: &str) -> Option<WallTime> {
        self.recorded_removal(&policy_of_removed_user(name)).max(self.policies.removed_at(&policy_of_user(name)))
    }

    /// A record from a backup has the time as its value. Any other was written at that time.
    fn recorded_removal(&self, policy: &str) -> Option<WallTime> {
        let restored = self.policies.get(policy).and_then(|text| text.parse().ok()).map(WallTime);
        restored.or_else(|| Some(self.policies.version(policy)?.time.wall()))
    }

    /// Returns the names of the recorded removed users with the times of their removals, newest first.
    pub(crate) fn removed_users(&self) -> Vec<(String, WallTime)> {
        let mut removals = Vec::new();
        for (policy, _) in self.policies.with_prefix(REMOVED_USER) {
            if let Some((name, at)) = policy.strip_prefix(REMOVED_USER).zip(self.recorded_removal(policy)) {
                removals.push((unescaped(name), at));
            }
        }
        removals.sort_by_key(|(_, at)| std::cmp::Reverse(*at));
        removals
    }

    /// Returns the time up to which removals may have left no tombstone, if there is such a time.
    pub(super) fn forgotten_through(&self) -> Option<WallTime> {
        self.policies.horizon()
    }

    /// Returns whether the policy exists, or was removed and still has its tombstone.
    pub(crate) fn has_had_policy(&self, name: &str) -> bool {
        self.policies.version(name).is_some()
    }

    /// Returns whether this cluster has revoked the token, and still has its tombstone.
    pub(crate) fn has_revoked_token(&self, id: &str) -> bool {
        self.policies.removed_at(&policy_of_token(id)).is_some()
    }

    /// Returns the version of a user or token, or of its removal.
    pub(super) fn version_of(&self, grantee: &Grantee) -> Option<PolicyVersion> {
        match grantee {
            Grantee::User(name) => self.policies.modified(&policy_of_user(name)),
            Grantee::Token(id) => match id.strip_prefix(RESTORE_TOKEN) {
                Some(restore) => self.policies.modified(&policy_of_restore(restore)),
                None => self.policies.modified(&policy_of_token(id)),
            },
            Grantee::Anonymous | Grantee::NodeAdmin => None,
        }
    }

    /// Returns the version at which a policy was last created, replaced or removed. A change of a
    /// user keeps it.
    pub(super) fn creation_of(&self, policy: &str) -> Option<PolicyVersion> {
        self.policies.version(policy)
    }

    pub(crate) fn policies(&self) -> &Policies {
        &self.policies
    }

    pub(super) fn signing_salt(&self) -> &[u8; 32] {
        &self.signing_salt
    }

    /// Returns whether a policy with this name exists, even if it could not be parsed.
    pub(crate) fn has_policy(&self, policy: &str) -> bool {
        self.policies.get(policy).is_some()
    }

    /// Returns whether there is an admin user or a non-expiring admin token other than the policy named `except`.
    pub(crate) fn has_other_admin(&self, except: &str) -> bool {
        let is_admin = |grants: &[Grant]| grants.iter().any(|grant| grant.allows(Role::Admin, b""));
        let is_permanent_admin = |token: &Token| token.expires_at.is_none() && is_admin(&token.grants);
        self.users.iter().any(|(name, user)| is_admin(&user.grants) && policy_of_user(name) != except)
            || self.tokens.iter().any(|(id, token)| is_permanent_admin(token) && policy_of_token(id) != except)
    }

    /// Returns the policy names of the tokens and certificates that expired before `before`, oldest first.
    pub(crate) fn expired_policies(&self, before: WallTime) -> Vec<String> {
        let mut expired = Vec::new();
        for (id, token) in &self.tokens {
            if let Some(at) = token.expires_at.filter(|at| *at < before) {
                expired.push((at, policy_of_token(id)));
            }
        }
        for (id, certificate) in self.certificates.iter().filter(|(_, certificate)| certificate.expires_at < before) {
            expired.extend(policies_of_certificate(id).map(|name| (certificate.expires_at, name)));
        }
        expired.sort_unstable();
        expired.into_iter().map(|(_, name)| name).collect()
    }
}

/// Besides [`AUTHENTICATION_ENTRY`], every user and token counts, even an invalid one. A node that has not learned that
/// authentication is off creates them without writing that entry again.
fn requires_authentication(policies: &Policies) -> bool {
    let disabled = policies.get(AUTHENTICATION_DISABLED).and(policies.version(AUTHENTICATION_DISABLED));
    policies.with_prefix(USER).chain(policies.with_prefix(TOKEN)).any(|(name, _)| policies.modified(name) > disabled)
}

fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

/// After concurrent changes of its grants, a user has only the permissions that all of them give, so that no change undoes
/// a demotion that it has not seen.
fn parse_user(name: &str, entry: &PolicyEntry) -> Option<User> {
    let mut user: User = parse_policy(name, entry.value()?)?;
    for text in entry.updates_of("grants") {
        let concurrent: Vec<Grant> = parse_policy(name, text)?;
        if concurrent != user.grants {
            user.grants = intersection(&user.grants, &concurrent);
        }
    }
    Some(user)
}

/// Returns grants that allow exactly what both lists allow.
pub(super) fn intersection(grants: &[Grant], others: &[Grant]) -> Vec<Grant> {
    let mut common: Vec<Grant> = Vec::new();
    for (inner, outer) in [(grants, others), (others, grants)] {
        for Grant { role, prefix } in inner {
            let covering = outer.iter().filter(|grant| prefix.as_bytes().starts_with(grant.prefix.as_bytes()));
            let Some(role) = covering.map(|grant| grant.role.min(*role)).max() else { continue };
            if !common.iter().any(|grant| grant.allows(role, prefix.as_bytes())) {
                common.push(Grant { role, prefix: prefix.clone() });
            }
        }
    }
    common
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

/// Returns the name of the policy that records the removal of a user.
pub(crate) fn policy_of_removed_user(name: &str) -> String {
    format!("{REMOVED_USER}{}", KeyPrefix::new(name))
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
    use dunlin_model::policy::PolicyEdit;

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
        assert_eq!(rules.namespaces.effective(b"ab").unwrap().default_ttl_ms(), Some(5));
    }

    #[test]
    fn expired_tokens_are_listed_oldest_first() {
        let token = |grant: &str, expires_at: u64| {
            format!(r#"{{"hash":"","grants":[{{"role":"{grant}"}}],"created_at":1,"expires_at":{expires_at}}}"#)
        };
        let (late, early, admin) = (token("read", 9), token("read", 5), token("admin", 7));
        let rules = AccessRules::of(&policies(&[("token/a", &late), ("token/b", &early), ("token/c", &admin)]));
        assert_eq!(rules.expired_policies(WallTime(99)), ["token/b", "token/c", "token/a"]);
        assert_eq!(rules.expired_policies(WallTime(9)), ["token/b", "token/c"]);
    }

    #[test]
    fn credential_that_is_written_after_disabling_turns_authentication_on() {
        let (user, disabled) = (("user/a", r#"{"grants":[]}"#), (AUTHENTICATION_DISABLED, "true"));
        assert!(!AccessRules::of(&policies(&[user, disabled])).requires_authentication);
        assert!(AccessRules::of(&policies(&[disabled, user])).requires_authentication);
    }

    #[test]
    fn concurrent_changes_of_grants_leave_their_intersection() {
        let parse = |text: &str| Vec::from_iter(text.split_whitespace().map(|grant| grant.parse::<Grant>().unwrap()));
        let grant = |policies: &Policies, writer, text| {
            let fields = [("grants".into(), serde_json::json!(parse(text)))].into_iter().collect();
            let edits = [("user/a".into(), PolicyEdit::Update(fields))];
            policies.edited(WallTime(writer), NodeId(writer), &edits).unwrap()
        };
        let start = policies(&[("user/a", r#"{"grants":[{"role":"admin"}]}"#)]);
        let cases = [
            ("read", "admin", "read"),
            ("write:a/b read:c", "read:a/", "read:a/b"),
            ("write:a", "write:b", ""),
            ("read write:a", "read write:a", "read write:a"),
        ];
        for (earlier, later, expected) in cases {
            let mut merged = grant(&start, 2, earlier);
            merged.merge(&grant(&start, 3, later));
            let rules = AccessRules::of(&merged);
            assert_eq!(rules.users["a"].grants, parse(expected));
            assert_eq!(rules.updated(&grant(&merged, 4, "admin")).users["a"].grants, parse("admin"));
            assert!(rules.updated(&Policies::default()).users.is_empty());
        }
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
