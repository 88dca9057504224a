//! Rebuilds the partition indexes by merging the key entries of all segments.

use super::error::RecoveryError;
use super::recent_records::RecentRecords;
use crate::format::meta_state::MetaState;
use crate::format::sealed::SealedLog;
use crate::key_file::{Descriptor, EntryKind, KeyCursor, KeyEntry, KeyFile, KeyFileError, Merge};
use crate::log::directory::LogDirectory;
use crate::log::writer::Writer;
use crate::segment::reader::OpenSegment;
use crate::segment::scan::{FrameRef, Window};
use crate::{Body, Disk, OpenError, PartitionTable, PreviousEntry, RecordLocation, Sequence};
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

/// Read access to all segments of the log being recovered.
pub(super) struct LogView<'a, D: Disk> {
    pub(super) directory: &'a LogDirectory<D>,
    pub(super) sealed: &'a SealedLog,
    pub(super) writer: &'a Writer<D>,
}

/// The result of merging the key entries of all segments.
#[derive(Default)]
pub(super) struct IndexBuilder {
    /// Tables with their indexes and data hashes filled in. Clocks and residual contexts are added later.
    pub(super) tables: BTreeMap<PartitionId, PartitionTable>,
    /// Records that hold a residual context, each with the index entry already made for its key.
    pub(super) residuals: Vec<(RecordLocation, PreviousEntry)>,
    /// Locations of the pending hints.
    pub(super) hints: BTreeMap<Sequence, RecordLocation>,
    /// The most recent sealed records.
    pub(super) recent: RecentRecords,
    /// Index entries waiting to be inserted.
    slots: Vec<Slot>,
}

/// Number of index entries buffered before insertion (4 MiB). Key files are sorted by key, so re-sorting each batch by
/// partition and hash improves cache locality.
const INSERT_BATCH: usize = 1 << 17;

/// A reset clock takes no more dots once it has this many ranges, because the cost of every write grows with them. Any
/// subset of the live dots is a valid clock for a bootstrapping replica.
const MAX_RESET_CLOCK_RANGES: usize = 1024;

/// An index entry waiting to be inserted.
struct Slot {
    partition: PartitionId,
    key_hash: u64,
    location: RecordLocation,
    entry_hash: u64,
}

/// The newest entry of one key in each partition. Only tests store a key in several partitions.
#[derive(Default)]
struct Newest {
    entries: Vec<(u32, KeyEntry)>,
}

impl IndexBuilder {
    /// Merges the key files of the sealed segments with the in-memory entries of the unsealed ones. `meta_state`
    /// supplies the pending hints and dropped partitions. Holds one block per key file in memory.
    pub(super) fn from_log<D: Disk>(
        log: &LogView<'_, D>,
        tables: BTreeMap<PartitionId, PartitionTable>,
        meta_state: &MetaState,
    ) -> Result<IndexBuilder, KeyFileError> {
        let mut merge = Merge::new(sources(log)?)?;
        let mut indexes = IndexBuilder { tables, ..IndexBuilder::default() };
        let mut newest = Newest::default();
        while let Some((segment, entry)) = merge.next()? {
            if entry.kind != EntryKind::Hint && !meta_state.keeps(entry.partition, entry.sequence) {
                continue;
            }
            if entry.sequence <= log.sealed.through {
                indexes.recent.offer(&entry, entry.location(segment));
            }
            if entry.kind != EntryKind::Hint {
                if newest.is_other_key(&entry.key) {
                    for (segment, entry) in newest.entries.drain(..) {
                        indexes.add_newest(segment, &entry);
                    }
                }
                newest.offer(segment, entry);
            } else if meta_state.hints.contains_key(&entry.sequence) {
                indexes.hints.entry(entry.sequence).or_insert(entry.location(segment));
            }
        }
        for (segment, entry) in newest.entries.drain(..) {
            indexes.add_newest(segment, &entry);
        }
        indexes.flush();
        indexes.slots = Vec::new();
        Ok(indexes)
    }

