//! The state of one key: its live versions and its causal context.

use super::{Actor, ChunkList, Dot, DotSet};
use crate::base::{HybridTime, Key, WallTime};
use bytes::Bytes;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// Concurrent versions whose timestamps differ by more milliseconds than this come from a fault, and not from a race. It is
/// the default timeout of a request.
const MAX_RACE_MS: u64 = 2_000;

/// The value and metadata of one version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Content {
    /// The value. Empty if it is stored in `chunks`.
    pub value: Bytes,
    /// The content type, as given by the client.
    pub content_type: String,
    /// The `Dunlin-Meta-*` headers as (name, value), sorted by name. A name that starts with `:`
    /// is that of a stored standard header.
    pub metadata: Vec<(String, String)>,
    /// When the coordinator created the version. Used only to select the newest sibling.
    pub written_at: HybridTime,
    /// The absolute expiry time, fixed when the version is written (expiry rule).
    pub expires_at: Option<WallTime>,
    /// How the version was written.
    pub mode: WriteMode,
    /// Where a large value is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunks: Option<Box<ChunkList>>,
}

/// How a version was written, which decides how readers treat its siblings.
///
/// Serialized as `true`, `false`, nil, a number, a dot or `[]`, which is shorter than the name of the variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Option<EncodedMode>", into = "Option<EncodedMode>")]
pub enum WriteMode {
    /// Neither a context nor a condition. Readers may resolve a race between plain writes, and merge equal ones.
    Plain,
    /// A context, but no condition.
    WithContext,
    /// A condition.
    Conditional,
    /// Only the expiry of a strong key was changed. Clients still see this earlier revision.
    Touch(u64),
    /// Only the expiry of an eventual key was changed. Whoever has seen this earlier version has seen the value (renewal rule).
    Renewal(Dot),
    /// The value is an encoded [`super::Counter`], which readers join with its siblings. The expiry time only schedules
    /// its cleanup.
    Counter,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum EncodedMode {
    IsPlain(bool),
    Touch(u64),
    Renewal(Dot),
    Counter([(); 0]),
}

impl From<Option<EncodedMode>> for WriteMode {
    fn from(encoded: Option<EncodedMode>) -> WriteMode {
        match encoded {
            Some(EncodedMode::IsPlain(true)) => WriteMode::Plain,
            Some(EncodedMode::IsPlain(false)) => WriteMode::WithContext,
            Some(EncodedMode::Touch(revision)) => WriteMode::Touch(revision),
            Some(EncodedMode::Renewal(dot)) => WriteMode::Renewal(dot),
            Some(EncodedMode::Counter([])) => WriteMode::Counter,
            None => WriteMode::Conditional,
        }
    }
}

impl From<WriteMode> for Option<EncodedMode> {
    fn from(mode: WriteMode) -> Option<EncodedMode> {
        match mode {
            WriteMode::Plain | WriteMode::WithContext => Some(EncodedMode::IsPlain(mode == WriteMode::Plain)),
            WriteMode::Touch(revision) => Some(EncodedMode::Touch(revision)),
            WriteMode::Renewal(dot) => Some(EncodedMode::Renewal(dot)),
            WriteMode::Counter => Some(EncodedMode::Counter([])),
            WriteMode::Conditional => None,
        }
    }
}

/// One live version of a key. The content is reference-counted because it is cloned often. With `C = ()`, only the dot
/// is present.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version<C = Arc<Content>> {
    /// The dot of the write that created this version.
    pub dot: Dot,
    /// The value and metadata.
    pub content: C,
}

/// The live versions of a key. One is stored inline, which is the common case.
pub type Versions<C = Arc<Content>> = SmallVec<[Version<C>; 1]>;

/// A key's state as stored on disk. It is *stripped*: the part of its context that the partition clock covers is
/// omitted.
#[derive(Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Object {
    /// The live versions, sorted by dot.
    #[serde(deserialize_with = "deserialize_versions")]
    pub versions: Versions,
    /// The residual context: dots that this key has seen but the partition clock has not. Usually empty. It may also
    /// include dots of the clock if that is more compact (see [`DotSet::compact_difference`]).
    pub residual: DotSet,
}

/// A key's state as used in memory and sent to peers. It is *filled*: it has its complete causal context.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "C: Deserialize<'de>"))]
pub struct Filled<C = Arc<Content>> {
    /// The live versions, sorted by dot.
    #[serde(deserialize_with = "deserialize_versions")]
    pub versions: Versions<C>,
    /// Every dot that this state has seen, including those of its versions.
    pub context: DotSet,
}

