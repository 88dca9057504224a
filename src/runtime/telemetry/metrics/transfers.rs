//! Metrics for data received while bootstrapping partitions.

use super::{gauge, total};
use crate::runtime::telemetry::status::{ClusterStatus, TransferStatus};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OwnerLabel {
    owner: String,
}

/// Bootstrap transfers by source node.
#[derive(Debug, Default)]
pub(super) struct TransferMetrics {
    copies: Family<OwnerLabel, Counter>,
    objects: Family<OwnerLabel, Counter>,
    bytes: Family<OwnerLabel, Counter>,
    retries: Family<OwnerLabel, Counter>,
    idle_seconds: Gauge,
}

impl TransferMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("transfer_copies", "Partitions fully copied from another node", self.copies.clone());
        registry.register("transfer_objects", "Objects received while bootstrapping", self.objects.clone());
        registry.register(
            "transfer_bytes",
            "Bytes of keys and values received while bootstrapping",
            self.bytes.clone(),
        );
        registry.register("transfer_retries", "Partition copies that were restarted", self.retries.clone());
        let idle = "Seconds since a pending bootstrap transfer last made progress";
        registry.register("transfer_idle_seconds", idle, self.idle_seconds.clone());
    }

    pub(super) fn observe(&self, status: &ClusterStatus) {
        for TransferStatus { owner, copies, objects, bytes, retries, .. } in &status.transfers {
            let label = OwnerLabel { owner: owner.clone() };
            let all =
                [(&self.copies, copies), (&self.objects, objects), (&self.bytes, bytes), (&self.retries, retries)];
            for (family, count) in all {
                // The core's totals start at zero with the process, as a counter requires.
                total(&family.get_or_create(&label), *count);
            }
        }
        self.idle_seconds.set(gauge(status.transfer_idle_seconds));
    }
}