    fn add_newest(&mut self, segment: u32, entry: &KeyEntry) {
        let location = entry.location(segment);
        let &KeyEntry { partition, entry_hash, .. } = entry;
        let before = match entry.kind {
            EntryKind::Live | EntryKind::LiveWithResidual => {
                if entry.key.is_internal() {
                    self.tables.entry(partition).or_default().internal.set(&entry.key, Some(location));
                }
                self.slots.push(Slot { partition, key_hash: entry.key.hash64(), location, entry_hash });
                PreviousEntry { location: Some(location), entry_hash }
            }
            EntryKind::Tombstone | EntryKind::TombstoneWithResidual | EntryKind::Hint => PreviousEntry::default(),
        };
        if matches!(entry.kind, EntryKind::LiveWithResidual | EntryKind::TombstoneWithResidual) {
            self.residuals.push((location, before));
        }
        if self.slots.len() >= INSERT_BATCH {
            self.flush();
        }
    }

    /// Inserts the buffered entries into the indexes.
    fn flush(&mut self) {
        self.slots.sort_unstable_by_key(|slot| (slot.partition, slot.key_hash));
        for Slot { partition, key_hash, location, entry_hash } in self.slots.drain(..) {
            self.tables.entry(partition).or_default().restore(key_hash, location, entry_hash);
        }
    }

    /// Returns the dots of the live versions per partition (clock-reset rule). Reads every live record.
    pub(super) fn live_dots<D: Disk>(
        &self,
        log: &LogView<'_, D>,
    ) -> Result<BTreeMap<PartitionId, DotSet>, RecoveryError> {
        let mut clocks: BTreeMap<PartitionId, DotSet> = BTreeMap::new();
        for source in sources(log).map_err(RecoveryError::key_file)? {
            let mut live = self.live_frames(source).map_err(RecoveryError::key_file)?;
            live.sort_by_key(|frame_ref| frame_ref.location);
            let Some(FrameRef { location, .. }) = live.first() else { continue };
            let Some(OpenSegment { file, generation }) = log.directory.reader().file(location.segment)? else {
                continue;
            };
            let mut window = Window::new(log.directory.disk(), &file, FrameRef::end(&live));
            for frame_ref in &live {
                let record = window.record(log.directory.reader().codec(), frame_ref, generation)?;
                let FrameRef { sequence, location } = *frame_ref;
                let record = record.ok_or(OpenError::UndecodableRecord { sequence, location })?;
                if let Body::Object { object, .. } = &record.body {
                    let clock = clocks.entry(record.partition).or_default();
                    for version in &object.versions {
                        if clock.ranges() < MAX_RESET_CLOCK_RANGES {
                            clock.insert(version.dot);
                        }
                    }
                }
            }
        }
        Ok(clocks)
    }

    /// Returns the records in `source` that the index points to.
    fn live_frames<D: Disk>(&self, source: KeyCursor<D>) -> Result<Vec<FrameRef>, KeyFileError> {
        let mut merge = Merge::new(vec![source])?;
        let mut live = Vec::new();
        while let Some((segment, entry)) = merge.next()? {
            let location = entry.location(segment);
            let is_indexed = |table: &PartitionTable| table.index.holds(entry.key.hash64(), location);
            if self.tables.get(&entry.partition).is_some_and(is_indexed) {
                live.push(FrameRef { sequence: entry.sequence, location });
            }
        }
        Ok(live)
    }
}

impl Newest {
    fn is_other_key(&self, key: &Key) -> bool {
        self.entries.first().is_some_and(|(_, entry)| entry.key != *key)
    }

    /// Keeps the first entry per partition. Entries arrive newest first, and the highest sequence number wins
    /// regardless of disk position (log-ordering rule).
    fn offer(&mut self, segment: u32, entry: KeyEntry) {
        if self.entries.iter().all(|(_, other)| other.partition != entry.partition) {
            self.entries.push((segment, entry));
        }
    }
}

/// Returns cursors over the key entries of all segments, sealed or not.
fn sources<D: Disk>(log: &LogView<'_, D>) -> Result<Vec<KeyCursor<D>>, KeyFileError> {
    let mut sources = Vec::new();
    let keys = log.directory.reader().codec().keys();
    for sealed in &log.sealed.segments {
        // A large store has more segments than the process may have open files.
        let file = KeyFile::open_sealed(log.directory.shared_disk(), keys, sealed, Descriptor::PerRead)?;
        sources.push(file.iter_from(&[]));
    }
    sources.extend(log.writer.tails().flat_map(|tail| tail.run.cursors_from(&[])));
    Ok(sources)
}
