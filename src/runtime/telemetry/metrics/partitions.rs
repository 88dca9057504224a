//! Metrics for the stored data and its causal metadata.

use std::collections::BTreeSet;

use super::{Labeled, gauge, replace};
use dunlin_api::{ClusterStatus, PartitionStatus};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Totals over the partitions for which this node is a primary, and the outliers of the cluster.
#[derive(Debug, Default)]
pub(super) struct PartitionMetrics {
    keys: Gauge,
    internal_objects: Gauge,
    record_bytes: Gauge,
    stored_bytes: Labeled<Gauge>,
    directory_bytes: Labeled<Gauge>,
    residual_contexts: Gauge,
    clock_gaps: Gauge,
    missing_votes: Gauge,
    disk_stalled: Gauge,
    unavailable: Gauge,
    register_entries: Gauge,
    large_bytes: Labeled<Gauge, u32>,
    large_keys: Labeled<Gauge, u32>,
    busy_rate: Labeled<Gauge, u32>,
}

impl PartitionMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("keys", "Keys in the partitions for which this node is a primary", self.keys.clone());
        registry.register("record_bytes", "Size of the live records in those partitions", self.record_bytes.clone());
        registry.register("stored_bytes", "Size of those records and of the hints, by kind", self.stored_bytes.clone());
        registry.register("directory_bytes", "Disk space of the data directory, by kind", self.directory_bytes.clone());
        let internal = "Chunks of large values and records of uploads in those partitions";
        registry.register("internal_objects", internal, self.internal_objects.clone());
        let residual_contexts = "Keys whose causal context includes writes that the partition clock does not";
        registry.register("residual_contexts", residual_contexts, self.residual_contexts.clone());
        let gaps = "Ranges of writes missing from the partition clocks, which anti-entropy will fetch";
        registry.register("clock_gaps", gaps, self.clock_gaps.clone());
        let votes = "Partitions of this node in which it does not vote on strong keys";
        registry.register("missing_votes", votes, self.missing_votes.clone());
        registry.register("disk_stalled", "1 while a write, fsync or read hangs", self.disk_stalled.clone());
        let unavailable = "Partitions whose keys this node knows to be unavailable";
        registry.register("unavailable_partitions", unavailable, self.unavailable.clone());
        let entries = "Pending writes, locks and transaction records of strong keys on this node";
        registry.register("register_entries", entries, self.register_entries.clone());
        registry.register(
            "large_partition_bytes",
            "Size of a partition that is far larger than the rest",
            self.large_bytes.clone(),
        );
        registry.register("large_partition_keys", "Keys in such a partition", self.large_keys.clone());
        let busy = "Request rate of a partition that is far busier than the rest";
        registry.register("busy_partition_requests_per_second", busy, self.busy_rate.clone());
    }

    pub(super) fn observe(&self, status: &ClusterStatus) {
        let sum = |part: fn(&PartitionStatus) -> u64| gauge(status.local_partitions.iter().map(part).sum());
        self.keys.set(sum(|partition| partition.keys as u64));
        self.internal_objects.set(sum(|partition| partition.internal_keys as u64));
        self.record_bytes.set(sum(|partition| partition.bytes));
        for (kind, bytes) in status.stored_bytes.by_kind() {
            self.stored_bytes.get_or_create(&[("kind", kind)]).set(gauge(bytes));
        }
        for (kind, bytes) in status.directory_bytes.by_kind() {
            self.directory_bytes.get_or_create(&[("kind", kind)]).set(gauge(bytes));
        }
        self.residual_contexts.set(sum(|partition| partition.residual_contexts as u64));
        self.clock_gaps.set(sum(|partition| partition.gaps as u64));
        self.register_entries.set(sum(|partition| partition.register_entries as u64));
        self.disk_stalled.set(status.disk_stalled.into());
        let unavailable: BTreeSet<_> = status.unavailable.iter().flat_map(|entry| &entry.partitions).collect();
        self.unavailable.set(gauge(unavailable.len() as u64));
        self.missing_votes.set(gauge(status.missing_votes as u64));
        let outliers = &status.outliers;
        replace(&self.large_bytes, "partition", outliers.large.iter().map(|large| (large.partition, large.bytes)));
        replace(&self.large_keys, "partition", outliers.large.iter().map(|large| (large.partition, large.keys)));
        replace(&self.busy_rate, "partition", outliers.busy.iter().map(|of| (of.partition, of.requests_per_second)));
    }
}
