//! What came for partitions that fill.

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

/// What came for partitions that fill, by the node that sent it.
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
        registry.register("transfer_copies", "Partitions copied whole from another node", self.copies.clone());
        registry.register("transfer_objects", "Objects that came with such copies", self.objects.clone());
        registry.register("transfer_bytes", "Keys and values that came with such copies", self.bytes.clone());
        registry.register("transfer_retries", "Copies that were begun again", self.retries.clone());
        let idle = "Seconds without progress of copies that should come on";
        registry.register("transfer_idle_seconds", idle, self.idle_seconds.clone());
    }

    pub(super) fn observe(&self, status: &ClusterStatus) {
        for TransferStatus { owner, copies, objects, bytes, retries, .. } in &status.transfers {
            let label = OwnerLabel { owner: owner.clone() };
            let all =
                [(&self.copies, copies), (&self.objects, objects), (&self.bytes, bytes), (&self.retries, retries)];
            for (family, count) in all {
                // Counted by the node since its process began, as a counter is.
                total(&family.get_or_create(&label), *count);
            }
        }
        self.idle_seconds.set(gauge(status.transfer_idle_seconds));
    }
}
