//! Refuses a record that would replace an earlier one, which usually means that the key template is not unique.

use super::record::{Record, RecordError, Records};
use dunlin_model::base::shortened_key;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::io;

/// Maximum number of keys that are remembered, in about 600 MB.
const MAX_KEYS: usize = 50_000_000;

/// Replaces each record whose key has occurred by an invalid one. A resumed export repeats keys, so its lines pass.
pub(super) fn unique(records: Records<'_>) -> Records<'_> {
    // By their lowest byte, because one table would need half as much memory again whenever it grows.
    let mut hashes = BTreeMap::<u8, HashSet<u64>>::new();
    let hasher = RandomState::new();
    let mut keys = 0;
    Box::new(records.map(move |record| {
        let (location, record) = record?;
        let Record::New(value) = &record else { return Ok((location, record)) };
        if keys == MAX_KEYS {
            return Err(io::Error::other(format!(
                "{location}: only {MAX_KEYS} records can be checked for repeated keys; pass --allow-duplicates"
            )));
        }
        let hash = hasher.hash_one(&value.key);
        if hashes.entry(hash as u8).or_default().insert(hash) {
            keys += 1;
            return Ok((location, record));
        }
        Ok((location, Record::Invalid(RecordError::DuplicateKey(shortened_key(&value.key)))))
    }))
}
