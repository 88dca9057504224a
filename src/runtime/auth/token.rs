//! Bearer tokens: made here, shown once, kept as a hash.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::fmt;

/// So that scanners for leaked secrets know one when they see it.
const TOKEN_PREFIX: &str = "dunlin_";

/// A token as its holder has it: `dunlin_<id>_<secret>`. The secret has 256 random bits, so that a fast hash protects it.
#[derive(Clone, PartialEq, Eq)]
pub struct BearerToken {
    id: String,
    secret: String,
}

impl BearerToken {
    /// A new one.
    pub fn generate() -> BearerToken {
        let secret = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        BearerToken { id: format!("{:016x}", rand::random::<u64>()), secret }
    }

    /// Reads one; none if the text is no token of ours.
    pub fn parse(text: &str) -> Option<BearerToken> {
        let (id, secret) = text.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
        Some(BearerToken { id: id.into(), secret: secret.into() })
    }

    /// A text up to the secret of the first token in it; none if there is no token.
    pub fn redact(text: &str) -> Option<String> {
        let (before, token) = text.split_once(TOKEN_PREFIX)?;
        let (id, _) = token.split_once('_')?;
        Some(format!("{before}{TOKEN_PREFIX}{id}_..."))
    }

    /// What it is listed and revoked by; no secret.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// What it is recognised by; compared in constant time.
    pub fn hash(&self) -> blake3::Hash {
        blake3::hash(self.secret.as_bytes())
    }

    /// For its holder's eyes alone.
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
    fn a_token_survives_being_handed_out_and_hides_from_logs() {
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
