//! Thread-safe random access to records, with a cache of open segment files.

use super::frame::{self, Frame, FrameError, FrameHeader, FramePosition};
use crate::codec::{Codec, Undecodable};
use crate::disk::files::{put_marker, remove_if_exists};
use crate::format::limits::{FRAME_HEADER_BYTES, MAX_FRAME_BYTES};
use crate::format::names::{segment_name, verify_marker_name};
use crate::{Disk, DiskError, DiskErrorKind, ReadError, Record, RecordLocation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Default limit on open segment files. At 64 MiB each they cover 16 GiB and use a quarter of the usual 1,024 file
/// descriptors. Reading from any other segment costs an extra `open` call (about 1 µs).
pub const DEFAULT_OPEN_SEGMENTS: usize = 256;

/// Maximum number of failed offsets tracked per segment. One is enough to trigger a scrub of the whole segment. The
/// offsets matter only for records that pass the checksum but cannot be decoded.
const MAX_SUSPECTS: usize = 256;

/// Records are read together if at most this many bytes are between them. Copying those costs about one system call.
const MAX_GAP_BYTES: u32 = 4 << 10;

/// Records are read together only if they start in the same aligned window of this size.
const WINDOW_BYTES: u32 = 128 << 10;

/// Reads records by location. Clones share the open files.
pub struct Reader<D: Disk> {
    disk: Arc<D>,
    codec: Arc<Codec>,
    segments: Arc<RwLock<Segments<D::File>>>,
}

/// An open segment file and its generation.
pub(crate) struct OpenSegment<F> {
    pub(crate) file: Arc<F>,
    pub(crate) generation: u64,
}

struct Segments<F> {
    marker: Marker,
    /// Offsets of failed reads that no scrub has checked yet, by segment.
    suspects: BTreeMap<u32, BTreeSet<u32>>,
    /// Offsets of corrupt records that are no longer needed, by segment.
    resolved: BTreeMap<u32, BTreeSet<u32>>,
    registered: BTreeMap<u32, Registered<F>>,
    /// The number of files opened so far, used as the LRU clock. It advances only when a file is opened, so most reads
    /// do not write to shared memory.
    open_count: u64,
    /// The segments with an open file, each after its [`Registered::queued`].
    open_files: BTreeSet<(u64, u32)>,
    max_open_files: usize,
}

struct Registered<F> {
    generation: u64,
    file: Option<Arc<F>>,
    /// The value of [`Segments::open_count`] at the last use.
    used: AtomicU64,
    /// The value of `used` when the segment was last added to [`Segments::open_files`].
    queued: u64,
}

/// The state of the marker file that makes the next recovery verify every record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Marker {
    Absent,
    /// The marker exists until all suspects are resolved.
    Present,
    /// The marker stays, because some corruption can only be repaired by recovery.
    Permanent,
}

impl<D: Disk> Clone for Reader<D> {
    fn clone(&self) -> Self {
        Reader { disk: self.disk.clone(), codec: self.codec.clone(), segments: self.segments.clone() }
    }
}

impl<D: Disk> Reader<D> {
    pub(crate) fn new(disk: Arc<D>, codec: Arc<Codec>) -> Self {
        let segments = Segments {
            marker: Marker::Absent,
            suspects: BTreeMap::new(),
            resolved: BTreeMap::new(),
            registered: BTreeMap::new(),
            open_count: 0,
            open_files: BTreeSet::new(),
            max_open_files: DEFAULT_OPEN_SEGMENTS,
        };
        Reader { disk, codec, segments: Arc::new(RwLock::new(segments)) }
    }

    /// Sets the limit on open segment files for all clones. The minimum is 1, and the default is
    /// [`DEFAULT_OPEN_SEGMENTS`].
    pub fn set_max_open_segments(&self, max_segments: usize) {
        self.write_lock().max_open_files = max_segments.max(1);
    }

    /// Returns the limit on open segment files. Compaction keeps at most as many key files open.
    pub fn max_open_segments(&self) -> usize {
        self.read_lock().max_open_files
    }

    pub(crate) fn codec(&self) -> &Arc<Codec> {
        &self.codec
    }

    /// Reads and verifies the record at `location`. If it is corrupt, the segment becomes suspect and the next recovery
    /// verifies all records (clock-reset rule).
    pub fn read(&self, location: RecordLocation) -> Result<Record, ReadError> {
        self.track_failure(location, self.read_untracked(location))
    }

    /// Like [`Reader::read`], but a failure does not mark the segment as suspect.
    pub(crate) fn read_untracked(&self, location: RecordLocation) -> Result<Record, ReadError> {
        let record = self.frame_at(location, |frame, codec| frame.record(codec))?;
        record.map_err(|error| undecodable(location, error))
    }

