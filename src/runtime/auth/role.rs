//! What somebody may do, and to which keys.

use crate::policy::KeyPrefix;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use utoipa::ToSchema;

/// Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// What nobody has to be known for. Not to be granted.
    #[serde(skip)]
    Public,
    /// Look at the node and its cluster.
    Metrics,
    /// Read keys.
    Read,
    /// Write keys.
    Write,
    /// Everything.
    Admin,
}

/// A role, over keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// What may be done.
    pub role: Role,
    /// To which keys; to all without it.
    #[serde(default, skip_serializing_if = "KeyPrefix::is_empty")]
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
}

impl Role {
    /// Every role that can be granted.
    pub const GRANTABLE: [Role; 4] = [Role::Metrics, Role::Read, Role::Write, Role::Admin];

    /// As it is written.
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
    /// Does it allow this to be done to this key, or to all keys with this prefix?
    pub fn allows(&self, role: Role, key: &[u8]) -> bool {
        self.role >= role && (role <= Role::Metrics || key.starts_with(self.prefix.as_bytes()))
    }

    /// Whoever looks after the cluster looks after all of it.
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

/// `read`, or `read:logs/`.
impl FromStr for Grant {
    type Err = String;
    fn from_str(text: &str) -> Result<Grant, String> {
        let (name, prefix) = text.split_once(':').unwrap_or((text, ""));
        let role = Role::GRANTABLE.into_iter().find(|role| role.name() == name);
        let role = role.ok_or_else(|| {
            format!("{name:?} is no role; metrics, read, write and admin are, the first three also as read:PREFIX")
        })?;
        let prefix = prefix.parse::<KeyPrefix>().map_err(|error| format!("{prefix:?}: {error}"))?;
        let grant = Grant { role, prefix };
        if grant.is_valid() { Ok(grant) } else { Err("admin is for the whole cluster; it takes no prefix".into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(text: &str) -> Grant {
        text.parse().unwrap()
    }

    #[test]
    fn a_role_includes_those_before_it() {
        for (number, held) in Role::GRANTABLE.into_iter().enumerate() {
            let grant = Grant { role: held, prefix: KeyPrefix::default() };
            for (other, asked) in Role::GRANTABLE.into_iter().enumerate() {
                assert_eq!(grant.allows(asked, b"k"), other <= number, "{held:?} {asked:?}");
            }
        }
    }

    #[test]
    fn a_prefix_narrows_keys_and_listings_alike() {
        let reader = grant("read:logs/");
        for (key, allowed) in [("logs/", true), ("logs/a", true), ("logs", false), ("log", false), ("", false)] {
            assert_eq!(reader.allows(Role::Read, key.as_bytes()), allowed, "{key}");
        }
        assert!(!reader.allows(Role::Write, b"logs/a") && reader.allows(Role::Metrics, b""));
    }

    #[test]
    fn a_grant_survives_its_text_form() {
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
