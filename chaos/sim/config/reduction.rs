//! Restrictions that make the run of a seed smaller, for debugging and shrinking.

use super::fault::Fault;
use super::network::NetworkFaults;
use super::run_config::{Encoding, RunConfig, Survivors};
use dunlin_core::control::ActorGcMode;
use dunlin_core::node::NodeConfig;
use dunlin_model::base::Random;
use dunlin_store::Durability;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Restrictions on the configuration that a seed selects. `Display` formats them as options of `chaos sim`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reduction {
    /// The features and faults to disable.
    pub without: Vec<Part>,
    /// Maximum number of nodes; never fewer than the replication factor.
    pub nodes: Option<usize>,
    /// Maximum number of clients.
    pub clients: Option<usize>,
    /// Maximum number of keys.
    pub keys: Option<usize>,
    /// Maximum number of requests.
    pub operations: Option<usize>,
    /// Maximum duration of the safety phase in virtual milliseconds.
    pub duration_ms: Option<usize>,
    /// Selects another random schedule for the same configuration, unless it is 0.
    pub schedule: u64,
}

/// A feature or a class of faults that can be disabled in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// All classes of faults.
    Faults,
    /// Message loss, duplication, replay and long delays throughout the run.
    NetworkFaults,
    /// Layout changes.
    LayoutChanges,
    /// Permanent node failures during layout changes.
    Deaths,
    /// Static shards.
    ReplicaGroups,
    /// Several zones, and local quorums.
    Zones,
    /// Old binaries and upgrades.
    MixedVersions,
    /// Partition keys.
    PartitionKeys,
    /// Actor GC.
    ActorGc,
    /// Policy changes.
    PolicyChanges,
    /// Strong keys, including transactions.
    Strong,
    /// Transactions on strong keys.
    Transactions,
    /// Locks.
    Locks,
    /// Repeated writes with idempotency keys and claims.
    Repeats,
    /// Uploads, chunked values and their collection.
    ChunkedValues,
    /// Convergent counters.
    Counters,
    /// Compaction and the log's background jobs.
    Compaction,
    /// Scrubbing of sealed segments.
    Scrub,
    /// Listing requests.
    Listings,
    /// Watchers.
    Watchers,
    /// Values with a TTL.
    Expiry,
    /// Delete requests.
    Deletes,
    /// Padding that makes values larger.
    Padding,
    /// A hint size limit that is low enough to be reached.
    HintLimit,
    /// Wire encoding of messages.
    Encoding,
    /// Acknowledgements before fsync.
    UnsyncedWrites,
    /// Nodes that stay down in the liveness phase.
    MissingNodes,
    /// The checks of progress through lasting faults.
    Progress,
    /// One class of faults.
    Fault(Fault),
}

impl Part {
    /// Returns all parts, starting with those that simplify a run the most.
    pub fn all() -> impl Iterator<Item = Part> {
        let parts = [
            Part::Faults,
            Part::NetworkFaults,
            Part::LayoutChanges,
            Part::Deaths,
            Part::ReplicaGroups,
            Part::Zones,
            Part::MixedVersions,
            Part::PartitionKeys,
            Part::ActorGc,
            Part::PolicyChanges,
            Part::Strong,
            Part::Transactions,
            Part::Locks,
            Part::Repeats,
            Part::ChunkedValues,
            Part::Counters,
            Part::Compaction,
            Part::Scrub,
            Part::Listings,
            Part::Watchers,
            Part::Expiry,
            Part::Deletes,
            Part::Padding,
            Part::HintLimit,
            Part::Encoding,
            Part::UnsyncedWrites,
            Part::MissingNodes,
            Part::Progress,
        ];
        parts.into_iter().chain(Fault::ALL.map(Part::Fault))
    }

