//! Encryption at rest.
//!
//! ```text
//!  master key (from the operator) --wraps--> data keys (in the `keys` file) --encrypt--> frames, key files
//! ```
//!
//! A data key is durable in the `keys` file before anything is encrypted with it. Every ciphertext is bound to its
//! position, so modified or moved data fails authentication.
//!
//! The cipher is AES-256-GCM-SIV (RFC 8452). Nonces are derived from the position, except that an appended record stores
//! its own. A repeated nonce reveals only whether the contents were equal.

mod data_key;
mod file;
mod ring;
mod secret;
#[cfg(test)]
mod tests;
mod votes;

pub use data_key::ArchiveCipher;
pub(crate) use data_key::{CipherPosition, DataKey};
pub(crate) use file::intact_keys;
pub(crate) use ring::{DataKeys, SegmentKey};
pub use secret::SecretKey;
pub(crate) use votes::{decrypt_votes, encrypt_votes, plain_votes};

/// The keys for encrypting a data directory.
#[derive(Debug, Clone)]
pub struct Encryption {
    /// The operator's master keys. The first one wraps all data keys; the others only unwrap keys after a rotation.
    pub master_keys: Vec<SecretKey>,
    /// A key that is randomly generated at each start. It seeds the stored nonces, and is used if the store needs a new
    /// data key.
    pub fresh_data_key: SecretKey,
}
