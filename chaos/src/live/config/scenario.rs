//! The catalog of scenarios: the name, setup and availability requirement of each.

use crate::live::cluster::local::Topology;
use crate::live::cluster::memory::BodyMemory;
use crate::live::report::verdict::Strictness;
use crate::live::workload::registers::Disks;
use clap::ValueEnum;
use std::fmt;

/// The smallest allowed segment size, so that segments are sealed early in a run.
pub(crate) const SEGMENT_BYTES: &str = "1MiB";

/// A hint limit of a few hundred records at most, so that a returning node depends on anti-entropy.
const FEW_HINT_BYTES: &str = "64KiB";

/// Largest cluster size in which a minority is a single node.
const MINORITY_IS_ONE: u64 = 4;

/// A fault scenario. Every scenario also checks convergence and that no acknowledged write is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Kill one node after a third of the load and restart it after two thirds: requests to other nodes succeed, hints
    /// are delivered
    KillOne,
    /// Kill one node and keep it down for --cut: 99.9 % of the requests to other nodes in that time succeed, with sloppy
    /// and strict quorums
    Outage,
    /// Kill a minority of the nodes after a third of the load and restart them after two thirds: the other nodes accept
    /// sloppy writes
    KillMinority,
    /// Kill a majority of the nodes and restart them after --cut: requests may fail, acknowledged writes survive
    KillMajority,
    /// Kill all nodes halfway through the load, then restart them and finish the load: acknowledged writes survive
    KillAll,
    /// Pause one node with SIGSTOP for --cut: requests to other nodes succeed
    Pause,
    /// Limit one node to a fifth of the CPU time for --cut: p99 latency at other nodes at most triples
    SlowCpu,
    /// Kill one node until the hint limit is exceeded, then restart it: anti-entropy repairs the missing writes
    LongAbsence,
    /// Give all nodes faulty wall clocks (ahead, behind, jumping, strobing, stuck) and restart one with another fault:
    /// requests succeed
    Clocks,
    /// Renew each node's certificate, then stop each node in turn with SIGTERM and restart it: no request fails
    RollingRestart,
    /// Upgrade three nodes from --old-binary to --binary, downgrade and upgrade them with kills, and raise the cluster
    /// version: no write or watch event is lost, and the Rust client hides the restarts
    Upgrade,
    /// Kill and restart one node, then kill the node that is delivering hints to it: no write is lost
    Hints,
    /// Partition a minority from the other nodes for --cut: both sides detect it, and replicas converge after it heals
    Partition,
    /// Drop all datagrams from one node to another for --cut: requests succeed
    OneWay,
    /// Partition and reconnect a minority every few seconds for --cut: sloppy requests succeed
    Flapping,
    /// Partition two halves that both reach one bridge node for --cut: requests may fail, acknowledged writes survive
    Bridge,
    /// Let each node reach a different majority for --cut (needs 4 or more nodes): requests may fail, acknowledged
    /// writes survive
    Ring,
    /// Delay one node's datagrams by 100 ms each way for --cut: p99 latency at other nodes at most triples
    SlowLink,
    /// Limit each link of one node to 64 KiB/s for --cut: p99 latency at other nodes at most triples
    Clogged,
    /// Drop 5 % of the datagrams between nodes for --cut: requests succeed
    Lossy,
    /// Drop 2 % and duplicate 5 % of datagrams, delay and reorder them, and limit links to 4 MiB/s for --cut: requests
    /// succeed
    BadNetwork,
    /// Connect three zones of two nodes by links with 60 ms round trips and 50 Mbit/s: requests take no extra round
    /// trips, and puts succeed beside four uploads for --cut
    ThreeSites,
    /// Partition two zones of three nodes with N = 6 for --cut, and restart nodes: both zones serve `local_quorum` with
    /// read-your-writes, and converge afterwards
    TwoSites,
    /// Flip bits in the sealed segments of a running node: no corrupt value is returned, all records are repaired
    Rot,
    /// Truncate sealed segments of a running node: no corrupt value is returned, all records are repaired
    Truncation,
    /// Delay each fsync of one node by 50 ms for --cut (needs strace): p99 latency at other nodes at most triples
    SlowDisk,
    /// Fail an fsync of one node (needs strace) and restart it after --cut: it exits with status 10, requests to other
    /// nodes succeed
    SyncError,
    /// Kill one node, delete its data directory and restart it: the node bootstraps from the other replicas
    Wipe,
    /// Fill one node's disk for --cut (needs root): other nodes accept its writes, and it recovers when space is freed
    DiskFull,
    /// Fill the disk of a single node to its reserve, then completely (needs root): puts get 507, deletes can use the
    /// reserve, and the node recovers when space is freed
    DiskReserve,
    /// Fail a sync of a single node or kill it inside a system call, --points times (needs strace): it exits and
    /// recovers as the fault requires
    Syscalls,
    /// Add two nodes, remove two and replace one while records are rewritten: p99 put latency at most doubles
    LayoutChanges,
    /// Remove and re-add a node repeatedly while a minority is killed or partitioned: every layout change finishes
    LayoutFaults,
    /// Apply two conflicting layout changes concurrently, repeatedly: exactly one succeeds each time
    TwoOperators,
    /// Watch keys during a kill, a partition, a pause, a restart of all nodes and (with 4 or more nodes) layout changes:
    /// after each, the maps of all watchers equal the store
    Watch,
    /// Increment convergent counters through all nodes during kills, a wiped disk, a layout change and a partition: both
    /// sides accept sloppy increments, and each acknowledged increment counts exactly once
    Counters,
    /// Add far more clients than the nodes can serve: excess requests get 503, throughput stays above 80 %
    Overload,
    /// Let one user attack each shared resource for --cut, then revoke it: no request of another user fails
    HostileUser,
    /// Add 32 clients that write one key for --cut: the key has at most one sibling per writer, requests succeed
    HotKey,
    /// Open 10,000 idle connections for --cut: p99 latency at most triples
    IdleConnections,
    /// Read, write and compare-and-set strong keys during kills, pauses, partitions and layout changes (with 4 or more
    /// nodes) for --duration or --cut: the history is linearizable, and a counter loses no increment
    Register,
    /// Transfer money in one-shot and nested transactions under the faults of `register`: the history is strictly
    /// serializable, and no lock or record remains
    Bank,
    /// Use all features on five nodes during faults and administration for --duration (needs HAProxy): after each round,
    /// all data is correct, all clients make progress, and memory, descriptors and disk usage have not grown
    Soak,
    /// Combine random network, process and clock faults with layout changes for --cut: requests may fail, acknowledged
    /// writes survive
    Everything,
}

