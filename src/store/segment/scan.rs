//! Sequential scan of a segment that tolerates corrupt and unreadable ranges.

use super::frame::{self, Frame, FrameError, FrameHeader, FramePosition};
use super::header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::codec::Codec;
use crate::format::limits::{FRAME_ALIGNMENT, FRAME_HEADER_BYTES};
use crate::format::names::segment_name;
use crate::{Disk, DiskError, DiskErrorKind, OpenError, Record, RecordLocation, Sequence};

/// Read size. Large enough to amortize system calls and small enough to stay in the CPU cache.
const WINDOW_BYTES: usize = 256 << 10;

/// Step size for skipping runs of zeros.
const PAGE_BYTES: usize = 4096;

/// A failed read is retried in pieces of this size, so that a bad sector does not affect its neighbors.
const SECTOR_BYTES: u64 = 512;

/// The result of scanning one segment.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// The valid frames, sorted by offset.
    pub(crate) frames: Vec<FrameRef>,
    /// The highest sync watermark in the segment header and the frames.
    pub(crate) durable: Sequence,
    /// Byte ranges that are neither valid frames nor trailing zeros.
    pub(crate) bad: Vec<Span>,
    /// Byte ranges that failed with an I/O error.
    pub(crate) unreadable: Vec<Span>,
}

/// The sequence number and location of a valid frame.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameRef {
    pub(crate) sequence: Sequence,
    pub(crate) location: RecordLocation,
}

impl FrameRef {
    /// Returns the frame's position in a segment of the given generation.
    fn position(&self, generation: u64) -> FramePosition {
        FramePosition { segment: self.location.segment, generation, offset: self.location.offset }
    }

    /// Returns the highest end offset of `frames`, which must be in one segment.
    pub(crate) fn end(frames: &[FrameRef]) -> u64 {
        let ends =
            frames.iter().map(|frame_ref| u64::from(frame_ref.location.offset) + u64::from(frame_ref.location.length));
        ends.max().unwrap_or(0)
    }
}

/// A byte range in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// A buffered reader over one segment file.
pub(crate) struct Window<'a, D: Disk> {
    disk: &'a D,
    file: &'a D::File,
    /// The offset at which reading stops.
    limit: u64,
    start: u64,
    bytes: Vec<u8>,
    unreadable: Vec<Span>,
}

impl Scan {
    /// Finds all valid frames before `limit`. The scan continues after an invalid frame, because later frames are worth
    /// recovering and distinguish corruption from a torn tail.
    pub(crate) fn run<D: Disk>(
        disk: &D,
        file: &D::File,
        header: &SegmentHeader,
        limit: u64,
    ) -> Result<Scan, OpenError> {
        let mut scan = Scan { durable: header.durable_before, ..Scan::default() };
        let mut window = Window::new(disk, file, limit);
        let mut offset = SEGMENT_HEADER_BYTES as u64;
        let mut gap = None;
        let mut written = 0;
        while offset + FRAME_HEADER_BYTES as u64 <= limit {
            let position =
                FramePosition { segment: header.segment, generation: header.generation, offset: offset as u32 };
            match window.frame(position)? {
                Ok(Frame { header: found, .. }) => {
                    scan.bad.extend(gap.take().map(|from| Span { offset: from, bytes: offset - from }));
                    scan.durable = scan.durable.max(found.durable_before);
                    let length = found.frame_bytes() as u32;
                    let location = RecordLocation { segment: position.segment, offset: position.offset, length };
                    scan.frames.push(FrameRef { sequence: found.sequence, location });
                    offset += u64::from(length);
                }
                Err(FrameError::UnknownFormat(format)) => {
                    let file = segment_name(header.segment).0;
                    return Err(OpenError::UnknownFormat { file, format: format.into() });
                }
                Err(FrameError::Corrupt) => {
                    let from = *gap.get_or_insert(offset);
                    let zeros = window.zeros_at(offset)?;
                    offset += if zeros > 0 { zeros } else { FRAME_ALIGNMENT as u64 };
                    if zeros == 0 {
                        written = offset.min(limit) - from;
                    }
                }
            }
        }
        // Trailing zeros are unused space. Any other trailing bytes are torn or corrupt.
        if let Some(from) = gap
            && written > 0
        {
            scan.bad.push(Span { offset: from, bytes: written });
        }
        scan.unreadable = window.unreadable;
        Ok(scan)
    }
}

