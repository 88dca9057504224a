//! Context tokens, which clients pass from a read to a write. They are opaque, authenticated and bound to one key.

use super::{Dot, DotSet, Intervals};
use crate::base::varint::take_u64;
use crate::base::{Key, PartitionKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::fmt;

/// Maximum length of a token's text, in bytes. Tokens of a healthy cluster are much shorter.
pub const MAX_TOKEN_BYTES: usize = 1024;

/// The format version, stored in the first byte.
const FORMAT: u8 = 1;

/// Length of the MAC. It must be unforgeable, because a forged counter would silently erase later writes.
const TAG_BYTES: usize = 16;

/// Initial buffer size: three actors with a few gaps, plus the MAC.
const TYPICAL_BYTES: usize = 96;

/// The contents of a context token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The dots that a write with this token supersedes.
    pub context: DotSet,
    /// The hash of the live dots that the client read, used by conditional requests.
    pub live_hash: u64,
}

/// The 32-byte key that signs tokens. All nodes of a cluster share it.
#[derive(Clone)]
pub struct TokenSecret([u8; 32]);

/// Why a token is invalid. A request with an invalid token fails with 400; the token is never ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is not base64url, is too long or truncated, or has an unknown format.
    #[error("the context token is malformed")]
    Malformed,
    /// The MAC does not match the key, the contents and any of the secrets.
    #[error("the context token is not valid for this key; tokens are bound to their key and cluster")]
    Forged,
}

impl TokenSecret {
    /// Derives another secret from this one and `salt`.
    #[must_use]
    pub fn salted(&self, salt: &str) -> Self {
        Self(blake3::derive_key("dunlin 1 rotated context token secret", &[&self.0, salt.as_bytes()].concat()))
    }

    /// Derives the key that signs scoped tokens. Context tokens reveal nothing about it.
    pub fn scoped_token_key(&self, salt: &[u8; 32]) -> [u8; 32] {
        blake3::derive_key("dunlin 1 scoped token key", &[self.0, *salt].concat())
    }

    /// Creates a secret from its raw bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the MAC of `message`, which is a [`message_prefix`] and the body of a token.
    fn tag(&self, message: &[u8]) -> [u8; TAG_BYTES] {
        let mut tag = [0; TAG_BYTES];
        tag.copy_from_slice(&blake3::keyed_hash(&self.0, message).as_bytes()[..TAG_BYTES]);
        tag
    }
}

/// Returns the bytes that bind a MAC to `key`, with room for a typical token after them.
fn message_prefix(key: &Key) -> Vec<u8> {
    let name = key.as_bytes();
    // Dots are valid only in their partition, so a token from before the key had a partition key must not verify.
    let partition_key = u64::from(key.partition_key().map_or(0, PartitionKey::encode));
    let mut message = Vec::with_capacity(size_of::<u64>() + name.len() + TYPICAL_BYTES);
    message.extend_from_slice(&(partition_key << 32 | name.len() as u64).to_le_bytes());
    message.extend_from_slice(name);
    message
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret(..)")
    }
}

impl Token {
    /// Creates the token for a state with this context and these live dots.
    pub fn of(context: DotSet, live: &DotSet) -> Token {
        Token { context, live_hash: super::live_hash(live.dots()) }
    }

    /// Encodes and signs the token in less than [`MAX_TOKEN_BYTES`] (token-size rule).
    ///
    /// `shown` contains the live dots returned to the client. If the token is too long, the ranges above each base are
    /// dropped, except for `shown`. If it is still too long, only some of `shown` are kept. A smaller context is safe:
    /// at worst the write leaves a sibling, which a later write supersedes.
    pub fn sign(&self, secret: &TokenSecret, key: &Key, shown: &DotSet) -> String {
        let whole = self.encode(secret, key);
        if whole.len() < MAX_TOKEN_BYTES {
            return whole;
        }
        let mut context = DotSet::default();
        for (actor, counters) in self.context.iter() {
            context.insert_all(actor, &Intervals::up_to(counters.base()));
        }
        context.union(shown);
        let bases = Token { context, live_hash: self.live_hash }.encode(secret, key);
        if bases.len() < MAX_TOKEN_BYTES {
            return bases;
        }
        let mut covered: Vec<Dot> = shown.dots().collect();
        loop {
            let context = covered.iter().copied().collect();
            let some = Token { context, live_hash: self.live_hash }.encode(secret, key);
            if some.len() < MAX_TOKEN_BYTES {
                return some;
            }
            covered.truncate(covered.len() * 3 / 4);
        }
    }

    /// Verifies and decodes a client's token. Any of `secrets` may match; there are two during a secret rotation.
    pub fn verify(secrets: &[TokenSecret], key: &Key, text: &str) -> Result<Token, TokenError> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::Malformed);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::Malformed)?;
        let (body, tag) = bytes.split_last_chunk::<TAG_BYTES>().ok_or(TokenError::Malformed)?;
        // `blake3::Hash` compares in constant time, which prevents guessing the MAC byte by byte.
        let padded = |tag: &[u8; TAG_BYTES]| {
            let mut wide = [0; 32];
            wide.iter_mut().zip(tag).for_each(|(to, from)| *to = *from);
            blake3::Hash::from_bytes(wide)
        };
        let mut message = message_prefix(key);
        message.extend_from_slice(body);
        let verified = secrets.iter().any(|secret| padded(&secret.tag(&message)) == padded(tag));
        if !verified {
            return Err(TokenError::Forged);
        }
        decode(body).ok_or(TokenError::Malformed)
    }

    fn encode(&self, secret: &TokenSecret, key: &Key) -> String {
        let mut message = message_prefix(key);
        let prefix_len = message.len();
        message.push(FORMAT);
        message.extend(self.live_hash.to_le_bytes());
        self.context.put_compact(&mut message);
        let tag = secret.tag(&message);
        message.extend(tag);
        base64_simd::URL_SAFE_NO_PAD.encode_to_string(message.split_at(prefix_len).1)
    }
}

