//! Caches the version metadata of recently written keys, to avoid disk reads.

use dunlin_model::base::{CompactKey, HybridTime, Key, WallTime};
use dunlin_model::causal::{Dot, Version};
use dunlin_store::RecordLocation;
use smallvec::SmallVec;
use std::hint::black_box;

/// Maximum number of keys per partition. An entry takes 72 bytes, so 1,024 partitions take 9 MiB. Entries are evicted
/// in round-robin order.
const MAX_ENTRIES: usize = 128;

/// Number of tags in one CPU cache line.
const TAGS_PER_LINE: usize = 32;

/// One partition's recently written keys that have exactly one live version.
///
/// A write need not read a version that it supersedes, and a replica need not read a version that the coordinator
/// already has. An entry is valid only while the index points to its location. Records are immutable, so entries need
/// no invalidation.
#[derive(Debug, Default)]
pub(super) struct VersionCache {
    /// The low bits of each entry's key hash. A lookup scans all of them, so they are stored densely and inline.
    tags: SmallVec<[u16; MAX_ENTRIES]>,
    entries: Vec<(CompactKey, CachedVersion)>,
    last_evicted: usize,
}

/// A version without its value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VersionMeta {
    pub(crate) dot: Dot,
    pub(crate) written_at: HybridTime,
    /// The largest time for a version without a TTL. An `Option` would enlarge each entry.
    pub(crate) expires_at: WallTime,
}

#[derive(Debug, Clone)]
pub(super) struct CachedVersion {
    pub(super) location: RecordLocation,
    pub(super) meta: VersionMeta,
}

impl VersionMeta {
    pub(super) fn of(version: &Version) -> VersionMeta {
        // A put replaces a counter only after its prefix has lost that type, so the counter is deleted.
        let expires_at = if version.content.is_counter() {
            WallTime(0)
        } else {
            version.content.expires_at.unwrap_or(WallTime(u64::MAX))
        };
        VersionMeta { dot: version.dot, written_at: version.content.written_at, expires_at }
    }
}

impl VersionCache {
    /// Returns the entry for `key`, whose hash is `hash`.
    pub(super) fn get(&self, key: &Key, hash: u64) -> Option<&CachedVersion> {
        self.entries.get(self.find(key, hash)?).map(|(_, version)| version)
    }

    /// Inserts or replaces the entry for a key whose hash is `hash`.
    pub(super) fn insert(&mut self, key: &Key, hash: u64, version: CachedVersion) {
        let existing = self.find(key, hash);
        if existing.is_none() && self.entries.len() < MAX_ENTRIES {
            self.tags.push(hash as u16);
            return self.entries.push((CompactKey::new(key), version));
        }
        let at = existing.unwrap_or_else(|| {
            self.last_evicted = (self.last_evicted + 1) % MAX_ENTRIES;
            self.last_evicted
        });
        if let (Some(tag), Some(entry)) = (self.tags.get_mut(at), self.entries.get_mut(at)) {
            *tag = hash as u16;
            *entry = (CompactKey::new(key), version);
        }
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.tags.truncate(len);
        self.entries.truncate(len);
    }

    /// Loads the tags into the CPU cache.
    pub(super) fn prefetch(&self) {
        black_box(self.tags.iter().step_by(TAGS_PER_LINE).fold(0, |all, tag| all | tag));
    }

    /// Loads the first entry that matches `hash` into the CPU cache.
    pub(super) fn prefetch_key(&self, hash: u64) {
        let entry = self.position(hash, |_| true).and_then(|at| self.entries.get(at));
        black_box(entry.map(|(_, version)| (version.location, version.meta.written_at)));
    }

    fn find(&self, key: &Key, hash: u64) -> Option<usize> {
        self.position(hash, |at| self.entries.get(at).is_some_and(|(own, _)| own.is(key)))
    }

    /// Returns the first position whose tag matches `hash` and that `is_wanted` accepts.
    fn position(&self, hash: u64, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let tag = hash as u16;
        // A whole line is compared at once.
        let skipped = self.tags.as_chunks::<TAGS_PER_LINE>().0.iter().take_while(|line| !line.contains(&tag)).count();
        let start = skipped * TAGS_PER_LINE;
        for (at, own) in (start..).zip(self.tags.get(start..)?) {
            if *own == tag && is_wanted(at) {
                return Some(at);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Keyspace;
    use dunlin_model::causal::Actor;

    /// Every other key is internal.
    fn key(number: u64) -> Key {
        let name = number.to_be_bytes();
        if number.is_multiple_of(2) { Key::new(name).unwrap() } else { Keyspace::Idempotency.key(&name) }
    }

    fn entry(number: u64) -> CachedVersion {
        CachedVersion {
            location: RecordLocation { segment: 1, offset: number as u32 * 8, length: 8 },
            meta: VersionMeta {
                dot: Dot { actor: Actor(1), counter: number },
                written_at: HybridTime(number),
                expires_at: WallTime(number),
            },
        }
    }

    #[test]
    fn cache_returns_the_newest_entry_and_evicts_old_keys() {
        assert_eq!(size_of::<(CompactKey, CachedVersion)>(), 72);
        let mut cache = VersionCache::default();
        // All entries have the same tag, so lookups must compare keys.
        let found = |cache: &VersionCache, number| cache.get(&key(number), 7).map(|entry| entry.meta.dot.counter);
        for number in 0..MAX_ENTRIES as u64 {
            cache.insert(&key(number), 7, entry(number));
        }
        cache.insert(&key(3), 7, entry(1000));
        assert_eq!((found(&cache, 3), found(&cache, 4), cache.entries.len()), (Some(1000), Some(4), MAX_ENTRIES));
        for number in 0..MAX_ENTRIES as u64 {
            cache.insert(&key(5000 + number), 7, entry(5000 + number));
        }
        assert!((0..MAX_ENTRIES as u64).all(|number| found(&cache, number).is_none()));
        assert!((0..MAX_ENTRIES as u64).all(|number| found(&cache, 5000 + number) == Some(5000 + number)));
        assert_eq!((cache.entries.len(), cache.tags.len()), (MAX_ENTRIES, MAX_ENTRIES));
    }
}
