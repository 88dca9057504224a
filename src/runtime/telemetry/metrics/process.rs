//! What the process uses up, under the names that every Prometheus client library gives it.

use super::gauge;
use crate::runtime::process::system::{open_descriptors, resident_bytes};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

#[derive(Debug)]
pub(super) struct ProcessMetrics {
    /// Without the prefix of the others.
    pub(super) registry: Registry,
    cpu_seconds: Counter<f64, AtomicU64>,
    resident_bytes: Gauge,
    open_files: Gauge,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Build {
    version: &'static str,
}

impl ProcessMetrics {
    pub(super) fn new() -> Self {
        let mut registry = Registry::default();
        let (cpu_seconds, resident_bytes, open_files) = (Counter::default(), Gauge::default(), Gauge::default());
        registry.register("dunlin_build", "The program", Info::new(Build { version: env!("CARGO_PKG_VERSION") }));
        registry.register("process_cpu_seconds", "Time on processors, of the system too", cpu_seconds.clone());
        registry.register(
            "process_resident_memory_bytes",
            "Memory in use, the page cache apart",
            resident_bytes.clone(),
        );
        registry.register("process_open_fds", "Open files and sockets", open_files.clone());
        Self { registry, cpu_seconds, resident_bytes, open_files }
    }

    /// Stays at 0 where the system does not tell.
    pub(super) fn observe(&self) {
        let clock = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        let seconds = clock.tv_sec as f64 + clock.tv_nsec as f64 / 1e9;
        self.cpu_seconds.inner().store(seconds.to_bits(), std::sync::atomic::Ordering::Relaxed);
        self.resident_bytes.set(gauge(resident_bytes().unwrap_or_default()));
        self.open_files.set(gauge(open_descriptors().unwrap_or_default()));
    }
}