fn decode(body: &[u8]) -> Option<Token> {
    let (format, mut rest) = body.split_first()?;
    if *format != FORMAT {
        return None;
    }
    let live_hash = take_u64(&mut rest)?;
    let context = DotSet::take_compact(&mut rest)?;
    rest.is_empty().then_some(Token { context, live_hash })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::MAX_SIBLINGS;
    use crate::causal::Actor;
    use proptest::prelude::*;

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn contexts() -> impl Strategy<Value = DotSet> {
        prop::collection::vec((any::<u64>(), 1u64..200), 0..12)
            .prop_map(|dots| dots.into_iter().map(|(a, counter)| Dot { actor: Actor(a % 5), counter }).collect())
    }

    proptest! {
        #[test]
        fn token_verifies_only_with_its_key_and_secret(context in contexts(), live_hash in any::<u64>()) {
            let (secret, other) = (TokenSecret::new([1; 32]), TokenSecret::new([2; 32]));
            let token = Token { context, live_hash };
            let text = token.sign(&secret, &key("a"), &DotSet::EMPTY);
            prop_assert_eq!(Token::verify(&[other.clone(), secret.clone()], &key("a"), &text), Ok(token));
            prop_assert_eq!(Token::verify(std::slice::from_ref(&secret), &key("b"), &text), Err(TokenError::Forged));
            prop_assert_eq!(Token::verify(&[other], &key("a"), &text), Err(TokenError::Forged));
        }

        #[test]
        fn modified_or_truncated_token_is_rejected(context in contexts(), at in any::<prop::sample::Index>()) {
            let secret = TokenSecret::new([1; 32]);
            let text = Token { context, live_hash: 1 }.sign(&secret, &key("a"), &DotSet::EMPTY);
            let mut bytes = text.clone().into_bytes();
            let at = at.index(bytes.len());
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let forged = String::from_utf8(bytes).unwrap();
            let secrets = [secret];
            prop_assert!(Token::verify(&secrets, &key("a"), &forged).is_err());
            prop_assert!(Token::verify(&secrets, &key("a"), &text[..at]).is_err());
        }

        #[test]
        fn arbitrary_input_is_rejected(text in ".{0,80}", bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            prop_assert!(Token::verify(&[TokenSecret::new([1; 32])], &key("a"), &text).is_err());
            let _ = decode(&bytes);
        }
    }

    #[test]
    fn token_for_the_maximum_number_of_siblings_fits() {
        let secret = TokenSecret::new([1; 32]);
        let dot = |actor| Dot { actor: Actor(actor), counter: u64::MAX / 2 + actor };
        let shown: DotSet = (1..=MAX_SIBLINGS as u64).map(dot).collect();
        let text = Token { context: shown.clone(), live_hash: 1 }.sign(&secret, &key("a"), &shown);
        let opened = Token::verify(&[secret], &key("a"), &text).unwrap();
        assert!(opened.context.len() >= 20 && opened.context.is_subset(&shown), "{}", opened.context.len());
    }

    #[test]
    fn token_signed_with_another_secret_is_rejected() {
        let text =
            Token { context: DotSet::EMPTY, live_hash: 1 }.sign(&TokenSecret::new([2; 32]), &key("a"), &DotSet::EMPTY);
        assert_eq!(Token::verify(&[TokenSecret::new([1; 32])], &key("a"), &text), Err(TokenError::Forged));
    }

    #[test]
    fn oversized_token_shrinks_to_a_subset() {
        let secret = TokenSecret::new([1; 32]);
        let dot = |actor, counter| Dot { actor: Actor(actor), counter };
        let context: DotSet = (1..2000).map(|c| dot(c % 3, c * 5)).chain((1..9).map(|c| dot(7, c))).collect();
        let shown = DotSet::from(dot(1, 9995));
        let text = Token { context: context.clone(), live_hash: 3 }.sign(&secret, &key("a"), &shown);
        let token = Token::verify(&[secret], &key("a"), &text).unwrap();
        assert!(text.len() <= MAX_TOKEN_BYTES && token.context.is_subset(&context));
        assert!(shown.is_subset(&token.context) && token.context.contains(dot(7, 8)));
    }

    #[test]
    fn mac_covers_the_key_length_the_key_and_the_body() {
        let text = Token { context: DotSet::EMPTY, live_hash: 7 }.encode(&TokenSecret::new([1; 32]), &key("ab"));
        let body = [FORMAT, 7, 0, 0, 0, 0, 0, 0, 0, 0];
        let mut tag = [0; TAG_BYTES];
        let mut hasher = blake3::Hasher::new_keyed(&[1; 32]);
        hasher.update(&2u64.to_le_bytes()).update(b"ab").update(&body).finalize_xof().fill(&mut tag);
        assert_eq!(text, URL_SAFE_NO_PAD.encode([body.as_slice(), tag.as_slice()].concat()));
    }
}
