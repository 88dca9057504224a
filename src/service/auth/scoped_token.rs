//! Scoped tokens: signed delegations of a role for some prefixes or one key, which no node stores. See docs/internals/policies.md.

use super::rules::{AUTHENTICATION_DISABLED, AccessRules, intersection, policy_of_token, policy_of_user};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use dunlin_api::{Grant, Role};
use dunlin_model::base::{Grantee, KeyPrefix, ScopedName, WallTime};
use dunlin_model::causal::TokenSecret;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The start of every scoped token. It has the form of a bearer token's id, so `BearerToken::redact` covers both kinds.
pub const SCOPED_TOKEN_PREFIX: &str = "dunlin_scoped_";

/// The access that a scoped token gives.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    /// `Read` or `Write`.
    pub role: Role,
    /// The prefixes for which the token has the role.
    pub prefixes: Vec<Bytes>,
    /// The time from which the token is rejected.
    pub expires_at: WallTime,
    /// The only key for which the token has the role. `prefixes` is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Bytes>,
}

/// The holder of a scoped token.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visitor {
    /// The name that the creator has given the holder. Without it, another token may or may not have the same holder.
    pub subject: Option<String>,
    /// Whether the holder may read the history of its keys.
    pub reads_history: bool,
}

/// The contents of a scoped token. Its holder can read them.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Separates the transactions and uploads of tokens with the same creator. Renewals with a subject keep it.
    id: u64,
    /// The user or token that created this one.
    creator: Grantee,
    /// The fingerprint of the user's certificate, or the id of the node's admin token. `None` for other credentials.
    credential_id: Option<String>,
    /// [`Creator::digest`] when the token was created.
    creator_digest: u64,
    delegation: Delegation,
    /// `None` under cluster version 5, whose tokens are one visitor if they have the same role and scope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    visitor: Option<Visitor>,
}

/// The current state of the credential that has created a scoped token.
struct Creator {
    grants: Vec<Grant>,
    /// Changes when the credential or the signing key is replaced, but not with the grants.
    digest: u64,
}

impl Delegation {
    /// Returns the prefixes, or the key. The creator needs the role for each of them.
    pub(super) fn scope(&self) -> impl Iterator<Item = &Bytes> {
        self.prefixes.iter().chain(&self.key)
    }

    /// Returns a hash of the role and the scope, which a renewed token keeps.
    fn digest(&self) -> u64 {
        short_hash(&(self.role, &self.prefixes, &self.key))
    }
}

impl Claims {
    /// Delegates from `creator`. Returns `None` if its credential has ended, or is an unrecorded certificate, whose end
    /// other nodes cannot tell.
    pub(super) fn new(
        rules: &AccessRules,
        creator: Grantee,
        credential_id: Option<&str>,
        mut delegation: Delegation,
        visitor: Option<Visitor>,
        now: WallTime,
    ) -> Option<Claims> {
        delegation.prefixes.sort();
        delegation.prefixes.dedup();
        let creator_digest = Creator::find(rules, &creator, credential_id, now)?.digest;
        let credential_id = credential_id.map(str::to_owned);
        let id = match &visitor {
            None => delegation.digest(),
            Some(Visitor { subject: Some(subject), .. }) => short_hash(&(delegation.digest(), subject)),
            Some(Visitor { subject: None, .. }) => rand::random(),
        };
        Some(Claims { id, creator, credential_id, creator_digest, delegation, visitor })
    }

