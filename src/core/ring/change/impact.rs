//! What the loss of one node, or of one zone, would do before, during and after a change.

use crate::base::NodeId;
use crate::ring::{Layout, LayoutNode, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// R or W: as many as there are copies, whatever N is.
pub const ALL_COPIES: usize = usize::MAX;

/// How many copies a request needs of a row; a majority without a number. A number above N is never reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Quorums {
    /// R.
    pub(super) reads: Option<usize>,
    /// W.
    pub(super) writes: Option<usize>,
}

/// A change and the moment it is made in.
#[derive(Clone, Copy)]
pub(super) struct Transition<'a> {
    /// The version that reads go by: its owners have whole copies, and those of later ones may have nothing yet.
    pub(super) reading: &'a Layout,
    /// In force.
    pub(super) from: &'a Layout,
    /// Planned.
    pub(super) to: &'a Layout,
    /// Nodes that have all of their copies by the version in force.
    pub(super) synced: &'a [NodeId],
    /// Nodes that nobody reaches. A change does not end before they are back.
    pub(super) down: &'a [NodeId],
    pub(super) needs: Quorums,
}

/// What something would do to partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impact {
    /// Of so many too few copies are left to read from.
    pub reads: usize,
    /// Of so many too few are left to write to.
    pub writes: usize,
    /// So many do not survive: none of their whole copies is left.
    pub copies: usize,
    /// Which those are.
    #[serde(default)]
    pub lost: Vec<PartitionId>,
}

/// The partitions that would be hurt in addition to those that are hurt already.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureImpact {
    /// As things are. A change that is still under way counts as below.
    pub before: Impact,
    /// While copies are under way: reads need the old row, writes each, and only the old row is whole.
    pub during: Impact,
    /// With the new rows alone.
    pub after: Impact,
}

/// What is hurt anyway, and the losses of every node and every zone.
#[derive(Default)]
pub(super) struct FailureAnalysis {
    pub(super) baseline: FailureImpact,
    pub(super) nodes: BTreeMap<NodeId, FailureImpact>,
    pub(super) zones: BTreeMap<String, FailureImpact>,
}

/// The state of one partition in one phase.
#[derive(Clone, Copy)]
struct State {
    reads: bool,
    writes: bool,
    copies: bool,
}

/// The state of one partition in all three.
struct States([State; 3]);

impl States {
    const HEALTHY: States = States([State { reads: true, writes: true, copies: true }; 3]);
}

impl Quorums {
    fn of(wanted: Option<usize>, copies: usize) -> usize {
        match wanted {
            None => copies / 2 + 1,
            Some(ALL_COPIES) => copies,
            Some(count) => count,
        }
    }

    /// So many copies of a row, whichever they are, have every acknowledged write.
    pub(super) fn covering_copies(self, copies: usize) -> usize {
        (copies + 1).saturating_sub(Self::of(self.writes, copies)).max(1)
    }
}

impl FailureImpact {
    fn add(&mut self, partition: PartitionId, with: &States, without: &States) {
        let phases = [&mut self.before, &mut self.during, &mut self.after];
        for ((harm, with), without) in phases.into_iter().zip(with.0).zip(without.0) {
            harm.reads += usize::from(with.reads && !without.reads);
            harm.writes += usize::from(with.writes && !without.writes);
            harm.lost.extend((with.copies && !without.copies).then_some(partition));
            harm.copies = harm.lost.len();
        }
    }

    /// Does it hurt nothing at any time?
    pub fn is_harmless(&self) -> bool {
        *self == Self::default()
    }
}

impl<'a> Transition<'a> {
    /// Was it declared dead, by this change or by the one before?
    pub(super) fn is_dead(&self, node: &NodeId) -> bool {
        self.to.dead.contains(node) || self.from.dead.contains(node)
    }

    /// Can it be counted on now?
    pub(super) fn is_available(&self, node: &NodeId) -> bool {
        !self.is_dead(node) && !self.down.contains(node)
    }