    fn disable(self, config: &mut RunConfig) {
        match self {
            Part::Faults => config.faults.clear(),
            Part::NetworkFaults => {
                config.network = NetworkFaults::NONE;
                config.bandwidth = None;
            }
            Part::Progress => config.checks_progress = false,
            Part::LayoutChanges => {
                config.layout_changes = None;
                config.deaths = false;
                config.initial_nodes = config.nodes;
                config.max_replicas = config.replicas;
            }
            Part::Deaths => config.deaths = false,
            Part::ReplicaGroups => config.replica_groups = false,
            Part::Zones => config.zones = 1,
            Part::MixedVersions => config.mixed_versions = false,
            Part::PartitionKeys => config.partition_keys = false,
            Part::ActorGc => {
                config.actor_gc_requests = None;
                config.actor_gc = ActorGcMode::Never;
            }
            Part::PolicyChanges => config.policy_changes = None,
            Part::Strong => config.strong = None,
            Part::Transactions => {
                if let Some(strong) = &mut config.strong {
                    strong.transactions = 0.0;
                }
            }
            Part::Locks => config.lock_clients = 0,
            Part::Repeats => config.repeating_clients = 0,
            Part::ChunkedValues => config.chunked = None,
            Part::Counters => config.counters = 0,
            Part::Compaction => config.compaction = None,
            Part::Scrub => config.scrub = None,
            Part::Listings => config.listings = 0.0,
            Part::Watchers => config.watchers = 0,
            Part::Expiry => config.expiring = 0.0,
            Part::Deletes => config.deletes = 0.0,
            Part::Padding => config.padding = 0,
            Part::HintLimit => config.hint_bytes = NodeConfig::default().hint_bytes,
            Part::Encoding => config.encoding = Encoding::Direct,
            Part::UnsyncedWrites => config.durability = Durability::Fsync,
            Part::MissingNodes => config.survivors = Survivors::All,
            Part::Fault(fault) => {
                config.faults.remove(&fault);
            }
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Part::Fault(fault) => format!("{fault:?}"),
            part => format!("{part:?}"),
        };
        for (at, letter) in name.chars().enumerate() {
            let hyphen = if at > 0 && letter.is_uppercase() { "-" } else { "" };
            write!(f, "{hyphen}{}", letter.to_ascii_lowercase())?;
        }
        Ok(())
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known = || Part::all().map(|part| part.to_string()).collect::<Vec<_>>().join(", ");
        Part::all().find(|part| part.to_string() == name).ok_or_else(|| format!("expected one of: {}", known()))
    }
}

impl Reduction {
    /// Returns a reduction that disables all faults. The workload and the operators remain.
    pub fn without_faults() -> Self {
        Self {
            without: vec![Part::Faults, Part::NetworkFaults, Part::Scrub, Part::MissingNodes, Part::Progress],
            ..Self::default()
        }
    }

    /// Draws a configuration and applies the restrictions. The run must continue with `random`.
    pub fn draw(&self, random: &mut Random) -> RunConfig {
        let mut config = RunConfig::draw(random);
        for part in &self.without {
            part.disable(&mut config);
        }
        let capped = |drawn: usize, limit: Option<usize>| limit.map_or(drawn, |limit| drawn.min(limit));
        config.nodes = capped(config.nodes, self.nodes).max(config.max_replicas);
        if !config.faults.contains(&Fault::Crash) {
            config.mixed_versions = false;
        }
        config.initial_nodes = config.initial_nodes.min(config.nodes);
        config.clients = capped(config.clients, self.clients);
        config.keys = capped(config.keys, self.keys);
        config.counters = capped(config.counters, self.keys);
        config.operations = capped(config.operations, self.operations);
        if let Some(longest) = self.duration_ms {
            config.max_safety_phase = config.max_safety_phase.min(Duration::from_millis(longest as u64));
        }
        for _ in 0..self.schedule {
            *random = random.fork();
        }
        config
    }
}

impl fmt::Display for Reduction {
    /// Writes a space before each option.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.without.is_empty() {
            let parts: Vec<String> = self.without.iter().map(Part::to_string).collect();
            write!(f, " --without {}", parts.join(","))?;
        }
        let limits = [
            ("nodes", self.nodes),
            ("clients", self.clients),
            ("keys", self.keys),
            ("operations", self.operations),
            ("duration-ms", self.duration_ms),
            ("schedule", usize::try_from(self.schedule).ok().filter(|schedule| *schedule > 0)),
        ];
        let given = limits.into_iter().filter_map(|(name, limit)| Some((name, limit?)));
        given.into_iter().try_for_each(|(name, limit)| write!(f, " --{name} {limit}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(reduction: &Reduction, seed: u64) -> RunConfig {
        reduction.draw(&mut Random::from_seed(seed))
    }

    #[test]
    fn every_part_parses_from_its_name_and_affects_some_seed() {
        for part in Part::all() {
            assert_eq!(part.to_string().parse(), Ok(part));
            let without = Reduction { without: vec![part], ..Reduction::default() };
            assert!((0..300).any(|seed| draw(&without, seed) != draw(&Reduction::default(), seed)), "{part}");
        }
        assert!("crashes".parse::<Part>().is_err());
    }

    #[test]
    fn reduced_configuration_is_valid() {
        let reduction = Reduction { nodes: Some(1), clients: Some(1), keys: Some(2), ..Reduction::default() };
        for config in (0..300).map(|seed| draw(&reduction, seed)) {
            assert!(
                config.nodes >= config.max_replicas && (config.replicas..=config.nodes).contains(&config.initial_nodes)
            );
            assert!(config.clients == 1 && config.keys <= 2);
        }
    }

    #[test]
    fn reduction_is_displayed_as_options() {
        let reduction = Reduction {
            without: vec![Part::Fault(Fault::SyncError), Part::LayoutChanges],
            keys: Some(1),
            schedule: 3,
            ..Reduction::default()
        };
        assert_eq!(reduction.to_string(), " --without sync-error,layout-changes --keys 1 --schedule 3");
        assert_eq!(Reduction::default().to_string(), "");
    }
}
