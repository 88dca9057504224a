//! Hot records in memory: a hit costs no system call and no checksum.
//!
//! A record is kept under its place. What lies at a place never changes, and no segment number is used twice in the
//! life of a process, so that nothing here can be out of date: a record that was superseded, or that compaction has
//! moved, is not asked for at that place any more, and soon goes.

use crate::causal::bytes_of_all;
use crate::node::NodeConfig;
use crate::runtime::telemetry::metrics::{Lookup, Metrics};
use crate::store::{Body, PackedRecord, Record, RecordLocation};
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

/// What a decoded record takes in memory besides the bytes of its frame: structures, counters, the cache's own slots. A
/// generous estimate, measured with values of 100 bytes.
const DECODED_OVERHEAD_BYTES: u64 = 450;

/// The same of a packed one: the cache's slot, and a share of those for records that it remembers to have had.
const PACKED_OVERHEAD_BYTES: u64 = 80;

/// Records up to this are kept packed: beyond, copying the value at each hit costs more than the room is worth.
const MAX_PACKED_BYTES: u32 = 1 << 10;

/// Of so many bytes of a frame one more is gone: an allocator rounds lengths up, and leaves gaps where records of all lengths
/// come and go. Without it the values of 32 to 2,048 bytes of `chaos` took a fourteenth more than the cache may.
const FRAGMENTATION_DIVISOR: u64 = 8;

/// Longer records are not kept: one would push out hundreds of others, and to read it again is cheap by the byte.
const MAX_RECORD_BYTES: u32 = 256 << 10;

/// Of so many bytes of `storage.cache_bytes` one is for heads: what a node remembers of keys written lately is a cache as well. Of the
/// usual 24 MiB that is enough for all heads of 1,024 partitions.
const VERSION_CACHE_DIVISOR: u64 = 3;

/// What a head takes (`node::Timings::heads`).
const VERSION_ENTRY_BYTES: u64 = 64;

/// The cache lends its room in so many parts: it is not resized for every hint.
const RESIZE_STEPS: u64 = 16;

/// So many of them it never lends: the hottest records are few, and the others cost a system call.
const MIN_STEPS: u64 = 4;

/// Segment and offset: the length that an index has of a record is rounded.
type Address = (u32, u32);

/// Records by the frequency of their reads, within a number of bytes.
pub(crate) struct RecordCache {
    /// None: there is to be no cache.
    records: Option<Cache<Address, CachedRecord, ByBytes, Xxh3DefaultBuilder>>,
    /// Its room while it lends none.
    bytes: u64,
    /// What the metrics have been told of its size: they show the sum of all caches.
    reported_bytes: u64,
    metrics: Arc<Metrics>,
}

/// What the memory of `storage.cache_bytes` is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheBudget {
    /// Bytes for hot records, of all shards.
    pub(crate) records_bytes: u64,
    /// Heads of each partition.
    pub(crate) versions: usize,
}

impl CacheBudget {
    /// Of so many bytes on a node with so many partitions.
    pub(crate) fn of(cache_bytes: u64, partitions: u64) -> CacheBudget {
        let head_bytes = VERSION_ENTRY_BYTES * partitions.max(1);
        let heads =
            (cache_bytes / VERSION_CACHE_DIVISOR / head_bytes).min(NodeConfig::default().cached_versions as u64);
        CacheBudget { records_bytes: cache_bytes - heads * head_bytes, versions: heads as usize }
    }
}

/// A record as it is kept.
enum CachedRecord {
    Packed(PackedRecord),
    /// With its length.
    Decoded(u32, Arc<Record>),
}

impl CachedRecord {
    fn of(bytes: u32, record: &Arc<Record>) -> CachedRecord {
        let packed = (bytes <= MAX_PACKED_BYTES).then(|| PackedRecord::of(record)).flatten();
        packed.map_or_else(|| CachedRecord::Decoded(bytes, Arc::clone(record)), CachedRecord::Packed)
    }

