//! Converts records to frame payloads and back: serialization, then compression, then encryption.
//!
//! Each frame records its own encoding, so payloads stay readable when the compression settings change. Decoding never
//! allocates more than the maximum frame size, even if a length field is corrupt.

mod block;
mod compression;
mod general;
mod packed;
mod raw;
mod rules;
#[cfg(test)]
mod tests;
mod zstd;

pub use compression::Compression;
pub(crate) use compression::Encoding;
pub use packed::PackedRecord;
pub use raw::{RawFrame, RawReader};
pub use rules::{CompressionChoice, CompressionRules};

use crate::cipher::{CipherPosition, DataKeys, SegmentKey};
use crate::format::limits::{MAX_PAYLOAD_BYTES, MAX_RECORD_BYTES, TAG_BYTES};
use crate::{Encryption, Record};
use dunlin_model::base::{Key, NodeVersions};

use std::sync::Arc;

/// Smaller payloads are not compressed. They consist mostly of a key, a dot and a timestamp, which compress poorly.
const MIN_COMPRESSED_BYTES: usize = 128;

/// Compression must save at least one part in this many to justify decompressing on every read.
const MIN_SAVING_DIVISOR: usize = 8;

/// Encoding settings for new records.
#[derive(Debug, Clone)]
pub struct CodecOptions {
    /// Selects the compression of each record.
    pub compression: Arc<dyn CompressionChoice>,
    /// The encryption keys, or `None` for no encryption. An encrypted directory cannot be opened without keys.
    pub encryption: Option<Encryption>,
    /// Selects the formats of new records and files. A store never returns to the formats of a lower version.
    pub versions: NodeVersions,
}

impl Default for CodecOptions {
    /// The newest formats, without compression or encryption.
    fn default() -> Self {
        CodecOptions { compression: Arc::new(Compression::None), encryption: None, versions: NodeVersions::default() }
    }
}

/// Encodes and decodes the record payloads of one store.
#[derive(Debug)]
pub(crate) struct Codec {
    compression: Arc<dyn CompressionChoice>,
    keys: DataKeys,
}

/// A serialized and possibly compressed payload. Unless it has a stored nonce, it is encrypted once its position is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) encoding: Encoding,
    pub(crate) bytes: Vec<u8>,
}

/// The reason a payload with a valid checksum cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Undecodable {
    NoKey,
    NotAuthentic,
    NotCompressed,
    NotARecord,
}

impl Undecodable {
    /// Returns a description for error messages.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Undecodable::NoKey => "the data key is unavailable",
            Undecodable::NotAuthentic => "the checksum is valid but decryption failed",
            Undecodable::NotCompressed => "the checksum is valid but decompression failed",
            Undecodable::NotARecord => "the checksum is valid but the payload is not a record",
        }
    }
}

impl Codec {
    pub(crate) fn new(compression: Arc<dyn CompressionChoice>, keys: DataKeys) -> Codec {
        Codec { compression, keys }
    }

    pub(crate) fn keys(&self) -> &DataKeys {
        &self.keys
    }

    /// Returns the data key for new segments.
    pub(crate) fn current_key(&self) -> SegmentKey {
        self.keys.segment_key(self.keys.current())
    }

    /// Serializes and compresses a record.
    pub(crate) fn encode(&self, record: &Record) -> Stored {
        let general = || general::encode(record).expect("a record is always serializable");
        let plain = packed::pack(record).unwrap_or_else(general);
        self.stored(self.compression.of(record.body.key()), plain)
    }

    /// Encrypts a result of [`Self::encode`] before its position is known.
    pub(crate) fn encrypt_with_stored_nonce(&self, payload: &mut Stored) {
        if let Some(key) = self.keys.get(payload.encoding.data_key) {
            key.encrypt_payload(self.keys.next_nonce(), &mut payload.bytes);
            payload.encoding.has_stored_nonce = true;
        }
    }

