//! Measures elapsed time, CPU time, bytes read, memory and disk usage.

use procfs::process::{Io, Process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// The result of one workload, printed as one line of JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Line {
    /// Name of the engine.
    pub engine: String,
    /// Name of the workload.
    pub workload: String,
    /// Number of keys in the store.
    pub keys: u64,
    /// Length of each value.
    pub value_bytes: usize,
    /// Measurements by name. Each name includes its unit.
    pub figures: BTreeMap<String, f64>,
}

/// Measures time, CPU time and bytes read since it was started.
pub struct Watch {
    began: Instant,
    processor: Duration,
    read_bytes: u64,
}

impl Watch {
    /// Starts measuring.
    pub fn start() -> Watch {
        Watch { began: Instant::now(), processor: processor_time(), read_bytes: io().rchar }
    }

    /// Returns the measurements for `count` operations that have just finished.
    pub fn figures(&self, count: u64) -> BTreeMap<String, f64> {
        let seconds = self.began.elapsed().as_secs_f64();
        let processor = (processor_time() - self.processor).as_secs_f64();
        let count = count.max(1) as f64;
        let named = [
            ("count", count),
            ("seconds", seconds),
            ("per_second", count / seconds),
            ("cpu_us", processor * 1e6 / count),
            ("cpu_seconds", processor),
            ("read_mib", (io().rchar - self.read_bytes) as f64 / f64::from(1 << 20)),
        ];
        named.into_iter().map(|(name, figure)| (name.to_owned(), figure)).collect()
    }
}

/// Returns the user and system CPU time of all threads of this process.
fn processor_time() -> Duration {
    // `schedstat` is more precise, but it is per thread and omits threads that have exited.
    let stat = this_process().stat().expect("cannot read /proc/self/stat");
    Duration::from_secs_f64((stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64)
}

fn this_process() -> Process {
    Process::myself().expect("cannot open /proc/self")
}

fn io() -> Io {
    this_process().io().expect("cannot read /proc/self/io")
}

/// Returns the number of bytes that this process has read from the block device.
pub fn device_bytes_read() -> u64 {
    io().read_bytes
}

/// Returns the resident anonymous memory of this process in bytes.
pub fn anonymous_bytes() -> u64 {
    this_process().status().expect("cannot read /proc/self/status").rssanon.unwrap_or(0) << 10
}

/// Returns the disk space allocated to the files under a directory, in bytes.
pub fn disk_bytes(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let metadata = entry.metadata().ok()?;
            Some(if metadata.is_dir() { disk_bytes(&entry.path()) } else { metadata.blocks() * 512 })
        })
        .sum()
}

/// Evicts the files under a directory from the page cache.
pub fn drop_from_cache(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            drop_from_cache(&path);
        } else if let Ok(file) = fs::File::open(&path) {
            // The kernel evicts only clean pages.
            let _ = file.sync_all();
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
    }
}
