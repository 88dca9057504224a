//! Monitors free disk space, so that puts are refused before the disk is full.

use crate::telemetry::metrics::Metrics;
use dunlin_core::node::DiskSpace;
use dunlin_core::store::Disk;
use std::sync::Arc;

/// Puts resume once free space exceeds the reserve by one part in this many, so that the state does not flap with every
/// segment.
const HYSTERESIS_DIVISOR: u64 = 8;

/// Compares the free disk space with the configured reserve.
pub(crate) struct SpaceMonitor<D> {
    disk: Arc<D>,
    reserve_bytes: u64,
    space: DiskSpace,
    metrics: Arc<Metrics>,
}

impl<D: Disk> SpaceMonitor<D> {
    /// Creates a monitor that reports low space below `reserve_bytes`. 0 disables the reserve.
    pub(crate) fn new(disk: Arc<D>, reserve_bytes: u64, metrics: Arc<Metrics>) -> Self {
        Self { disk, reserve_bytes, space: DiskSpace::Available, metrics }
    }

    /// Checks the free space and returns the new state if it has changed. On an error the previous state is kept.
    pub(crate) fn poll(&mut self) -> Option<DiskSpace> {
        let (free, _) = self
            .disk
            .free_space()
            .inspect_err(|error| tracing::warn!(%error, "cannot determine the free disk space"))
            .ok()?;
        self.metrics.disk_free(free);
        let wanted = match self.space {
            DiskSpace::Available => self.reserve_bytes,
            DiskSpace::CopiesOnly | DiskSpace::ReserveOnly => {
                self.reserve_bytes.saturating_add(self.reserve_bytes / HYSTERESIS_DIVISOR)
            }
        };
        let space = if free < wanted { DiskSpace::ReserveOnly } else { DiskSpace::Available };
        if space == self.space {
            return None;
        }
        match space {
            DiskSpace::CopiesOnly | DiskSpace::ReserveOnly => {
                tracing::error!(
                    free,
                    reserve = self.reserve_bytes,
                    "free disk space is below storage.reserve_bytes; refusing puts"
                )
            }
            DiskSpace::Available => tracing::info!(free, "free disk space has recovered; accepting puts"),
        }
        self.space = space;
        Some(space)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::store::{DiskError, FileName};
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A disk that only reports its free space.
    struct Free(AtomicU64);

    impl Disk for Free {
        type File = ();
        fn create(&self, _: &FileName) -> Result<(), DiskError> {
            unreachable!()
        }
        fn open(&self, _: &FileName) -> Result<(), DiskError> {
            unreachable!()
        }
        fn allocate(&self, (): &(), _: u64) -> Result<(), DiskError> {
            unreachable!()
        }
        fn write_at(&self, (): &(), _: u64, _: &[u8]) -> Result<(), DiskError> {
            unreachable!()
        }
        fn read_at(&self, (): &(), _: u64, _: usize) -> Result<Vec<u8>, DiskError> {
            unreachable!()
        }
        fn sync(&self, (): &()) -> Result<(), DiskError> {
            unreachable!()
        }
        fn len(&self, (): &()) -> Result<u64, DiskError> {
            unreachable!()
        }
        fn list(&self) -> Result<Vec<FileName>, DiskError> {
            unreachable!()
        }
        fn remove(&self, _: &FileName) -> Result<(), DiskError> {
            unreachable!()
        }
        fn rename(&self, _: &FileName, _: &FileName) -> Result<(), DiskError> {
            unreachable!()
        }
        fn sync_dir(&self) -> Result<(), DiskError> {
            unreachable!()
        }
        fn free_space(&self) -> Result<(u64, u64), DiskError> {
            Ok((self.0.load(Ordering::Relaxed), 1 << 40))
        }
        fn lock(&self) -> Result<(), DiskError> {
            unreachable!()
        }
    }

    #[test]
    fn puts_stop_at_the_reserve_and_resume_with_hysteresis() {
        let disk = Arc::new(Free(AtomicU64::new(1000)));
        let mut watch = SpaceMonitor::new(disk.clone(), 800, Arc::new(Metrics::new()));
        let polls = [
            (1000, None),
            (800, None),
            (799, Some(DiskSpace::ReserveOnly)),
            (850, None),
            (900, Some(DiskSpace::Available)),
        ];
        for (free, expected) in polls {
            disk.0.store(free, Ordering::Relaxed);
            assert_eq!(watch.poll(), expected, "{free} bytes free");
        }
    }
}