    /// Encrypts a payload in place unless it is already encrypted. Returns the tag that binds it to its position.
    pub(crate) fn encrypt(
        &self,
        encoding: Encoding,
        cipher_position: CipherPosition<'_>,
        payload: &mut [u8],
    ) -> Option<[u8; TAG_BYTES]> {
        let key = self.keys.get(encoding.data_key)?;
        if encoding.has_stored_nonce {
            return Some(key.position_tag(cipher_position, payload));
        }
        Some(key.encrypt_frame(cipher_position, payload))
    }

    /// Authenticates and decrypts a payload.
    pub(crate) fn decrypt(
        &self,
        encoding: Encoding,
        cipher_position: CipherPosition<'_>,
        payload: &[u8],
    ) -> Result<Vec<u8>, Undecodable> {
        let key = self.keys.get(encoding.data_key).ok_or(Undecodable::NoKey)?;
        if encoding.has_stored_nonce {
            return key.decrypt_payload(cipher_position, payload).ok_or(Undecodable::NotAuthentic);
        }
        key.decrypt_frame(cipher_position, payload).ok_or(Undecodable::NotAuthentic)
    }

    /// Decompresses and deserializes a decrypted payload.
    pub(crate) fn decode(encoding: Encoding, payload: &[u8]) -> Result<Record, Undecodable> {
        match encoding.compression {
            Compression::None => Self::record_in(payload),
            compression => Self::record_in(&decompressed(compression, payload)?),
        }
    }

    /// Prepares a decrypted payload for copying. Converts it to the compression configured for `key`, unless that would
    /// enlarge it: the output of a compaction must fit into the reserve of a full disk.
    pub(crate) fn reencode(&self, key: &Key, encoding: Encoding, payload: Vec<u8>) -> Result<Stored, Undecodable> {
        let wanted = self.compression.of(Some(key));
        let converted = match encoding.compression {
            Compression::None => return Ok(self.stored(wanted, payload)),
            found if wanted == found || wanted == Compression::None => None,
            found => Some(self.stored(wanted, decompressed(found, &payload)?)),
        };
        let encoding = Encoding { data_key: self.keys.current(), has_stored_nonce: false, ..encoding };
        Ok(converted
            .filter(|converted| converted.bytes.len() <= payload.len())
            .unwrap_or(Stored { encoding, bytes: payload }))
    }

    fn record_in(plain: &[u8]) -> Result<Record, Undecodable> {
        let record = if packed::is_packed(plain) { packed::unpack(plain) } else { general::decode(plain) };
        record.ok_or(Undecodable::NotARecord)
    }

    fn stored(&self, compression: Compression, plain: Vec<u8>) -> Stored {
        let (compression, bytes) = compressed(compression, plain);
        Stored { encoding: Encoding { compression, data_key: self.keys.current(), has_stored_nonce: false }, bytes }
    }
}

impl Stored {
    /// Returns the payload's size in a frame, including the authentication tag.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.bytes.len() + if self.encoding.data_key == 0 { 0 } else { TAG_BYTES }
    }
}

/// Compresses `plain` if that saves enough space. An oversized record is left uncompressed so that the append rejects
/// it, because it could not be decompressed again.
fn compressed(compression: Compression, plain: Vec<u8>) -> (Compression, Vec<u8>) {
    let worth_trying = (MIN_COMPRESSED_BYTES..=MAX_RECORD_BYTES).contains(&plain.len());
    let block = if worth_trying { block::compress(compression, &plain) } else { None };
    match block.filter(|block| block.len() <= plain.len() - plain.len() / MIN_SAVING_DIVISOR) {
        Some(block) => (compression, block),
        None => (Compression::None, plain),
    }
}

fn decompressed(compression: Compression, payload: &[u8]) -> Result<Vec<u8>, Undecodable> {
    block::decompress(compression, payload, MAX_PAYLOAD_BYTES).ok_or(Undecodable::NotCompressed)
}
