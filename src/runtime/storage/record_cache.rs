//! An in-memory cache of frequently read records. A hit avoids a system call and a checksum.
//!
//! Records are keyed by their location in the log. The data at a location never changes, and a process never reuses a
//! segment number, so correctness needs no invalidation. Superseded and relocated records are removed to save memory.

use crate::telemetry::metrics::{Lookup, Metrics};
use dunlin_core::node::NodeConfig;
use dunlin_model::causal::bytes_of_all;
use dunlin_store::{Body, PackedRecord, Record, RecordLocation};
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use rustc_hash::FxBuildHasher;
use std::sync::Arc;

/// Memory used by a decoded record in addition to its frame size. A generous estimate, measured with 100-byte values.
const DECODED_OVERHEAD_BYTES: u64 = 450;

/// Memory used by a packed record in addition to its bytes: its cache slot and a share of the cache's ghost entries.
const PACKED_OVERHEAD_BYTES: u64 = 80;

/// Records up to this size are stored packed. For larger ones, copying the value on each hit costs more than the saved
/// memory is worth.
const MAX_PACKED_BYTES: u32 = 1 << 10;

/// One byte in this many is added for allocator rounding and fragmentation. Without it, values of 32 to 2,048 bytes
/// exceeded the cache size by 7%.
const FRAGMENTATION_DIVISOR: u64 = 8;

/// Larger records are not cached. Each would evict hundreds of others, and is cheap per byte to read again.
const MAX_RECORD_BYTES: u32 = 256 << 10;

/// The version cache gets at most `storage.cache_bytes` divided by this. With the default of 24 MiB, that is its full
/// size for 1,024 partitions.
const VERSION_CACHE_DIVISOR: u64 = 3;

/// Memory used by one entry of the version cache.
const VERSION_ENTRY_BYTES: u64 = 72;

/// The cache is resized in steps of its size divided by this, so that it is not resized for every hint.
const RESIZE_STEPS: u64 = 16;

/// The cache never shrinks below this many steps, which keeps the hottest records.
const MIN_STEPS: u64 = 4;

/// Segment and offset. The length is left out because the index stores it rounded.
type Address = (u32, u32);

/// A size-bounded cache that keeps the most frequently read records.
pub(crate) struct RecordCache {
    /// `None` if caching is disabled.
    records: Option<Cache<Address, CachedRecord, ByBytes, FxBuildHasher>>,
    /// The configured capacity, before any shrinking.
    bytes: u64,
    /// The size last reported to the metrics, which show the sum over all shards.
    reported_bytes: u64,
    metrics: Arc<Metrics>,
}

/// The division of `storage.cache_bytes` between the record cache and the version cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheBudget {
    /// Total size of the record caches of all shards.
    pub(crate) records_bytes: u64,
    /// Number of version cache entries per partition.
    pub(crate) versions: usize,
}

impl CacheBudget {
    /// Divides `cache_bytes` for a cluster with `partitions` partitions.
    pub(crate) fn of(cache_bytes: u64, partitions: u64) -> CacheBudget {
        let entry_bytes = VERSION_ENTRY_BYTES * partitions.max(1);
        let versions =
            (cache_bytes / VERSION_CACHE_DIVISOR / entry_bytes).min(NodeConfig::default().cached_versions as u64);
        CacheBudget { records_bytes: cache_bytes - versions * entry_bytes, versions: versions as usize }
    }
}

enum CachedRecord {
    Packed(PackedRecord),
    /// The record and its size in bytes.
    Decoded(u32, Arc<Record>),
}

impl CachedRecord {
    fn of(bytes: u32, record: &Arc<Record>) -> CachedRecord {
        let packed = if bytes <= MAX_PACKED_BYTES { PackedRecord::of(record) } else { None };
        packed.map_or_else(|| CachedRecord::Decoded(bytes, Arc::clone(record)), CachedRecord::Packed)
    }