    /// Returns the token: its prefix, and base64url of the claims and their MAC. Never log it.
    pub(super) fn sign(&self, rules: &AccessRules, secret: &TokenSecret) -> String {
        let mut bytes = encode(self);
        bytes.extend_from_slice(mac(rules, secret, &bytes).as_bytes());
        format!("{SCOPED_TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Returns the claims of a token that one of `secrets` has signed. They are parsed only after that check.
    pub(super) fn verify<'a>(
        rules: &AccessRules,
        secrets: impl IntoIterator<Item = &'a TokenSecret>,
        token: &str,
    ) -> Option<Claims> {
        let bytes = URL_SAFE_NO_PAD.decode(token.strip_prefix(SCOPED_TOKEN_PREFIX)?).ok()?;
        let (claims, given) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>()?;
        // `blake3::Hash` compares in constant time.
        if !secrets.into_iter().any(|secret| mac(rules, secret, claims) == *given) {
            return None;
        }
        rmp_serde::from_slice(claims).ok()
    }

    pub(super) fn name(&self) -> ScopedName {
        let scope = self.delegation.scope().fold(0, |seed, prefix| xxh3_64_with_seed(prefix, seed)) as u16;
        ScopedName { creator: self.creator.clone(), scope, id: self.id }
    }

    /// See [`super::Caller::idempotency_owner`].
    pub(super) fn idempotency_owner(&self) -> (String, Option<u64>) {
        match &self.visitor {
            None => (self.name().to_string(), None),
            // A repeat must be recognized even if the renewal has other prefixes.
            Some(Visitor { subject: Some(subject), .. }) => (format!("{}:subject {subject}", self.creator), None),
            Some(Visitor { subject: None, .. }) => {
                (ScopedName { id: self.delegation.digest(), ..self.name() }.to_string(), Some(self.id))
            }
        }
    }

    pub(super) fn reads_history(&self) -> bool {
        self.visitor.as_ref().map_or(self.key().is_none(), |visitor| visitor.reads_history)
    }

    pub(super) fn to_base64(&self) -> String {
        URL_SAFE_NO_PAD.encode(encode(self))
    }

    pub(super) fn from_base64(claims: &str) -> Option<Claims> {
        rmp_serde::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()
    }

    pub(super) fn expires_at(&self) -> WallTime {
        self.delegation.expires_at
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        self.delegation.key.as_deref()
    }

    /// Returns whether the token was created while authentication was off.
    pub(super) fn is_anonymous(&self) -> bool {
        self.creator == Grantee::Anonymous
    }

    /// Returns whether the creator is the admin token of another node, or of an earlier process.
    pub(super) fn is_from_other_admin_token(&self, admin_id: Option<&str>) -> bool {
        self.creator == Grantee::NodeAdmin && self.credential_id.as_deref() != admin_id
    }

    /// Returns the permissions that both the token and its creator have, or `None` if the token has ended.
    pub(super) fn grants(&self, rules: &AccessRules, now: WallTime) -> Option<Vec<Grant>> {
        if now < self.expires_at() { self.grants_if_renewed(rules, now) } else { None }
    }

    /// Like [`Self::grants`], but ignores the token's own expiry.
    pub(super) fn grants_if_renewed(&self, rules: &AccessRules, now: WallTime) -> Option<Vec<Grant>> {
        let creator = Creator::find(rules, &self.creator, self.credential_id.as_deref(), now)?;
        let Delegation { role, key, .. } = &self.delegation;
        if creator.digest != self.creator_digest {
            return None;
        }
        // Even a leaked signing key must not give the admin role.
        let role = Role::Write.min(*role);
        let own: Vec<Grant> =
            self.delegation.scope().map(|prefix| Grant { role, prefix: KeyPrefix::new(prefix.to_vec()) }).collect();
        let mut grants = intersection(&own, &creator.grants);
        if let Some(key) = key {
            // The creator may have been restricted to longer keys.
            grants.retain(|grant| key.starts_with(grant.prefix.as_bytes()));
        }
        Some(grants)
    }
}

impl Creator {
    /// Returns `None` if the credential has ended, or is not in the policies.
    fn find(rules: &AccessRules, creator: &Grantee, credential_id: Option<&str>, now: WallTime) -> Option<Creator> {
        let all_keys = || vec![Grant { role: Role::Write, prefix: KeyPrefix::default() }];
        let (created, grants, proof) = match creator {
            Grantee::User(name) => {
                let user = rules.users.get(name)?;
                let proof = match credential_id {
                    Some(id) if user.accepts(rules.certificates.get(id)?, now) => id,
                    Some(_) => return None,
                    None => user.password.as_ref()?.salt(),
                };
                (rules.creation_of(&policy_of_user(name)), user.grants.clone(), proof)
            }
            Grantee::Token(id) => {
                let token = rules.tokens.get(id.as_str()).filter(|token| token.expires_at.is_none_or(|at| now < at))?;
                (rules.creation_of(&policy_of_token(id)), token.grants.clone(), token.hash.as_str())
            }
            Grantee::Anonymous if rules.requires_authentication => return None,
            Grantee::Anonymous => (rules.creation_of(AUTHENTICATION_DISABLED), all_keys(), ""),
            Grantee::NodeAdmin => (None, all_keys(), credential_id?),
        };
        let hash = blake3::keyed_hash(rules.signing_salt(), &encode(&(created, proof)));
        Some(Creator { grants, digest: u64::from_le_bytes(*hash.as_bytes().first_chunk()?) })
    }
}

fn mac(rules: &AccessRules, secret: &TokenSecret, claims: &[u8]) -> blake3::Hash {
    blake3::keyed_hash(&secret.scoped_token_key(rules.signing_salt()), claims)
}

fn short_hash(value: &impl Serialize) -> u64 {
    u64::from_le_bytes(blake3::hash(&encode(value)).as_bytes().first_chunk().copied().unwrap_or_default())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("integers, text and grantable roles serialize into a vector")
}
