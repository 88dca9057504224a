//! The names of callers. Their text is part of the wire format, of stored uploads and of scoped tokens.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A caller that has permissions of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Grantee {
    /// `anonymous`: any client while authentication is off.
    Anonymous,
    /// `node admin token`: the holder of a node's own admin token.
    NodeAdmin,
    /// `user NAME`. User names contain no colon.
    User(String),
    /// `token ID`.
    Token(String),
}

/// The name of a scoped token: `CREATOR:scoped SCOPE-ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopedName {
    /// The source of the token's permissions.
    pub creator: Grantee,
    /// A hash of the token's prefixes.
    pub scope: u16,
    /// Distinguishes the visitors of one creator.
    pub id: u64,
}

/// The text does not have the form of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the name of the caller is malformed")]
pub struct MalformedName;

impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Grantee::Anonymous => f.write_str("anonymous"),
            Grantee::NodeAdmin => f.write_str("node admin token"),
            Grantee::User(name) => write!(f, "user {name}"),
            Grantee::Token(id) => write!(f, "token {id}"),
        }
    }
}

impl FromStr for Grantee {
    type Err = MalformedName;

    fn from_str(text: &str) -> Result<Grantee, MalformedName> {
        match text.split_once(' ') {
            None if text == "anonymous" => Ok(Grantee::Anonymous),
            Some(("node", "admin token")) => Ok(Grantee::NodeAdmin),
            Some(("user", name)) => Ok(Grantee::User(name.into())),
            Some(("token", id)) => Ok(Grantee::Token(id.into())),
            _ => Err(MalformedName),
        }
    }
}

impl TryFrom<String> for Grantee {
    type Error = MalformedName;

    fn try_from(text: String) -> Result<Grantee, MalformedName> {
        text.parse()
    }
}

impl From<Grantee> for String {
    fn from(grantee: Grantee) -> String {
        grantee.to_string()
    }
}

impl fmt::Display for ScopedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:scoped {:04x}-{:016x}", self.creator, self.scope, self.id)
    }
}

impl FromStr for ScopedName {
    type Err = MalformedName;

    fn from_str(text: &str) -> Result<ScopedName, MalformedName> {
        let (creator, token) = text.split_once(':').ok_or(MalformedName)?;
        let (scope, id) = token.strip_prefix("scoped ").and_then(|rest| rest.split_once('-')).ok_or(MalformedName)?;
        Ok(ScopedName {
            creator: creator.parse()?,
            scope: u16::from_str_radix(scope, 16).map_err(|_| MalformedName)?,
            id: u64::from_str_radix(id, 16).map_err(|_| MalformedName)?,
        })
    }
}
