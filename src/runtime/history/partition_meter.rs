//! Summarizes the sizes and requests of partitions on this node.

use super::outliers::{PartitionSummary, large_partitions};
use crate::handle::CoreHandle;
use crate::usage::UsageExchange;
use dunlin_api::{ClusterStatus, LargePartition};
use dunlin_core::usage::{LargestPartitionKeys, UsageScan};
use dunlin_model::base::KeyPrefix;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, sleep};

/// How long a summary waits for the scan that it has started. A slower result is part of a later summary.
const SCAN_WAIT: Duration = Duration::from_millis(200);

/// While a partition is large, the scan is repeated after this long, or when the partition has doubled or halved.
const MAX_SCAN_AGE: Duration = Duration::from_secs(3600);

/// Produces this node's summaries. To name the largest partition keys, it scans the key files in the background.
pub(super) struct PartitionMeter {
    core: CoreHandle,
    usage: Arc<UsageExchange>,
    summarized_at: Instant,
    scan: Option<oneshot::Receiver<UsageScan>>,
    /// The start of the last scan, and the bytes and keys that each partition had then.
    scanned_at: Instant,
    scanned_sizes: BTreeMap<u32, (u64, u64)>,
    largest: LargestPartitionKeys,
}

impl PartitionMeter {
    pub(super) fn new(core: CoreHandle, usage: Arc<UsageExchange>) -> Self {
        PartitionMeter {
            core,
            usage,
            summarized_at: Instant::now(),
            scan: None,
            scanned_at: Instant::now(),
            scanned_sizes: BTreeMap::new(),
            largest: LargestPartitionKeys::default(),
        }
    }

    /// Returns the summary of the time since the last call.
    pub(super) async fn summarize(&mut self) -> PartitionSummary {
        let status = self.core.status();
        let rates = self.core.sampler().take(std::mem::replace(&mut self.summarized_at, Instant::now()).elapsed());
        let mut large = large_partitions(&status.local_partitions);
        if self.scan.is_none() && large.iter().any(|large| is_first_owner(&status, large) && self.needs_scan(large)) {
            let rules = self.core.consistency().partition_rules();
            self.scan = Some(self.usage.scan_locally(UsageScan::of_partition_keys(&rules)));
            self.scanned_at = Instant::now();
            self.scanned_sizes = status
                .local_partitions
                .iter()
                .map(|local| (local.partition, (local.bytes, local.keys as u64)))
                .collect();
            sleep(SCAN_WAIT).await;
        }
        self.receive_scan();
        for large in &mut large {
            if is_first_owner(&status, large) {
                large.partition_key = self.name_of(large);
            }
        }
        PartitionSummary::new(large, rates)
    }

    fn name_of(&self, large: &LargePartition) -> Option<KeyPrefix> {
        let size = self.largest.of(PartitionId(large.partition))?;
        let is_dominant = size.bytes >= large.bytes / 4 || 4 * size.keys > large.keys;
        is_dominant.then(|| size.name.clone())
    }

    fn needs_scan(&self, large: &LargePartition) -> bool {
        let (bytes, keys) = self.scanned_sizes.get(&large.partition).copied().unwrap_or_default();
        let is_similar = |before: u64, now: u64| (before / 2..=before * 2).contains(&now);
        self.scanned_at.elapsed() >= MAX_SCAN_AGE || !is_similar(bytes, large.bytes) || !is_similar(keys, large.keys)
    }

    fn receive_scan(&mut self) {
        let Some(mut scan) = self.scan.take() else { return };
        match scan.try_recv() {
            Ok(finished) => self.largest = finished.largest.unwrap_or_default(),
            Err(TryRecvError::Empty) => self.scan = Some(scan),
            Err(TryRecvError::Closed) => self.scanned_sizes.clear(),
        }
    }
}

/// Returns whether this node is the partition's first primary that is up. One scan for each partition suffices.
fn is_first_owner(status: &ClusterStatus, large: &LargePartition) -> bool {
    let Some(row) = status.rows.get(large.partition as usize) else { return false };
    status.preferred(&row.primaries).iter().find(|node| node.up).is_some_and(|node| node.id == status.node.id)
}
