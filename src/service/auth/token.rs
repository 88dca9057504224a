//! Bearer tokens. The secret is shown once at creation, and only its hash is stored.

use super::restores::RESTORE_TOKEN;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::fmt;

/// A fixed prefix lets secret scanners recognize leaked tokens.
const TOKEN_PREFIX: &str = "dunlin_";

/// A token of the form `dunlin_<id>_<secret>`. The secret has 256 random bits, so a fast hash is enough to protect it.
#[derive(Clone, PartialEq, Eq)]
pub struct BearerToken {
    id: String,
    secret: String,
}

impl BearerToken {
    /// Generates a random token.
    pub fn generate() -> BearerToken {
        let secret = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        BearerToken { id: format!("{:016x}", rand::random::<u64>()), secret }
    }

    /// Generates a random token for the restore with this id.
    pub fn for_restore(id: &str) -> BearerToken {
        BearerToken { id: format!("{RESTORE_TOKEN}{id}"), ..BearerToken::generate() }
    }

    /// Returns whether the token claims to be that of a restore.
    pub fn is_of_restore(&self) -> bool {
        self.id.starts_with(RESTORE_TOKEN)
    }

    /// Parses a token. Returns `None` if the text has another format.
    pub fn parse(text: &str) -> Option<BearerToken> {
        let (id, secret) = text.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
        Some(BearerToken { id: id.into(), secret: secret.into() })
    }

    /// Returns `text` truncated before the secret of the first token in it, or `None` if it contains no token.
    pub fn redact(text: &str) -> Option<String> {
        let (before, token) = text.split_once(TOKEN_PREFIX)?;
        let (id, _) = token.split_once('_')?;
        Some(format!("{before}{TOKEN_PREFIX}{id}_..."))
    }

    /// Returns the public id, which is used to list and revoke the token.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the hash of the secret. `blake3::Hash` compares in constant time.
    pub fn hash(&self) -> blake3::Hash {
        blake3::hash(self.secret.as_bytes())
    }

    /// Returns the full token, including the secret. Never log it.
    pub fn reveal(&self) -> String {
        format!("{TOKEN_PREFIX}{}_{}", self.id, self.secret)
    }
}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TOKEN_PREFIX}{}_...", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_its_secret_is_redacted() {
        let token = BearerToken::generate();
        let read = BearerToken::parse(&token.reveal()).unwrap();
        assert_eq!((&read, read.hash()), (&token, token.hash()));
        assert!(!format!("{token:?}").contains(&token.secret));
        assert_ne!(BearerToken::generate().hash(), token.hash());
        assert_eq!(BearerToken::parse("hunter2"), None);
        assert_eq!(BearerToken::redact(&format!("Bearer {}/", token.reveal())), Some(format!("Bearer {token:?}")));
        assert_eq!(BearerToken::redact("dunlin_7"), None);
    }
}
