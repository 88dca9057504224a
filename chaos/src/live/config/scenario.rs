//! The catalog of scenarios: the name, setup and availability requirement of each.

use crate::live::cluster::memory::BodyMemory;
use crate::live::report::verdict::Strictness;
use crate::live::workload::registers::Disks;
use clap::ValueEnum;
use std::fmt;

/// Segments of so many bytes are sealed soon; the least that is allowed.
const SEGMENT_BYTES: &str = "1MiB";

/// What a node may hold for others where hints must not be enough: some hundred records.
const FEW_HINT_BYTES: &str = "64KiB";

/// How fast replicas fill where the layout changes every few seconds: so fast that clients feel it.
const FAST_BOOTSTRAP_RATE: &str = "512MiB";

/// Of no more nodes than these a minority is one.
const MINORITY_IS_ONE: u64 = 4;

/// What happens to the cluster, and what it promises all the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// SIGKILL of one node a third of the way, restart at two thirds: nothing else fails, hints drain, all is read back
    KillOne,
    /// SIGKILL of fewer than half of the nodes at once, restart at two thirds: the others take writes, nothing is lost
    KillMinority,
    /// SIGKILL of more than half of the nodes at once, restart after --cut: what cannot be written is refused, nothing is lost
    KillMajority,
    /// SIGKILL of all nodes at once half-way, restart: every acknowledged write is there, then the rest is written
    KillAll,
    /// SIGSTOP of one node for --cut, then it goes on with what it believed: requests to the others go on, nothing is lost
    Pause,
    /// One node gets a fifth of the processor's time, for --cut: requests to the others take at most three times as long as before, nothing is lost
    SlowCpu,
    /// One node killed while more is written than hints may hold, and back at two thirds: it gets the rest by exchange, nothing is lost
    LongAbsence,
    /// All wall clocks wrong (100 years ahead, 288 s behind, jumping, strobing, stuck), one node killed and back with another one: requests go on, nothing is lost
    Clocks,
    /// SIGTERM and restart of one node after the other under load: no request fails
    RollingRestart,
    /// New certificates for one node after the other under load, then a restart of each: no request fails
    Certificates,
    /// One node killed and back, and the holder of its hints killed while it hands them over: none is lost
    Hints,
    /// A minority of the nodes cut off a third of the way, for --cut: both sides give each other up and take writes, heal by themselves, nothing is lost
    Partition,
    /// Nothing that one node sends reaches another, for --cut, while it hears it: requests go on, nothing is lost
    OneWay,
    /// A minority of the nodes cut off and joined again every few seconds, for --cut: requests go on, nothing is lost
    Flapping,
    /// Two halves cut off from each other, and one node that both reach, for --cut: requests may fail, nothing is lost
    Bridge,
    /// Every node reaches a majority, and no two the same, for --cut (4 nodes or more): requests may fail, nothing is lost
    Ring,
    /// All datagrams of one node 100 ms late each way, for --cut: requests to the others take at most three times as long as before, nothing is lost
    SlowLink,
    /// Each link of one node carries 64 KiB a second, for --cut: requests to the others take at most three times as long as before, nothing is lost
    Clogged,
    /// 5 % of all datagrams between nodes lost, for --cut: requests go on, nothing is lost
    Lossy,
    /// Datagrams between nodes are lost (2 %), doubled (5 %), late, out of order, and limited to 4 MiB a second and link, for --cut: requests go on, nothing is lost
    BadNetwork,
    /// Bytes of a running node's sealed segments change half-way: nothing wrong is read, nothing is lost, all is repaired
    Rot,
    /// Sealed segments of a running node lose their ends half-way: nothing wrong is read, nothing is lost, all is repaired
    Truncation,
    /// Each sync of one node 50 ms late, for --cut (needs strace): requests to the others take at most three times as long as before, nothing is lost
    SlowDisk,
    /// A sync of one node fails (needs strace): it ends with status 10, comes back after --cut, nothing else fails, nothing is lost
    SyncError,
    /// One node is killed and loses its disk, and comes back with its own files alone: it fills again, nothing is lost
    Wipe,
    /// Another program takes all space of one node's disk, for --cut (root only): the others take its writes, it recovers by itself
    DiskFull,
    /// With all records written again and again: two nodes join, one leaves, another leaves, one is replaced; nothing is lost
    LayoutChanges,
    /// A node leaves the layout and comes back, again and again, while a minority is killed or cut off: every change ends, nothing is lost
    LayoutFaults,
    /// Two operators change the layout at the same time, again and again: one wins, the other is told, nothing is lost
    TwoOperators,
    /// Many more clients than the nodes can carry: they refuse some (503), answer as many as before, and recover
    Overload,
    /// 32 more clients write one key, for --cut: it has no more siblings than writers, requests go on, nothing is lost
    HotKey,
    /// 10,000 connections that say nothing, for --cut: requests take at most three times as long as before, nothing is lost
    IdleConnections,
    /// The same records written again and again for --duration, with a short fault of one node now and then: memory stays bounded, nothing is lost
    Soak,
    /// Links and processes broken at the same time in ever new ways, with some wrong clocks, while the layout changes, for --cut: requests may fail, nothing is lost
    Everything,
}

