//! Password hashing with Argon2id, and a cache that avoids repeating it for every request.

use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier, phc};
use dunlin_runtime::fairness::{KeyedLock, lock};
use quick_cache::sync::Cache;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum length of a password in bytes.
pub const MAX_PASSWORD_BYTES: usize = 1024;

/// Capacity of the cache of verified passwords, which has one entry per user and client address.
const MAX_CACHED_PASSWORDS: usize = 16_384;

/// The time after a wrong password during which the cache checks no other for the same user and address. Without it,
/// the fast response to the right password would let a client test guesses without waiting for the wrong ones.
const GUESS_INTERVAL: Duration = Duration::from_millis(50);

/// The longest wait for a check. The connection limit bounds the number of waiting checks. A lower bound on that number
/// would let a stranger take all places.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// A check that fails after this long is logged as throttled. It is also the shortest time between two such entries.
const THROTTLED_AFTER: Duration = Duration::from_millis(250);

/// An Argon2id hash with its salt and cost parameters, in PHC string format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(String);

/// Verifies passwords and caches the successful checks in memory.
#[derive(Debug)]
pub(super) struct PasswordVerifierCache {
    /// A random per-process key for hashing the cache entries, so that the entries alone do not allow offline guessing.
    key: [u8; 32],
    verified: Cache<Login, Arc<Verified>>,
    /// Networks take turns at hashing, and so do the addresses of one network and the user names of one address.
    logins: KeyedLock<Login>,
    addresses: KeyedLock<Option<IpAddr>>,
    networks: KeyedLock<Option<IpAddr>>,
    /// Hashes are computed one at a time, so guessing occupies at most one CPU.
    hashing: Arc<tokio::sync::Mutex<()>>,
    logged_at: Mutex<Option<Instant>>,
}

/// A client address and a user name. Entries are per address, so that more addresses do not give more guesses.
type Login = (Option<IpAddr>, String);

#[derive(Debug)]
struct Verified {
    digest: blake3::Hash,
    next_check: tokio::sync::Mutex<Instant>,
}

/// A client connection. Once it has presented the right password, the guesses of others no longer delay it.
#[derive(Debug, Default)]
pub struct LoginOrigin {
    address: Option<IpAddr>,
    verified: Mutex<Option<blake3::Hash>>,
}

/// Logs a check when it is dropped, because a client that disconnects gets no response that could be logged.
struct Audit<'a> {
    cache: &'a PasswordVerifierCache,
    /// `None` for an unknown name, which may be a password in the wrong field.
    user: Option<&'a str>,
    origin: &'a LoginOrigin,
    is_needed: bool,
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        let mut logged_at = lock(&self.cache.logged_at);
        if self.is_needed && logged_at.is_none_or(|at| at.elapsed() >= THROTTLED_AFTER) {
            *logged_at = Some(Instant::now());
            let address = self.origin.address.map(tracing::field::display);
            tracing::warn!(target: "dunlin::audit", user = self.user, address, "throttled");
        }
    }
}

impl LoginOrigin {
    /// Creates the state of a new connection from `address`.
    pub fn new(address: Option<IpAddr>) -> LoginOrigin {
        LoginOrigin { address, verified: Mutex::default() }
    }
}

impl PasswordHash {
    /// Hashes a password, which takes about 20 ms and 19 MiB (the OWASP parameters). Returns `None` if the password is
    /// empty or longer than [`MAX_PASSWORD_BYTES`].
    pub fn of(password: &[u8]) -> Option<PasswordHash> {
        let allowed = (1..=MAX_PASSWORD_BYTES).contains(&password.len());
        if !allowed {
            return None;
        }
        let hash: phc::PasswordHash = Argon2::default().hash_password(password).ok()?;
        Some(PasswordHash(hash.to_string()))
    }

    /// Returns the salt, which differs each time that a password is set.
    pub(super) fn salt(&self) -> &str {
        self.0.rsplit('$').nth(1).unwrap_or_default()
    }

    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        Argon2::default().verify_password(password, self.0.as_str()).is_ok()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(...)")
    }
}

/// Returns the /16 of an IPv4 address, or the /48 of an IPv6 address.
fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => IpAddr::V4((address.to_bits() & (u32::MAX << 16)).into()),
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() & (u128::MAX << 80)).into()),
    }
}

impl PasswordVerifierCache {
    pub(super) fn new() -> PasswordVerifierCache {
        PasswordVerifierCache {
            key: rand::random(),
            verified: Cache::new(MAX_CACHED_PASSWORDS),
            logins: KeyedLock::default(),
            addresses: KeyedLock::default(),
            networks: KeyedLock::default(),
            hashing: Arc::default(),
            logged_at: Mutex::default(),
        }
    }

