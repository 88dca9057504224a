//! Metrics for large values and the collection of their chunks.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones update the same metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct LargeValueMetrics {
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) incomplete_reads: Counter,
    pub(crate) collected_objects: Counter,
    pub(crate) collection_failures: Counter,
    pub(crate) uploads_awaiting_collection: Gauge,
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
