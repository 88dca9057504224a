//! The request for a page of keys.
//!
//! A listing reads *positions* in one direction. The position of a key is its bytes. In the order of a field, they are
//! preceded by the [term](dunlin_model::filter::order_term) of that field.

use super::CopyRequest;
use bytes::Bytes;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{Direction, Key, Span, Tenant};
use dunlin_model::causal::Content;
use dunlin_model::filter::{Filter, IndexDefinition, Lookup, Pointer, is_json};
use dunlin_model::ring::{PartitionId, Partitioning};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The first bytes of gzip data (RFC 1952), which clients also store without a `Content-Encoding`.
const GZIP_MAGIC: [u8; 3] = [0x1f, 0x8b, 8];

/// The keys to list, and their order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyQuery {
    /// The prefix that keys must have. Empty matches all keys of clients. Internal keys match only a prefix that
    /// includes their keyspace.
    pub prefix: Bytes,
    /// The inclusive lower bound of the keys. It need not be a valid key.
    pub from: Bytes,
    /// The maximum number of keys to return.
    pub limit: usize,
    /// Omits keys of which no version matches. Some of them may still be listed, so the caller must confirm each key.
    pub filter: Option<Arc<Filter>>,
    /// The tenant to which the replicas charge the work.
    pub tenant: Tenant,
    /// The exclusive upper bound of the keys, or empty if there is none.
    pub end: Bytes,
    /// The direction in which positions are read.
    pub direction: Direction,
    /// Unless it is empty, only the first key of each [folder](Self::folder_of) is listed. It is ignored with `order`.
    pub delimiter: Bytes,
    /// Lists the keys in the order of a field, and omits those that lack it.
    pub order: Option<FieldOrder>,
    /// Also requests the states of the keys.
    pub copies: Option<CopyRequest>,
    /// Also requests the [clocks](super::KeyPage::clocks) of the partitions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reports_clocks: bool,
}

/// The order of a listing by a field of the values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldOrder {
    /// The field. The empty pointer selects the bytes of the whole value.
    pub field: Pointer,
    /// The [bound](Direction) of the remaining positions, or empty at the start of the listing.
    pub resume: Bytes,
}

/// Returns whether queries cannot examine a value, because it is large, encoded, or invalid JSON.
pub fn is_opaque(content: &Content) -> bool {
    if content.is_chunked() || content.is_encoded() || content.value.starts_with(&GZIP_MAGIC) {
        return true;
    }
    let media_type = content.content_type.split(';').next().unwrap_or_default().trim_end();
    let syntax = media_type.rsplit(['/', '+']).next().unwrap_or_default();
    let is_declared = syntax.eq_ignore_ascii_case("json") && !content.value.is_empty();
    (is_declared || looks_like_json(&content.value)) && !is_json(&content.value)
}

/// Recognizes an object or an array, also in UTF-16. Many clients store JSON without its content type.
fn looks_like_json(value: &[u8]) -> bool {
    match value.trim_ascii() {
        [b'{', rest @ ..] => rest.trim_ascii_start().starts_with(b"\""),
        [b'[', .., b']'] | [b'[', b'{', ..] => true,
        [0xff, 0xfe, b'{' | b'[', 0, ..] | [0xfe, 0xff, 0, b'{' | b'[', ..] => true,
        _ => false,
    }
}

impl KeyQuery {
    /// Returns the span of the keys.
    pub fn keys(&self) -> Span {
        let span = Span::of_prefix(&self.prefix).remainder(Direction::Ascending, self.from.clone());
        if self.end.is_empty() { span } else { span.remainder(Direction::Descending, self.end.clone()) }
    }

    /// Returns a prefix of all keys. It is longer than `prefix` if both bounds continue with the same bytes.
    pub fn shared_prefix(&self) -> Bytes {
        let Span { start, end } = self.keys();
        let mut length = start.iter().zip(&end).take_while(|(one, other)| one == other).count();
        // The upper bound is exclusive, so all keys from `a/` to `a0` start with `a/`.
        if start.get(..=length).is_some_and(|longer| end <= Span::of_prefix(longer).end) {
            length += 1;
        }
        if length > self.prefix.len() && start < end { start.slice(..length) } else { self.prefix.clone() }
    }

    /// Returns the partition of all keys, if they are internal keys of one partition.
    pub fn internal_partition(&self, partitioning: Partitioning) -> Option<PartitionId> {
        if self.prefix.len() <= MAX_KEY_BYTES {
            return None;
        }
        // The two bytes after that of the keyspace select the partition, so its keys are adjacent.
        let partition_of =
            |bound: &[u8]| Some(partitioning.of(&Key::from_stored(bound.get(..MAX_KEY_BYTES + 3)?).ok()?));
        let Span { start, end } = self.keys();
        let first = partition_of(&start)?;
        if partition_of(&end)? == first { Some(first) } else { None }
    }

    /// Returns the span of the positions.
    pub fn positions(&self) -> Span {
        match &self.order {
            None => self.keys(),
            Some(order) if order.resume.is_empty() => Span::of_prefix(&[]),
            Some(order) => Span::of_prefix(&[]).remainder(self.direction, order.resume.clone()),
        }
    }

    /// Removes the positions that a reader at `bound` has passed.
    pub fn resume_at(&mut self, bound: Bytes) {
        if bound.is_empty() {
            return;
        }
        let bound = self.positions().remainder(self.direction, bound).entry(self.direction);
        match (&mut self.order, self.direction) {
            (Some(order), _) => order.resume = bound,
            (None, Direction::Ascending) => self.from = bound,
            (None, Direction::Descending) => self.end = bound,
        }
    }

    /// Returns the start of `key` through the first delimiter after the prefix, or `None` if it has no such delimiter.
    pub fn folder_of<'a>(&self, key: &'a Key) -> Option<&'a [u8]> {
        if self.delimiter.is_empty() || self.order.is_some() {
            return None;
        }
        let rest = key.as_bytes().get(self.prefix.len()..)?;
        let offset = rest.windows(self.delimiter.len()).position(|window| window == self.delimiter)?;
        key.as_bytes().get(..self.prefix.len() + offset + self.delimiter.len())
    }

    /// Returns whether the page depends on the values of the keys.
    pub fn examines_values(&self) -> bool {
        self.filter.is_some() || self.order.is_some()
    }

    /// Returns whether the page depends on the contents of [opaque](is_opaque) values.
    /// A search for exact bytes does not.
    pub fn skips_opaque_values(&self) -> bool {
        self.order.is_some() || self.filter.as_ref().is_some_and(|filter| !filter.conditions.is_empty())
    }

    /// Selects the index that serves the query, and the entries to read. Returns `None` if there is none.
    pub fn lookup<'a>(&self, indexes: &'a [IndexDefinition]) -> Option<(&'a IndexDefinition, Lookup)> {
        let Some(order) = &self.order else {
            return IndexDefinition::choose(indexes, &self.prefix, self.filter.as_deref()?);
        };
        let index = IndexDefinition::find(indexes, &self.prefix, order.field.as_str())?;
        Some((index, Lookup::Range(index.span_of(&self.filter.clone().unwrap_or_default()))))
    }
}