    /// Checks `password` against `stored`. If `stored` is `None`, the result is false after the same amount of work, so
    /// that timing does not reveal which users exist. Returns an error if the password was not checked in time.
    pub(super) async fn check(
        &self,
        stored: Option<&PasswordHash>,
        user: &str,
        password: &[u8],
        origin: &LoginOrigin,
    ) -> Result<bool, Elapsed> {
        if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
            return Ok(false);
        }
        let digest = self.digest(stored, password);
        // A wrong password clears the entry, because a proxy shares its connections between clients.
        if lock(&origin.verified).take() != Some(digest) {
            // Boxed so that it does not enlarge the future of every request.
            let check = Box::pin(self.check_in_turn(stored, (origin.address, user.to_owned()), password));
            let started = Instant::now();
            let mut audit = Audit { cache: self, user: stored.map(|_| user), origin, is_needed: true };
            let result = timeout(CHECK_TIMEOUT, check).await;
            audit.is_needed = result != Ok(true) && started.elapsed() >= THROTTLED_AFTER;
            drop(audit);
            if result != Ok(true) {
                return result;
            }
        }
        *lock(&origin.verified) = Some(digest);
        Ok(true)
    }

    /// A wrong password delays the next check even if its client disconnects.
    async fn check_in_turn(&self, stored: Option<&PasswordHash>, login: Login, password: &[u8]) -> bool {
        let digest = self.digest(stored, password);
        if let Some(verified) = self.verified.get(&login) {
            let mut next_check = verified.next_check.lock().await;
            if *next_check > Instant::now() {
                sleep_until(*next_check).await;
            }
            if verified.digest == digest {
                return true;
            }
            *next_check = Instant::now() + GUESS_INTERVAL;
        }
        let _turn = (
            self.logins.lock(login.clone()).await,
            self.addresses.lock(login.0).await,
            self.networks.lock(login.0.map(network_of)).await,
        );
        let hashing = Arc::clone(&self.hashing).lock_owned().await;
        // Another connection may have verified the same password while this one was queued.
        if self.verified.get(&login).is_some_and(|verified| verified.digest == digest) {
            return true;
        }
        let stored = stored.cloned();
        let password = password.to_vec();
        let verify = move || {
            let _hashing = hashing;
            match stored {
                Some(stored) => stored.verify(&password),
                None => {
                    drop(PasswordHash::of(&password));
                    false
                }
            }
        };
        let is_valid = tokio::task::spawn_blocking(verify).await.unwrap_or(false);
        if is_valid {
            self.verified.insert(login, Arc::new(Verified { digest, next_check: Instant::now().into() }));
        }
        is_valid
    }

    fn digest(&self, stored: Option<&PasswordHash>, password: &[u8]) -> blake3::Hash {
        // The zero byte is an unambiguous separator, because a PHC string does not contain one.
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(stored.map_or(b"", |stored| stored.0.as_bytes())).update(&[0]).update(password);
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_runtime::executor::block_on;
    use futures_util::FutureExt;

    #[test]
    fn valid_password_is_cached_for_its_address_until_it_changes() {
        let (passwords, stored) = (PasswordVerifierCache::new(), PasswordHash::of(b"right").unwrap());
        assert!(!format!("{stored:?}").contains("argon2") && stored.0.starts_with("$argon2id$"));
        let check = async |stored: &PasswordHash, password: &str, host: u8| {
            passwords
                .check(Some(stored), "bob", password.as_bytes(), &LoginOrigin::new(Some([10, 0, 0, host].into())))
                .await
        };
        block_on(async {
            assert_eq!(check(&stored, "wrong", 1).await, Ok(false));
            assert_eq!(check(&stored, "right", 1).await, Ok(true));
            let hashing = passwords.hashing.lock().await;
            assert_eq!([1, 2].map(|host| check(&stored, "right", host).now_or_never()), [Some(Ok(true)), None]);
            drop(hashing);
            assert_eq!(check(&PasswordHash::of(b"other").unwrap(), "right", 1).await, Ok(false));
        })
        .unwrap();
    }

    #[test]
    fn abandoned_guess_delays_the_right_password_on_new_connections_only() {
        let (passwords, stored) = (PasswordVerifierCache::new(), PasswordHash::of(b"right").unwrap());
        let [old, new]: [LoginOrigin; 2] = Default::default();
        let check = |password: &'static str, origin| passwords.check(Some(&stored), "bob", password.as_bytes(), origin);
        block_on(async {
            assert_eq!(check("right", &old).await, Ok(true));
            let (_hashing, started) = (passwords.hashing.lock().await, Instant::now());
            assert_eq!(check("wrong", &new).now_or_never(), None);
            assert_eq!(check("right", &old).now_or_never(), Some(Ok(true)));
            assert_eq!(check("right", &new).await, Ok(true));
            assert!(started.elapsed() >= GUESS_INTERVAL);
        })
        .unwrap();
    }

    #[test]
    fn password_length_is_limited() {
        assert!(PasswordHash::of(b"").is_none());
        assert!(PasswordHash::of(&[b'x'; MAX_PASSWORD_BYTES]).is_some());
        assert!(PasswordHash::of(&[b'x'; MAX_PASSWORD_BYTES + 1]).is_none());
    }
}