impl Scenario {
    /// Returns the name and description of every scenario.
    pub fn listed() -> Vec<(String, String)> {
        let describe = |scenario: &Scenario| Some(scenario.to_possible_value()?.get_help()?.to_string());
        Self::value_variants().iter().filter_map(|scenario| Some((scenario.to_string(), describe(scenario)?))).collect()
    }

    /// Returns the topology of a scenario with several zones, which overrides `--nodes`.
    pub(crate) fn sites(self) -> Option<Topology> {
        match self {
            Scenario::ThreeSites => Some(Topology::THREE_SITES),
            Scenario::TwoSites => Some(Topology::TWO_SITES),
            Scenario::Soak => Some(Topology::UNEVEN_ZONES),
            _ => None,
        }
    }

    /// Returns whether the scenario needs the network proxy.
    pub(crate) fn disturbs_links(self) -> bool {
        use Scenario::{BadNetwork, Bridge, Clogged, Flapping, Lossy, OneWay, Partition, Ring, SlowLink};
        use Scenario::{Bank, Counters, Everything, Hints, LayoutFaults, Register, Watch};
        let by_links =
            matches!(self, Partition | OneWay | Flapping | Bridge | Ring | SlowLink | Clogged | Lossy | BadNetwork);
        by_links
            || self.sites().is_some()
            || matches!(self, Hints | LayoutFaults | Register | Bank | Watch | Counters | Everything)
    }

    /// Returns how many of the nodes have a faulty clock. These run the harness executable, not the binary under test.
    pub(crate) fn wrong_clocks(self, nodes: usize) -> usize {
        match self {
            Scenario::Clocks => nodes,
            Scenario::Everything => nodes / 2,
            _ => 0,
        }
    }

    /// Returns whether the scenario attaches strace to a node.
    pub(crate) fn tampers_with_syncs(self) -> bool {
        matches!(self, Scenario::SlowDisk | Scenario::SyncError)
    }

