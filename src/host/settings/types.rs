//! Parsing of the Dunlin-specific setting types.

use super::allowed_origin::AllowedOrigin;
use super::host_pattern::HostPattern;
use super::host_port::HostPort;
use super::spec::list_items;
use super::value::{Input, Setting};
use super::{Bounds, Shape};
use crate::platform::platform;
use dunlin_api::Consistency;
use dunlin_core::replication::{Quorum, Sloppiness};
use dunlin_model::base::ClusterId;
use dunlin_store::{Compression, CompressionRules, Durability};
use std::net::SocketAddr;

/// Upper limit for [`ShardCount::Auto`], and the highest value of the setting.
const MAX_SHARDS: usize = 64;

/// Under a memory limit, [`ShardCount::Auto`] allows one shard for this many bytes. Each has its own heap and buffers.
const MEMORY_BYTES_PER_SHARD: u64 = 128 << 20;

/// The number of shards of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardCount {
    /// Three shards for every four cores. The storage thread, the background jobs and the kernel need the others.
    Auto,
    /// This many shards.
    Fixed(u32),
}

impl ShardCount {
    /// Returns the number of shards for each of `nodes` nodes that share the cores available to this process. On Linux
    /// that respects the CPU affinity and the cgroup's limits on CPU and memory.
    pub fn per_node(self, nodes: usize) -> usize {
        let nodes = nodes.max(1);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let memory_bytes = platform().memory_limit().unwrap_or(u64::MAX);
        self.for_resources(cores / nodes, memory_bytes / nodes as u64)
    }

    /// Returns the number of shards of this process. An automatic count leaves no shard without a partition.
    pub fn for_partitions(self, partitions: usize) -> usize {
        match self {
            ShardCount::Auto => self.per_node(1).min(partitions),
            ShardCount::Fixed(count) => count as usize,
        }
    }

    fn for_resources(self, cores: usize, memory_bytes: u64) -> usize {
        let fitting = usize::try_from(memory_bytes / MEMORY_BYTES_PER_SHARD).unwrap_or(usize::MAX);
        match self {
            ShardCount::Auto => (cores * 3 / 4).min(fitting).clamp(1, MAX_SHARDS),
            ShardCount::Fixed(count) => count as usize,
        }
    }
}

impl Setting for ShardCount {
    const SHAPE: Shape = Shape::Plain;

    fn read(input: &Input) -> Option<Self> {
        if input.text() == Some("auto") { Some(ShardCount::Auto) } else { u32::read(input).map(ShardCount::Fixed) }
    }

    fn allowed(bounds: Bounds) -> String {
        format!("{}, or \"auto\"", u32::allowed(bounds))
    }
}

/// The minimum severity of logged events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// Problems that need an operator.
    Error,
    /// Problems that may need an operator.
    Warn,
    /// Normal operational events.
    Info,
    /// Details for diagnosing problems.
    Debug,
    /// All events.
    Trace,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A type whose values are chosen by name.
trait Choice: Copy + 'static {
    const CHOICES: &'static [(&'static str, Self)];
}

impl Choice for Consistency {
    const CHOICES: &'static [(&'static str, Self)] = &[("eventual", Self::Eventual), ("strong", Self::Strong)];
}

impl Choice for Durability {
    const CHOICES: &'static [(&'static str, Self)] =
        &[("fsync", Self::Fsync), ("os", Self::Os), ("memory", Self::Memory)];
}

impl Choice for Compression {
    const CHOICES: &'static [(&'static str, Self)] = &[("none", Self::None), ("lz4", Self::Lz4), ("zstd", Self::Zstd)];
}

impl Choice for LogLevel {
    const CHOICES: &'static [(&'static str, Self)] = &[
        ("error", Self::Error),
        ("warn", Self::Warn),
        ("info", Self::Info),
        ("debug", Self::Debug),
        ("trace", Self::Trace),
    ];
}

impl Choice for LogFormat {
    const CHOICES: &'static [(&'static str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}

impl<T: Choice> Setting for T {
    fn read(input: &Input) -> Option<Self> {
        let text = input.text()?;
        T::CHOICES.iter().find(|(name, _)| *name == text).map(|(_, value)| *value)
    }

    fn allowed(_: Bounds) -> String {
        T::CHOICES.iter().map(|(name, _)| format!("{name:?}")).collect::<Vec<_>>().join(" or ")
    }
}

