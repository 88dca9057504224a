//! Computes the impact of a node or zone failure before, during and after a layout change.

use crate::base::{NodeId, majority};
use crate::ring::{Layout, LayoutNode, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// A value for R or W that means all copies, for any N.
pub const ALL_COPIES: usize = usize::MAX;

/// The read and write quorums. `None` means a majority, and a number above N is never reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Quorums {
    pub(super) reads: Option<usize>,
    pub(super) writes: Option<usize>,
}

/// A planned change and the current state of the cluster.
#[derive(Clone, Copy)]
pub(super) struct Transition<'a> {
    /// The layout that reads use. Its primaries have complete copies; those of later versions may not.
    pub(super) reading: &'a Layout,
    /// The current layout.
    pub(super) from: &'a Layout,
    /// The planned layout.
    pub(super) to: &'a Layout,
    /// Nodes that have bootstrapped all their partitions of the current layout.
    pub(super) synced: &'a [NodeId],
    /// Unreachable nodes. The change cannot finish until they return.
    pub(super) down: &'a [NodeId],
    pub(super) quorums: Quorums,
}

/// The partitions affected by a failure in one phase of a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Impact {
    /// The number of partitions that lose their read quorum.
    pub reads: usize,
    /// The number of partitions that lose their write quorum.
    pub writes: usize,
    /// The number of partitions that lose all complete copies.
    pub copies: usize,
    /// The partitions that lose all complete copies.
    #[serde(default)]
    #[schema(required)]
    pub lost: Vec<PartitionId>,
}

/// The impact of a failure in each phase of a change. Partitions that are already affected are not counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailureImpact {
    /// The impact now, including any earlier change that is still in progress.
    pub before: Impact,
    /// The impact during the transfer. Reads use the old primaries, writes need both sets, and only the old copies are
    /// complete.
    pub during: Impact,
    /// The impact once the change has finished.
    pub after: Impact,
}

/// The impact of the existing failures, and the additional impact of each node and zone failing.
#[derive(Default)]
pub(super) struct FailureAnalysis {
    pub(super) baseline: FailureImpact,
    pub(super) nodes: BTreeMap<NodeId, FailureImpact>,
    pub(super) zones: BTreeMap<String, FailureImpact>,
}

/// Whether one partition has a read quorum, a write quorum and a complete copy.
#[derive(Clone, Copy)]
struct State {
    reads: bool,
    writes: bool,
    copies: bool,
}

/// One partition's state before, during and after the change.
struct States([State; 3]);

impl States {
    const HEALTHY: States = States([State { reads: true, writes: true, copies: true }; 3]);
}

impl Quorums {
    fn of(wanted: Option<usize>, copies: usize) -> usize {
        match wanted {
            None => majority(copies),
            Some(ALL_COPIES) => copies,
            Some(count) => count,
        }
    }

    /// Returns the smallest number of copies that is certain to contain every acknowledged write.
    pub(super) fn covering_copies(self, copies: usize) -> usize {
        (copies + 1).saturating_sub(Self::of(self.writes, copies)).max(1)
    }
}

impl FailureImpact {
    fn add(&mut self, partition: PartitionId, with: &States, without: &States) {
        let phases = [&mut self.before, &mut self.during, &mut self.after];
        for ((impact, with), without) in phases.into_iter().zip(with.0).zip(without.0) {
            if with.reads && !without.reads {
                impact.reads += 1;
            }
            if with.writes && !without.writes {
                impact.writes += 1;
            }
            if with.copies && !without.copies {
                impact.lost.push(partition);
            }
            impact.copies = impact.lost.len();
        }
    }

    /// Returns whether no partition is affected in any phase.
    pub fn is_harmless(&self) -> bool {
        *self == Self::default()
    }
}

impl<'a> Transition<'a> {
    /// Returns whether this change or the previous one declares `node` dead.
    pub(super) fn is_dead(&self, node: &NodeId) -> bool {
        self.to.dead.contains(node) || self.from.dead.contains(node)
    }

    /// Returns whether `node` is reachable and not declared dead.
    pub(super) fn is_available(&self, node: &NodeId) -> bool {
        !self.is_dead(node) && !self.down.contains(node)
    }

