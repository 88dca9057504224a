//! Process resource metrics, under the standard Prometheus names.

use super::gauge;
use dunlin_host::platform::platform;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

#[derive(Debug)]
pub(super) struct ProcessMetrics {
    /// A separate registry, because these names do not have the `dunlin` prefix.
    pub(super) registry: Registry,
    cpu_seconds: Counter<f64, AtomicU64>,
    resident_bytes: Gauge,
    open_files: Gauge,
}

impl ProcessMetrics {
    pub(super) fn new() -> Self {
        let mut registry = Registry::default();
        let cpu_seconds = Counter::default();
        let resident_bytes = Gauge::default();
        let open_files = Gauge::default();
        registry.register("dunlin_build", "Build information", Info::new([("version", env!("CARGO_PKG_VERSION"))]));
        registry.register("process_cpu_seconds", "User and system CPU time", cpu_seconds.clone());
        registry.register(
            "process_resident_memory_bytes",
            "Resident memory, excluding the page cache",
            resident_bytes.clone(),
        );
        registry.register("process_open_fds", "Open file descriptors", open_files.clone());
        Self { registry, cpu_seconds, resident_bytes, open_files }
    }

    /// Updates the metrics. Values that the operating system does not provide stay at 0.
    pub(super) fn observe(&self) {
        self.cpu_seconds.inner().store(cpu_seconds().to_bits(), std::sync::atomic::Ordering::Relaxed);
        self.observe_memory();
        self.open_files.set(gauge(platform().open_descriptors().unwrap_or_default()));
    }

    pub(super) fn observe_memory(&self) {
        let process = platform().process(std::process::id());
        self.resident_bytes.set(gauge(process.map_or(0, |process| process.resident_bytes)));
    }

    /// Returns the last observation.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.resident_bytes.get().unsigned_abs()
    }
}

pub(super) fn cpu_seconds() -> f64 {
    let clock = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    clock.tv_sec as f64 + clock.tv_nsec as f64 / 1e9
}