    /// Every node of any of the versions, in the order of their ids, as the newest version has it that does.
    pub(super) fn nodes(&self) -> BTreeMap<NodeId, &'a LayoutNode> {
        let layouts = [self.reading, self.from, self.to].into_iter();
        layouts.flat_map(|layout| &layout.nodes).map(|node| (node.id, node)).collect()
    }

    /// Who has a whole copy, dead or alive.
    pub(super) fn complete_replicas(&self, partition: PartitionId) -> BTreeSet<NodeId> {
        let newcomers = self.from.primaries(partition).iter().filter(|node| self.synced.contains(node));
        self.reading.primaries(partition).iter().chain(newcomers).copied().collect()
    }

    /// How the partition is without the living nodes that are `gone`.
    fn states(&self, partition: PartitionId, gone: impl Fn(&NodeId) -> bool) -> States {
        let [reading, old, new] = [self.reading, self.from, self.to].map(|layout| layout.primaries(partition));
        let now = |node: &NodeId| self.is_available(node) && !gone(node);
        let later = |node: &NodeId| !self.is_dead(node) && !gone(node);
        let enough = |wanted: Option<usize>, row: &[NodeId], up: &dyn Fn(&NodeId) -> bool| {
            row.iter().filter(|node| up(node)).count() >= Quorums::of(wanted, row.len())
        };
        let Quorums { reads, writes } = self.needs;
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
    /// Takes away every living node and every zone, one at a time.
    pub(super) fn of(situation: &Transition<'_>) -> Self {
        let (mut losses, nodes) = (Self::default(), situation.nodes());
        situation.to.partitioning.all().for_each(|partition| losses.count(situation, &nodes, partition));
        losses
    }

    fn count(&mut self, situation: &Transition<'_>, nodes: &BTreeMap<NodeId, &LayoutNode>, partition: PartitionId) {
        let rows = [situation.reading, situation.from, situation.to].map(|layout| layout.primaries(partition));
        let living = rows.into_iter().flatten().copied().filter(|node| !situation.is_dead(node));
        let touched: BTreeSet<NodeId> = living.collect();
        let with = situation.states(partition, |_| false);
        self.baseline.add(partition, &States::HEALTHY, &with);
        for &node in &touched {
            let without = situation.states(partition, |gone| *gone == node);
            self.nodes.entry(node).or_default().add(partition, &with, &without);
        }
        let zone_of = |node: &NodeId| nodes.get(node).map(|node| node.zone.as_str());
        for zone in touched.iter().filter_map(zone_of).collect::<BTreeSet<&str>>() {
            let without = situation.states(partition, |gone| zone_of(gone) == Some(zone));
            self.zones.entry(zone.to_owned()).or_default().add(partition, &with, &without);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{layout, nodes, zoned};

    /// At rest, everyone there, majorities.
    fn change<'a>(from: &'a Layout, to: &'a Layout) -> Transition<'a> {
        Transition { reading: from, from, to, synced: &[], down: &[], needs: Quorums { reads: None, writes: None } }
    }

    /// Not one partition of it survives.
    fn all_of(layout: &Layout) -> Impact {
        let all: Vec<PartitionId> = layout.partitioning.all().collect();
        Impact { reads: all.len(), writes: all.len(), copies: all.len(), lost: all }
    }

    #[test]
    fn three_copies_in_three_zones_survive_any_one_loss() {
        let nodes = zoned(&[2, 2, 2]);
        let from = layout(32, 3, nodes[..5].to_vec());
        let to = from.change(nodes, 3).unwrap();
        let losses = FailureAnalysis::of(&change(&from, &to));
        assert_eq!((losses.nodes.len(), losses.zones.len()), (6, 3));
        assert!(losses.nodes.values().chain(losses.zones.values()).all(FailureImpact::is_harmless));
    }

    #[test]
    fn in_one_zone_everything_is_lost_with_it() {
        let layout = layout(32, 3, nodes(4));
        let losses = FailureAnalysis::of(&change(&layout, &layout));
        let all = all_of(&layout);
        assert_eq!(losses.zones["z0"], FailureImpact { before: all.clone(), during: all.clone(), after: all });
        assert!(losses.nodes.values().all(FailureImpact::is_harmless));
    }

    #[test]
    fn while_copies_are_under_way_only_the_old_rows_are_whole() {
        let nodes = nodes(2);
        let from = layout(8, 1, nodes[..1].to_vec());
        let to = from.change(nodes.clone(), 2).unwrap();
        let losses = FailureAnalysis::of(&change(&from, &to)).nodes;
        let all = all_of(&from);
        let after = Impact { copies: 0, lost: Vec::new(), ..all };
        assert_eq!(losses[&nodes[0].id], FailureImpact { before: all.clone(), during: all, after });
        assert_eq!(losses[&nodes[1].id].during, Impact { writes: 8, ..Impact::default() });
    }

    #[test]
    fn newcomers_of_a_change_under_way_have_nothing_yet() {
        let nodes = nodes(3);
        let first = layout(8, 1, nodes[..1].to_vec());
        let second = first.change(nodes[1..2].to_vec(), 1).unwrap();
        let third = second.change(nodes[1..].to_vec(), 1).unwrap();
        let losses = FailureAnalysis::of(&Transition { reading: &first, ..change(&second, &third) });
        let all = all_of(&first);
        assert_eq!(
            losses.nodes[&nodes[0].id],
            FailureImpact { before: all.clone(), during: all, after: Impact::default() }
        );
        assert_eq!(losses.nodes[&nodes[1].id].before, Impact { writes: 8, ..Impact::default() });
    }

    #[test]
    fn beside_one_that_is_not_reached_another_loss_takes_the_quorum() {
        let nodes = nodes(3);
        let layout = layout(32, 3, nodes.clone());
        let losses = FailureAnalysis::of(&Transition { down: &[nodes[0].id], ..change(&layout, &layout) });
        assert_eq!(losses.nodes[&nodes[0].id], FailureImpact::default());
        let harm = Impact { reads: 32, writes: 32, ..Impact::default() };
        // The change does not end before it is back.
        let loss = FailureImpact { before: harm.clone(), during: harm, after: Impact::default() };
        assert_eq!((&losses.nodes[&nodes[1].id], losses.baseline), (&loss, FailureImpact::default()));
    }

    #[test]
    fn what_is_stopped_without_any_further_loss_is_told() {
        let nodes = nodes(3);
        let from = layout(32, 3, nodes.clone());
        let to = from.change(nodes.clone(), 2).unwrap();
        let needs = Quorums { reads: None, writes: Some(3) };
        let stopped = Impact { writes: 32, ..Impact::default() };
        let anyway = |down: &[NodeId]| FailureAnalysis::of(&Transition { needs, down, ..change(&from, &to) }).baseline;
        assert_eq!(
            anyway(&[]),
            FailureImpact { before: Impact::default(), during: stopped.clone(), after: stopped.clone() }
        );
        assert_eq!(anyway(&[nodes[0].id]).before, stopped);
    }

    #[test]
    fn beside_the_dead_one_more_loss_takes_the_quorum() {
        let nodes = nodes(4);
        let from = layout(32, 3, nodes.clone());
        let to = from.change(nodes[1..].to_vec(), 3).unwrap().declaring_dead([nodes[0].id]).unwrap();
        let losses = FailureAnalysis::of(&change(&from, &to));
        assert!(!losses.nodes.contains_key(&nodes[0].id));
        let shared = |node: NodeId| from.partitions_of(nodes[0].id).filter(|&p| from.is_primary(p, node)).count();
        for (&node, loss) in &losses.nodes {
            assert_eq!((loss.before.reads, loss.during.reads), (shared(node), shared(node)));
            assert_eq!(loss.after, Impact::default());
        }
    }
}