    /// Returns the nodes of all three layouts, each with its newest entry.
    pub(super) fn nodes(&self) -> BTreeMap<NodeId, &'a LayoutNode> {
        let layouts = [self.reading, self.from, self.to].into_iter();
        layouts.flat_map(|layout| &layout.nodes).map(|node| (node.id, node)).collect()
    }

    /// Returns the nodes that have a complete copy of the partition, including dead ones.
    pub(super) fn complete_replicas(&self, partition: PartitionId) -> BTreeSet<NodeId> {
        let newcomers = self.from.primaries(partition).iter().filter(|node| self.synced.contains(node));
        self.reading.primaries(partition).iter().chain(newcomers).copied().collect()
    }

    /// Returns the partition's states if the nodes selected by `gone` fail too.
    fn states(&self, partition: PartitionId, gone: impl Fn(&NodeId) -> bool) -> States {
        let reading = self.reading.primaries(partition);
        let old = self.from.primaries(partition);
        let new = self.to.primaries(partition);
        let now = |node: &NodeId| self.is_available(node) && !gone(node);
        let later = |node: &NodeId| !self.is_dead(node) && !gone(node);
        let enough = |wanted: Option<usize>, row: &[NodeId], up: &dyn Fn(&NodeId) -> bool| {
            row.iter().filter(|node| up(node)).count() >= Quorums::of(wanted, row.len())
        };
        let Quorums { reads, writes } = self.quorums;
        let before = State {
            reads: enough(reads, reading, &now),
            writes: enough(writes, reading, &now) && enough(writes, old, &now),
            copies: self.complete_replicas(partition).iter().any(now),
        };
        let during = State { writes: before.writes && enough(writes, new, &now), ..before };
        let after = State {
            reads: enough(reads, new, &later),
            writes: enough(writes, new, &later),
            copies: new.iter().any(later),
        };
        States([before, during, after])
    }
}

impl FailureAnalysis {
    /// Simulates the failure of each surviving node and of each zone.
    pub(super) fn of(transition: &Transition<'_>) -> Self {
        let mut failures = Self::default();
        let nodes = transition.nodes();
        for partition in transition.to.partitioning.all() {
            failures.count(transition, &nodes, partition);
        }
        failures
    }

