//! Creates segment files, in the background whenever possible.

use crate::disk::files::remove_if_exists;
use crate::disk::reserve::{Reserve, SegmentUse, SpaceClaim, reserved};
use crate::format::names::{segment_name, unfinished_name};
use crate::segment::header::SEGMENT_HEADER_BYTES;
use crate::{Disk, DiskError, Durability};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Oversized segments and all batches are padded to whole pages. A partial write to an uncached page would have to
/// read that page first.
pub(super) const PAGE_BYTES: usize = 4096;

/// Maximum size of the first segment after opening, which the first append waits for. Zero-filling it takes about
/// 20 ms, compared with up to 300 ms for 64 MiB.
const FIRST_SEGMENT_BYTES: u32 = 8 << 20;

/// Size of each write of zeros. Larger writes make the kernel allocate larger page cache blocks, which costs ten
/// times the CPU at 1 MiB.
const ZERO_WRITE_BYTES: usize = 64 << 10;

/// Zeros written between syncs. Appends queue behind such a sync, for about 10 ms at 100 MiB/s.
const ZERO_SYNC_BYTES: usize = 1 << 20;

/// From this average batch size, writing zeros takes longer than the updates of extent metadata that it saves.
const LARGE_BATCH_BYTES: u32 = 128 << 10;

/// Assigns segment numbers and supplies the files of new segments.
pub(crate) struct SegmentAllocator<F> {
    segment_bytes: u32,
    reserve: Reserve,
    durability: Durability,
    /// The seed for segment generations.
    nonce: u64,
    next_number: u32,
    /// A file that was preallocated, or left over from a rollover that ran out of space.
    spare: Option<NextSegment<F>>,
    /// Signals the preallocation in flight.
    expedite: Expedite,
    /// Whether the last rollover had to create its own file. If so, the next preallocation skips zero-filling.
    lagging: bool,
}

/// How the space of a new segment is prepared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Space {
    /// Only reserved. This is fast, but every later sync must also update the file system's extent metadata.
    Reserved,
    /// Filled with zeros and synced, so that later syncs write only data.
    Zeroed,
}

/// A flag that makes a preallocation stop zero-filling early.
#[derive(Debug, Clone, Default)]
struct Expedite(Arc<AtomicBool>);

/// The task of creating the next segment's file in the background.
pub(super) struct Preallocation {
    segment: u32,
    bytes: u32,
    space: Space,
    expedite: Expedite,
}

/// An empty segment file under its temporary name. Recovery deletes such files.
#[derive(Debug)]
pub(super) struct NextSegment<F> {
    pub(super) segment: u32,
    pub(super) file: Arc<F>,
    /// The file's length.
    pub(super) bytes: u32,
}

impl<F> SegmentAllocator<F> {
    pub(crate) fn new(
        segment_bytes: u32,
        reserve: Reserve,
        durability: Durability,
        nonce: u64,
        next_number: u32,
    ) -> Self {
        let segment_bytes = u64::from(segment_bytes).min(reserve.max_segment_bytes()) as u32;
        let expedite = Expedite::default();
        SegmentAllocator {
            segment_bytes,
            reserve,
            durability,
            nonce,
            next_number,
            spare: None,
            expedite,
            lagging: false,
        }
    }

    pub(super) fn segment_bytes(&self) -> u32 {
        self.segment_bytes
    }

    pub(super) fn reserve(&self) -> Reserve {
        self.reserve
    }

    /// Returns an unused segment number.
    pub(super) fn reserve_number(&mut self) -> u32 {
        self.next_number += 1;
        self.next_number - 1
    }

