//! Monitors free disk space, so that puts are refused before the disk is full.

use super::node_disk::NodeDisk;
use crate::telemetry::metrics::Metrics;
use dunlin_store::{Disk, DiskSpace, Reserve};
use std::sync::Arc;

/// Compares the free disk space with the configured reserve.
pub(crate) struct SpaceMonitor {
    disk: Arc<NodeDisk>,
    reserve: Reserve,
    space: DiskSpace,
    metrics: Arc<Metrics>,
}

impl SpaceMonitor {
    pub(crate) fn new(disk: Arc<NodeDisk>, reserve: Reserve, metrics: Arc<Metrics>) -> Self {
        Self { disk, reserve, space: DiskSpace::Available, metrics }
    }

    /// Checks the free space and returns the new state if it has changed. On an error the previous state is kept.
    pub(crate) fn poll(&mut self) -> Option<DiskSpace> {
        let (free, _) = self
            .disk
            .free_space()
            .inspect_err(|error| tracing::warn!(%error, "cannot determine the free disk space"))
            .ok()?;
        self.metrics.disk_free(free);
        let before = self.space;
        self.space = self.reserve.space(free, before);
        match (before, self.space) {
            _ if before == self.space => return None,
            (_, DiskSpace::Available) => tracing::info!(free, "free disk space has recovered; accepting puts"),
            (DiskSpace::Available, _) => {
                let reserve = self.reserve.bytes();
                tracing::error!(free, reserve, "free disk space is below storage.reserve_bytes; refusing puts");
            }
            _ => {}
        }
        Some(self.space)
    }
}
