//! Keys. A client's key is 1 to 1024 arbitrary bytes.
//!
//! An *internal* key names an object that Dunlin stores for itself. Its length sets it apart, so no byte string is
//! reserved:
//!
//! ```text
//! | 1024 times 0xff | keyspace: 1 byte | placement: 2 bytes | name: up to 32 bytes |
//! ```
//!
//! Internal keys therefore sort after all keys of clients, and key files store their common start once per block.
//! Messages and log records omit it from the keys of idempotency records and changes, which are numerous and small.
//!
//! A client's key may carry a [`PartitionKey`], which is part of its identity and of all its encodings.

use super::limits::{MAX_ENTRY_KEY_BYTES, MAX_KEY_BYTES, MAX_STORED_KEY_BYTES};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU16;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The name of an object. It is cheap to clone, is never normalized, and is never used in a file name.
#[derive(Clone)]
pub struct Key(Repr);

/// Longest key stored inline. Chosen so that a `Key` is three machine words.
const MAX_INLINE_BYTES: usize = 22;

/// The start of every internal key.
const PADDING: &[u8] = &[u8::MAX; MAX_KEY_BYTES];

/// The tags that follow the name of an idempotency record and of a change. No partition key has these encodings.
const IDEMPOTENCY_TAG: u16 = 0;
const HISTORY_TAG: u16 = 1 << PartitionKey::LENGTH_BITS;

/// Short keys are stored inline because they are common and each request clones its key many times.
#[derive(Clone)]
enum Repr {
    /// The length, and the bytes padded with zeros.
    Short(u8, [u8; MAX_INLINE_BYTES]),
    Long(Arc<[u8]>),
    Partitioned(PartitionKey, Arc<[u8]>),
}

/// The start of a key that selects its partition: its length in bytes, and the number of hash bits that it provides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionKey(NonZeroU16);

impl PartitionKey {
    /// The low bits of the encoding hold the length, and the others the number of hash bits.
    const LENGTH_BITS: u32 = 10;
    const MAX_HASH_BITS: u32 = 16;

    /// Returns `None` unless `length` is 1 to 1023 and `hash_bits` is at most 16.
    pub fn new(length: usize, hash_bits: u32) -> Option<Self> {
        if !(1..1 << Self::LENGTH_BITS).contains(&length) || hash_bits > Self::MAX_HASH_BITS {
            return None;
        }
        NonZeroU16::new((hash_bits << Self::LENGTH_BITS) as u16 | length as u16).map(Self)
    }

    /// Returns the encoding for messages and files.
    pub fn encode(self) -> u16 {
        self.0.get()
    }

    /// Reverses [`Self::encode`]. Returns `None` for any other number.
    pub fn decode(encoded: u16) -> Option<Self> {
        let unchecked = Self(NonZeroU16::new(encoded)?);
        Self::new(unchecked.length(), unchecked.hash_bits())
    }

    /// Returns the bytes of the partition key, given those of its key.
    pub fn bytes_in(self, key: &[u8]) -> &[u8] {
        key.get(..self.length()).unwrap_or(key)
    }

    /// Returns the hash of the key with these bytes. All bits below the partition come from the whole key, so the keys
    /// of one partition key spread evenly over the hash index.
    pub fn hash64(self, key: &[u8]) -> u64 {
        let low_bits = u64::MAX >> self.hash_bits();
        (xxh3_64(self.bytes_in(key)) & !low_bits) | (xxh3_64(key) & low_bits)
    }

    fn length(self) -> usize {
        usize::from(self.encode()) % (1 << Self::LENGTH_BITS)
    }

    fn hash_bits(self) -> u32 {
        u32::from(self.encode()) >> Self::LENGTH_BITS
    }
}

/// A kind of internal object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keyspace {
    /// The records and chunks of uploads.
    Uploads = 1,
    /// The ids of the uploads that clients address by name.
    UploadNames = 2,
    /// The outcomes of requests that have an idempotency key.
    Idempotency = 3,
    /// The changes in the histories of namespaces.
    History = 4,
}