impl Setting for CompressionRules {
    /// Reads one algorithm for all keys, or one per prefix as a TOML table or as comma-separated `prefix=name` pairs.
    fn read(input: &Input) -> Option<Self> {
        let rules: Vec<(&str, &str)> = match (input.table(), input.text()) {
            (Some(table), _) => table.collect::<Option<_>>()?,
            (_, Some(text)) if text.contains('=') => {
                list_items(text).map(|item| item.rsplit_once('=')).collect::<Option<_>>()?
            }
            (_, text) => vec![("", text?)],
        };
        let named =
            |name: &str| Compression::CHOICES.iter().find(|(choice, _)| *choice == name).map(|(_, value)| *value);
        let rules: Option<Vec<_>> =
            rules.iter().map(|(prefix, name)| Some((prefix.as_bytes().to_vec(), named(name)?))).collect();
        rules.filter(|rules| input.bounds.contains(rules.len() as u64)).map(CompressionRules::new)
    }

    fn allowed(bounds: Bounds) -> String {
        let max = bounds.max;
        format!(
            "{}, or a table of up to {max} key prefixes such as {{ \"\" = \"lz4\", \"logs/\" = \"zstd\" }} (as \
             a flag: =lz4,logs/=zstd)",
            Compression::allowed(bounds)
        )
    }
}

impl Setting for Quorum {
    fn read(input: &Input) -> Option<Self> {
        let count = |number| u8::try_from(number).ok().filter(|count| input.bounds.contains((*count).into()));
        match (input.number(), input.text()) {
            (Some(number), _) => count(number).map(Quorum::Count),
            (_, Some(text)) => match Quorum::parse(text)? {
                Quorum::Count(number) => count(number.into()).map(Quorum::Count),
                named => Some(named),
            },
            _ => None,
        }
    }

    fn allowed(bounds: Bounds) -> String {
        format!("\"one\", \"quorum\", \"local_quorum\", \"all\" or a number from {} to {}", bounds.min, bounds.max)
    }
}

impl Setting for Sloppiness {
    const SHAPE: Shape = Shape::Plain;

    fn read(input: &Input) -> Option<Self> {
        bool::read(input).map(|sloppy| if sloppy { Sloppiness::Sloppy } else { Sloppiness::Strict })
    }

    fn allowed(bounds: Bounds) -> String {
        bool::allowed(bounds)
    }
}

impl Setting for ClusterId {
    fn read(input: &Input) -> Option<Self> {
        input.text()?.parse().ok()
    }

    fn allowed(_: Bounds) -> String {
        "32 hexadecimal digits".into()
    }
}

impl Setting for SocketAddr {
    fn read(input: &Input) -> Option<Self> {
        input.text()?.parse().ok()
    }

    fn allowed(_: Bounds) -> String {
        "an IP address and a port (127.0.0.1:8101, [::1]:8101)".into()
    }
}

impl Setting for HostPort {
    fn read(input: &Input) -> Option<Self> {
        input.text()?.parse().ok()
    }

    fn allowed(_: Bounds) -> String {
        "a host and a port (db1.example.org:7400, 10.0.0.1:7400, [::1]:7400)".into()
    }
}

impl Setting for AllowedOrigin {
    fn read(input: &Input) -> Option<Self> {
        AllowedOrigin::parse(input.text()?)
    }

    fn allowed(_: Bounds) -> String {
        "an origin without a path (https://app.example.org, http://localhost:5173) or *".into()
    }
}

impl Setting for HostPattern {
    fn read(input: &Input) -> Option<Self> {
        input.text()?.parse().ok()
    }

    fn allowed(_: Bounds) -> String {
        "a host name without a port (db.example.org), a wildcard (*.example.org) or *".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automatic_shard_count_follows_the_cores_within_limits() {
        let counts = [0, 1, 2, 4, 8, 64, 256].map(|cores| ShardCount::Auto.for_resources(cores, u64::MAX));
        assert_eq!(counts, [1, 1, 1, 3, 6, 48, 64]);
        assert_eq!([64 << 20, 1 << 30].map(|bytes| ShardCount::Auto.for_resources(64, bytes)), [1, 8]);
        assert_eq!(ShardCount::Auto.for_partitions(1), 1);
        assert_eq!(ShardCount::Fixed(9).for_resources(2, 0), 9);
    }
}
