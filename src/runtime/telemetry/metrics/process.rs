//! Process resource metrics, under the standard Prometheus names.

use super::gauge;
use dunlin_host::platform::platform;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

#[derive(Debug, Default)]
pub(super) struct ProcessMetrics {
    cpu_seconds: Counter<f64, AtomicU64>,
    resident_bytes: Gauge,
    open_files: Gauge,
}

impl ProcessMetrics {
    /// Returns a separate registry, because these names do not have the `dunlin` prefix.
    pub(super) fn registry(&self) -> Registry {
        let mut registry = Registry::default();
        registry.register("dunlin_build", "Build information", Info::new([("version", env!("CARGO_PKG_VERSION"))]));
        registry.register("process_cpu_seconds", "User and system CPU time", self.cpu_seconds.clone());
        registry.register(
            "process_resident_memory_bytes",
            "Resident memory, excluding the page cache",
            self.resident_bytes.clone(),
        );
        registry.register("process_open_fds", "Open file descriptors", self.open_files.clone());
        registry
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
