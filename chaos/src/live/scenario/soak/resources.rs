//! Measures the memory, descriptors and disk space of each node between rounds.

use super::polling::eventually;
use crate::live::checkers::drift::Drift;
use crate::live::config::options::Options;
use crate::live::harness::Harness;
use std::path::Path;

/// Each resource, and the growth that is allowed beyond the first rounds.
const RESOURCES: [(&str, u64); 3] = [("KiB of memory", 16 << 10), ("descriptors", 32), ("KiB of disk space", 16 << 10)];

/// The default `storage.cache_bytes`.
const CACHE_KIB: u64 = 24 << 10;

/// The memory of a full change log with its index: three times the default `limits.change_log_bytes`.
const CHANGE_LOG_KIB: u64 = 12 << 10;

/// Four segments of the default size.
const SEGMENTS_KIB: u64 = 256 << 10;

/// The samples of each node.
pub(super) struct Resources(Vec<[Drift; 3]>);

impl Resources {
    pub(super) fn new(nodes: usize, options: &Options) -> Resources {
        let mut allowed = RESOURCES;
        if options.shipped_settings {
            // These buffers fill up slowly. A node that serves a backup keeps its own change log and a copy of each node's.
            let memory = CACHE_KIB + (1 + nodes as u64) * CHANGE_LOG_KIB;
            for ((_, growth), buffers) in allowed.iter_mut().zip([memory, 0, SEGMENTS_KIB]) {
                *growth += buffers;
            }
        }
        Resources((0..nodes).map(|_| allowed.map(|(unit, growth)| Drift::new(unit, growth))).collect())
    }

    /// Takes and logs a sample of each node. Fails if a resource has kept growing.
    pub(super) async fn check(&mut self, harness: &mut Harness) -> Result<(), String> {
        let mut all = Vec::new();
        for (node, process) in harness.cluster.nodes.iter().enumerate() {
            let descriptors = eventually(async || harness.probe().metric(node, "process_open_fds").await).await?;
            let samples = [process.memory().last_bytes >> 10, descriptors, bytes_in(&process.data_dir()) >> 10];
            for (drift, sample) in self.0[node].iter_mut().zip(samples) {
                drift.add(sample).map_err(|why| format!("{}: {why}", process.name))?;
            }
            all.push(samples);
        }
        harness.log_event(&format!("{} of each node: {all:?}", RESOURCES.map(|(unit, _)| unit).join(", ")));
        Ok(())
    }
}

/// Returns the size of the files in a directory, except those that the node deletes meanwhile.
fn bytes_in(directory: &Path) -> u64 {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes_in(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        };
    }
    bytes
}
