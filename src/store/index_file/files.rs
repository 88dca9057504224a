//! The open index files of the sealed segments.

use super::definitions::{Coverage, Definitions};
use crate::cipher::SegmentKey;
use crate::format::names::index_file_name;
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyFile, KeyFileError, KeyRun, write_index_file};
use crate::merged::Family;
use crate::{Disk, FileName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// An open index file.
pub(crate) struct IndexFile<D: Disk> {
    name: FileName,
    /// The hash of the file's list of ids. It is the seed of the stamp, so a file with other entries has another name.
    seed: u64,
    entries: KeyFile<D>,
    coverage: Coverage,
}

/// The open files, and the work that is needed to match the segments and the definitions. Performs no I/O.
pub(crate) struct IndexFiles<D: Disk> {
    sealed: Arc<[SealedSegment]>,
    definitions: Arc<Definitions>,
    files: BTreeMap<u32, Arc<IndexFile<D>>>,
    /// The seeds of `files`, which are shared with the readers of merged files.
    seeds: Arc<BTreeMap<u32, u64>>,
    /// The total size of `files`.
    bytes: u64,
    /// The segments whose file is missing, or was last updated for other definitions.
    pending: BTreeSet<u32>,
    /// The files that must be deleted.
    obsolete: BTreeSet<FileName>,
}

impl<D: Disk> IndexFile<D> {
    /// Fails for a file of another format or of an earlier segment with the same number.
    pub(crate) fn open(
        disk: &Arc<D>,
        sealed: &SealedSegment,
        stamp: u64,
        key: SegmentKey,
    ) -> Result<Self, KeyFileError> {
        let segment = sealed.segment;
        let (entries, list) = KeyFile::open_index(Arc::clone(disk), segment, stamp, key)?;
        let name = index_file_name(segment, stamp);
        let file = IndexFile { name, seed: xxh3_64(&list), entries, coverage: Coverage::decode(&list) };
        if !file.belongs_to(sealed) {
            return Err(KeyFileError::Corrupt { segment, reason: "the index file does not match its segment" });
        }
        Ok(file)
    }

    pub(crate) fn write(
        disk: &Arc<D>,
        sealed: &SealedSegment,
        run: &KeyRun,
        coverage: &Coverage,
    ) -> Result<Self, KeyFileError> {
        let list = coverage.encode();
        let stamp = sealed.stamp(xxh3_64(&list));
        write_index_file(&**disk, &run.clone().into_index(stamp), &list)?;
        Ok(Self::open(disk, sealed, stamp, run.segment_key().clone())?.with_definitions(coverage.definitions()))
    }

    pub(crate) fn entries(&self) -> &KeyFile<D> {
        &self.entries
    }

    pub(crate) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Returns the same file, which must have exactly the entries of `definitions`.
    pub(crate) fn with_definitions(&self, definitions: &Arc<Definitions>) -> Self {
        let coverage = self.coverage.with_definitions(definitions);
        IndexFile { name: self.name.clone(), seed: self.seed, entries: self.entries.clone(), coverage }
    }

    fn belongs_to(&self, sealed: &SealedSegment) -> bool {
        self.name == index_file_name(sealed.segment, sealed.stamp(self.seed))
    }
}

impl<D: Disk> IndexFiles<D> {
    pub(crate) fn new() -> Self {
        IndexFiles {
            sealed: Arc::default(),
            definitions: Arc::default(),
            files: BTreeMap::new(),
            seeds: Arc::default(),
            bytes: 0,
            pending: BTreeSet::new(),
            obsolete: BTreeSet::new(),
        }
    }

    pub(crate) fn definitions(&self) -> &Arc<Definitions> {
        &self.definitions
    }

    pub(crate) fn get(&self, segment: u32) -> Option<Arc<IndexFile<D>>> {
        self.files.get(&segment).cloned()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn family(&self) -> Family {
        Family::Indexes(Arc::clone(&self.seeds))
    }

    /// Returns the segments that have a file which does not cover a definition.
    pub(crate) fn not_covering(&self, id: u64) -> Vec<u32> {
        let is_lacking = |segment: &u32| self.files.get(segment).is_some_and(|file| !file.coverage.covers(id));
        if self.definitions.contains(id) {
            self.pending.iter().copied().filter(is_lacking).collect()
        } else {
            self.files.keys().copied().filter(is_lacking).collect()
        }
    }

    /// Returns the segments that need an update. The most outdated come first, so that frequent changes to the definitions
    /// starve none. Among those without a file the newest is first, because its index is still in memory.
    pub(crate) fn pending(&self) -> Vec<u32> {
        let mut segments = Vec::from_iter(self.pending.iter().copied());
        segments.sort_by_cached_key(|segment| (self.version_of(*segment), Reverse(*segment)));
        segments
    }

    /// Returns how many of `sealed` need an update.
    pub(crate) fn count_pending(&self, sealed: &Arc<[SealedSegment]>) -> usize {
        if Arc::ptr_eq(&self.sealed, sealed) {
            return self.pending.len();
        }
        sealed.iter().filter(|sealed| self.is_pending(sealed.segment)).count()
    }

    /// Sets the segments and the definitions, and discards the files that are no longer needed.
    pub(crate) fn set_target(&mut self, sealed: &Arc<[SealedSegment]>, definitions: &Arc<Definitions>) {
        if Arc::ptr_eq(&self.sealed, sealed) && Arc::ptr_eq(&self.definitions, definitions) {
            return;
        }
        self.sealed = Arc::clone(sealed);
        self.definitions = Arc::clone(definitions);
        let mut unneeded = BTreeSet::from_iter(self.files.keys().copied());
        for sealed in sealed.iter() {
            if !definitions.is_empty() && self.files.get(&sealed.segment).is_some_and(|file| file.belongs_to(sealed)) {
                unneeded.remove(&sealed.segment);
            }
        }
        for segment in unneeded {
            self.discard(segment);
        }
        self.pending = sealed.iter().map(|sealed| sealed.segment).filter(|segment| self.is_pending(*segment)).collect();
    }

    /// Adds or replaces the file of a segment.
    pub(crate) fn insert(&mut self, segment: u32, file: IndexFile<D>) {
        self.discard(segment);
        self.obsolete.remove(&file.name);
        self.bytes += file.entries.summary().bytes;
        Arc::make_mut(&mut self.seeds).insert(segment, file.seed);
        self.files.insert(segment, Arc::new(file));
        if !self.is_pending(segment) {
            self.pending.remove(&segment);
        }
    }

    /// Makes the file of a segment obsolete, if there is one.
    pub(crate) fn discard(&mut self, segment: u32) {
        let Some(file) = self.files.remove(&segment) else { return };
        Arc::make_mut(&mut self.seeds).remove(&segment);
        self.bytes -= file.entries.summary().bytes;
        self.obsolete.insert(file.name.clone());
        self.pending.insert(segment);
    }

    /// Discards the file that caused `error`, if any.
    pub(crate) fn discard_corrupt(&mut self, error: &KeyFileError) {
        match error {
            KeyFileError::Corrupt { segment, .. } | KeyFileError::UnknownFormat { segment, .. } => {
                self.discard(*segment)
            }
            KeyFileError::Disk(error) => {
                let failed = self.files.iter().find(|(_, file)| error.file.ends_with(&file.name.0));
                if let Some((&segment, _)) = failed
                    && error.is_corruption()
                {
                    self.discard(segment);
                }
            }
        }
    }

    pub(crate) fn add_obsolete(&mut self, name: FileName) {
        self.obsolete.insert(name);
    }

    pub(crate) fn take_obsolete(&mut self) -> BTreeSet<FileName> {
        std::mem::take(&mut self.obsolete)
    }

    fn version_of(&self, segment: u32) -> Option<u64> {
        self.files.get(&segment).map(|file| file.coverage.version())
    }

    fn is_pending(&self, segment: u32) -> bool {
        !self.definitions.is_empty() && self.version_of(segment) != Some(self.definitions.version())
    }
}