    fn record(&self) -> Arc<Record> {
        match self {
            CachedRecord::Packed(packed) => Arc::new(packed.record()),
            CachedRecord::Decoded(_, record) => Arc::clone(record),
        }
    }
}

/// Weighs a record by its estimated memory use.
struct ByBytes;

impl Weighter<Address, CachedRecord> for ByBytes {
    fn weight(&self, _: &Address, cached: &CachedRecord) -> u64 {
        let (bytes, overhead) = match cached {
            CachedRecord::Packed(packed) => (packed.bytes() as u64, PACKED_OVERHEAD_BYTES),
            CachedRecord::Decoded(bytes, _) => (u64::from(*bytes), DECODED_OVERHEAD_BYTES),
        };
        bytes + bytes / FRAGMENTATION_DIVISOR + overhead
    }
}

impl RecordCache {
    /// Creates a cache of at most `bytes` bytes. 0 disables caching.
    pub(crate) fn new(bytes: u64, metrics: Arc<Metrics>) -> RecordCache {
        let records = (bytes > 0).then(|| {
            let records = usize::try_from(bytes / DECODED_OVERHEAD_BYTES).unwrap_or(usize::MAX);
            Cache::with(records, bytes, ByBytes, FxBuildHasher, DefaultLifecycle::default())
        });
        RecordCache { records, bytes, reported_bytes: 0, metrics }
    }

    /// Sets the capacity to `bytes` below the configured size, but to no less than a quarter of it.
    pub(crate) fn shrink_by(&mut self, bytes: u64) {
        let step_bytes = self.bytes / RESIZE_STEPS;
        let steps = bytes.checked_div(step_bytes).unwrap_or(0).min(RESIZE_STEPS - MIN_STEPS);
        let left_bytes = self.bytes - steps * step_bytes;
        if let Some(records) = self.records.as_mut().filter(|records| records.capacity() != left_bytes) {
            records.set_capacity(left_bytes);
            self.report_size();
        }
    }

    /// Returns the record at a location if it is cached.
    pub(crate) fn get(&self, location: RecordLocation) -> Option<Arc<Record>> {
        let found = self.records.as_ref()?.get(&(location.segment, location.offset)).map(CachedRecord::record);
        self.metrics.count_cache_lookup(if found.is_some() { Lookup::Hit } else { Lookup::Miss });
        found
    }

    /// Offers a record that was just read to the cache.
    pub(crate) fn insert(&mut self, location: RecordLocation, record: &Arc<Record>) {
        // A compressed frame is smaller than the decoded record.
        let bytes = location.length.max(content_bytes(record).try_into().unwrap_or(u32::MAX));
        let Some(records) = &mut self.records else { return };
        if bytes > MAX_RECORD_BYTES {
            return;
        }
        records.insert((location.segment, location.offset), CachedRecord::of(bytes, record));
        self.report_size();
    }

    /// Removes the record at a location if it is cached.
    pub(crate) fn remove(&mut self, location: RecordLocation) {
        if self.records.as_mut().is_some_and(|records| records.remove(&(location.segment, location.offset)).is_some()) {
            self.report_size();
        }
    }

    fn report_size(&mut self) {
        let before = std::mem::replace(&mut self.reported_bytes, self.records.as_ref().map_or(0, Cache::weight));
        self.metrics.observe_cache_resize(before, self.reported_bytes);
    }
}

