//! Index definitions, and the terms that an index stores.

use super::json::Json;
use super::{Filter, Operator, Pointer};
use crate::base::KeyPrefix;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The size of a [`Term`].
pub const TERM_BYTES: usize = 8;

/// Identifies how terms are computed. It is part of an index's id, so files with other terms are rebuilt and never read.
const TERM_VERSION: u64 = 1;

/// The hash of an indexed value or field. Different values can have the same term, so a match must be verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term([u8; TERM_BYTES]);

/// An index on one field of all keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexDefinition {
    prefix: KeyPrefix,
    /// `None` for the bytes of the whole value.
    field: Option<Pointer>,
}

impl Term {
    fn new(hash: u64) -> Term {
        Term(hash.to_le_bytes())
    }

    /// Returns the term as it is stored in an index.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl IndexDefinition {
    /// Defines an index on `field`. The empty pointer selects the bytes of the whole value, which need not be JSON.
    pub fn new(prefix: KeyPrefix, field: Pointer) -> IndexDefinition {
        IndexDefinition { prefix, field: Some(field).filter(|field| !field.as_str().is_empty()) }
    }

    /// Returns the prefix of the indexed keys.
    pub fn prefix(&self) -> &[u8] {
        self.prefix.as_bytes()
    }

    /// Returns a hash that identifies the definition.
    pub fn id(&self) -> u64 {
        let seed = xxh3_64_with_seed(self.prefix(), TERM_VERSION);
        xxh3_64_with_seed(self.field.as_ref().map_or("", Pointer::as_str).as_bytes(), seed)
    }

    /// Returns the term of a value, or `None` if the value lacks the field.
    pub fn term_of(&self, value: &[u8]) -> Option<Term> {
        match &self.field {
            None => Some(Term::new(xxh3_64(value))),
            Some(field) => field.select(value).ok()?.map(|found| Term::new(found.digest())),
        }
    }

    /// Selects one of `indexes` for a listing of `prefix`, and the term that every matching value has in that index.
    /// The first equality condition that has an index decides. Returns `None` if the listing needs a scan.
    pub fn choose<'a>(indexes: &'a [Self], prefix: &[u8], filter: &Filter) -> Option<(&'a Self, Term)> {
        let equalities = filter.conditions.iter().filter(|condition| condition.operator == Operator::Eq);
        let terms = equalities.filter_map(|condition| match (&condition.field, Json::of_operand(&condition.operand)) {
            (None, Json::String(text)) => Some((None, xxh3_64(&text))),
            (None, _) => None,
            (Some(field), operand) => Some((Some(field), operand.digest())),
        });
        filter.value.iter().map(|value| (None, xxh3_64(value))).chain(terms).find_map(|(field, hash)| {
            let applies = |index: &&Self| index.field.as_ref() == field && prefix.starts_with(index.prefix());
            Some((indexes.iter().find(applies)?, Term::new(hash)))
        })
    }
}
