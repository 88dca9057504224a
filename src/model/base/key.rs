//! Keys. A client's key is 1 to 1024 arbitrary bytes.
//!
//! An *internal* key names an object that Dunlin stores for itself. Its length sets it apart, so no byte string is
//! reserved:
//!
//! ```text
//! | 1024 times 0xff | keyspace: 1 byte | placement: 2 bytes | name: up to 32 bytes |
//! ```
//!
//! Internal keys therefore sort after all keys of clients, and key files store their common start only once.

use super::limits::{MAX_KEY_BYTES, MAX_STORED_KEY_BYTES};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The name of an object. It is cheap to clone, is never normalized, and is never used in a file name.
#[derive(Clone)]
pub struct Key(Repr);

/// Longest key stored inline. Chosen so that a `Key` is three machine words.
const MAX_INLINE_BYTES: usize = 22;

/// Short keys are stored inline because they are common and each request clones its key many times.
#[derive(Clone)]
enum Repr {
    Short(u8, [u8; MAX_INLINE_BYTES]),
    Long(Arc<[u8]>),
}

/// A kind of internal object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keyspace {
    /// The records and chunks of uploads.
    Uploads = 1,
    /// The ids of the uploads that clients address by name.
    UploadNames = 2,
}

impl Keyspace {
    /// Returns the bytes of the internal key with this `name`, which are also the prefix of those with longer names.
    pub fn prefix(self, name: &[u8]) -> Vec<u8> {
        [&[u8::MAX; MAX_KEY_BYTES][..], &[self as u8], name].concat()
    }

    /// Returns an internal key. The first two bytes of `name` become the top bits of its hash, so that it can share the
    /// partition of another key. Only the first 34 bytes count.
    pub fn key(self, name: &[u8]) -> Key {
        let mut bytes = self.prefix(name);
        bytes.truncate(MAX_STORED_KEY_BYTES);
        Key(Repr::Long(bytes.into()))
    }

    /// Returns the name of `key` if it is in this keyspace.
    pub fn name_of(self, key: &Key) -> Option<&[u8]> {
        key.as_bytes().get(MAX_KEY_BYTES..)?.strip_prefix(&[self as u8])
    }
}

/// Why bytes are not a valid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key has no bytes.
    #[error("the key is empty; it must be 1 to {MAX_KEY_BYTES} bytes")]
    Empty,
    /// The key is longer than [`MAX_KEY_BYTES`].
    #[error("the key is {0} bytes long; it must be 1 to {MAX_KEY_BYTES} bytes")]
    TooLong(usize),
}

impl Key {
    /// Copies `bytes` into a client's key. Fails unless the length is 1 to [`MAX_KEY_BYTES`].
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, KeyError> {
        let bytes = bytes.as_ref();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            length if length <= MAX_INLINE_BYTES => {
                let mut short = [0; MAX_INLINE_BYTES];
                short.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
                Ok(Self(Repr::Short(length as u8, short)))
            }
            length if length <= MAX_KEY_BYTES => Ok(Self(Repr::Long(bytes.into()))),
            long => Err(KeyError::TooLong(long)),
        }
    }

    /// Like [`Key::new`], but also accepts an internal key. The bytes must not come from a client.
    pub fn from_stored(bytes: &[u8]) -> Result<Self, KeyError> {
        let is_internal = (MAX_KEY_BYTES + 1..=MAX_STORED_KEY_BYTES).contains(&bytes.len());
        if is_internal { Ok(Self(Repr::Long(bytes.into()))) } else { Key::new(bytes) }
    }

    /// Returns whether the key is in a [`Keyspace`]. Clients never see such keys.
    pub fn is_internal(&self) -> bool {
        self.as_bytes().len() > MAX_KEY_BYTES
    }

    /// Returns the key's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Short(length, short) => short.get(..usize::from(*length)).unwrap_or_default(),
            Repr::Long(long) => long,
        }
    }

    /// Returns the key's XXH3 hash. Its top bits select the partition, and the whole hash selects the index slot.
    pub fn hash64(&self) -> u64 {
        let hash = xxhash_rust::xxh3::xxh3_64(self.as_bytes());
        match self.as_bytes().get(MAX_KEY_BYTES..) {
            Some([_, high, low, ..]) => u64::from(u16::from_be_bytes([*high, *low])) << 48 | hash >> 16,
            _ => hash,
        }
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Keys are ordered lexicographically by their bytes.
impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Cow<'de, [u8]> = serde_bytes::deserialize(deserializer)?;
        Key::from_stored(&bytes).map_err(de::Error::custom)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_bytes().get(MAX_KEY_BYTES..).filter(|_| self.is_internal()) {
            Some(name) => {
                f.write_str("internal:").and_then(|()| name.iter().try_for_each(|byte| write!(f, "{byte:02x}")))
            }
            None => write!(f, "{}", self.as_bytes().escape_ascii()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_and_oversized_keys_are_rejected() {
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert!(Key::new(vec![0u8; MAX_KEY_BYTES]).is_ok());
        assert_eq!(Key::new(vec![0u8; MAX_KEY_BYTES + 1]), Err(KeyError::TooLong(MAX_KEY_BYTES + 1)));
    }

    #[test]
    fn internal_key_is_no_client_key_and_has_the_requested_placement() {
        let key = Keyspace::Uploads.key(b"\xab\xcdname");
        assert!(key.is_internal() && Key::new(key.as_bytes()).is_err());
        assert!(key > Key::new([u8::MAX; MAX_KEY_BYTES]).unwrap());
        assert_eq!(key.hash64() >> 48, 0xabcd);
        assert_eq!(Keyspace::Uploads.name_of(&key), Some(&b"\xab\xcdname"[..]));
        assert_eq!(Keyspace::UploadNames.name_of(&key), None);
        assert_eq!(rmp_serde::from_slice::<Key>(&rmp_serde::to_vec(&key).unwrap()).unwrap(), key);
    }

    #[test]
    fn inline_and_heap_keys_behave_the_same() {
        assert_eq!(size_of::<Key>(), 24);
        let texts: Vec<Vec<u8>> = (1..=2 * MAX_INLINE_BYTES as u8)
            .flat_map(|length| [0, 255, length].map(|byte| vec![byte; length.into()]))
            .collect();
        for one in &texts {
            let key = Key::new(one).unwrap();
            assert_eq!(key.as_bytes(), one);
            assert_eq!(rmp_serde::from_slice::<Key>(&rmp_serde::to_vec(&key).unwrap()).unwrap(), key);
            for other in &texts {
                assert_eq!(key.cmp(&Key::new(other).unwrap()), one.cmp(other));
            }
        }
        let empty = rmp_serde::to_vec(serde_bytes::Bytes::new(&[])).unwrap();
        assert!(rmp_serde::from_slice::<Key>(&empty).is_err());
    }
}
