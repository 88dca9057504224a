//! Terms: byte strings that sort like the values of a field.
//!
//! ```text
//! complete:   | sort key, with 00 written as 00 ff | 00 00 |
//! truncated:  | its first 128 bytes, likewise      | 00 01 | hash of the sort key: 8 bytes |
//! ```
//!
//! No term is a prefix of another, so a term followed by a key sorts by the term first. Only indexes have truncated terms.
//! Those with the same start form a *tie*, whose order is known only from the values.

use super::json::{Json, string_sort_key};
use super::{Operator, Pointer};
use crate::base::Span;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// The number of bytes of a sort key that an index stores.
const INDEXED_BYTES: usize = 128;

/// The number of bytes of a sort key that determine the order of a listing: the type, and 16 KiB. Cursors contain them.
const ORDERED_BYTES: usize = 1 + (16 << 10);

const ESCAPED_ZERO: [u8; 2] = [0, u8::MAX];
const COMPLETE: [u8; 2] = [0, 0];
const TRUNCATED: [u8; 2] = [0, 1];

/// Maximum size of a term in an index.
pub(super) const MAX_INDEX_TERM_BYTES: usize = 2 * INDEXED_BYTES + TRUNCATED.len() + size_of::<u64>();

/// The encoding of a JSON value that has the order of a filter's comparisons. The first byte is the type.
pub(super) struct SortKey(Vec<u8>);

impl SortKey {
    /// Returns `None` if `value` lacks the field. The empty pointer selects the bytes of the whole value.
    pub(super) fn of_field(field: &Pointer, value: &[u8]) -> Option<SortKey> {
        if field.as_str().is_empty() {
            return Some(SortKey::of_string(value));
        }
        Some(SortKey::of(&field.select(value).ok()??))
    }

    pub(super) fn of(json: &Json) -> SortKey {
        SortKey(json.sort_key())
    }

    pub(super) fn of_string(text: &[u8]) -> SortKey {
        SortKey(string_sort_key(text))
    }

    pub(super) fn index_term(&self) -> Bytes {
        let mut term = self.escaped(INDEXED_BYTES);
        if self.0.len() > INDEXED_BYTES {
            term.extend(TRUNCATED);
            term.extend(xxh3_64(&self.0).to_le_bytes());
        } else {
            term.extend(COMPLETE);
        }
        term.into()
    }

    /// Returns a span with the index entries of all values that satisfy `operator` with this operand, or `None` if an index
    /// cannot serve the operator.
    pub(super) fn index_span(&self, operator: Operator) -> Option<Span> {
        let term = self.index_term();
        let tie = tie_of(&term);
        let equal = Span::of_prefix(tie.unwrap_or(&term));
        let same_type = Span::of_prefix(&self.escaped(1));
        match operator {
            Operator::Eq => Some(Span::of_prefix(&term)),
            Operator::Lt if tie.is_none() => Some(Span { start: same_type.start, end: equal.start }),
            Operator::Gt if tie.is_none() => Some(Span { start: equal.end, end: same_type.end }),
            Operator::Lt | Operator::Le => Some(Span { start: same_type.start, end: equal.end }),
            Operator::Gt | Operator::Ge => Some(Span { start: equal.start, end: same_type.end }),
            Operator::StartsWith => Some(Span::of_prefix(&self.escaped(INDEXED_BYTES))),
            Operator::Ne | Operator::Contains | Operator::Matches | Operator::Exists => None,
        }
    }

    fn escaped(&self, max_bytes: usize) -> Vec<u8> {
        let mut escaped = Vec::new();
        for &byte in self.0.iter().take(max_bytes) {
            if byte == 0 {
                escaped.extend(ESCAPED_ZERO);
            } else {
                escaped.push(byte);
            }
        }
        escaped
    }
}

/// Returns the term that places `value` in a listing in the order of `field`, or `None` if the value lacks the field. It
/// equals the term in an index unless that is truncated.
pub fn order_term(field: &Pointer, value: &[u8]) -> Option<Bytes> {
    let mut term = SortKey::of_field(field, value)?.escaped(ORDERED_BYTES);
    term.extend(COMPLETE);
    Some(term.into())
}

/// Splits `bytes` before the terminator of its term, or after the part of the term that an index stores.
fn split_indexed(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut rest = bytes;
    for _ in 0..INDEXED_BYTES {
        match rest {
            [0, u8::MAX, tail @ ..] | [1..=u8::MAX, tail @ ..] => rest = tail,
            _ => break,
        }
    }
    bytes.split_at(bytes.len() - rest.len())
}

/// Returns the size of the index term with which `entry` starts.
pub(super) fn index_term_bytes(entry: &[u8]) -> usize {
    let (indexed, rest) = split_indexed(entry);
    let hash_bytes = if rest.starts_with(&TRUNCATED) { size_of::<u64>() } else { 0 };
    indexed.len() + COMPLETE.len() + hash_bytes
}

/// Returns the common prefix of the entries of a tie, or `None` if `entry` starts with a complete term.
pub fn tie_of(entry: &[u8]) -> Option<&[u8]> {
    let (indexed, rest) = split_indexed(entry);
    if rest.starts_with(&TRUNCATED) { entry.get(..indexed.len() + TRUNCATED.len()) } else { None }
}

/// Returns the span of the positions that the entries of `tie` have in a listing. Neither of its bounds is a position.
pub fn positions_of_tie(tie: &[u8]) -> Span {
    Span { start: Bytes::copy_from_slice(tie), end: Span::of_prefix(split_indexed(tie).0).end }
}

/// Returns a span with all index entries whose position in a listing is in `positions`.
pub fn entries_at(positions: Span) -> Span {
    // The entries of a tie sort before their positions, so only the lower bound can exclude them.
    let tie = Bytes::from([split_indexed(&positions.start).0, &TRUNCATED].concat());
    Span { start: positions.start.min(tie), end: positions.end }
}