impl Scenario {
    /// All of them, by name, with what each does and promises.
    pub fn listed() -> Vec<(String, String)> {
        let told = |scenario: &Scenario| Some(scenario.to_possible_value()?.get_help()?.to_string());
        Self::value_variants().iter().filter_map(|scenario| Some((scenario.to_string(), told(scenario)?))).collect()
    }

    /// Does it do anything to the network between nodes?
    pub(crate) fn disturbs_links(self) -> bool {
        use Scenario::{BadNetwork, Bridge, Clogged, Flapping, Lossy, OneWay, Partition, Ring, SlowLink};
        let by_links =
            matches!(self, Partition | OneWay | Flapping | Bridge | Ring | SlowLink | Clogged | Lossy | BadNetwork);
        by_links || matches!(self, Scenario::Hints | Scenario::LayoutFaults | Scenario::Soak | Scenario::Everything)
    }

    /// How many of so many nodes have a wrong clock. These are the harness's own program, not the one under test.
    pub(crate) fn wrong_clocks(self, nodes: usize) -> usize {
        match self {
            Scenario::Clocks => nodes,
            Scenario::Everything => nodes / 2,
            _ => 0,
        }
    }

    /// Does it take strace, attached to a node?
    pub(crate) fn tampers_with_syncs(self) -> bool {
        matches!(self, Scenario::SlowDisk | Scenario::SyncError)
    }

    /// A setting that all nodes have for it, as a variable.
    pub(crate) fn setting(self) -> Option<(&'static str, &'static str)> {
        match self {
            Scenario::Rot | Scenario::Truncation => Some(("DUNLIN_STORAGE_SEGMENT_BYTES", SEGMENT_BYTES)),
            Scenario::LongAbsence => Some(("DUNLIN_REPAIR_HINT_BYTES", FEW_HINT_BYTES)),
            Scenario::LayoutFaults | Scenario::TwoOperators | Scenario::Everything => {
                Some(("DUNLIN_REPAIR_BOOTSTRAP_RATE", FAST_BOOTSTRAP_RATE))
            }
            _ => None,
        }
    }

    /// Do values of clients count in the nodes' memory?
    pub(crate) fn body_memory(self) -> BodyMemory {
        match self {
            Scenario::Overload => BodyMemory::AtLimit,
            _ => BodyMemory::Negligible,
        }
    }

    /// What is expected of requests to living nodes meanwhile.
    pub(crate) fn strictness(self, nodes: u64) -> Strictness {
        match self {
            // P6 is about one node away, not about two of five that go on by themselves.
            Scenario::Partition if nodes <= MINORITY_IS_ONE => Strictness::ShortWindow,
            Scenario::KillOne | Scenario::KillMinority | Scenario::KillAll | Scenario::Pause => Strictness::ShortWindow,
            Scenario::Hints | Scenario::Rot | Scenario::Truncation | Scenario::Wipe => Strictness::ShortWindow,
            Scenario::LongAbsence | Scenario::Clocks | Scenario::SyncError => Strictness::ShortWindow,
            Scenario::RollingRestart | Scenario::Certificates => Strictness::NoFailures,
            Scenario::Partition | Scenario::OneWay | Scenario::Flapping => Strictness::SmallShare,
            Scenario::Lossy | Scenario::BadNetwork => Strictness::SmallShare,
            Scenario::LayoutChanges | Scenario::LayoutFaults | Scenario::TwoOperators => Strictness::SmallShare,
            Scenario::HotKey | Scenario::Soak | Scenario::DiskFull => Strictness::SmallShare,
            Scenario::SlowLink | Scenario::Clogged => Strictness::SteadyLatency,
            Scenario::SlowCpu | Scenario::SlowDisk | Scenario::IdleConnections => Strictness::SteadyLatency,
            Scenario::Overload => Strictness::Refusals,
            // Nor about two that both see a third.
            Scenario::Bridge | Scenario::Ring => Strictness::AnyFailures,
            Scenario::KillMajority | Scenario::Everything => Strictness::AnyFailures,
        }
    }

    /// Does any node lose data in it?
    pub(crate) fn disks(self) -> Disks {
        if matches!(self, Scenario::Rot | Scenario::Truncation | Scenario::Wipe) {
            Disks::Corrupted
        } else {
            Disks::Intact
        }
    }

    /// Nodes that join in the course of it.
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
    fn every_scenario_is_listed_with_what_it_promises() {
        let listed = Scenario::listed();
        assert_eq!(listed.len(), Scenario::value_variants().len());
        assert!(listed.iter().all(|(name, what)| !name.is_empty() && what.contains(':')), "{listed:?}");
    }
}
