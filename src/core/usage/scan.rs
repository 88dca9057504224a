//! Adds up the ranges of prefixes, and reads those that are not cached.

use super::cache::{OpenUpload, PartitionBytes, Range, Totals, UploadTotal, UsageCache};
use super::largest::LargestPartitionKeys;
use crate::control::View;
use crate::large::{Entry, IN_DOUBT_DELAY, RetainedCompletion, UploadSettings, has_result};
use dunlin_model::base::limits::{MAX_INLINE_VALUE_BYTES, MAX_KEY_BYTES, MAX_STORED_KEY_BYTES};
use dunlin_model::base::{Key, KeyPrefix, Keyspace, WallTime};
use dunlin_model::causal::UploadId;
use dunlin_model::policy::{Namespaces, PrefixMap};
use dunlin_model::ring::{History, PartitionId, PartitionRule};
use dunlin_store::{Disk, KeyFinder, KeySnapshot, ListError, NewestEntry};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of keys in a range. After a write, the next scan reads this many entries of the key files.
const RANGE_KEYS: usize = 4096;

/// The outcomes of uploads count toward a prefix only beyond this many bytes in one store. Clients cannot delete them, so
/// they must not fill a quota in ordinary use, but they must not fill a disk either.
const UNCOUNTED_OUTCOME_BYTES: u64 = 64 << 20;

/// One measurement of a store, in steps of a few milliseconds. It includes all writes from before its first step.
#[derive(Debug, Default)]
pub struct UsageScan {
    /// The position of each prefix in `bytes`.
    positions: PrefixMap<usize>,
    /// The start and the exclusive end of the remaining key ranges. The last one is next. The range of a prefix has the
    /// position of that prefix.
    remaining: Vec<(Vec<u8>, Vec<u8>)>,
    /// The last upload whose objects count, with the client's key. It may continue in the next range.
    counted_upload: Option<(UploadId, Key)>,
    /// The bytes of the outcomes of uploads found so far, by the position of the prefix.
    outcome_bytes: BTreeMap<usize, u64>,
    /// The namespaces whose changes count, by the id of their history.
    histories: BTreeMap<u64, KeyPrefix>,
    /// The bytes found so far under each prefix, including those of its open uploads and its histories.
    pub bytes: Vec<PartitionBytes>,
    /// The open uploads found so far.
    pub uploads: Vec<OpenUpload>,
    /// The only result of [`Self::of_partition_keys`], and otherwise `None`.
    pub largest: Option<LargestPartitionKeys>,
}

impl UsageScan {
    /// Starts to find all open uploads, without reading the keys of clients.
    pub fn of_uploads() -> UsageScan {
        UsageScan::of_prefixes(&[])
    }

    /// Starts to measure the keys and the open uploads under each of the distinct `prefixes`.
    pub fn of_prefixes(prefixes: &[KeyPrefix]) -> UsageScan {
        let mut remaining: Vec<_> = prefixes.iter().map(|prefix| bounds(prefix.as_bytes(), MAX_KEY_BYTES)).collect();
        // Uploads are read first, so that one that is completed during the scan is not missed.
        remaining.push(bounds(&Keyspace::Uploads.prefix(&[]), MAX_STORED_KEY_BYTES));
        UsageScan {
            positions: PrefixMap::new(prefixes.iter().cloned().zip(0..)),
            remaining,
            bytes: vec![PartitionBytes::new(); prefixes.len()],
            ..UsageScan::default()
        }
    }

    /// Also measures the histories of the `namespaces` within the prefixes.
    #[must_use]
    pub fn with_histories(mut self, namespaces: &Namespaces) -> UsageScan {
        for (prefix, history) in namespaces.histories() {
            if self.positions.longest_match(prefix.as_bytes()).is_some() {
                self.histories.insert(history.id, prefix.clone());
            }
        }
        if !self.histories.is_empty() {
            self.remaining.push(bounds(&Keyspace::History.prefix(&[]), MAX_STORED_KEY_BYTES));
        }
        self
    }

    /// Starts to find the largest partition keys in the namespaces of `rules`.
    pub fn of_partition_keys(rules: &[PartitionRule]) -> UsageScan {
        let remaining = rules.iter().map(|rule| bounds(rule.prefix.as_bytes(), MAX_KEY_BYTES)).collect();
        UsageScan { remaining, largest: Some(LargestPartitionKeys::default()), ..UsageScan::of_uploads() }
    }

