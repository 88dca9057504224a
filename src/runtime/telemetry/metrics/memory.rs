//! Metrics of the store in in-memory mode. They are 0 in the other modes.

use super::gauge;
use dunlin_api::MemoryStatus;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Default)]
pub(super) struct MemoryMetrics {
    data: Gauge,
    garbage: Gauge,
    limit: Gauge,
}

impl MemoryMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("memory_data_bytes", "Data that counts toward the memory limit", self.data.clone());
        registry.register("memory_garbage_bytes", "Memory that awaits compaction", self.garbage.clone());
        registry.register("memory_limit_bytes", "Memory limit in in-memory mode, otherwise 0", self.limit.clone());
    }

    pub(super) fn observe(&self, status: MemoryStatus) {
        self.data.set(gauge(status.data_bytes));
        self.garbage.set(gauge(status.garbage_bytes));
        self.limit.set(gauge(status.limit_bytes));
    }
}
