//! Measures the memory, descriptors and disk space of each node between rounds.

use super::polling::eventually;
use crate::live::checkers::drift::Drift;
use crate::live::config::options::Options;
use crate::live::harness::Harness;
use std::path::Path;

/// Each resource, and the growth that is allowed beyond the first rounds.
const RESOURCES: [(&str, u64); 3] = [("KiB of memory", 16 << 10), ("descriptors", 32), ("KiB of disk space", 16 << 10)];

/// The further growth with the default settings, in which the cache, the change logs and a few segments fill up slowly.
const DEFAULT_BUFFERS: [u64; 3] = [48 << 10, 0, 256 << 10];

/// The samples of each node.
pub(super) struct Resources(Vec<[Drift; 3]>);

impl Resources {
    pub(super) fn new(nodes: usize, options: &Options) -> Resources {
        let mut allowed = RESOURCES;
        if options.shipped_settings {
            for ((_, growth), buffers) in allowed.iter_mut().zip(DEFAULT_BUFFERS) {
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