impl<'a, D: Disk> Window<'a, D> {
    pub(crate) fn new(disk: &'a D, file: &'a D::File, limit: u64) -> Self {
        Window { disk, file, limit, start: 0, bytes: Vec::new(), unreadable: Vec::new() }
    }

    /// Decodes the record at `frame_ref`. Returns `None` if it fails verification or decoding.
    pub(crate) fn record(
        &mut self,
        codec: &Codec,
        frame_ref: &FrameRef,
        generation: u64,
    ) -> Result<Option<Record>, DiskError> {
        let frame = self.frame(frame_ref.position(generation))?;
        Ok(frame.ok().and_then(|frame| frame.record(codec).ok()))
    }

    /// Verifies the frame at `position`. The outer result reports I/O errors.
    pub(crate) fn frame(&mut self, position: FramePosition) -> Result<Result<Frame<'_>, FrameError>, DiskError> {
        let offset = u64::from(position.offset);
        let Some(header) = FrameHeader::parse(self.get(offset, FRAME_HEADER_BYTES)?) else {
            return Ok(Err(FrameError::Corrupt));
        };
        if offset + header.frame_bytes() as u64 > self.limit {
            return Ok(Err(FrameError::Corrupt));
        }
        Ok(frame::verify(position, self.get(offset, header.frame_bytes())?))
    }

    /// Returns how many zero bytes to skip at `offset`: a page, one alignment unit or 0.
    fn zeros_at(&mut self, offset: u64) -> Result<u64, DiskError> {
        for length in [PAGE_BYTES, FRAME_ALIGNMENT] {
            let bytes = self.get(offset, length)?;
            if bytes.len() == length && [0; PAGE_BYTES].starts_with(bytes) {
                return Ok(length as u64);
            }
        }
        let rest = self.get(offset, FRAME_ALIGNMENT)?;
        Ok(if rest.iter().all(|byte| *byte == 0) { FRAME_ALIGNMENT as u64 } else { 0 })
    }

    /// Returns `length` bytes at `offset`, or fewer at the limit.
    fn get(&mut self, offset: u64, length: usize) -> Result<&[u8], DiskError> {
        let length = length.min(usize::try_from(self.limit.saturating_sub(offset)).unwrap_or(usize::MAX));
        let buffered = self.start..self.start + self.bytes.len() as u64;
        if !(buffered.start <= offset && offset + length as u64 <= buffered.end) {
            let remaining = usize::try_from(self.limit.saturating_sub(offset)).unwrap_or(usize::MAX);
            self.bytes = self.load(offset, length.max(WINDOW_BYTES).min(remaining))?;
            self.start = offset;
        }
        let from = (offset - self.start) as usize;
        Ok(self.bytes.get(from..).map(|bytes| bytes.get(..length).unwrap_or(bytes)).unwrap_or_default())
    }

    /// Reads a range. Unreadable sectors are recorded and replaced with zeros.
    fn load(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        match self.disk.read_at(self.file, offset, length) {
            Err(error) if error.kind == DiskErrorKind::Failed => {}
            other => return other,
        }
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = offset + bytes.len() as u64;
            let piece = ((SECTOR_BYTES - at % SECTOR_BYTES) as usize).min(length - bytes.len());
            match self.disk.read_at(self.file, at, piece) {
                Ok(read) if read.len() == piece => bytes.extend(read),
                Ok(read) => {
                    bytes.extend(read);
                    break;
                }
                Err(error) if error.kind == DiskErrorKind::Failed => {
                    self.unreadable.push(Span { offset: at, bytes: piece as u64 });
                    bytes.resize(bytes.len() + piece, 0);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(bytes)
    }
}
