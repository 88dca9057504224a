//! Encryption and decryption with one data key, and key wrapping.

use super::SecretKey;
use crate::format::limits::{NONCE_BYTES, TAG_BYTES};
use aes_gcm_siv::aead::AeadInOut;
use aes_gcm_siv::{Aes256GcmSiv, KeyInit, Nonce, Tag};

/// Key derivation contexts. Each use has its own subkey, so equal nonces in different kinds of file are harmless.
const FRAMES: &str = "dunlin 2026-11 frames of segments";
const PAYLOADS: &str = "dunlin 2027-01 payloads with stored nonces";
const POSITIONS: &str = "dunlin 2027-01 positions of payloads";
const FIRST_NONCE: &str = "dunlin 2027-01 first stored nonce";
const KEY_FILES: &str = "dunlin 2026-11 blocks of key files";
const FILTERS: &str = "dunlin 2026-11 filters of key files";
const WRAPPING: &str = "dunlin 2026-11 wrapped data keys";
const ARCHIVES: &str = "dunlin 2026-12 blocks of cluster backups";

/// The subkeys derived from one data key.
pub(crate) struct DataKey {
    frames: Aes256GcmSiv,
    payloads: Aes256GcmSiv,
    positions: [u8; 32],
    key_files: Aes256GcmSiv,
    filters: [u8; 32],
}

/// The position of a ciphertext, which determines its nonce, and its associated data.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CipherPosition<'a> {
    /// The segment's generation, which is unique to the segment.
    pub(crate) generation: u64,
    /// The offset in the file.
    pub(crate) offset: u64,
    /// Data that is authenticated but not encrypted.
    pub(crate) associated_data: &'a [u8],
}

impl CipherPosition<'_> {
    fn of_stored_nonce(nonce: u64) -> Self {
        CipherPosition { generation: nonce, offset: 0, associated_data: &[] }
    }
}

impl DataKey {
    pub(super) fn new(secret: &SecretKey) -> DataKey {
        DataKey {
            frames: cipher(FRAMES, secret),
            payloads: cipher(PAYLOADS, secret),
            positions: blake3::derive_key(POSITIONS, secret.bytes()),
            key_files: cipher(KEY_FILES, secret),
            filters: blake3::derive_key(FILTERS, secret.bytes()),
        }
    }

    /// Encrypts a frame's payload in place and returns the authentication tag.
    pub(crate) fn encrypt_frame(&self, cipher_position: CipherPosition<'_>, payload: &mut [u8]) -> [u8; TAG_BYTES] {
        encrypt(&self.frames, cipher_position, payload)
    }

    /// Decrypts a frame's payload, which ends with its tag. Returns `None` if authentication fails.
    pub(crate) fn decrypt_frame(&self, cipher_position: CipherPosition<'_>, payload: &[u8]) -> Option<Vec<u8>> {
        decrypt(&self.frames, cipher_position, payload)
    }

    /// Encrypts a payload whose position is not known yet, and appends the authentication tag and `nonce`.
    pub(crate) fn encrypt_payload(&self, nonce: u64, payload: &mut Vec<u8>) {
        let tag = encrypt(&self.payloads, CipherPosition::of_stored_nonce(nonce), payload);
        payload.reserve_exact(TAG_BYTES + NONCE_BYTES);
        payload.extend(tag);
        payload.extend(nonce.to_le_bytes());
    }

    /// Returns the MAC that binds a result of [`Self::encrypt_payload`] to its position. It covers only the payload's tag
    /// and nonce, which authenticate the rest, so its cost does not depend on the payload's size.
    pub(crate) fn position_tag(&self, cipher_position: CipherPosition<'_>, payload: &[u8]) -> [u8; TAG_BYTES] {
        let (_, tag_and_nonce) = payload.split_at(payload.len().saturating_sub(TAG_BYTES + NONCE_BYTES));
        let mut hasher = blake3::Hasher::new_keyed(&self.positions);
        hasher.update(&nonce(cipher_position)).update(cipher_position.associated_data).update(tag_and_nonce);
        let mut tag = [0; TAG_BYTES];
        hasher.finalize_xof().fill(&mut tag);
        tag
    }

    /// Decrypts a result of [`Self::encrypt_payload`] that is followed by its position tag. Returns `None` if
    /// authentication fails.
    pub(crate) fn decrypt_payload(&self, cipher_position: CipherPosition<'_>, payload: &[u8]) -> Option<Vec<u8>> {
        let (payload, found) = payload.split_last_chunk::<TAG_BYTES>()?;
        let expected = self.position_tag(cipher_position, payload);
        // `Hash` has twice the size of a tag, and compares in constant time.
        if blake3::Hash::from_slice([expected; 2].as_flattened()).ok()? != *[*found; 2].as_flattened() {
            return None;
        }
        let (ciphertext, nonce) = payload.split_last_chunk::<NONCE_BYTES>()?;
        decrypt(&self.payloads, CipherPosition::of_stored_nonce(u64::from_le_bytes(*nonce)), ciphertext)
    }

