//! Metrics for queries by value and their indexes.

use super::Labeled;
use dunlin_store::IndexStatus;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Default)]
pub(super) struct FindMetrics {
    queries: Labeled<Counter>,
    missing_files: Gauge,
    written_files: Counter,
    file_bytes: Gauge,
}

impl FindMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("queries", "Requests that find keys by value, by plan", self.queries.clone());
        let missing = "Index files that are not built or updated yet; lookups may scan those segments";
        registry.register("index_files_missing", missing, self.missing_files.clone());
        registry.register("index_files_written", "Index files built or rebuilt", self.written_files.clone());
        registry.register("index_bytes", "Size of the index files", self.file_bytes.clone());
    }

    pub(super) fn count_query(&self, plan: &'static str) {
        self.queries.get_or_create(&[("plan", plan)]).inc();
    }

    pub(super) fn observe(&self, status: &IndexStatus) {
        self.missing_files.set(status.missing_files as i64);
        self.written_files.inc_by(status.written_files);
        self.file_bytes.set(status.file_bytes as i64);
    }
}
