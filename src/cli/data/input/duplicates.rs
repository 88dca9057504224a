//! Refuses a record that would replace an earlier one, which usually means that the key template is not unique.

use super::record::{Location, Record, RecordError};
use dunlin_model::base::shortened_key;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::io;

/// Maximum number of keys that are remembered, in about 600 MB.
const MAX_KEYS: usize = 50_000_000;

/// The keys of the records so far.
#[derive(Default)]
pub(super) struct Duplicates {
    /// By their lowest byte, because one table would need half as much memory again whenever it grows.
    hashes: BTreeMap<u8, HashSet<u64>>,
    hasher: RandomState,
    keys: usize,
}

impl Duplicates {
    /// Returns the record, or an invalid one if its key has occurred. A resumed export repeats keys, so its lines pass.
    pub(super) fn check(&mut self, (location, record): (Location, Record)) -> io::Result<(Location, Record)> {
        let Record::New(value) = &record else { return Ok((location, record)) };
        if self.keys == MAX_KEYS {
            return Err(io::Error::other(format!(
                "{location}: only {MAX_KEYS} records can be checked for repeated keys; pass --allow-duplicates"
            )));
        }
        let hash = self.hasher.hash_one(&value.key);
        if self.hashes.entry(hash as u8).or_default().insert(hash) {
            self.keys += 1;
            return Ok((location, record));
        }
        Ok((location, Record::Invalid(RecordError::DuplicateKey(shortened_key(&value.key)))))
    }
}