    /// Returns whether all ranges have been added.
    pub fn is_finished(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Adds the next range at the cluster time `now`. `snapshot` must take a new snapshot. A step that fails can be repeated.
    pub fn step<D: Disk>(
        &mut self,
        now: WallTime,
        cache: &UsageCache,
        finder: &KeyFinder<D>,
        snapshot: impl FnOnce() -> Result<KeySnapshot, ListError>,
    ) -> Result<(), ListError> {
        let Some((start, end)) = self.remaining.last_mut() else { return Ok(()) };
        if let Some(largest) = &mut self.largest {
            let visit = |entry: &NewestEntry| largest.add(entry.partition, &entry.key, entry.content_bytes);
            *start = finder.visit_live(&snapshot()?, start..end, RANGE_KEYS, visit)?;
            self.remaining.pop_if(|(start, end)| start >= end);
            return Ok(());
        }
        let mut range = cache.get_or_reserve(start, end);
        if range.totals.is_none() {
            let mut totals = Totals::default();
            let mut completions = BTreeMap::new();
            let visit = |entry: &NewestEntry| {
                add_entry(&mut totals, finder, entry);
                select_completion(&mut completions, entry);
            };
            let end = finder.visit_live(&snapshot()?, start..&range.end, RANGE_KEYS, visit)?;
            for entry in completions.values() {
                if let Some(completion) = finder.versions(entry).iter().find_map(RetainedCompletion::of) {
                    totals.completions.push((completion, entry.partition, entry_bytes(entry)));
                }
            }
            range = Range { end, totals: Some(Arc::new(totals)) };
            cache.fill(start, range.clone());
        }
        *start = range.end;
        if let Some(totals) = &range.totals {
            self.add(now, self.remaining.len() - 1, totals);
        }
        self.remaining.pop_if(|(start, end)| start >= end);
        Ok(())
    }

    fn add(&mut self, now: WallTime, position: usize, totals: &Totals) {
        if let Some(sizes) = self.bytes.get_mut(position) {
            for (partition, bytes) in &totals.bytes {
                *sizes.entry(*partition).or_default() += bytes;
            }
        }
        for upload in &totals.uploads {
            if let Some(settings) = &upload.settings {
                self.uploads.push(OpenUpload { id: upload.id, settings: Arc::clone(settings) });
                self.counted_upload = Some((upload.id, settings.key.clone()));
            } else if let Some(completion) = &upload.unfinished_completion
                && completion.age(now) < IN_DOUBT_DELAY
            {
                // An abort does not stop a completion that has begun.
                self.counted_upload = Some((upload.id, completion.key.clone()));
            }
            // The chunks of a completed upload count as part of the value.
            if upload.is_complete && self.uploads.last().is_some_and(|open| open.id == upload.id) {
                self.uploads.pop();
                self.counted_upload = None;
            }
            let Some((_, key)) = self.counted_upload.clone().filter(|(id, _)| *id == upload.id) else { continue };
            self.add_for_key(key.as_bytes(), upload.partition, upload.bytes);
        }
        for ((history, partition), bytes) in &totals.changes {
            if let Some(prefix) = self.histories.get(history).cloned() {
                self.add_for_key(prefix.as_bytes(), *partition, *bytes);
            }
        }
        for (completion, partition, bytes) in &totals.completions {
            // Collection comes much later, and needs all primaries.
            if completion.age(now) < completion.retention {
                self.add_outcome(&completion.key, *partition, *bytes);
            }
        }
    }

    fn add_outcome(&mut self, key: &Key, partition: PartitionId, bytes: u64) {
        for (_, position) in self.positions.matches(key.as_bytes()) {
            let total = self.outcome_bytes.entry(*position).or_default();
            *total += bytes;
            if *total > UNCOUNTED_OUTCOME_BYTES
                && let Some(sizes) = self.bytes.get_mut(*position)
            {
                *sizes.entry(partition).or_default() += bytes;
            }
        }
    }

    /// Adds the bytes of internal objects to each prefix of the client's `key`.
    fn add_for_key(&mut self, key: &[u8], partition: PartitionId, bytes: u64) {
        for (_, position) in self.positions.matches(key) {
            if let Some(sizes) = self.bytes.get_mut(*position) {
                *sizes.entry(partition).or_default() += bytes;
            }
        }
    }
}

/// Returns, for each of `sizes`, the bytes in the partitions of which this node is the first primary that is up. The
/// shares of all nodes add up to one copy of the data.
pub fn local_share(view: &View, sizes: &[PartitionBytes]) -> Vec<u64> {
    let first_up = |partition| view.owners(partition).primaries().iter().copied().find(|node| view.is_up(*node));
    let is_own: Vec<bool> =
        view.layout().partitioning.all().map(|partition| first_up(partition) == Some(view.me)).collect();
    let share = |sizes: &PartitionBytes| -> u64 {
        let own = sizes.iter().filter(|(partition, _)| is_own.get(partition.0 as usize) == Some(&true));
        own.map(|(_, bytes)| bytes).sum()
    };
    sizes.iter().map(share).collect()
}

/// Returns the start and the exclusive end of the keys that have `prefix` and at most `max_bytes` bytes.
fn bounds(prefix: &[u8], max_bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let padding = vec![u8::MAX; max_bytes.saturating_sub(prefix.len())];
    (prefix.to_vec(), [prefix, &padding, &[0]].concat())
}

fn entry_bytes(entry: &NewestEntry) -> u64 {
    entry.key.as_bytes().len() as u64 + entry.content_bytes
}

/// Collects the completion records of uploads without a full chunk. The others are negligible beside their chunks, and
/// would cost a read for each large value.
fn select_completion(completions: &mut BTreeMap<UploadId, NewestEntry>, entry: &NewestEntry) {
    match Entry::parse(&entry.key) {
        Some((id, Entry::Completion)) => _ = completions.insert(id, entry.clone()),
        Some((id, Entry::Chunk { .. })) if entry.content_bytes >= MAX_INLINE_VALUE_BYTES as u64 => {
            completions.remove(&id);
        }
        _ => {}
    }
}

fn add_entry<D: Disk>(totals: &mut Totals, finder: &KeyFinder<D>, entry: &NewestEntry) {
    // A deleted counter remains until all nodes are up, but no client can see or free it.
    if entry.content_bytes == 0 && !entry.key.is_internal() {
        return;
    }
    let partition = entry.partition;
    if let Some(history) = History::id_in(&entry.key) {
        *totals.changes.entry((history, partition)).or_default() += entry.content_bytes;
        return;
    }
    let bytes = entry_bytes(entry);
    let Some((id, kind)) = Entry::parse(&entry.key) else {
        *totals.bytes.entry(partition).or_default() += bytes;
        return;
    };
    // These two records sort first, so an upload without them does not count, unless it began in an earlier range.
    if totals.uploads.last().is_none_or(|last| last.id != id && matches!(kind, Entry::Open | Entry::Activity)) {
        totals.uploads.push(UploadTotal::new(id, partition));
    }
    let Some(upload) = totals.uploads.last_mut().filter(|upload| upload.id == id) else { return };
    upload.bytes += bytes;
    match kind {
        Entry::Open => upload.settings = finder.versions(entry).iter().find_map(UploadSettings::of).map(Arc::new),
        Entry::Activity => upload.has_activity = true,
        Entry::Completion => {
            let versions = finder.versions(entry);
            upload.is_complete = versions.iter().any(has_result);
            if upload.has_activity && !upload.is_complete {
                upload.unfinished_completion = versions.iter().find_map(RetainedCompletion::of);
            }
        }
        Entry::Part(_) | Entry::Chunk { .. } | Entry::OverQuota | Entry::Grace => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const RETENTION: Duration = Duration::from_secs(600);

    fn completion() -> RetainedCompletion {
        RetainedCompletion { key: Key::new("q/a").unwrap(), started_at: WallTime(0), retention: RETENTION }
    }

    /// Returns the bytes under `q/` in `ranges`, at `age` after the start of [`completion`].
    fn usage_at(age: Duration, ranges: &[Totals]) -> u64 {
        let mut scan = UsageScan::of_prefixes(&[KeyPrefix::new("q/")]);
        for totals in ranges {
            scan.add(WallTime(age.as_millis() as u64), 1, totals);
        }
        assert!(scan.uploads.is_empty());
        scan.bytes[0].values().sum()
    }

    #[test]
    fn closed_upload_counts_across_ranges_while_its_completion_can_take_effect() {
        let upload = |id, bytes| UploadTotal { bytes, ..UploadTotal::new(UploadId(id), PartitionId(0)) };
        let completing = UploadTotal { unfinished_completion: Some(completion()), ..upload(1, 1) };
        let ranges = [vec![completing], vec![upload(1, 10), upload(2, 100)]];
        let ranges = ranges.map(|uploads| Totals { uploads, ..Totals::default() });
        assert_eq!(usage_at(IN_DOUBT_DELAY - Duration::from_millis(1), &ranges), 11);
        assert_eq!(usage_at(IN_DOUBT_DELAY, &ranges), 0);
    }

    #[test]
    fn completion_records_beyond_the_limit_count_until_their_retention_ends() {
        let completions = [UNCOUNTED_OUTCOME_BYTES, 7].map(|bytes| (completion(), PartitionId(0), bytes)).into();
        let ranges = [Totals { completions, ..Totals::default() }];
        assert_eq!(usage_at(RETENTION - Duration::from_millis(1), &ranges), 7);
        assert_eq!(usage_at(RETENTION, &ranges), 0);
    }
}