    /// Returns the environment variables that the scenario sets on all nodes, with their values.
    pub(crate) fn settings(self) -> Vec<(&'static str, &'static str)> {
        let small_segments = ("DUNLIN_STORAGE_SEGMENT_BYTES", SEGMENT_BYTES);
        match self {
            Scenario::Rot | Scenario::Truncation | Scenario::Upgrade => vec![small_segments],
            Scenario::LongAbsence => vec![("DUNLIN_REPAIR_HINT_BYTES", FEW_HINT_BYTES)],
            // A minority of the nodes can have a majority of a key's replicas, and only sloppy requests then succeed.
            Scenario::KillMinority
            | Scenario::Partition
            | Scenario::Flapping
            | Scenario::LayoutFaults
            | Scenario::Counters => {
                vec![("DUNLIN_DEFAULTS_SLOPPY", "true")]
            }
            // Larger buffers would hide a leak.
            Scenario::Soak => vec![
                small_segments,
                ("DUNLIN_STORAGE_CACHE_BYTES", "1MiB"),
                ("DUNLIN_LIMITS_CHANGE_LOG_BYTES", "128KiB"),
                ("DUNLIN_STORAGE_CHUNK_GRACE", "5s"),
            ],
            _ => Vec::new(),
        }
    }

    /// Returns how much memory request bodies may take on a node.
    pub(crate) fn body_memory(self) -> BodyMemory {
        match self {
            Scenario::Outage | Scenario::Overload | Scenario::ThreeSites => BodyMemory::AtLimit,
            Scenario::HostileUser => BodyMemory::WithTransactions,
            _ => BodyMemory::Negligible,
        }
    }

    /// Returns the availability that the scenario requires in a cluster of `nodes` nodes.
    pub(crate) fn strictness(self, nodes: u64) -> Strictness {
        match self {
            // The time limit of the availability guarantee covers one isolated node, not a larger minority.
            Scenario::Partition if nodes <= MINORITY_IS_ONE => Strictness::ShortWindow,
            Scenario::KillOne | Scenario::KillMinority | Scenario::KillAll | Scenario::Pause => Strictness::ShortWindow,
            Scenario::Hints | Scenario::Rot | Scenario::Truncation | Scenario::Wipe => Strictness::ShortWindow,
            Scenario::LongAbsence | Scenario::Clocks | Scenario::SyncError | Scenario::Upgrade => {
                Strictness::ShortWindow
            }
            Scenario::RollingRestart | Scenario::HostileUser => Strictness::NoFailures,
            Scenario::Partition | Scenario::OneWay | Scenario::Flapping => Strictness::SmallFraction,
            Scenario::Lossy | Scenario::BadNetwork | Scenario::ThreeSites | Scenario::TwoSites => {
                Strictness::SmallFraction
            }
            Scenario::LayoutChanges | Scenario::LayoutFaults | Scenario::TwoOperators => Strictness::SmallFraction,
            Scenario::Outage | Scenario::HotKey | Scenario::DiskFull => Strictness::SmallFraction,
            Scenario::SlowLink | Scenario::Clogged => Strictness::SteadyLatency,
            Scenario::SlowCpu | Scenario::SlowDisk | Scenario::IdleConnections => Strictness::SteadyLatency,
            Scenario::Counters | Scenario::Watch | Scenario::DiskReserve | Scenario::Syscalls => {
                Strictness::AnyFailures
            }
            Scenario::Overload => Strictness::Refusals,
            // The availability guarantee does not cover partial partitions.
            Scenario::Bridge | Scenario::Ring => Strictness::AnyFailures,
            Scenario::KillMajority | Scenario::Register | Scenario::Bank | Scenario::Soak | Scenario::Everything => {
                Strictness::AnyFailures
            }
        }
    }

    /// Returns whether the scenario corrupts or deletes a node's data.
    pub(crate) fn disks(self) -> Disks {
        if matches!(self, Scenario::Rot | Scenario::Truncation | Scenario::Wipe | Scenario::Counters) {
            Disks::Corrupted
        } else {
            Disks::Intact
        }
    }

    /// Returns the number of nodes that join during the scenario.
    pub(crate) fn joining_nodes(self) -> usize {
        match self {
            Scenario::LayoutChanges => 3,
            _ => 0,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_is_listed_with_its_expectation() {
        let listed = Scenario::listed();
        assert_eq!(listed.len(), Scenario::value_variants().len());
        assert!(listed.iter().all(|(name, what)| !name.is_empty() && what.contains(':')), "{listed:?}");
    }
}
