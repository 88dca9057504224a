//! Index definitions, and the keys of index entries.
//!
//! An entry is a term followed by the key. A key with a partition key has a second entry that starts with a *scope*, the
//! hash of the partition key, so that the entries of one partition key are adjacent. All indexes share their files, so a
//! stored entry is preceded by a *header* with the id of its definition.

use super::json::{FIRST_TYPE, Json};
use super::pointer::WHOLE_DOCUMENT;
use super::term::{MAX_INDEX_TERM_BYTES, SortKey, index_term_bytes};
use super::{Filter, Operator, Pointer, ValueCondition};
use crate::base::limits::{MAX_ENTRY_KEY_BYTES, MAX_KEY_BYTES};
use crate::base::{KeyPrefix, Span};
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Identifies how entries are computed. It is part of an index's id, so other files are rebuilt and never read.
const TERM_VERSION: u64 = 3;

/// The term of the keys that have an opaque value, which queries cannot examine. Its sort key is one zero byte, so
/// it sorts before all scopes and all other terms.
pub const OPAQUE_TERM: &[u8] = &[0, u8::MAX, 0, 0];

/// The first byte of a scope. It sorts before all terms.
const SCOPE_MARK: u8 = FIRST_TYPE - 1;
const SCOPE_BYTES: usize = 1 + size_of::<u64>();

const HEADER_BYTES: usize = 1 + size_of::<u64>();

const _: () = assert!(HEADER_BYTES + SCOPE_BYTES + MAX_INDEX_TERM_BYTES + MAX_KEY_BYTES <= MAX_ENTRY_KEY_BYTES);

/// An index on one field of all keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexDefinition {
    prefix: KeyPrefix,
    field: Pointer,
}

/// The entries of an index that a query reads. They may include values that do not match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// The entries of one term, which are in key order.
    Term(Bytes),
    /// The entries of several terms.
    Range(Span),
}

impl IndexDefinition {
    /// Defines an index on `field`. The empty pointer selects the bytes of the whole value, which need not be JSON.
    pub fn new(prefix: KeyPrefix, field: Pointer) -> IndexDefinition {
        IndexDefinition { prefix, field }
    }

    /// Returns the prefix of the indexed keys.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.as_bytes()
    }

    /// Returns a hash that identifies the definition.
    pub fn id(&self) -> u64 {
        xxh3_64_with_seed(self.field.as_str().as_bytes(), xxh3_64_with_seed(self.prefix(), TERM_VERSION))
    }

    /// Returns the term of a value, or `None` if the value lacks the field.
    pub fn term_of(&self, value: &[u8]) -> Option<Bytes> {
        Some(SortKey::of_field(&self.field, value)?.index_term())
    }

    /// Returns an index on `field` that covers all keys with `prefix`. Of several, the one with the fewest keys is chosen.
    pub fn find<'a>(indexes: &'a [Self], prefix: &[u8], field: &str) -> Option<&'a Self> {
        let applies = |index: &&Self| index.field.as_str() == field && prefix.starts_with(index.prefix());
        indexes.iter().filter(applies).max_by_key(|index| index.prefix().len())
    }

    /// Selects one of `indexes` for a listing of `prefix` in key order. The first equality condition that has an index
    /// decides, or else the first comparison that has one. Returns `None` if the listing needs a scan.
    pub fn choose<'a>(indexes: &'a [Self], prefix: &[u8], filter: &Filter) -> Option<(&'a Self, Lookup)> {
        let mut range = None;
        for (field, operator, operand) in comparisons(filter) {
            let Some(index) = Self::find(indexes, prefix, field) else { continue };
            if operator == Operator::Eq {
                return Some((index, Lookup::Term(operand.index_term())));
            }
            if range.is_none() && operand.index_span(operator).is_some() {
                range = Some((index, Lookup::Range(index.span_of(filter))));
            }
        }
        range
    }

    /// Returns a span with the entries, without a scope, of all values that satisfy `filter`.
    pub fn span_of(&self, filter: &Filter) -> Span {
        let mut span = Span { start: Bytes::from_static(&[FIRST_TYPE]), end: Bytes::from_static(&[u8::MAX]) };
        for (field, operator, operand) in comparisons(filter) {
            if field == self.field.as_str()
                && let Some(matching) = operand.index_span(operator)
            {
                span = span.intersection(matching);
            }
        }
        span
    }
}

/// Returns the conditions of `filter`, each with the field that an index for it would have.
fn comparisons(filter: &Filter) -> Vec<(&str, Operator, SortKey)> {
    let mut comparisons = Vec::new();
    if let Some(value) = &filter.value {
        comparisons.push(("", Operator::Eq, SortKey::of_string(value)));
    }
    for ValueCondition { field, operator, operand } in &filter.conditions {
        // In a condition the empty pointer is the whole value as JSON, but its index has the bytes.
        let field = match field.as_ref().map(Pointer::as_str) {
            None => "",
            Some("") => WHOLE_DOCUMENT,
            Some(field) => field,
        };
        comparisons.push((field, *operator, SortKey::of(&Json::of_operand(operand))));
    }
    comparisons
}

/// Returns the scope of the partition key with these bytes.
pub fn scope_of(partition_key: &[u8]) -> Vec<u8> {
    [&[SCOPE_MARK][..], &xxh3_64(partition_key).to_le_bytes()].concat()
}

/// Returns the header of the entries with `term` in the index `id`. Only [`OPAQUE_TERM`] has a header of its own: it sorts
/// before the other terms of all indexes, so the first key of a file shows whether the file has it.
pub fn entry_header(id: u64, term: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [u8::from(term != OPAQUE_TERM); HEADER_BYTES];
    let [_, id_bytes @ ..] = &mut header;
    *id_bytes = id.to_be_bytes();
    header
}

/// Returns the id in the header of a stored entry, or `None` if the entry is too short.
pub fn index_id_of(entry: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*entry.get(1..)?.first_chunk()?))
}

/// Like [`split_entry`], for a stored entry. The first part includes the header.
pub fn split_stored_entry(entry: &[u8]) -> (&[u8], &[u8]) {
    let (_, key) = split_entry(entry.get(HEADER_BYTES..).unwrap_or_default());
    entry.split_at(entry.len() - key.len())
}

/// Splits an index entry into the term, which is preceded by the scope if there is one, and the key.
pub fn split_entry(entry: &[u8]) -> (&[u8], &[u8]) {
    let scope_bytes = if entry.first() == Some(&SCOPE_MARK) { SCOPE_BYTES } else { 0 };
    let term_bytes = index_term_bytes(entry.get(scope_bytes..).unwrap_or_default());
    entry.split_at_checked(scope_bytes + term_bytes).unwrap_or((entry, &[]))
}