/// Decodes, sorts and deduplicates versions. Ignores the declared length, which an untrusted peer controls.
fn deserialize_versions<'de, D: Deserializer<'de>, C: Deserialize<'de>>(
    deserializer: D,
) -> Result<Versions<C>, D::Error> {
    struct OneByOne<C>(PhantomData<C>);
    impl<'de, C: Deserialize<'de>> Visitor<'de> for OneByOne<C> {
        type Value = Versions<C>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("versions")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Versions<C>, A::Error> {
            let mut versions = Versions::new();
            while let Some(version) = all.next_element()? {
                versions.push(version);
            }
            if !versions.is_sorted_by(|one, next| one.dot < next.dot) {
                versions.sort_by_key(|version| version.dot);
                versions.dedup_by_key(|version| version.dot);
            }
            Ok(versions)
        }
    }
    deserializer.deserialize_seq(OneByOne(PhantomData))
}

/// Clones versions, with a fast path for a single one.
fn clone_versions<C: Clone>(versions: &Versions<C>) -> Versions<C> {
    match versions.as_slice() {
        [one] => Versions::from_buf([one.clone()]),
        versions => versions.iter().cloned().collect(),
    }
}

impl Clone for Object {
    fn clone(&self) -> Self {
        Object { versions: clone_versions(&self.versions), residual: self.residual.clone() }
    }
}

impl<C: Clone> Clone for Filled<C> {
    fn clone(&self) -> Self {
        Filled { versions: clone_versions(&self.versions), context: self.context.clone() }
    }
}

/// A filled state without values. Sufficient for causality decisions and cheap to send.
pub type Outline = Filled<()>;

impl Content {
    /// Returns whether readers see this version and `other` as one value. Equal values that are not plain may be two
    /// increments or two holders of a lock.
    pub fn merges_with(&self, other: &Content) -> bool {
        self.mode == WriteMode::Plain && self.merge_key() == other.merge_key()
    }

    /// Returns a sort key that is equal for versions that readers merge.
    pub fn merge_key(&self) -> impl Ord {
        (self.mode, &self.value, &self.chunks, &self.content_type, &self.metadata)
    }

    /// Returns the dot of the version whose expiry this one has changed, if it is a [`WriteMode::Renewal`].
    pub fn renewed(&self) -> Option<Dot> {
        if let WriteMode::Renewal(dot) = self.mode { Some(dot) } else { None }
    }

    /// Returns whether this is a plain write that has raced with the conditional write or patch `other`. Because `other`
    /// has not seen it, the only serial order has the plain write last (race rule).
    pub fn wins_race_with(&self, other: &Content) -> bool {
        matches!((self.mode, other.mode), (WriteMode::Plain, WriteMode::Conditional | WriteMode::Renewal(_)))
            && self.written_at.wall().0.abs_diff(other.written_at.wall().0) <= MAX_RACE_MS
    }

    /// Returns whether the value has a stored `Content-Encoding`.
    pub fn is_encoded(&self) -> bool {
        self.metadata.iter().any(|(name, _)| name == ":content-encoding")
    }

    /// Returns whether the version belongs to a convergent counter.
    pub fn is_counter(&self) -> bool {
        self.mode == WriteMode::Counter
    }

    /// Returns whether the expiry time has been reached at `now`.
    pub fn has_expired(&self, now: WallTime) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Returns the value, or `None` if it is stored in chunks.
    pub fn inline_value(&self) -> Option<&[u8]> {
        self.chunks.is_none().then_some(&*self.value)
    }

    /// Returns the combined size of the inline value or chunk list, content type and metadata, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(&self.value, &self.content_type, &self.metadata) + self.chunks.as_deref().map_or(0, ChunkList::bytes)
    }

    /// Returns [`Self::bytes`] plus the size of the chunks.
    pub fn total_bytes(&self) -> u64 {
        self.chunks.as_deref().map_or(0, ChunkList::size).saturating_add(self.bytes() as u64)
    }

    /// Returns [`Self::total_bytes`] without the chunk list, whose size depends on how the value was uploaded.
    pub fn client_bytes(&self) -> u64 {
        self.total_bytes() - self.chunks.as_deref().map_or(0, ChunkList::bytes) as u64
    }

    /// Returns whether the value is stored in chunks instead of in `value`.
    pub fn is_chunked(&self) -> bool {
        self.chunks.is_some()
    }

    /// Returns the size of the value in bytes, wherever it is stored.
    pub fn size(&self) -> u64 {
        self.chunks.as_deref().map_or(self.value.len() as u64, ChunkList::size)
    }
}

/// Returns the combined size of a value, its content type and its metadata, in bytes.
pub fn bytes_of(value: &Bytes, content_type: &str, metadata: &[(String, String)]) -> usize {
    let pairs: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    value.len() + content_type.len() + pairs
}

/// Returns the combined content size of the versions, in bytes.
pub fn bytes_of_all<'a>(versions: impl IntoIterator<Item = &'a Version>) -> usize {
    versions.into_iter().map(|version| version.content.bytes()).sum()
}