    /// Encrypts a part of a key file in place and appends the authentication tag.
    pub(crate) fn encrypt_part(&self, cipher_position: CipherPosition<'_>, part: &mut Vec<u8>) {
        let tag = encrypt(&self.key_files, cipher_position, part);
        part.extend(tag);
    }

    /// Decrypts a part of a key file. Returns `None` if authentication fails.
    pub(crate) fn decrypt_part(&self, cipher_position: CipherPosition<'_>, part: &[u8]) -> Option<Vec<u8>> {
        decrypt(&self.key_files, cipher_position, part)
    }

    /// Returns the keyed hash of `key` for the Bloom filter of an encrypted key file.
    pub(crate) fn filter_hash(&self, key: &[u8]) -> u64 {
        let hash = blake3::keyed_hash(&self.filters, key);
        hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }
}

/// Encrypts the blocks of one cluster backup file with a key of its own.
pub struct ArchiveCipher(Aes256GcmSiv);

impl ArchiveCipher {
    /// Derives the file's key from `master` and `salt`, which must be random and unique to the file.
    pub fn new(master: &SecretKey, salt: &[u8]) -> ArchiveCipher {
        ArchiveCipher(cipher(ARCHIVES, &SecretKey::new(blake3::keyed_hash(master.bytes(), salt).into())))
    }

    /// Encrypts block number `index` in place and appends the authentication tag.
    pub fn encrypt(&self, index: u64, associated_data: &[u8], block: &mut Vec<u8>) {
        let tag = encrypt(&self.0, CipherPosition { generation: index, offset: 0, associated_data }, block);
        block.extend(tag);
    }

    /// Decrypts block number `index`. Returns `None` if the key is wrong or the block was modified or moved.
    pub fn decrypt(&self, index: u64, associated_data: &[u8], block: &[u8]) -> Option<Vec<u8>> {
        decrypt(&self.0, CipherPosition { generation: index, offset: 0, associated_data }, block)
    }
}

/// Encrypts data key `number` with a master key. The nonce is constant, which under GCM-SIV reveals only whether two
/// data keys are equal.
pub(super) fn wrap(master: &SecretKey, number: u8, data_key: &SecretKey) -> Vec<u8> {
    let cipher_position = CipherPosition { generation: 0, offset: 0, associated_data: &[number] };
    let mut wrapped = data_key.bytes().to_vec();
    let tag = encrypt(&cipher(WRAPPING, master), cipher_position, &mut wrapped);
    wrapped.extend(tag);
    wrapped
}

/// Reverses [`wrap`]. Returns `None` if the master key is wrong or the bytes are corrupt.
pub(super) fn unwrap(master: &SecretKey, number: u8, wrapped: &[u8]) -> Option<SecretKey> {
    let cipher_position = CipherPosition { generation: 0, offset: 0, associated_data: &[number] };
    let bytes = decrypt(&cipher(WRAPPING, master), cipher_position, wrapped)?;
    bytes.try_into().ok().map(SecretKey::new)
}

/// Derives a random starting point for stored nonces that reveals nothing about `random`.
pub(super) fn first_nonce(random: &SecretKey) -> u64 {
    blake3::derive_key(FIRST_NONCE, random.bytes()).first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn cipher(purpose: &str, secret: &SecretKey) -> Aes256GcmSiv {
    Aes256GcmSiv::new(&blake3::derive_key(purpose, secret.bytes()).into())
}

fn encrypt(cipher: &Aes256GcmSiv, cipher_position: CipherPosition<'_>, bytes: &mut [u8]) -> [u8; TAG_BYTES] {
    let tag = cipher.encrypt_inout_detached(&nonce(cipher_position), cipher_position.associated_data, bytes.into());
    tag.expect("frames and key file parts are far below the 64 GiB limit of AES-GCM-SIV").into()
}

fn decrypt(cipher: &Aes256GcmSiv, cipher_position: CipherPosition<'_>, ciphertext: &[u8]) -> Option<Vec<u8>> {
    let (bytes, tag) = ciphertext.split_last_chunk::<TAG_BYTES>()?;
    let mut bytes = bytes.to_vec();
    let tag = Tag::from(*tag);
    cipher
        .decrypt_inout_detached(
            &nonce(cipher_position),
            cipher_position.associated_data,
            bytes.as_mut_slice().into(),
            &tag,
        )
        .ok()?;
    Some(bytes)
}

/// Builds the nonce from the generation and the low 32 bits of the offset. Larger offsets are covered by the associated
/// data.
///
/// Security does not depend on unique nonces. They can repeat when a key file is rebuilt or a directory is copied.
/// GCM-SIV then reveals only whether the plaintexts and associated data were equal.
fn nonce(cipher_position: CipherPosition<'_>) -> Nonce {
    let mut nonce = [0; 12];
    let bytes =
        cipher_position.generation.to_le_bytes().into_iter().chain((cipher_position.offset as u32).to_le_bytes());
    nonce.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
    nonce.into()
}
