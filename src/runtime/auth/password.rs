//! Password hashing with Argon2id, and a cache that avoids repeating it for every request.

use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier, phc};
use quick_cache::sync::Cache;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::Semaphore;

/// Maximum length of a password in bytes.
pub const MAX_PASSWORD_BYTES: usize = 1024;

/// Capacity of the cache of verified passwords. Each entry is a 32-byte keyed hash.
const MAX_CACHED_PASSWORDS: usize = 4096;

/// Maximum number of password checks that are running or queued. They run one at a time and take about 20 ms each, so a
/// brute-force attack occupies at most one CPU.
const MAX_WAITING: usize = 256;

/// The part of the queue that one client address may use.
const MAX_WAITING_PER_ADDRESS: usize = 64;

/// The part of the queue that one client address may use for one user name.
const MAX_WAITING_PER_USER: usize = 16;

/// An Argon2id hash with its salt and cost parameters, in PHC string format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(String);

/// Verifies passwords and caches the successful checks in memory.
#[derive(Debug)]
pub(super) struct PasswordVerifierCache {
    /// A random per-process key for hashing the cache entries, so that the entries alone do not allow offline guessing.
    key: [u8; 32],
    verified: Cache<[u8; 32], ()>,
    /// The checks in the queue. A check leaves it by dropping its `Arc`.
    waiting: Mutex<Vec<Weak<Requester>>>,
    checking: Arc<Semaphore>,
}

/// The origin of a password check. Each gets a share of the queue, so that guessing does not lock out other clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Requester {
    pub(super) address: Option<IpAddr>,
    pub(super) user: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordCheck {
    Valid,
    Invalid,
    /// The queue is full, so the password was not checked.
    Busy,
}

impl PasswordHash {
    /// Hashes a password, which takes about 20 ms and 19 MiB (the OWASP parameters). Returns `None` if the password is
    /// empty or longer than [`MAX_PASSWORD_BYTES`].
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
    pub(super) fn new() -> PasswordVerifierCache {
        let (waiting, checking) = (Mutex::default(), Semaphore::new(1).into());
        PasswordVerifierCache { key: rand::random(), verified: Cache::new(MAX_CACHED_PASSWORDS), waiting, checking }
    }

    /// Checks `password` against `stored`. If `stored` is `None`, the check fails after the same amount of work, so
    /// that timing does not reveal which users exist.
    pub(super) async fn check(&self, stored: Option<&PasswordHash>, password: &[u8], from: Requester) -> PasswordCheck {
        if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
            return PasswordCheck::Invalid;
        }
        let digest = self.digest(stored, password);
        if self.verified.get(&digest).is_some() {
            return PasswordCheck::Valid;
        }
        let Some(queue_permit) = self.enqueue(from) else { return PasswordCheck::Busy };
        let Ok(run_permit) = Arc::clone(&self.checking).acquire_owned().await else { return PasswordCheck::Busy };
        // Another connection may have verified the same password while this one was queued.
        if self.verified.get(&digest).is_some() {
            return PasswordCheck::Valid;
        }
        let (stored, password) = (stored.cloned(), password.to_vec());
        let checked = move || {
            // Hashing continues if the client disconnects, so the permits are held by this closure.
            let _permits = (queue_permit, run_permit);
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

    /// Takes a place in the queue until the result is dropped. Returns `None` if the requester's share is used up.
    fn enqueue(&self, from: Requester) -> Option<Arc<Requester>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|other| other.strong_count() > 0);
        let of_address = || waiting.iter().filter_map(Weak::upgrade).filter(|other| other.address == from.address);
        let has_capacity = waiting.len() < MAX_WAITING
            && of_address().count() < MAX_WAITING_PER_ADDRESS
            && of_address().filter(|other| other.user == from.user).count() < MAX_WAITING_PER_USER;
        let slot = has_capacity.then(|| Arc::new(from))?;
        waiting.push(Arc::downgrade(&slot));
        Some(slot)
    }

    fn digest(&self, stored: Option<&PasswordHash>, password: &[u8]) -> [u8; 32] {
        // The zero byte is an unambiguous separator, because a PHC string does not contain one.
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
    fn valid_password_is_accepted_and_cached() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (passwords, stored) = (PasswordVerifierCache::new(), PasswordHash::of(b"hunter2").unwrap());
            assert!(!format!("{stored:?}").contains("argon2") && stored.0.starts_with("$argon2id$"));
            assert_eq!(passwords.check(Some(&stored), b"hunter3", Requester::default()).await, PasswordCheck::Invalid);
            assert_eq!(passwords.verified.len(), 0, "a wrong password must not be cached");
            let started = Instant::now();
            assert_eq!(passwords.check(Some(&stored), b"hunter2", Requester::default()).await, PasswordCheck::Valid);
            let (first, started) = (started.elapsed(), Instant::now());
            for _ in 0..100 {
                assert_eq!(
                    passwords.check(Some(&stored), b"hunter2", Requester::default()).await,
                    PasswordCheck::Valid
                );
            }
            assert!(started.elapsed() < first, "100 cached checks should be faster than one Argon2 check");
            let changed = PasswordHash::of(b"other").unwrap();
            assert_eq!(passwords.check(Some(&changed), b"hunter2", Requester::default()).await, PasswordCheck::Invalid);
        });
    }

    #[test]
    fn queue_is_shared_between_users_and_addresses() {
        let passwords = PasswordVerifierCache::new();
        let from = |host: u8, user: usize| Requester { address: Some([10, 0, 0, host].into()), user: user.to_string() };
        let one_user: Vec<_> = std::iter::from_fn(|| passwords.enqueue(from(0, 0))).collect();
        let one_address: Vec<_> = (1..).map_while(|user| passwords.enqueue(from(0, user))).collect();
        let others: Vec<_> = (1..=u8::MAX).map_while(|host| passwords.enqueue(from(host, 0))).collect();
        assert_eq!([one_user.len(), one_address.len(), others.len()], [16, 64 - 16, 256 - 64]);
        drop(one_user);
        assert!(passwords.enqueue(from(0, 0)).is_some());
    }

    #[test]
    fn password_length_is_limited() {
        assert!(PasswordHash::of(b"").is_none());
        assert!(PasswordHash::of(&[b'x'; MAX_PASSWORD_BYTES]).is_some());
        assert!(PasswordHash::of(&[b'x'; MAX_PASSWORD_BYTES + 1]).is_none());
    }
}