impl Object {
    /// Returns whether there is nothing to store: no live version and no residual context.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.residual.is_empty()
    }

    /// Restores the complete context from the clock, the residual context and the live dots. `clock` must be the
    /// partition clock from the same instant as the object (durable-state rule).
    #[inline]
    pub fn fill(self, clock: &DotSet) -> Filled {
        let mut context = clock.clone();
        context.union(&self.residual);
        context.insert_each(self.versions.iter().map(|v| v.dot));
        Filled { versions: self.versions, context }
    }
}

impl<C> Default for Filled<C> {
    fn default() -> Self {
        Filled { versions: Versions::new(), context: DotSet::default() }
    }
}

impl Filled {
    /// Removes the part of the context that `clock` covers.
    ///
    /// If only a residual context remains, it keeps the whole context except the GC watermark. It can outlive a reset
    /// of the clock, and a delete that no other replica has seen must not take effect without its own dot.
    pub fn strip(self, clock: &DotSet) -> Object {
        let mut residual = self.context.compact_difference(clock);
        if self.versions.is_empty() && !residual.is_empty() {
            let real = self.context.iter().filter(|(actor, _)| *actor != Actor::GC_WATERMARK);
            real.for_each(|(actor, counters)| residual.insert_all(actor, counters));
        }
        Object { versions: self.versions, residual }
    }

    /// Returns the state without values.
    pub fn outline(&self) -> Outline {
        let versions = self.versions.iter().map(|v| Version { dot: v.dot, content: () }).collect();
        Filled { versions, context: self.context.clone() }
    }
}

impl<C: Clone> Filled<C> {
    /// Merges two states of one key. A version survives if both sides have it, or if the side without it has not seen
    /// it. The operation is commutative, associative and idempotent.
    pub fn merge(mut self, other: &Filled<C>) -> Filled<C> {
        // Skip the work in the common case that the replicas agree.
        if !self.versions.iter().map(|v| v.dot).eq(other.versions.iter().map(|v| v.dot)) {
            self.versions = self.surviving(other);
        }
        self.context.union(&other.context);
        self
    }

    /// Returns the versions of the result of [`Self::merge`].
    pub fn surviving(&self, other: &Filled<C>) -> Versions<C> {
        let mut versions = Versions::<C>::new();
        for version in &self.versions {
            if other.has(version.dot) || !other.context.contains(version.dot) {
                versions.push(version.clone());
            }
        }
        for version in &other.versions {
            if !self.has(version.dot) && !self.context.contains(version.dot) {
                versions.push(version.clone());
            }
        }
        versions.sort_by_key(|v| v.dot);
        versions
    }

    /// Applies a client's write, which supersedes exactly the versions in `seen`. `content` is `None` for a delete.
    pub fn update(mut self, seen: &DotSet, dot: Dot, content: Option<C>) -> Filled<C> {
        self.versions.retain(|v| !seen.contains(v.dot));
        self.context.union(seen);
        self.context.insert(dot);
        if let Some(content) = content {
            self.versions.push(Version { dot, content });
            self.versions.sort_by_key(|v| v.dot);
        }
        self
    }
}

impl<C> Filled<C> {
    /// Returns whether `dot` belongs to a live version.
    pub fn has(&self, dot: Dot) -> bool {
        self.versions.binary_search_by_key(&dot, |v| v.dot).is_ok()
    }

    /// Returns the dots of the live versions.
    pub fn live_dots(&self) -> DotSet {
        self.versions.iter().map(|v| v.dot).collect()
    }

    /// Returns the hash of the live dots, which conditional requests compare.
    pub fn live_hash(&self) -> u64 {
        live_hash(self.versions.iter().map(|v| v.dot))
    }
}

/// Returns a platform-independent hash of dots given in ascending order, or 0 if there are none.
pub fn live_hash(mut dots: impl Iterator<Item = Dot>) -> u64 {
    let Some(first) = dots.next() else { return 0 };
    // Fast path for a single dot, which avoids initializing the large streaming state.
    let Some(second) = dots.next() else { return xxhash_rust::xxh3::xxh3_64(&dot_bytes(first)) };
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    [first, second].into_iter().chain(dots).for_each(|dot| hasher.update(&dot_bytes(dot)));
    hasher.digest()
}

/// Encodes the actor and then the counter, both little-endian.
fn dot_bytes(dot: Dot) -> [u8; 16] {
    (u128::from(dot.counter) << 64 | u128::from(dot.actor.0)).to_le_bytes()
}

/// Returns one key's contribution to its partition's data hash: a hash of the key and its live dots, or 0 if there are
/// none. The partition hash is the XOR of all contributions, so order does not matter (data-hash rule).
pub fn entry_hash<C>(key: &Key, versions: &[Version<C>]) -> u64 {
    if versions.is_empty() {
        return 0;
    }
    xxhash_rust::xxh3::xxh3_64_with_seed(key.as_bytes(), live_hash(versions.iter().map(|v| v.dot)))
}

#[cfg(test)]
mod tests;
