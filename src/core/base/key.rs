//! Keys: 1 to 1024 arbitrary bytes.

use super::limits::MAX_KEY_BYTES;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// A client's key. It is cheap to clone, is never normalized, and is never used in a file name.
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
    /// Copies `bytes` into a key. Fails unless the length is 1 to [`MAX_KEY_BYTES`].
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

    /// Returns the key's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Short(length, short) => short.get(..usize::from(*length)).unwrap_or_default(),
            Repr::Long(long) => long,
        }
    }

    /// Returns the key's XXH3 hash. Its top bits select the partition, and the whole hash selects the index slot.
    pub fn hash64(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.as_bytes())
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
        Key::new(bytes).map_err(de::Error::custom)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_bytes().escape_ascii())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_bytes().escape_ascii())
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
