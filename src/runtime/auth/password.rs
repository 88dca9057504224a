//! Passwords: hashed slowly, and therefore seldom.

use argon2::Argon2;
use argon2::password_hash::phc;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use quick_cache::sync::Cache;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Longest password: longer ones are no safer, and hashing them costs.
pub const MAX_PASSWORD_BYTES: usize = 1024;

/// Passwords found right and remembered as a keyed hash: more clients than one node has, 32 bytes each.
const MAX_CACHED_PASSWORDS: usize = 4096;

/// Checks that may wait for the one under way, each some 20 ms: further ones are told to come back. Whoever guesses
/// takes one processor at most.
const MAX_WAITING: usize = 16;

/// What a password is checked against: argon2id with its salt and costs, as text (PHC).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(String);

/// Checks passwords, and remembers those that were right until the process ends.
#[derive(Debug)]
pub(super) struct PasswordVerifierCache {
    /// Makes what is remembered worthless to whoever reads it elsewhere.
    key: [u8; 32],
    verified: Cache<[u8; 32], ()>,
    waiting: Arc<Semaphore>,
    checking: Arc<Semaphore>,
}

/// How a check has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordCheck {
    /// It is the password.
    Valid,
    /// It is not.
    Invalid,
    /// Too many others wait to be checked.
    Busy,
}

impl PasswordHash {
    /// Takes some 20 ms and 19 MiB (the costs that OWASP recommends); none for a password of no or too great length.
    pub fn of(password: &[u8]) -> Option<PasswordHash> {
        let allowed = (1..=MAX_PASSWORD_BYTES).contains(&password.len());
        let hash: phc::PasswordHash = allowed.then(|| Argon2::default().hash_password(password).ok()).flatten()?;
        Some(PasswordHash(hash.to_string()))
    }

    fn verify(&self, password: &[u8]) -> bool {
        Argon2::default().verify_password(password, self.0.as_str()).is_ok()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(...)")
    }
}

impl PasswordVerifierCache {
    /// Remembers nothing yet.
    pub(super) fn new() -> PasswordVerifierCache {
        let (waiting, checking) = (Semaphore::new(MAX_WAITING).into(), Semaphore::new(1).into());
        PasswordVerifierCache { key: rand::random(), verified: Cache::new(MAX_CACHED_PASSWORDS), waiting, checking }
    }

    /// Is it the password? Once it was, the answer costs a hash, until the password is another. Where there is none to
    /// check against it takes as long to say no: so nobody learns who is known.
    pub(super) async fn check(&self, stored: Option<&PasswordHash>, password: &[u8]) -> PasswordCheck {
        if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
            return PasswordCheck::Invalid;
        }
        let digest = self.digest(stored, password);
        if self.verified.get(&digest).is_some() {
            return PasswordCheck::Valid;
        }
        let Ok(place) = Arc::clone(&self.waiting).try_acquire_owned() else { return PasswordCheck::Busy };
        let Ok(turn) = Arc::clone(&self.checking).acquire_owned().await else { return PasswordCheck::Busy };
        // Many connections may begin with the same password at once.
        if self.verified.get(&digest).is_some() {
            return PasswordCheck::Valid;
        }
        let (stored, password) = (stored.cloned(), password.to_vec());
        let checked = move || {
            // Kept to the end even if whoever asked is gone: the hashing goes on.
            let _held = (place, turn);
            match stored {
                Some(stored) => stored.verify(&password),
                None => {
                    drop(PasswordHash::of(&password));
                    false
                }
            }
        };
        match tokio::task::spawn_blocking(checked).await {
            Ok(true) => {
                self.verified.insert(digest, ());
                PasswordCheck::Valid
            }
            Ok(false) | Err(_) => PasswordCheck::Invalid,
        }
    }

    fn digest(&self, stored: Option<&PasswordHash>, password: &[u8]) -> [u8; 32] {
        // The stored hash has no zero byte.
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(stored.map_or(b"", |stored| stored.0.as_bytes())).update(&[0]).update(password);
        hasher.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn a_password_is_told_from_others_and_remembered() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (passwords, stored) = (PasswordVerifierCache::new(), PasswordHash::of(b"hunter2").unwrap());
            assert!(!format!("{stored:?}").contains("argon2") && stored.0.starts_with("$argon2id$"));
            assert_eq!(passwords.check(Some(&stored), b"hunter3").await, PasswordCheck::Invalid);
            assert_eq!(passwords.verified.len(), 0, "wrong ones take no place");
            let begun = Instant::now();
            assert_eq!(passwords.check(Some(&stored), b"hunter2").await, PasswordCheck::Valid);
            let (first, begun) = (begun.elapsed(), Instant::now());
            for _ in 0..100 {
                assert_eq!(passwords.check(Some(&stored), b"hunter2").await, PasswordCheck::Valid);
            }
            assert!(begun.elapsed() < first, "a hundred remembered ones are faster than one check");
            let changed = PasswordHash::of(b"other").unwrap();
            assert_eq!(passwords.check(Some(&changed), b"hunter2").await, PasswordCheck::Invalid);
        });
    }

    #[test]
    fn beyond_the_queue_clients_are_told_to_come_back() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let crowded = PasswordVerifierCache { waiting: Semaphore::new(0).into(), ..PasswordVerifierCache::new() };
            assert_eq!(crowded.check(None, b"x").await, PasswordCheck::Busy);
        });
    }

    #[test]
    fn lengths_are_limited() {
        assert!(PasswordHash::of(b"").is_none());
        assert!(PasswordHash::of(&[b'x'; MAX_PASSWORD_BYTES]).is_some());
        assert!(PasswordHash::of(&[b'x'; MAX_PASSWORD_BYTES + 1]).is_none());
    }
}
