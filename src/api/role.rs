//! Roles, grants, and their delegation by scoped tokens.

use super::batch::TimeToLive;
use super::timestamp::Timestamp;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_model::policy::{KeyPrefix, PrefixError};
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use utoipa::ToSchema;

/// A level of access. Each role includes the preceding ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Required by endpoints that need no authentication. Cannot be granted.
    #[serde(skip)]
    Public,
    /// Read metrics and the full cluster status. They describe all keys, so a grant with a prefix does not include them.
    Metrics,
    /// Read and list keys.
    Read,
    /// Write and delete keys.
    Write,
    /// Manage the layout, namespaces, users and tokens.
    Admin,
}

/// A role for the keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The granted role.
    pub role: Role,
    /// The percent-encoded key prefix. Omit it for all keys.
    #[serde(default, skip_serializing_if = "KeyPrefix::is_empty", serialize_with = "escape_asterisks")]
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
}

/// A role for exactly one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyGrant {
    /// The granted role.
    pub role: Role,
    /// The percent-encoded key.
    pub key: String,
}

/// The permissions and the lifetime of a new scoped token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScopedTokenRequest {
    /// The prefixes of the keys, without percent-encoding. Exactly one of `prefix`, `prefix_b64`, `key` and `key_b64`
    /// is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Prefixes>,
    /// The prefixes in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<Prefixes>,
    /// The only key of the token, without percent-encoding. Longer keys that start with it are not included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The only key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// `read` or `write`.
    pub role: Role,
    /// The lifetime, at most 30 days.
    pub ttl: TimeToLive,
    /// Names the visitor in 1 to 256 bytes. A renewed token with the same subject continues the work of the old one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Whether the token may read the history of its keys, including deleted values and their writers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub history: bool,
}

/// One prefix, or 1 to 64 prefixes with at most 2,048 bytes in all.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Prefixes {
    /// One prefix.
    One(String),
    /// A list of prefixes.
    Several(Vec<String>),
}

/// A new scoped token.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ScopedToken {
    /// The value to send as `Authorization: Bearer` or `?access_token=`. It needs no escaping.
    pub token: String,
    /// The end of the lifetime. The token ends earlier if the credential of its creator does.
    pub expires_at: Timestamp,
}

/// The reason that a text is not a [`Grant`].
#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    /// No role that can be granted has this name.
    #[error("unknown role {0:?}; expected metrics, read, write or admin, optionally with a prefix as in read:PREFIX")]
    UnknownRole(String),
    /// The prefix is invalid.
    #[error("{0:?}: {1}")]
    Prefix(String, PrefixError),
    /// The admin role was given a prefix.
    #[error("the admin role applies to the whole cluster and cannot have a prefix")]
    AdminWithPrefix,
}

impl ScopedTokenRequest {
    /// Creates the request for prefixes of arbitrary bytes.
    pub fn new(prefixes: &[&[u8]], role: Role, ttl: Duration) -> ScopedTokenRequest {
        let encoded = Prefixes::Several(prefixes.iter().map(|prefix| STANDARD.encode(prefix)).collect());
        ScopedTokenRequest {
            prefix: None,
            prefix_b64: Some(encoded),
            key: None,
            key_b64: None,
            role,
            ttl: format!("{}ms", ttl.as_millis()).into(),
            subject: None,
            history: false,
        }
    }

    /// Creates the request for exactly one key.
    pub fn for_key(key: &[u8], role: Role, ttl: Duration) -> ScopedTokenRequest {
        ScopedTokenRequest { prefix_b64: None, key_b64: Some(STANDARD.encode(key)), ..Self::new(&[], role, ttl) }
    }
}

impl Prefixes {
    /// Returns the prefixes as a list.
    pub fn into_vec(self) -> Vec<String> {
        match self {
            Prefixes::One(prefix) => vec![prefix],
            Prefixes::Several(prefixes) => prefixes,
        }
    }
}

impl Role {
    /// The roles that can be granted.
    pub const GRANTABLE: [Role; 4] = [Role::Metrics, Role::Read, Role::Write, Role::Admin];

    /// Returns the name used in JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Role::Public => "public",
            Role::Metrics => "metrics",
            Role::Read => "read",
            Role::Write => "write",
            Role::Admin => "admin",
        }
    }
}

impl Grant {
    /// Returns whether this grant provides `role` for `key` and for all keys that start with it.
    pub fn allows(&self, role: Role, key: &[u8]) -> bool {
        self.role >= role && key.starts_with(self.prefix.as_bytes())
    }

    /// Returns false for an admin grant with a prefix, because the admin role applies to the whole cluster.
    pub fn is_valid(&self) -> bool {
        self.role != Role::Admin || self.prefix.is_empty()
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix.is_empty() {
            true => f.write_str(self.role.name()),
            false => write!(f, "{}:{}", self.role.name(), self.prefix),
        }
    }
}

/// Parses `ROLE` or `ROLE:PREFIX`, such as `read:logs/`.
impl FromStr for Grant {
    type Err = GrantError;
    fn from_str(text: &str) -> Result<Grant, GrantError> {
        let (name, prefix) = text.split_once(':').unwrap_or((text, ""));
        let role = Role::GRANTABLE.into_iter().find(|role| role.name() == name);
        let role = role.ok_or_else(|| GrantError::UnknownRole(name.into()))?;
        let prefix = prefix.parse::<KeyPrefix>().map_err(|error| GrantError::Prefix(prefix.into(), error))?;
        let grant = Grant { role, prefix };
        if grant.is_valid() { Ok(grant) } else { Err(GrantError::AdminWithPrefix) }
    }
}

/// A request with an unescaped `*` in a grant is refused, because it looks like a wildcard.
fn escape_asterisks<S: Serializer>(prefix: &KeyPrefix, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&prefix.to_string().replace('*', "%2A"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(text: &str) -> Grant {
        text.parse().unwrap()
    }

    #[test]
    fn role_includes_lower_roles() {
        for (number, granted) in Role::GRANTABLE.into_iter().enumerate() {
            let grant = Grant { role: granted, prefix: KeyPrefix::default() };
            for (other, required) in Role::GRANTABLE.into_iter().enumerate() {
                assert_eq!(grant.allows(required, b"k"), other <= number, "{granted:?} {required:?}");
            }
        }
    }

    #[test]
    fn prefix_limits_both_keys_and_listings() {
        let reader = grant("read:logs/");
        for (key, allowed) in [("logs/", true), ("logs/a", true), ("logs", false), ("log", false), ("", false)] {
            assert_eq!(reader.allows(Role::Read, key.as_bytes()), allowed, "{key}");
        }
        assert!(!reader.allows(Role::Write, b"logs/a") && !reader.allows(Role::Metrics, b""));
    }

    #[test]
    fn grant_round_trips_through_text() {
        for text in ["admin", "read", "write:a%20b/", "metrics"] {
            assert_eq!(grant(text).to_string(), text);
        }
        for text in ["", "root", "public", "admin:a", "read:%"] {
            assert!(text.parse::<Grant>().is_err(), "{text}");
        }
        assert!(serde_json::from_str::<Grant>(r#"{"role":"public"}"#).is_err());
        assert!(serde_json::from_str::<Grant>(r#"{"role":"read","perfix":"a"}"#).is_err());
    }
}