    /// Like [`Reader::read`], but returns `None` if the segment is not open or the read would have to wait for the
    /// device.
    pub fn read_cached(&self, location: RecordLocation) -> Result<Option<Record>, ReadError> {
        let Some(OpenSegment { file, generation }) = self.opened(location.segment) else { return Ok(None) };
        let length = (location.length as usize).min(MAX_FRAME_BYTES);
        let bytes = match self.disk.read_cached(&file, u64::from(location.offset), length) {
            // The error may concern only bytes after the frame. Leave it to a blocking read, which retries with the
            // exact length.
            Err(error) if error.kind == DiskErrorKind::Failed => None,
            read => read.map_err(ReadError::Disk)?,
        };
        let Some(bytes) = bytes else { return Ok(None) };
        let frame = frame_in(location, generation, bytes.get(..frame_length(&bytes, location)).unwrap_or(&bytes));
        let record = frame.and_then(|frame| frame.record(&self.codec).map_err(|error| undecodable(location, error)));
        self.track_failure(location, record.map(Some))
    }

    /// Passes each record to `visit` with its index in `locations`, in the order of the log. Neighbors share one read.
    ///
    /// Skips unreadable records without marking them as suspect. Once `is_due`, also skips those that would have to wait for
    /// the device.
    pub(crate) fn read_many(
        &self,
        locations: &[RecordLocation],
        is_due: &dyn Fn() -> bool,
        mut visit: impl FnMut(usize, Record),
    ) {
        let mut sorted: Vec<(usize, RecordLocation)> = locations.iter().copied().enumerate().collect();
        sorted.retain(|(_, location)| location.length as usize <= MAX_FRAME_BYTES);
        sorted.sort_unstable_by_key(|(_, location)| (location.segment, location.offset));
        for run in sorted.chunk_by(|(_, one), (_, next)| are_neighbors(*one, *next)) {
            let Some(((_, first), (_, last))) = run.first().zip(run.last()) else { continue };
            let Ok(Some(OpenSegment { file, generation })) = self.file(first.segment) else { continue };
            let length = (last.offset - first.offset + last.length) as usize;
            let read = if is_due() {
                self.disk.read_cached(&file, first.offset.into(), length)
            } else {
                self.disk.read_at(&file, first.offset.into(), length).map(Some)
            };
            let Ok(Some(bytes)) = read else { continue };
            for &(index, location) in run {
                let rest = bytes.get((location.offset - first.offset) as usize..).unwrap_or_default();
                if let Some(bytes) = rest.get(..frame_length(rest, location))
                    && let Ok(frame) = frame_in(location, generation, bytes)
                    && let Ok(record) = frame.record(&self.codec)
                {
                    visit(index, record);
                }
            }
        }
    }

