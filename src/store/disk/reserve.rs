//! Divides the last free space of a disk, so that deletes, compaction and a restart always have some (reserve rule).
//!
//! | Free space, in reserves | Consequence |
//! |---|---|
//! | Below 2 | Compaction runs at full speed, and accepts fuller segments |
//! | Below 1 | [`DiskSpace::CopiesOnly`]. Compaction takes any segment with garbage |
//! | Below 3/4 | [`DiskSpace::ReserveOnly`] |
//! | Below 1/2 | The log starts no segment for values, which may have been accepted before the last measurement |
//! | Below 5/16 | The log starts no segment for deletes. The rest holds the output of one compaction |
//! | Below 1/16 | The log writes no checkpoint. The rest is for a restart |

use super::{Disk, DiskError, DiskErrorKind};

/// The reserve holds at least this many segments, unless they would be smaller than [`MIN_SEGMENT_BYTES`].
const SEGMENTS: u64 = 4;
const MIN_SEGMENT_BYTES: u64 = 1 << 20;

/// The log protects at most this much of a large reserve, or [`SEGMENTS`] segments if that is more.
const MAX_PROTECTED_BYTES: u64 = 256 << 20;

/// A new segment takes at most one part in this many of the space that it may use, so that the free space falls in
/// small steps.
const SEGMENT_DIVISOR: u64 = 8;

/// The free space is near the reserve below this many reserves.
const NEAR_RESERVES: u64 = 4;

/// Puts resume once the free space exceeds the reserve by one part in this many, so that the state does not flap.
const HYSTERESIS_DIVISOR: u64 = 8;

/// The live fractions below which a segment is compacted shortly before puts are refused, and while they are.
const LOW_SPACE_LIVE_FRACTION: f64 = 0.85;
const FULL_LIVE_FRACTION: f64 = 0.99;

/// The writes for which a node has space. The disk may fill up before the next measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskSpace {
    /// All writes are accepted.
    #[default]
    Available,
    /// The node coordinates no puts, but still stores the copies of other nodes' puts. Replicas that reach a common limit
    /// at slightly different times then refuse a put outright, instead of leaving its outcome unknown.
    CopiesOnly,
    /// The node stores no new value, whether it comes from a client, a hint, a repair or a bootstrap.
    ReserveOnly,
}

/// The free space below which a node refuses puts. The default is no reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reserve {
    bytes: u64,
    protected_bytes: u64,
}

/// The reason for a new segment, which decides how much of the reserve it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentUse {
    Values,
    Deletes,
    /// Recovery, or sealing the previous segment.
    Maintenance,
}

/// The part of the free space that a new segment may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceClaim {
    pub(crate) purpose: SegmentUse,
    /// This much must stay free besides the part of the reserve that `purpose` may not use.
    pub(crate) spared_bytes: u64,
}

impl From<SegmentUse> for SpaceClaim {
    fn from(purpose: SegmentUse) -> Self {
        SpaceClaim { purpose, spared_bytes: 0 }
    }
}

impl Reserve {
    /// Creates a reserve of `bytes` for a log whose segments have up to `segment_bytes`. 0 disables the reserve.
    pub fn new(bytes: u64, segment_bytes: u64) -> Self {
        Self { bytes, protected_bytes: bytes.min(MAX_PROTECTED_BYTES.max(SEGMENTS * segment_bytes)) }
    }

    /// Returns the size of the reserve in bytes.
    pub fn bytes(self) -> u64 {
        self.bytes
    }

    /// Returns the number of bytes that only deletes, compaction and recovery may use.
    pub fn recovery_bytes(self) -> u64 {
        self.protected_bytes / 2
    }

    /// Returns the size of a vote at which a checkpoint with the votes of all `partitions` still fits on a full disk.
    pub fn max_vote_bytes(self, partitions: u32) -> usize {
        if self.bytes == 0 { usize::MAX } else { (self.bytes / 4 / u64::from(partitions)) as usize }
    }

    /// Fails unless a checkpoint with `vote_bytes` leaves enough space for a restart.
    pub(crate) fn check_checkpoint(self, disk: &impl Disk, vote_bytes: usize) -> Result<(), DiskError> {
        if self.free(disk).saturating_sub(self.protected_bytes / 16) < vote_bytes as u64 {
            return Err(reserved("checkpoint".into()));
        }
        Ok(())
    }

    /// Returns the state of a disk with `free` bytes, whose state was `before` at the last measurement.
    pub fn space(self, free: u64, before: DiskSpace) -> DiskSpace {
        let hysteresis = if before == DiskSpace::Available { 0 } else { self.bytes / HYSTERESIS_DIVISOR };
        if free >= self.bytes + hysteresis {
            DiskSpace::Available
        } else if free >= self.bytes - self.protected_bytes / 4 {
            DiskSpace::CopiesOnly
        } else {
            DiskSpace::ReserveOnly
        }
    }

    /// Returns the live fraction below which segments must be compacted at once, or `None` if there is enough space.
    pub fn urgent_live_fraction(self, disk: &impl Disk, space: DiskSpace) -> Option<f64> {
        match space {
            DiskSpace::Available => (self.free(disk) < 2 * self.bytes).then_some(LOW_SPACE_LIVE_FRACTION),
            DiskSpace::CopiesOnly | DiskSpace::ReserveOnly => Some(FULL_LIVE_FRACTION),
        }
    }

    /// Returns whether the free space is only a few times the reserve.
    pub(crate) fn is_near(self, disk: &impl Disk) -> bool {
        self.free(disk) < NEAR_RESERVES * self.bytes
    }

    /// Returns the free bytes, or the maximum if there is no reserve or the file system does not report them.
    pub(crate) fn free(self, disk: &impl Disk) -> u64 {
        if self.bytes == 0 { u64::MAX } else { disk.free_space().map_or(u64::MAX, |(free, _)| free) }
    }

    /// Returns the size of the largest segment that can be compacted within the reserve.
    pub(crate) fn max_segment_bytes(self) -> u64 {
        if self.bytes == 0 { u64::MAX } else { (self.bytes / SEGMENTS).max(MIN_SEGMENT_BYTES) }
    }

    /// Returns the largest size of a new segment, or `None` if it may not even have the `needed` bytes.
    pub(crate) fn segment_limit(self, disk: &impl Disk, claim: SpaceClaim, needed: u64) -> Option<u64> {
        let floor = match claim.purpose {
            SegmentUse::Values => self.recovery_bytes(),
            SegmentUse::Deletes => self.protected_bytes / 16 * 5,
            SegmentUse::Maintenance => 0,
        };
        let usable = self.free(disk).saturating_sub(floor + claim.spared_bytes);
        (usable >= needed).then_some((usable / SEGMENT_DIVISOR).max(needed))
    }
}

/// Returns the error for a `file` that would take space which it may not use.
pub(crate) fn reserved(file: String) -> DiskError {
    DiskError {
        kind: DiskErrorKind::Full,
        operation: "allocate",
        file,
        detail: "the remaining space is reserved".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_stop_at_the_reserve_and_resume_with_hysteresis() {
        use DiskSpace::{Available, CopiesOnly, ReserveOnly};
        let mut space = Available;
        for (free, expected) in
            [(800, Available), (799, CopiesOnly), (599, ReserveOnly), (899, CopiesOnly), (900, Available)]
        {
            space = Reserve::new(800, 100).space(free, space);
            assert_eq!(space, expected, "{free} bytes free");
        }
    }
}