    /// Returns a generation for `segment` that is unlikely to match any earlier file of the same name.
    pub(super) fn generation(&self, segment: u32) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&segment.to_le_bytes(), self.nonce)
    }

    /// Returns whether there is no spare, and the disk has plenty of space for one.
    pub(super) fn wants_spare(&self, disk: &impl Disk) -> bool {
        self.spare.is_none()
            && self.reserve.segment_limit(disk, SegmentUse::Values.into(), 0) >= Some(self.segment_bytes.into())
    }

    /// `batch_bytes` is the average size of the recent batches.
    pub(super) fn begin_preallocation(&mut self, batch_bytes: u32) -> Preallocation {
        let space =
            if self.lagging || batch_bytes >= LARGE_BATCH_BYTES { Space::Reserved } else { self.preferred_space() };
        self.expedite = Expedite::default();
        Preallocation {
            segment: self.reserve_number(),
            bytes: self.segment_bytes,
            space,
            expedite: self.expedite.clone(),
        }
    }

    /// Keeps a preallocated file as the spare. Deletes it if the `active` segment already has a higher number,
    /// because numbers must ascend in write order.
    pub(super) fn finish_preallocation<D: Disk<File = F>>(&mut self, disk: &D, next: NextSegment<F>, active: u32) {
        if next.segment > active && self.spare.is_none() {
            self.spare = Some(next);
        } else {
            next.discard(disk);
        }
    }

    pub(super) fn expedite(&self) {
        self.expedite.0.store(true, Ordering::Relaxed);
    }

    /// Returns a file with room for `batch` bytes: the spare if it is large enough, otherwise a new one. `active` is
    /// the segment that it will follow, or 0.
    pub(super) fn take<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        batch: usize,
        claim: SpaceClaim,
        active: u32,
    ) -> Result<NextSegment<F>, DiskError> {
        match self.spare.take() {
            Some(spare) if batch <= spare.bytes as usize - SEGMENT_HEADER_BYTES => {
                self.lagging = false;
                return Ok(spare);
            }
            Some(too_small) => too_small.discard(disk),
            // A preallocation in flight has a lower number than the file created below, so it will be discarded.
            None => self.expedite(),
        }
        let (bytes, space) = if active == 0 {
            (self.segment_bytes.min(FIRST_SEGMENT_BYTES), self.preferred_space())
        } else {
            // Appends have outpaced preallocation. Skip zero-filling to keep this one's delay short.
            self.lagging = true;
            (self.segment_bytes, Space::Reserved)
        };
        let limit = self.reserve.segment_limit(disk, claim, segment_size(0, batch).into());
        let limit = limit.ok_or_else(|| reserved(unfinished_name(self.next_number).0))?;
        let bytes = u64::from(bytes).min(limit - limit % PAGE_BYTES as u64) as u32;
        let next = NextSegment::create(disk, self.next_number, segment_size(bytes, batch), space, None)?;
        self.next_number += 1;
        Ok(next)
    }

    /// Keeps an unused file from [`SegmentAllocator::take`] as the spare.
    pub(super) fn put_back(&mut self, next: NextSegment<F>) {
        self.spare = Some(next);
    }

    pub(super) fn discard_spare<D: Disk<File = F>>(&mut self, disk: &D) {
        if let Some(spare) = self.spare.take() {
            spare.discard(disk);
        }
    }

    /// Zero-filling speeds up syncs, so it pays off only if appends wait for them.
    fn preferred_space(&self) -> Space {
        match self.durability {
            Durability::Fsync => Space::Zeroed,
            Durability::Os | Durability::Memory => Space::Reserved,
        }
    }
}

impl Preallocation {
    /// Creates the file and syncs its allocation, so that the first append's sync does not have to.
    pub(super) fn run<D: Disk>(&self, disk: &D) -> Result<NextSegment<D::File>, DiskError> {
        let next = NextSegment::create(disk, self.segment, self.bytes, self.space, Some(&self.expedite))?;
        if self.space == Space::Reserved {
            disk.sync(&next.file)?;
        }
        Ok(next)
    }
}

impl<F> NextSegment<F> {
    /// Creates the file and allocates its space, without syncing the directory. `expedite` is `None` if an append is
    /// waiting for the file.
    fn create<D: Disk<File = F>>(
        disk: &D,
        segment: u32,
        bytes: u32,
        space: Space,
        expedite: Option<&Expedite>,
    ) -> Result<Self, DiskError> {
        let name = unfinished_name(segment);
        remove_if_exists(disk, &name)?;
        let file = disk.create(&name)?;
        let allocated = disk.allocate(&file, u64::from(bytes));
        let prepared = match space {
            Space::Reserved => allocated,
            Space::Zeroed => allocated.and_then(|()| zero_fill(disk, &file, bytes, expedite)),
        };
        if let Err(error) = prepared {
            // Free the space if possible. The first error is the one to report.
            let _ = disk.remove(&name);
            return Err(error);
        }
        Ok(NextSegment { segment, file: Arc::new(file), bytes })
    }

    /// Gives the file its final name, without syncing the directory.
    pub(super) fn rename_to_final<D: Disk<File = F>>(&self, disk: &D) -> Result<(), DiskError> {
        disk.rename(&unfinished_name(self.segment), &segment_name(self.segment))
    }

    /// Reverses [`NextSegment::rename_to_final`].
    pub(super) fn rename_to_temporary<D: Disk<File = F>>(&self, disk: &D) -> Result<(), DiskError> {
        disk.rename(&segment_name(self.segment), &unfinished_name(self.segment))
    }

    fn discard<D: Disk<File = F>>(self, disk: &D) {
        // If this fails, the next recovery deletes the file.
        let _ = disk.remove(&unfinished_name(self.segment));
    }
}

/// Fills a new file with zeros and syncs it. In the background, yields to other I/O and stops early if expedited.
fn zero_fill<D: Disk>(disk: &D, file: &D::File, bytes: u32, expedite: Option<&Expedite>) -> Result<(), DiskError> {
    let zeros = vec![0; ZERO_WRITE_BYTES.min(bytes as usize)];
    for at in (0..bytes as usize).step_by(ZERO_WRITE_BYTES) {
        let chunk = zeros.get(..bytes as usize - at).unwrap_or(&zeros);
        disk.write_at(file, at as u64, chunk)?;
        if (at + chunk.len()).is_multiple_of(ZERO_SYNC_BYTES) {
            disk.sync(file)?;
            match expedite {
                Some(Expedite(flag)) if flag.load(Ordering::Relaxed) => return Ok(()),
                Some(_) => disk.yield_io(),
                None => {}
            }
        }
    }
    disk.sync(file)
}

/// Returns `usual`, or a larger size if `batch` bytes would not fit.
fn segment_size(usual: u32, batch: usize) -> u32 {
    let needed = (SEGMENT_HEADER_BYTES + batch).next_multiple_of(PAGE_BYTES);
    u32::try_from(needed).unwrap_or(u32::MAX).max(usual)
}