    fn record(&self) -> Arc<Record> {
        match self {
            CachedRecord::Packed(packed) => Arc::new(packed.record()),
            CachedRecord::Decoded(_, record) => Arc::clone(record),
        }
    }
}

/// A record weighs what it takes in memory.
struct ByBytes;

impl Weighter<Address, CachedRecord> for ByBytes {
    fn weight(&self, _: &Address, held: &CachedRecord) -> u64 {
        let (bytes, overhead) = match held {
            CachedRecord::Packed(packed) => (packed.bytes() as u64, PACKED_OVERHEAD_BYTES),
            CachedRecord::Decoded(bytes, _) => (u64::from(*bytes), DECODED_OVERHEAD_BYTES),
        };
        bytes + bytes / FRAGMENTATION_DIVISOR + overhead
    }
}

impl RecordCache {
    /// Holds at most so many bytes; nothing with 0.
    pub(crate) fn new(bytes: u64, metrics: Arc<Metrics>) -> RecordCache {
        let records = (bytes > 0).then(|| {
            let records = usize::try_from(bytes / DECODED_OVERHEAD_BYTES).unwrap_or(usize::MAX);
            Cache::with(records, bytes, ByBytes, Xxh3DefaultBuilder::new(), DefaultLifecycle::default())
        });
        RecordCache { records, bytes, reported_bytes: 0, metrics }
    }

    /// So much memory is needed for something else now: the cache is smaller by that, as far as it can be.
    pub(crate) fn shrink_by(&mut self, bytes: u64) {
        let part_bytes = self.bytes / RESIZE_STEPS;
        let lent_parts = bytes.checked_div(part_bytes).unwrap_or(0).min(RESIZE_STEPS - MIN_STEPS);
        let left_bytes = self.bytes - lent_parts * part_bytes;
        if let Some(records) = self.records.as_mut().filter(|records| records.capacity() != left_bytes) {
            records.set_capacity(left_bytes);
            self.report_size();
        }
    }

    /// The record at a place, if it is here.
    pub(crate) fn get(&self, place: RecordLocation) -> Option<Arc<Record>> {
        let found = self.records.as_ref()?.get(&(place.segment, place.offset)).map(CachedRecord::record);
        self.metrics.count_cache_lookup(if found.is_some() { Lookup::Hit } else { Lookup::Miss });
        found
    }

    /// A record was read: it stays for as long as it is read more often than others.
    pub(crate) fn admit(&mut self, place: RecordLocation, record: &Arc<Record>) {
        // A compressed frame is shorter than what it holds.
        let bytes = place.length.max(content_bytes(record).try_into().unwrap_or(u32::MAX));
        let Some(records) = self.records.as_mut().filter(|_| bytes <= MAX_RECORD_BYTES) else { return };
        records.insert((place.segment, place.offset), CachedRecord::of(bytes, record));
        self.report_size();
    }

    fn report_size(&mut self) {
        let before = std::mem::replace(&mut self.reported_bytes, self.records.as_ref().map_or(0, Cache::weight));
        self.metrics.observe_cache_resize(before, self.reported_bytes);
    }
}