/// Returns the size of an object's key and versions, or 0 for other records, which are not read repeatedly.
fn content_bytes(record: &Record) -> usize {
    match &record.body {
        Body::Object { key, object, .. } => key.as_bytes().len() + bytes_of_all(&object.versions),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{HybridTime, Key};
    use dunlin_model::causal::{Actor, Content, Dot, Object, Version, WriteMode};
    use dunlin_model::ring::PartitionId;

    fn location(number: u32) -> RecordLocation {
        RecordLocation { segment: 1 + number / 1000, offset: 8 * (number % 1000), length: 200 }
    }

    fn record(number: u32) -> Arc<Record> {
        Arc::new(Record { partition: PartitionId(number), body: Body::Complete })
    }

    #[test]
    fn version_cache_gets_a_third_up_to_its_maximum_size() {
        let shares = |mebibytes: u64| {
            let CacheBudget { records_bytes, versions } = CacheBudget::of(mebibytes << 20, 1024);
            (records_bytes >> 20, versions)
        };
        assert_eq!([shares(0), shares(12), shares(24), shares(1024)], [(0, 0), (8, 56), (16, 113), (1015, 128)]);
    }

    #[test]
    fn lookup_ignores_the_record_length() {
        let mut cache = RecordCache::new(1 << 20, Arc::default());
        cache.insert(location(7), &record(7));
        assert_eq!(cache.get(RecordLocation { length: 248, ..location(7) }), Some(record(7)));
        assert_eq!((cache.get(location(8)), cache.get(RecordLocation { segment: 9, ..location(7) })), (None, None));
    }

    #[test]
    fn zero_sized_cache_stores_nothing() {
        let mut cache = RecordCache::new(0, Arc::default());
        cache.insert(location(7), &record(7));
        assert_eq!(cache.get(location(7)), None);
    }

    #[test]
    fn cache_respects_its_capacity_and_skips_large_records() {
        const BYTES: u64 = 60_000;
        let mut cache = RecordCache::new(BYTES, Arc::default());
        for number in 0..1000 {
            cache.insert(location(number), &record(number));
            assert!(cache.records.as_ref().unwrap().weight() <= BYTES);
        }
        assert!(cache.records.as_ref().unwrap().weight() > BYTES / 2);
        let long = RecordLocation { length: MAX_RECORD_BYTES + 8, ..location(1000) };
        cache.insert(long, &record(0));
        assert_eq!(cache.get(long), None);
    }

    #[test]
    fn frequently_read_records_survive_a_scan() {
        let mut cache = RecordCache::new(60_000, Arc::default());
        let read = |cache: &mut RecordCache, number| {
            if cache.get(location(number)).is_none() {
                cache.insert(location(number), &record(number));
            }
        };
        for number in 100..5000 {
            read(&mut cache, number % 20);
            read(&mut cache, number);
        }
        let kept = (0..20).filter(|number| cache.get(location(*number)).is_some()).count();
        assert!(kept >= 18, "only {kept} of the 20 hot records are cached");
    }

    #[test]
    fn weight_reflects_the_decoded_size() {
        for (length, weights) in [(100, 100..250), (100_000, 100_000..120_000)] {
            let (value, content_type) = (vec![0; length].into(), String::new());
            let content = Content {
                value,
                content_type,
                metadata: vec![],
                written_at: HybridTime(1),
                expires_at: None,
                mode: WriteMode::WithContext,
                chunks: None,
            };
            let dot = Dot { actor: Actor(1), counter: 1 };
            let object = Object { versions: [Version { dot, content: content.into() }].into(), ..Object::default() };
            let body = Body::Object { key: Key::new("k").unwrap(), object, dots: dot.into() };
            let record = Arc::new(Record { partition: PartitionId(0), body });
            let mut cache = RecordCache::new(1 << 20, Arc::default());
            cache.insert(location(0), &record);
            assert_eq!(cache.get(location(0)), Some(record));
            assert!(weights.contains(&cache.reported_bytes), "{length}: {}", cache.reported_bytes);
        }
    }

    #[test]
    fn cache_shrinks_by_up_to_three_quarters_and_grows_back() {
        let mut cache = RecordCache::new(160_000, Arc::default());
        for (shrink, left) in [(0, 160_000), (50_000, 110_000), (u64::MAX, 40_000), (0, 160_000)] {
            cache.shrink_by(shrink);
            assert!(cache.reported_bytes <= left, "the cache shrinks immediately");
            (0..1000).for_each(|number| cache.insert(location(number), &record(number)));
            assert!((left - 1_000..=left).contains(&cache.reported_bytes), "{shrink}: {}", cache.reported_bytes);
        }
    }
}
