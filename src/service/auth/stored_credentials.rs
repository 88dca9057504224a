//! The users and tokens in a cluster backup.

use super::rules::{AccessRules, Certificate, Token, User};
use dunlin_model::base::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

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
    /// True if authentication is on although there are no users or tokens.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_authentication: bool,
    /// When users were removed, by name, in Unix milliseconds. A later user of that name rejects older certificates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub removed_users: BTreeMap<String, WallTime>,
    /// The cluster may have forgotten the removals up to this time, in Unix milliseconds. An import ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub forgotten_through: Option<WallTime>,
}

impl StoredCredentials {
    /// Returns the credentials of `rules`.
    pub fn of(rules: &AccessRules) -> StoredCredentials {
        StoredCredentials {
            users: rules.users.clone(),
            tokens: rules.tokens.iter().map(|(id, token)| (id.to_string(), Token::clone(token))).collect(),
            certificates: rules.certificates.clone(),
            requires_authentication: rules.requires_authentication && !rules.has_credentials(),
            removed_users: rules.removed_users().into_iter().collect(),
            forgotten_through: rules.forgotten_through(),
        }
    }

    /// Returns whether restoring these credentials turns authentication on.
    pub fn enables_authentication(&self) -> bool {
        self.requires_authentication || !self.users.is_empty() || !self.tokens.is_empty()
    }
}