    /// Verifies the frame at `location` and passes it to `visit`.
    pub(crate) fn read_frame<T>(
        &self,
        location: RecordLocation,
        visit: impl FnOnce(&Frame<'_>, &Codec) -> T,
    ) -> Result<T, ReadError> {
        self.track_failure(location, self.frame_at(location, visit))
    }

    fn frame_at<T>(
        &self,
        location: RecordLocation,
        visit: impl FnOnce(&Frame<'_>, &Codec) -> T,
    ) -> Result<T, ReadError> {
        let corrupt = |reason| ReadError::Corrupt { location, reason };
        if location.length as usize > MAX_FRAME_BYTES {
            return Err(corrupt("length exceeds the maximum frame size"));
        }
        let OpenSegment { file, generation } = self.file(location.segment)?.ok_or(corrupt(ReadError::NO_SEGMENT))?;
        let bytes = self.frame_bytes(&file, location).map_err(ReadError::Disk)?;
        frame_in(location, generation, &bytes).map(|frame| visit(&frame, &self.codec))
    }

    /// Reads the frame at `location` without verifying it. A rounded-up length may reach into unreadable bytes after
    /// the frame, so a failed read is retried with the exact length.
    fn frame_bytes(&self, file: &D::File, location: RecordLocation) -> Result<Vec<u8>, DiskError> {
        let read = |length: usize| self.disk.read_at(file, u64::from(location.offset), length);
        let mut bytes = match read(location.length as usize) {
            Err(error) if error.kind == DiskErrorKind::Failed => read(FRAME_HEADER_BYTES)?,
            other => other?,
        };
        let length = frame_length(&bytes, location);
        if bytes.len() < length && bytes.len() == FRAME_HEADER_BYTES {
            return read(length);
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Marks `location` as suspect if `read` indicates corruption.
    fn track_failure<T>(&self, location: RecordLocation, read: Result<T, ReadError>) -> Result<T, ReadError> {
        let lost = match &read {
            Ok(_) => false,
            Err(ReadError::Corrupt { .. }) => true,
            Err(ReadError::Disk(error)) => error.kind == DiskErrorKind::Failed,
        };
        if lost {
            let mut segments = self.write_lock();
            // An unregistered segment was compacted away, so the caller's location is merely stale.
            if segments.registered.contains_key(&location.segment) && segments.suspect(location) {
                // Best effort: the next read of this record will fail too and try again.
                let _ = self.mark(&mut segments);
            }
        }
        read
    }

    /// Returns the segments with failed reads that still need a scrub.
    pub fn suspect_segments(&self) -> Vec<u32> {
        self.read_lock().suspects.keys().copied().collect()
    }

    /// Returns whether the record is known to be corrupt and no longer needed.
    pub(crate) fn is_resolved(&self, location: RecordLocation) -> bool {
        self.read_lock().resolved.get(&location.segment).is_some_and(|resolved| resolved.contains(&location.offset))
    }

    /// Returns the offsets of failed reads in `segment`.
    pub(crate) fn suspects_in(&self, segment: u32) -> BTreeSet<u32> {
        self.read_lock().suspects.get(&segment).cloned().unwrap_or_default()
    }

    /// Marks `segment` as suspect, so that recovery verifies all records unless the corruption is resolved first.
    pub(crate) fn mark_suspect(&self, segment: u32) -> Result<(), DiskError> {
        let mut segments = self.write_lock();
        segments.suspects.entry(segment).or_default();
        self.mark(&mut segments)
    }

    /// Gives up on repairing `segment` online. The verification marker stays until the next recovery.
    pub fn defer_to_recovery(&self, segment: u32) {
        let mut segments = self.write_lock();
        segments.suspects.remove(&segment);
        segments.marker = Marker::Permanent;
    }

    /// Records the result of verifying a segment: the `checked` offsets are no longer suspected of corruption, and the
    /// records at the `lost` offsets are no longer needed. Removes the `needs-verification` marker when no suspected
    /// records remain.
    pub(crate) fn resolve_suspects(
        &self,
        segment: u32,
        checked: &BTreeSet<u32>,
        lost: impl Iterator<Item = u32>,
    ) -> Result<(), DiskError> {
        let mut segments = self.write_lock();
        let resolved = segments.resolved.entry(segment).or_default();
        resolved.extend(lost);
        let resolved = resolved.clone();
        let rest = segments.suspects.entry(segment).or_default();
        rest.retain(|offset| !checked.contains(offset) && !resolved.contains(offset));
        if rest.is_empty() {
            segments.suspects.remove(&segment);
        }
        if segments.suspects.is_empty() && segments.marker == Marker::Present {
            segments.marker = Marker::Absent;
            return remove_if_exists(&*self.disk, &verify_marker_name());
        }
        Ok(())
    }

    /// Creates the marker file. Runs under the lock so that it cannot race with the marker's removal.
    fn mark(&self, segments: &mut Segments<D::File>) -> Result<(), DiskError> {
        if segments.marker == Marker::Absent {
            put_marker(&*self.disk, &verify_marker_name())?;
            segments.marker = Marker::Present;
        }
        Ok(())
    }

    /// Registers a segment for reading.
    pub(crate) fn register(&self, segment: u32, generation: u64, file: Option<Arc<D::File>>) {
        let mut segments = self.write_lock();
        segments.forget(segment);
        segments.registered.insert(segment, Registered { generation, file: None, used: AtomicU64::new(0), queued: 0 });
        if let Some(file) = file {
            segments.cache_file(segment, file);
        }
    }

    /// Unregisters a segment and closes its file. Reads in flight are unaffected.
    pub(crate) fn unregister(&self, segment: u32) {
        let mut segments = self.write_lock();
        segments.forget(segment);
        segments.resolved.remove(&segment);
    }

    /// Returns a segment's file, opening it if necessary. Returns `None` if the segment is not registered.
    pub(crate) fn file(&self, segment: u32) -> Result<Option<OpenSegment<D::File>>, ReadError> {
        if let Some(open) = self.opened(segment) {
            return Ok(Some(open));
        }
        let Some(generation) = self.read_lock().registered.get(&segment).map(|registered| registered.generation) else {
            return Ok(None);
        };
        // Open without holding the lock, so that reads from other segments continue.
        let file = Arc::new(self.disk.open(&segment_name(segment)).map_err(ReadError::Disk)?);
        self.write_lock().cache_file(segment, file.clone());
        Ok(Some(OpenSegment { file, generation }))
    }

    fn opened(&self, segment: u32) -> Option<OpenSegment<D::File>> {
        let segments = self.read_lock();
        let registered = segments.registered.get(&segment)?;
        let file = registered.file.clone()?;
        if registered.used.load(Ordering::Relaxed) != segments.open_count {
            registered.used.store(segments.open_count, Ordering::Relaxed);
        }
        Some(OpenSegment { file, generation: registered.generation })
    }

    fn read_lock(&self) -> RwLockReadGuard<'_, Segments<D::File>> {
        self.segments.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_lock(&self) -> RwLockWriteGuard<'_, Segments<D::File>> {
        self.segments.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether `next`, which must not precede `one`, is worth reading in the same system call.
fn are_neighbors(one: RecordLocation, next: RecordLocation) -> bool {
    one.segment == next.segment
        && one.offset / WINDOW_BYTES == next.offset / WINDOW_BYTES
        && next.offset - one.offset <= one.length + MAX_GAP_BYTES
}

/// Returns the frame length from the header in `bytes`, capped at the length of `location`.
fn frame_length(bytes: &[u8], location: RecordLocation) -> usize {
    FrameHeader::parse(bytes)
        .map_or(location.length as usize, |header| header.frame_bytes().min(location.length as usize))
}

/// Verifies the frame read from `location`.
fn frame_in(location: RecordLocation, generation: u64, bytes: &[u8]) -> Result<Frame<'_>, ReadError> {
    let corrupt = |reason| ReadError::Corrupt { location, reason };
    let position = FramePosition { segment: location.segment, generation, offset: location.offset };
    frame::verify(position, bytes).map_err(|error| match error {
        FrameError::Corrupt => corrupt("checksum mismatch"),
        FrameError::UnknownFormat(_) => corrupt("unsupported record format"),
    })
}

fn undecodable(location: RecordLocation, error: Undecodable) -> ReadError {
    ReadError::Corrupt { location, reason: error.reason() }
}

impl<F> Segments<F> {
    /// Records a failed read. Returns `false` if the record is already resolved.
    fn suspect(&mut self, RecordLocation { segment, offset, .. }: RecordLocation) -> bool {
        if self.resolved.get(&segment).is_some_and(|resolved| resolved.contains(&offset)) {
            return false;
        }
        let suspects = self.suspects.entry(segment).or_default();
        if suspects.len() < MAX_SUSPECTS {
            suspects.insert(offset);
        }
        true
    }

    fn forget(&mut self, segment: u32) {
        if let Some(registered) = self.registered.remove(&segment) {
            self.open_files.remove(&(registered.queued, segment));
        }
    }

    fn cache_file(&mut self, segment: u32, file: Arc<F>) {
        // The segment may have been deleted while it was being opened. Caching the handle would pin its disk space.
        let Some(registered) = self.registered.get_mut(&segment) else { return };
        self.open_count += 1;
        *registered.used.get_mut() = self.open_count;
        if registered.file.replace(file).is_none() {
            registered.queued = self.open_count;
            self.open_files.insert((registered.queued, segment));
        }
        while self.open_files.len() > self.max_open_files {
            self.close_oldest();
        }
    }

    /// Closes the least recently used file. Reads do not reorder the queue, so that they need no exclusive lock.
    fn close_oldest(&mut self) {
        while let Some((queued, segment)) = self.open_files.pop_first()
            && let Some(registered) = self.registered.get_mut(&segment)
        {
            registered.queued = *registered.used.get_mut();
            if registered.queued == queued {
                registered.file = None;
                return;
            }
            self.open_files.insert((registered.queued, segment));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cipher::DataKeys;
    use crate::{Compression, MemoryDisk};

    #[test]
    fn least_recently_used_segment_is_closed_first() {
        let disk = Arc::new(MemoryDisk::default());
        let codec = Codec::new(Arc::new(Compression::None), DataKeys::default());
        let reader = Reader::new(disk.clone(), Arc::new(codec));
        reader.set_max_open_segments(3);
        for segment in 1..=5 {
            disk.create(&segment_name(segment)).unwrap();
            reader.register(segment, 0, None);
        }
        let read = |segments: &[u32]| {
            segments.iter().for_each(|segment| assert!(reader.file(*segment).unwrap().is_some()));
            let open = reader.read_lock();
            open.registered
                .iter()
                .filter(|(_, registered)| registered.file.is_some())
                .map(|(segment, _)| *segment)
                .collect()
        };
        let open: Vec<u32> = read(&[1, 2, 3]);
        assert_eq!(open, [1, 2, 3]);
        assert_eq!(read(&[1, 4]), [1, 3, 4]);
        reader.set_max_open_segments(1);
        assert_eq!(read(&[5]), [5]);
        assert_eq!(reader.read_lock().open_files.len(), 1);
    }
}