    fn count(&mut self, transition: &Transition<'_>, nodes: &BTreeMap<NodeId, &LayoutNode>, partition: PartitionId) {
        let rows = [transition.reading, transition.from, transition.to].map(|layout| layout.primaries(partition));
        let living = rows.into_iter().flatten().copied().filter(|node| !transition.is_dead(node));
        let touched: BTreeSet<NodeId> = living.collect();
        let with = transition.states(partition, |_| false);
        self.baseline.add(partition, &States::HEALTHY, &with);
        for &node in &touched {
            let without = transition.states(partition, |gone| *gone == node);
            self.nodes.entry(node).or_default().add(partition, &with, &without);
        }
        let zone_of = |node: &NodeId| nodes.get(node).map(|node| node.zone.as_str());
        for zone in touched.iter().filter_map(zone_of).collect::<BTreeSet<&str>>() {
            let without = transition.states(partition, |gone| zone_of(gone) == Some(zone));
            self.zones.entry(zone.to_owned()).or_default().add(partition, &with, &without);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{layout, nodes, zoned};

    /// Returns a change in a healthy, idle cluster with majority quorums.
    fn change<'a>(from: &'a Layout, to: &'a Layout) -> Transition<'a> {
        Transition { reading: from, from, to, synced: &[], down: &[], quorums: Quorums { reads: None, writes: None } }
    }

    /// Returns the impact of losing every partition.
    fn all_of(layout: &Layout) -> Impact {
        let all: Vec<PartitionId> = layout.partitioning.all().collect();
        Impact { reads: all.len(), writes: all.len(), copies: all.len(), lost: all }
    }

    #[test]
    fn three_copies_in_three_zones_survive_any_single_failure() {
        let nodes = zoned(&[2, 2, 2]);
        let from = layout(32, 3, nodes[..5].to_vec());
        let to = from.change(nodes, 3).unwrap();
        let failures = FailureAnalysis::of(&change(&from, &to));
        assert_eq!((failures.nodes.len(), failures.zones.len()), (6, 3));
        assert!(failures.nodes.values().chain(failures.zones.values()).all(FailureImpact::is_harmless));
    }

    #[test]
    fn failure_of_the_only_zone_loses_everything() {
        let layout = layout(32, 3, nodes(4));
        let failures = FailureAnalysis::of(&change(&layout, &layout));
        let all = all_of(&layout);
        assert_eq!(failures.zones["z0"], FailureImpact { before: all.clone(), during: all.clone(), after: all });
        assert!(failures.nodes.values().all(FailureImpact::is_harmless));
    }

    #[test]
    fn only_old_copies_are_complete_during_a_change() {
        let nodes = nodes(2);
        let from = layout(8, 1, nodes[..1].to_vec());
        let to = from.change(nodes.clone(), 2).unwrap();
        let failures = FailureAnalysis::of(&change(&from, &to)).nodes;
        let all = all_of(&from);
        let after = Impact { copies: 0, lost: Vec::new(), ..all };
        assert_eq!(failures[&nodes[0].id], FailureImpact { before: all.clone(), during: all, after });
        assert_eq!(failures[&nodes[1].id].during, Impact { writes: 8, ..Impact::default() });
    }

    #[test]
    fn new_nodes_of_an_unfinished_change_have_no_complete_copies() {
        let nodes = nodes(3);
        let first = layout(8, 1, nodes[..1].to_vec());
        let second = first.change(nodes[1..2].to_vec(), 1).unwrap();
        let third = second.change(nodes[1..].to_vec(), 1).unwrap();
        let failures = FailureAnalysis::of(&Transition { reading: &first, ..change(&second, &third) });
        let all = all_of(&first);
        assert_eq!(
            failures.nodes[&nodes[0].id],
            FailureImpact { before: all.clone(), during: all, after: Impact::default() }
        );
        assert_eq!(failures.nodes[&nodes[1].id].before, Impact { writes: 8, ..Impact::default() });
    }

    #[test]
    fn second_failure_with_one_node_down_loses_the_quorum() {
        let nodes = nodes(3);
        let layout = layout(32, 3, nodes.clone());
        let failures = FailureAnalysis::of(&Transition { down: &[nodes[0].id], ..change(&layout, &layout) });
        assert_eq!(failures.nodes[&nodes[0].id], FailureImpact::default());
        let impact = Impact { reads: 32, writes: 32, ..Impact::default() };
        // The change finishes only after the down node has returned.
        let loss = FailureImpact { before: impact.clone(), during: impact, after: Impact::default() };
        assert_eq!((&failures.nodes[&nodes[1].id], failures.baseline), (&loss, FailureImpact::default()));
    }

    #[test]
    fn baseline_reports_quorums_lost_without_further_failures() {
        let nodes = nodes(3);
        let from = layout(32, 3, nodes.clone());
        let to = from.change(nodes.clone(), 2).unwrap();
        let quorums = Quorums { reads: None, writes: Some(3) };
        let stopped = Impact { writes: 32, ..Impact::default() };
        let anyway =
            |down: &[NodeId]| FailureAnalysis::of(&Transition { quorums, down, ..change(&from, &to) }).baseline;
        assert_eq!(
            anyway(&[]),
            FailureImpact { before: Impact::default(), during: stopped.clone(), after: stopped.clone() }
        );
        assert_eq!(anyway(&[nodes[0].id]).before, stopped);
    }

    #[test]
    fn second_failure_with_one_node_dead_loses_the_quorum() {
        let nodes = nodes(4);
        let from = layout(32, 3, nodes.clone());
        let to = from.change(nodes[1..].to_vec(), 3).unwrap().declaring_dead([nodes[0].id]).unwrap();
        let failures = FailureAnalysis::of(&change(&from, &to));
        assert!(!failures.nodes.contains_key(&nodes[0].id));
        let shared = |node: NodeId| from.partitions_of(nodes[0].id).filter(|&p| from.is_primary(p, node)).count();
        for (&node, loss) in &failures.nodes {
            assert_eq!((loss.before.reads, loss.during.reads), (shared(node), shared(node)));
            assert_eq!(loss.after, Impact::default());
        }
    }
}
