//! Identifies the credential that a caller has presented, so that any node can check later whether it is still valid.

use super::scoped_token::Claims;
use dunlin_model::base::Grantee;
use std::fmt;
use std::sync::Arc;

/// A verified credential, without its secret. Transactions, uploads and tickets record its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    /// No valid credential. It has no permissions.
    Unauthenticated,
    /// No credential, while authentication is off.
    Anonymous,
    /// A node's own admin token.
    NodeAdmin,
    /// `user NAME:password SALT`.
    Password {
        /// The name of the user.
        user: String,
        /// Changes with the password.
        salt: String,
    },
    /// `user NAME:certificate FINGERPRINT`.
    Certificate {
        /// The name of the user.
        user: String,
        /// Identifies the certificate.
        fingerprint: String,
    },
    /// `token ID`.
    Token(String),
    /// `CREATOR:scoped SCOPE-ID CLAIMS`, without the MAC of the token.
    Scoped(Arc<Claims>),
}

impl Credential {
    /// Parses the text that a node has recorded. Any other text gives [`Credential::Unauthenticated`].
    pub fn from_recorded(text: &str) -> Credential {
        let (name, proof) = text.split_once(':').unwrap_or((text, ""));
        match (name.parse(), proof.split_once(' ')) {
            (Ok(Grantee::Anonymous), None) => Credential::Anonymous,
            (Ok(Grantee::NodeAdmin), None) => Credential::NodeAdmin,
            (Ok(Grantee::Token(id)), None) => Credential::Token(id),
            (Ok(Grantee::User(user)), Some(("password", salt))) => Credential::Password { user, salt: salt.into() },
            (Ok(Grantee::User(user)), Some(("certificate", fingerprint))) => {
                Credential::Certificate { user, fingerprint: fingerprint.into() }
            }
            (Ok(_), Some(("scoped", token))) => {
                let claims = token.split_once(' ').and_then(|(_, claims)| Claims::from_base64(claims));
                claims.map_or(Credential::Unauthenticated, |claims| Credential::Scoped(claims.into()))
            }
            _ => Credential::Unauthenticated,
        }
    }

    /// Returns the source of the permissions. For a scoped token, that is its creator.
    pub(super) fn grantee(&self) -> Option<Grantee> {
        match self {
            Credential::Unauthenticated => None,
            Credential::Anonymous => Some(Grantee::Anonymous),
            Credential::NodeAdmin => Some(Grantee::NodeAdmin),
            Credential::Password { user, .. } | Credential::Certificate { user, .. } => {
                Some(Grantee::User(user.clone()))
            }
            Credential::Token(id) => Some(Grantee::Token(id.clone())),
            Credential::Scoped(claims) => Some(claims.name().creator),
        }
    }

    /// Returns the name of the caller.
    pub(crate) fn name(&self) -> String {
        match self {
            Credential::Scoped(claims) => claims.name().to_string(),
            _ => self.grantee().map_or_else(|| "unauthenticated".into(), String::from),
        }
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        match self {
            Credential::Password { salt, .. } => write!(f, ":password {salt}"),
            Credential::Certificate { fingerprint, .. } => write!(f, ":certificate {fingerprint}"),
            Credential::Scoped(claims) => write!(f, " {}", claims.to_base64()),
            Credential::Unauthenticated | Credential::Anonymous | Credential::NodeAdmin | Credential::Token(_) => {
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_text_is_stable() {
        let scope = xxhash_rust::xxh3::xxh3_64(b"a/") as u16;
        let scoped = format!("anonymous:scoped {scope:04x}-0000000000000007");
        for (name, proof) in [
            ("anonymous", ""),
            ("node admin token", ""),
            ("token 4f1c9a7be2d05836", ""),
            ("user ada l", ":password c2FsdA"),
            ("user ada", ":certificate 0f"),
            (scoped.as_str(), " lQepYW5vbnltb3VzwM_Wc44Of5PgwJOkcmVhZJHEAmEvAg"),
        ] {
            let text = format!("{name}{proof}");
            let credential = Credential::from_recorded(&text);
            assert_eq!((credential.name(), credential.to_string()), (name.to_owned(), text));
        }
    }

    #[test]
    fn malformed_text_has_no_permissions() {
        for text in ["", "user ada", "token a:password b", "node admin token:scoped 0-0 x"] {
            assert_eq!(Credential::from_recorded(text), Credential::Unauthenticated, "{text}");
        }
    }
}
