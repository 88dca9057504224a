//! Metrics for large values and the collection of their chunks.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones update the same metrics.
#[derive(Debug, Clone, Default)]
pub struct LargeValueMetrics {
    /// Bytes received from clients.
    pub received_bytes: Counter,
    /// Bytes read for clients.
    pub sent_bytes: Counter,
    /// Reads of a value that lacks a chunk.
    pub incomplete_reads: Counter,
    /// Unused chunks and upload records that were deleted.
    pub collected_objects: Counter,
    /// Failed attempts to collect chunks.
    pub collection_failures: Counter,
    /// Uploads whose unused objects wait for the grace period.
    pub uploads_awaiting_collection: Gauge,
}

impl LargeValueMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let counters = [
            ("chunk_received_bytes", "Bytes of large values and parts received from clients", &self.received_bytes),
            ("chunk_sent_bytes", "Bytes of large values read for clients", &self.sent_bytes),
            ("incomplete_reads", "Reads of a large value that lacks a chunk", &self.incomplete_reads),
            (
                "collected_objects",
                "Unused chunks and upload records that this node has deleted",
                &self.collected_objects,
            ),
            ("collection_failures", "Failed attempts to collect chunks, which are repeated", &self.collection_failures),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        let waiting = "Uploads with unused chunks or records that wait for storage.chunk_grace";
        registry.register("uploads_awaiting_collection", waiting, self.uploads_awaiting_collection.clone());
    }
}
