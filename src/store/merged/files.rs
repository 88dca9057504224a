//! The open merged files, and the choice of the files that a reader needs.

use super::family::Family;
use crate::cipher::SegmentKey;
use crate::format::names::merged_file_name;
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyCursor, KeyFile, KeyFileError, ReadFeedback, SegmentFilter};
use crate::{Disk, FileName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of times that a read starts over without a failed file. A family has fewer files than this.
const MAX_READ_RETRIES: usize = 512;

/// The segments of a merged file by number, each with its stamp and the size in bytes of its own file.
pub(super) type SegmentList = BTreeMap<u32, (u64, u64)>;

/// The merged files of a store. All threads may use them.
pub struct MergedFiles<D: Disk> {
    state: Mutex<State<D>>,
}

struct State<D: Disk> {
    /// Files with more segments come first, so that the output of a merge replaces its inputs after a crash too.
    files: Vec<Arc<MergedFile<D>>>,
    /// The last result of [`MergedFiles::sources`] for each family.
    sources: BTreeMap<u64, Arc<Sources<D>>>,
}

pub(super) struct MergedFile<D: Disk> {
    pub(super) name: FileName,
    pub(super) segments: SegmentList,
    pub(super) feedback: Arc<ReadFeedback>,
    pub(super) entries: KeyFile<D>,
    family: u64,
}

/// The files that together have the entries of each sealed segment exactly once.
pub(crate) struct Sources<D: Disk> {
    family: Family,
    sealed: Arc<[SealedSegment]>,
    pub(super) merged: Vec<MergedSource<D>>,
    /// The segments whose own files must be read, sorted by number.
    pub(crate) unmerged: Vec<SealedSegment>,
}

/// A merged file, restricted to the segments that still exist.
pub(super) struct MergedSource<D: Disk> {
    pub(super) file: Arc<MergedFile<D>>,
    pub(super) filter: Arc<SegmentFilter>,
    /// The total size of the own files of the segments that still exist.
    pub(super) valid_bytes: u64,
    /// The same for the other segments.
    pub(super) obsolete_bytes: u64,
}

impl<D: Disk> MergedFile<D> {
    pub(super) fn open(disk: Arc<D>, family: u64, stamp: u64, key: SegmentKey) -> Result<Self, KeyFileError> {
        let (entries, list) = KeyFile::open_merged(disk, family, stamp, key)?;
        let malformed = |_| KeyFileError::Corrupt { segment: 0, reason: "the list of segments is malformed" };
        let segments = rmp_serde::from_slice(&list).map_err(malformed)?;
        Ok(MergedFile { name: merged_file_name(family, stamp), segments, feedback: Arc::default(), entries, family })
    }

    fn has_failed(&self) -> bool {
        self.feedback.has_failed.load(Ordering::Relaxed)
    }
}

impl<D: Disk> MergedSource<D> {
    /// Removes the segments of `file` from `unmerged`. Returns `None` if there are none.
    fn take(file: &Arc<MergedFile<D>>, family: &Family, unmerged: &mut BTreeMap<u32, &SealedSegment>) -> Option<Self> {
        let mut segments = BTreeSet::new();
        let mut valid_bytes = 0;
        let mut obsolete_bytes = 0;
        for (segment, (stamp, bytes)) in &file.segments {
            if unmerged.get(segment).is_some_and(|sealed| family.stamp(sealed) == Some(*stamp)) {
                unmerged.remove(segment);
                segments.insert(*segment);
                valid_bytes += bytes;
            } else {
                obsolete_bytes += bytes;
            }
        }
        let filter = Arc::new(SegmentFilter { segments, feedback: Arc::clone(&file.feedback) });
        if filter.segments.is_empty() {
            return None;
        }
        Some(MergedSource { file: Arc::clone(file), filter, valid_bytes, obsolete_bytes })
    }

    pub(super) fn iter_from(&self, start: &[u8]) -> KeyCursor<D> {
        self.file.entries.iter_from(start).with_filter(Arc::clone(&self.filter))
    }
}

impl<D: Disk> Sources<D> {
    /// Returns one cursor per merged file over the entries whose key is at least `start`.
    pub(crate) fn merged_from(&self, start: &[u8]) -> impl Iterator<Item = KeyCursor<D>> {
        self.merged.iter().map(move |source| source.iter_from(start))
    }

    fn has_failed(&self) -> bool {
        self.merged.iter().any(|source| source.file.has_failed())
    }
}

impl<D: Disk> MergedFiles<D> {
    pub(crate) fn new() -> Self {
        MergedFiles { state: Mutex::new(State { files: Vec::new(), sources: BTreeMap::new() }) }
    }

    /// Returns the files to read for the `sealed` segments. Visits all segments only if they or the files have changed.
    pub(crate) fn sources(&self, family: &Family, sealed: &Arc<[SealedSegment]>) -> Arc<Sources<D>> {
        let mut state = self.lock();
        if let Some(known) = state.sources.get(&family.id())
            && known.family.is_same(family)
            && Arc::ptr_eq(&known.sealed, sealed)
            && !known.has_failed()
        {
            return Arc::clone(known);
        }
        state.files.retain(|file| !file.has_failed());
        let mut unmerged = sealed.iter().map(|sealed| (sealed.segment, sealed)).collect();
        let files = state.files.iter().filter(|file| file.family == family.id());
        let merged = files.filter_map(|file| MergedSource::take(file, family, &mut unmerged)).collect();
        let unmerged = unmerged.into_values().cloned().collect();
        let sources = Arc::new(Sources { family: family.clone(), sealed: Arc::clone(sealed), merged, unmerged });
        state.sources.insert(family.id(), Arc::clone(&sources));
        sources
    }

    /// Calls `read`, and calls it again with other sources if a merged file is corrupt or has just been replaced.
    pub(crate) fn read<T, E>(
        &self,
        family: &Family,
        sealed: &Arc<[SealedSegment]>,
        read: impl Fn(&Sources<D>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut retries = 0;
        loop {
            let sources = self.sources(family, sealed);
            match read(&sources) {
                Err(_) if sources.has_failed() && retries < MAX_READ_RETRIES => retries += 1,
                result => return result,
            }
        }
    }

    pub(super) fn insert(&self, file: MergedFile<D>, replaced: &[FileName]) {
        let mut state = self.lock();
        state.sources.remove(&file.family);
        state.files.retain(|other| !replaced.contains(&other.name));
        state.files.push(Arc::new(file));
        state.files.sort_by_key(|file| Reverse(file.segments.len()));
    }

    pub(super) fn remove(&self, name: &FileName) {
        let mut state = self.lock();
        state.sources.clear();
        state.files.retain(|file| file.name != *name);
    }

    fn lock(&self) -> MutexGuard<'_, State<D>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
