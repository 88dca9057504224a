//! What is stored under a key: its live versions, and what it has seen.

use super::{Actor, Dot, DotSet};
use crate::base::{HybridTime, Key, Mutation, WallTime, broken};
use bytes::Bytes;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// What a client stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Content {
    /// The bytes.
    pub value: Bytes,
    /// As the client gave it.
    pub content_type: String,
    /// `Dunlin-Meta-*` pairs, ascending by name.
    pub metadata: Vec<(String, String)>,
    /// When the coordinator minted it; decides only "newest".
    pub written_at: HybridTime,
    /// One absolute time fixed at the write (PROTOCOL R16).
    pub expires_at: Option<WallTime>,
}

/// One live version of a key. Its content is shared: a write's passes through a dozen hands. `C = ()` is an outline: the dot
/// alone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version<C = Arc<Content>> {
    /// The write that made it.
    pub dot: Dot,
    /// What was written.
    pub content: C,
}

/// Live versions of one key. One is kept in place: nearly every key has just that.
pub type Versions<C = Arc<Content>> = SmallVec<[Version<C>; 1]>;

/// A key's state as stored: *stripped*, that is without what the partition clock says anyway.
#[derive(Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Object {
    /// Live versions, ascending by dot.
    #[serde(deserialize_with = "deserialize_versions")]
    pub versions: Versions,
    /// What this key has seen and the clock has not. Beside a clock full of gaps it has dots of the clock, too, to stay
    /// short ([`DotSet::beyond`]). Nearly always empty.
    pub residual: DotSet,
}

/// A key's state as used and sent: *filled*, with its whole context.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "C: Deserialize<'de>"))]
pub struct Filled<C = Arc<Content>> {
    /// Live versions, ascending by dot.
    #[serde(deserialize_with = "deserialize_versions")]
    pub versions: Versions<C>,
    /// Every dot this state has seen; covers the dots of its versions.
    pub context: DotSet,
}

/// Makes room for what comes and not for what is announced: a peer may announce anything.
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

/// Nearly always one, for which the general way is long.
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

/// A filled state without the values: enough to decide, cheap to send.
pub type Outline = Filled<()>;

impl Content {
    /// How long it is: value, type and metadata.
    pub fn bytes(&self) -> usize {
        bytes_of(&self.value, &self.content_type, &self.metadata)
    }
}

/// How long a value with this type and metadata is.
pub fn bytes_of(value: &Bytes, content_type: &str, metadata: &[(String, String)]) -> usize {
    let pairs: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    value.len() + content_type.len() + pairs
}

/// How long some versions are together.
pub fn bytes_of_all<'a>(versions: impl IntoIterator<Item = &'a Version>) -> usize {
    versions.into_iter().map(|version| version.content.bytes()).sum()
}

impl Object {
    /// Nothing to store: no live version, nothing seen beyond the clock.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.residual.is_empty()
    }

    /// The state with its context: the clock, the leftover and the live dots. `clock` must be the
    /// partition clock of the same instant as the object (PROTOCOL R1).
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
    /// The state to store beside `clock`. A leftover that is all that stays has the whole context but its floor: it may outlive the
    /// clock, and a delete that no other replica has must not then work without its dot (decision 0067).
    pub fn strip(self, clock: &DotSet) -> Object {
        let mut leftover = self.context.compact_difference(clock);
        if self.versions.is_empty() && !leftover.is_empty() && !broken(Mutation::DeleteForgetsDot) {
            let minted = self.context.iter().filter(|(actor, _)| *actor != Actor::GC_WATERMARK);
            minted.for_each(|(actor, counters)| leftover.insert_all(actor, counters));
        }
        Object { versions: self.versions, residual: leftover }
    }

    /// The state without its values.
    pub fn outline(&self) -> Outline {
        let versions = self.versions.iter().map(|v| Version { dot: v.dot, content: () }).collect();
        Filled { versions, context: self.context.clone() }
    }
}

impl<C: Clone> Filled<C> {
    /// Merges two states of one key. A version survives if both have it, or if the side without it
    /// has not seen it. Commutative, associative, idempotent.
    pub fn merge(mut self, other: &Filled<C>) -> Filled<C> {
        // Replicas that agree are the rule.
        if !self.versions.iter().map(|v| v.dot).eq(other.versions.iter().map(|v| v.dot)) {
            self.versions = self.surviving(other);
        }
        self.context.union(&other.context);
        self
    }

    fn surviving(&self, other: &Filled<C>) -> Versions<C> {
        let mut versions: Versions<C> =
            self.versions.iter().filter(|v| other.has(v.dot) || !other.context.contains(v.dot)).cloned().collect();
        versions.extend(other.versions.iter().filter(|v| !self.has(v.dot) && !self.context.contains(v.dot)).cloned());
        versions.sort_by_key(|v| v.dot);
        versions
    }

    /// A client's write: supersedes exactly the versions in `seen`; `content` is the new version,
    /// none for a delete.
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
    /// Is this dot one of the live versions?
    pub fn has(&self, dot: Dot) -> bool {
        self.versions.binary_search_by_key(&dot, |v| v.dot).is_ok()
    }

    /// The dots of the live versions.
    pub fn live_dots(&self) -> DotSet {
        self.versions.iter().map(|v| v.dot).collect()
    }

    /// The hash that conditions compare: of the live dots alone.
    pub fn live_hash(&self) -> u64 {
        live_hash(self.versions.iter().map(|v| v.dot))
    }
}

/// Hash of live dots in ascending order, the same on every node; 0 when there are none.
pub fn live_hash(mut dots: impl Iterator<Item = Dot>) -> u64 {
    let Some(first) = dots.next() else { return 0 };
    // Nearly always one: the state for a stream of many is much larger than what it is about.
    let Some(second) = dots.next() else { return xxhash_rust::xxh3::xxh3_64(&dot_bytes(first)) };
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    [first, second].into_iter().chain(dots).for_each(|dot| hasher.update(&dot_bytes(dot)));
    hasher.digest()
}

/// Actor, then counter, little-endian.
fn dot_bytes(dot: Dot) -> [u8; 16] {
    (u128::from(dot.counter) << 64 | u128::from(dot.actor.0)).to_le_bytes()
}

/// One key's share of its partition's hash (PROTOCOL R20): the hash of (key, live dots), 0 when
/// nothing is live. The partition's hash is the exclusive or of its keys' shares, so it needs no order.
pub fn entry_hash(key: &Key, versions: &[Version]) -> u64 {
    if versions.is_empty() {
        return 0;
    }
    xxhash_rust::xxh3::xxh3_64_with_seed(key.as_bytes(), live_hash(versions.iter().map(|v| v.dot)))
}

#[cfg(test)]
mod tests;