/// Key, values, types and metadata of an object; nothing else is read again and again.
fn content_bytes(record: &Record) -> usize {
    match &record.body {
        Body::Object { key, object, .. } => key.as_bytes().len() + bytes_of_all(&object.versions),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{HybridTime, Key};
    use crate::causal::{Actor, Content, Dot, Object, Version};
    use crate::ring::PartitionId;

    fn place(number: u32) -> RecordLocation {
        RecordLocation { segment: 1 + number / 1000, offset: 8 * (number % 1000), length: 200 }
    }

    fn record(number: u32) -> Arc<Record> {
        Arc::new(Record { partition: PartitionId(number), body: Body::Complete })
    }

    #[test]
    fn heads_have_a_third_of_the_cache_and_never_more_than_they_use() {
        let shares = |mebibytes: u64| {
            let CacheBudget { records_bytes, versions: heads } = CacheBudget::of(mebibytes << 20, 1024);
            (records_bytes >> 20, heads)
        };
        assert_eq!([shares(0), shares(12), shares(24), shares(1024)], [(0, 0), (8, 64), (16, 128), (1016, 128)]);
    }

    #[test]
    fn a_record_is_found_at_its_place_whatever_length_is_asked_for() {
        let mut cache = RecordCache::new(1 << 20, Arc::default());
        cache.admit(place(7), &record(7));
        assert_eq!(cache.get(RecordLocation { length: 248, ..place(7) }), Some(record(7)));
        assert_eq!((cache.get(place(8)), cache.get(RecordLocation { segment: 9, ..place(7) })), (None, None));
    }

    #[test]
    fn a_cache_of_no_bytes_holds_nothing() {
        let mut cache = RecordCache::new(0, Arc::default());
        cache.admit(place(7), &record(7));
        assert_eq!(cache.get(place(7)), None);
    }

    #[test]
    fn it_never_holds_more_than_its_bytes_and_no_long_record() {
        const BYTES: u64 = 60_000;
        let mut cache = RecordCache::new(BYTES, Arc::default());
        for number in 0..1000 {
            cache.admit(place(number), &record(number));
            assert!(cache.records.as_ref().unwrap().weight() <= BYTES);
        }
        assert!(cache.records.as_ref().unwrap().weight() > BYTES / 2);
        let long = RecordLocation { length: MAX_RECORD_BYTES + 8, ..place(1000) };
        cache.admit(long, &record(0));
        assert_eq!(cache.get(long), None);
    }

    #[test]
    fn what_is_read_again_and_again_outlives_what_is_read_once() {
        let mut cache = RecordCache::new(60_000, Arc::default());
        let read = |cache: &mut RecordCache, number| {
            if cache.get(place(number)).is_none() {
                cache.admit(place(number), &record(number));
            }
        };
        for number in 100..5000 {
            read(&mut cache, number % 20);
            read(&mut cache, number);
        }
        let kept = (0..20).filter(|number| cache.get(place(*number)).is_some()).count();
        assert!(kept >= 18, "{kept} of the 20 hot records are left");
    }

    #[test]
    fn a_record_weighs_what_it_holds_whatever_its_frame() {
        for (length, weights) in [(100, 100..250), (100_000, 100_000..120_000)] {
            let (value, content_type) = (vec![0; length].into(), String::new());
            let content =
                Content { value, content_type, metadata: vec![], written_at: HybridTime(1), expires_at: None };
            let dot = Dot { actor: Actor(1), counter: 1 };
            let object = Object { versions: [Version { dot, content: content.into() }].into(), ..Object::default() };
            let body = Body::Object { key: Key::new("k").unwrap(), object, dots: dot.into(), allocated: None };
            let record = Arc::new(Record { partition: PartitionId(0), body });
            let mut cache = RecordCache::new(1 << 20, Arc::default());
            cache.admit(place(0), &record);
            assert_eq!(cache.get(place(0)), Some(record));
            assert!(weights.contains(&cache.reported_bytes), "{length}: {}", cache.reported_bytes);
        }
    }

    #[test]
    fn it_lends_up_to_three_quarters_of_its_room_and_takes_them_back() {
        let mut cache = RecordCache::new(160_000, Arc::default());
        for (lent, left) in [(0, 160_000), (50_000, 110_000), (u64::MAX, 40_000), (0, 160_000)] {
            cache.shrink_by(lent);
            assert!(cache.reported_bytes <= left, "at once");
            (0..1000).for_each(|number| cache.admit(place(number), &record(number)));
            assert!((left - 1_000..=left).contains(&cache.reported_bytes), "{lent}: {}", cache.reported_bytes);
        }
    }
}