impl Keyspace {
    /// Returns the bytes of the internal key with this `name`, which are also the prefix of those with longer names.
    pub fn prefix(self, name: &[u8]) -> Vec<u8> {
        [PADDING, &[self as u8], name].concat()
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

/// A key in a form that is cheap to keep: an internal key lacks its 1024 bytes of padding. It has the size of a [`Key`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactKey(CompactRepr);

#[derive(Debug, Clone, PartialEq, Eq)]
enum CompactRepr {
    Whole(Key),
    /// The bytes after the padding.
    Internal(Box<[u8]>),
}

impl CompactKey {
    /// Returns the compact form of `key`.
    #[inline]
    pub fn new(key: &Key) -> Self {
        if let Repr::Long(bytes) = &key.0
            && let Some(rest) = bytes.strip_prefix(PADDING)
        {
            return Self(CompactRepr::Internal(rest.into()));
        }
        Self(CompactRepr::Whole(key.clone()))
    }

    /// Returns whether this is the compact form of `key`.
    #[inline]
    pub fn is(&self, key: &Key) -> bool {
        match &self.0 {
            CompactRepr::Whole(own) => own == key,
            CompactRepr::Internal(rest) => {
                key.partition_key().is_none() && key.as_bytes().strip_prefix(PADDING) == Some(rest)
            }
        }
    }

    /// Reverses [`Self::new`].
    pub fn to_key(&self) -> Key {
        match &self.0 {
            CompactRepr::Whole(key) => key.clone(),
            CompactRepr::Internal(rest) => Key(Repr::Long([PADDING, rest].concat().into())),
        }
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

    /// Like [`Key::from_stored`], with the result of [`Key::partition_key`].
    pub fn from_parts(bytes: &[u8], partition_key: Option<PartitionKey>) -> Result<Self, KeyError> {
        let key = Key::from_stored(bytes)?;
        match partition_key {
            Some(partition_key) => Ok(key.with_partition_key(partition_key)),
            None => Ok(key),
        }
    }

    /// Like [`Key::from_parts`], for an entry of a key file or an index.
    pub fn of_entry(bytes: &[u8], partition_key: Option<PartitionKey>) -> Result<Self, KeyError> {
        if !(MAX_STORED_KEY_BYTES + 1..=MAX_ENTRY_KEY_BYTES).contains(&bytes.len()) {
            return Key::from_parts(bytes, partition_key);
        }
        match partition_key {
            Some(partition_key) => Ok(Self(Repr::Partitioned(partition_key, bytes.into()))),
            None => Ok(Self(Repr::Long(bytes.into()))),
        }
    }

    /// Returns the bytes and the tag that represent the key in messages and log records. A tag is a partition key, or
    /// marks the bytes as a name in [`Keyspace::Idempotency`] or [`Keyspace::History`].
    #[inline]
    pub fn encode(&self) -> (&[u8], Option<u16>) {
        match &self.0 {
            Repr::Short(..) => (self.as_bytes(), None),
            Repr::Partitioned(partition_key, bytes) => (&**bytes, Some(partition_key.encode())),
            Repr::Long(bytes) => match bytes.strip_prefix(PADDING).and_then(<[u8]>::split_first) {
                Some((&keyspace, name)) if keyspace == Keyspace::Idempotency as u8 => (name, Some(IDEMPOTENCY_TAG)),
                Some((&keyspace, name)) if keyspace == Keyspace::History as u8 => (name, Some(HISTORY_TAG)),
                _ => (&**bytes, None),
            },
        }
    }

    /// Reverses [`Self::encode`]. Returns `None` if the length or the tag is invalid.
    #[inline]
    pub fn decode(bytes: &[u8], tag: Option<u16>) -> Option<Self> {
        match tag {
            None => Key::from_stored(bytes).ok(),
            Some(IDEMPOTENCY_TAG) => Key::from_stored(&Keyspace::Idempotency.prefix(bytes)).ok(),
            Some(HISTORY_TAG) => Key::from_stored(&Keyspace::History.prefix(bytes)).ok(),
            Some(tag) => Some(Key::new(bytes).ok()?.with_partition_key(PartitionKey::decode(tag)?)),
        }
    }

    pub(crate) fn with_partition_key(self, partition_key: PartitionKey) -> Self {
        match self.0 {
            Repr::Short(..) => Self(Repr::Partitioned(partition_key, self.as_bytes().into())),
            Repr::Long(bytes) | Repr::Partitioned(_, bytes) => Self(Repr::Partitioned(partition_key, bytes)),
        }
    }

    /// Returns the key that has the same bytes, and is placed by its whole name.
    pub(crate) fn without_partition_key(self) -> Self {
        match self.0 {
            Repr::Partitioned(_, bytes) => Self::new(&bytes).unwrap_or(Self(Repr::Long(bytes))),
            Repr::Short(..) | Repr::Long(_) => self,
        }
    }

    /// Returns the partition key, or `None` if the key is placed by its whole name.
    #[inline]
    pub fn partition_key(&self) -> Option<PartitionKey> {
        match self.0 {
            Repr::Partitioned(partition_key, _) => Some(partition_key),
            Repr::Short(..) | Repr::Long(_) => None,
        }
    }

    /// Returns whether the key is in a [`Keyspace`]. Clients never see such keys.
    #[inline]
    pub fn is_internal(&self) -> bool {
        self.as_bytes().len() > MAX_KEY_BYTES
    }

    /// Returns whether the key is in [`Keyspace::Idempotency`].
    #[inline]
    pub fn is_idempotency_record(&self) -> bool {
        Keyspace::Idempotency.name_of(self).is_some()
    }

    /// Returns whether the key names an idempotency record or a change. Registers write those like strong keys.
    #[inline]
    pub fn is_strong_record(&self) -> bool {
        self.is_idempotency_record() || Keyspace::History.name_of(self).is_some()
    }

    /// Returns whether the key names a chunk or a record of an upload.
    #[inline]
    pub fn is_of_upload(&self) -> bool {
        self.is_internal() && !self.is_strong_record()
    }

    /// Returns the key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Short(length, short) => short.get(..usize::from(*length)).unwrap_or_default(),
            Repr::Long(long) | Repr::Partitioned(_, long) => long,
        }
    }

    /// Returns the key's XXH3 hash. Its top bits select the partition, and the whole hash selects the index slot.
    #[inline]
    pub fn hash64(&self) -> u64 {
        match self.0 {
            Repr::Short(..) => xxh3_64(self.as_bytes()),
            Repr::Long(_) | Repr::Partitioned(..) => self.hash_with_placement(),
        }
    }

    fn hash_with_placement(&self) -> u64 {
        if let Some(partition_key) = self.partition_key() {
            return partition_key.hash64(self.as_bytes());
        }
        let hash = xxh3_64(self.as_bytes());
        match self.as_bytes().get(MAX_KEY_BYTES..) {
            Some([_, high, low, ..]) => u64::from(u16::from_be_bytes([*high, *low])) << 48 | hash >> 16,
            _ => hash,
        }
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Key) -> bool {
        match (&self.0, &other.0) {
            (Repr::Short(length, bytes), Repr::Short(other_length, other_bytes)) => {
                length == other_length && bytes == other_bytes
            }
            _ => self.as_bytes() == other.as_bytes() && self.partition_key() == other.partition_key(),
        }
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Keys are ordered lexicographically by their bytes. Of two keys with the same bytes, the one with a partition key
/// comes first.
impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        self.as_bytes().cmp(other.as_bytes()).then_with(|| other.partition_key().cmp(&self.partition_key()))
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

/// A key is a byte string, or a pair of a byte string and a tag. See [`Key::encode`].
impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (bytes, tag) = self.encode();
        let bytes = serde_bytes::Bytes::new(bytes);
        match tag {
            Some(tag) => (bytes, tag).serialize(serializer),
            None => bytes.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(KeyVisitor)
    }
}

struct KeyVisitor;

impl<'de> de::Visitor<'de> for KeyVisitor {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string, or a byte string and a tag")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Key, E> {
        Key::from_stored(bytes).map_err(E::custom)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut pair: A) -> Result<Key, A::Error> {
        let bytes: Option<serde_bytes::ByteBuf> = pair.next_element()?;
        let tag: Option<u16> = pair.next_element()?;
        let key = bytes.zip(tag).and_then(|(bytes, tag)| Key::decode(&bytes, Some(tag)));
        key.ok_or_else(|| de::Error::custom("the key or its tag is invalid"))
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
    fn partition_key_is_part_of_the_identity_and_gives_only_the_top_bits_of_the_hash() {
        let plain = Key::new("a/b").unwrap();
        let placed = Key::from_parts(b"a/b", PartitionKey::new(1, 10)).unwrap();
        assert!(placed != plain && placed < plain && placed > Key::new("a/a").unwrap());
        assert_eq!(placed.hash64() >> 54, Key::new("a").unwrap().hash64() >> 54);
        assert_eq!(placed.hash64() << 10, plain.hash64() << 10);
        let encoded = b"\x92\xc4\x03a/b\xcd\x28\x01";
        assert_eq!(rmp_serde::to_vec(&placed).unwrap(), encoded);
        assert_eq!(rmp_serde::from_slice::<Key>(encoded).unwrap(), placed);
        assert!(rmp_serde::from_slice::<Key>(b"\x92\xc4\x03a/b\xcd\xff\x01").is_err());
    }

    #[test]
    fn compact_key_omits_the_padding_and_restores_every_kind_of_key() {
        let chunk = Keyspace::Uploads.key(b"name");
        assert_eq!(CompactKey::new(&chunk).0, CompactRepr::Internal(b"\x01name".as_slice().into()));
        let placed = Key::from_parts(PADDING, PartitionKey::new(1, 10)).unwrap();
        for key in [chunk, placed, Key::new(PADDING).unwrap(), Key::new("short").unwrap()] {
            assert_eq!(CompactKey::new(&key).to_key(), key);
        }
    }

    #[test]
    fn only_strong_records_are_encoded_without_padding() {
        let change = Keyspace::History.key(b"name");
        assert_eq!(change.encode(), (&b"name"[..], Some(HISTORY_TAG)));
        assert_eq!(Key::decode(b"name", Some(HISTORY_TAG)), Some(change));
        let record = Keyspace::Idempotency.key(b"name");
        let encoded = b"\x92\xc4\x04name\x00";
        assert_eq!(rmp_serde::to_vec(&record).unwrap(), encoded);
        assert_eq!(rmp_serde::from_slice::<Key>(encoded).unwrap(), record);
        assert_eq!(Key::decode(&[7; 34], Some(IDEMPOTENCY_TAG)), Some(Keyspace::Idempotency.key(&[7; 34])));
        assert_eq!(Key::decode(&[7; 35], Some(IDEMPOTENCY_TAG)), None);
        let wrong_padding = Key::from_stored(&[Keyspace::Idempotency as u8; MAX_STORED_KEY_BYTES]).unwrap();
        for other in [Key::new(PADDING).unwrap(), Keyspace::Uploads.key(b"name"), wrong_padding] {
            assert_eq!(other.encode(), (other.as_bytes(), None));
        }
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
