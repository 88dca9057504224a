//! Detects keys that an import writes more than once, which usually means that its key template is not unique.

use super::input::record::Location;
use dunlin_model::base::shortened_key;
use std::collections::HashSet;
use std::hash::BuildHasher;

/// Number of distinct keys that are remembered, in about 20 MB. Duplicates of later keys are not detected.
const MAX_REMEMBERED_KEYS: usize = 1_000_000;

/// The keys that have been written, and the duplicates among them.
#[derive(Default)]
pub(super) struct Duplicates {
    hashes: HashSet<u64>,
    count: usize,
    example: Option<(Location, Vec<u8>)>,
}

impl Duplicates {
    /// Records a successful write.
    pub(super) fn add(&mut self, location: &Location, key: &[u8]) {
        let hash = self.hashes.hasher().hash_one(key);
        if self.hashes.contains(&hash) {
            self.count += 1;
            self.example.get_or_insert_with(|| (location.clone(), key.to_vec()));
        } else if self.hashes.len() < MAX_REMEMBERED_KEYS {
            self.hashes.insert(hash);
        }
    }

    /// Returns a warning if any key was written twice.
    pub(super) fn warning(&self) -> Option<String> {
        let (location, key) = self.example.as_ref()?;
        Some(format!(
            "{} of the records replaced an earlier record with the same key, for example {location}: key \"{}\"",
            self.count,
            shortened_key(key)
        ))
    }
}
