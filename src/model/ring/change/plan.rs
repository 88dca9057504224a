//! Previews a layout change: the data to transfer, the duration, and the effect on fault tolerance.

use super::impact::{FailureAnalysis, Quorums, Transition};
use crate::base::NodeId;
use crate::ring::spread::Spread;
use crate::ring::target::fair_shares;
use crate::ring::{FailureImpact, Layout, LayoutNode, PartitionId, moves};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// Optional information about the cluster that refines a [`ChangePlan`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Estimates<'a> {
    /// The size in bytes of one copy of each partition. Without it, the plan counts only partitions.
    pub bytes: Option<&'a [u64]>,
    /// The rate at which a node sends and receives, in bytes per second.
    pub rate: Option<u64>,
    /// The read quorum R. `None` means a majority; see also [`super::ALL_COPIES`].
    pub reads: Option<usize>,
    /// The write quorum W, in the same form.
    pub writes: Option<usize>,
    /// The nodes that are currently unreachable.
    pub down: &'a [NodeId],
    /// The layout that reads use, if an earlier change is in progress. Only its primaries have complete copies.
    pub reading: Option<&'a Layout>,
    /// The nodes that have already bootstrapped their partitions of the current layout.
    pub synced: &'a [NodeId],
}

/// A value in the current and in the planned layout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BeforeAfter<T> {
    /// The value in the current layout.
    pub before: T,
    /// The value in the planned layout.
    pub after: T,
}

/// The preview of a layout change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Plan)]
pub struct ChangePlan {
    /// The layout version.
    #[schema(inline)]
    pub version: BeforeAfter<u64>,
    /// The number of partitions.
    pub partitions: u32,
    /// The replication factor.
    #[schema(inline)]
    pub replicas: BeforeAfter<usize>,
    /// The number of copies per partition: the replication factor, capped at the number of nodes.
    #[schema(inline)]
    pub copies: BeforeAfter<usize>,
    /// The minimum number of zones that the copies of a partition span.
    #[schema(inline)]
    pub spread: BeforeAfter<usize>,
    /// The number of partition copies to transfer.
    pub moves: usize,
    /// The bytes to transfer, if sizes are known. Excludes writes during the change.
    #[schema(required)]
    pub bytes: Option<u64>,
    /// The estimated duration for the busiest node in seconds, if sizes and rate are known.
    #[schema(required)]
    pub seconds: Option<u64>,
    /// The nodes of both layouts, sorted by name.
    pub nodes: Vec<NodePlan>,
    /// The zones of both layouts, sorted by name.
    pub zones: Vec<ZonePlan>,
    /// The transfers between each pair of nodes.
    pub links: Vec<TransferLink>,
    /// The data that may have been lost with the nodes declared dead.
    pub risk: DataAtRisk,
    /// The names of unreachable nodes that are not declared dead. No data moves until they return.
    #[serde(default)]
    #[schema(required)]
    pub blocked_by: Vec<String>,
    /// The partitions that are unavailable even without a further failure.
    #[serde(default)]
    #[schema(required)]
    pub unavailable: FailureImpact,
}

/// The effect of a change on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodePlan {
    /// The node's id.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's zone in the newest layout that contains it.
    pub zone: String,
    /// The node's capacity in the newest layout that contains it.
    pub capacity: u32,
    /// Whether the change declares the node dead.
    pub dead: bool,
    /// Whether the node is reachable.
    #[serde(default)]
    #[schema(required)]
    pub up: bool,
    /// The node's partitions, or `None` for a layout that does not contain it.
    #[schema(inline)]
    pub ownership: BeforeAfter<Option<Ownership>>,
    /// The number of copies that it receives.
    pub receives: usize,
    /// The number of copies that it drops after the change.
    pub drops: usize,
    /// The number of copies that it sends.
    pub sends: usize,
    /// The bytes that it receives, if sizes are known.
    #[schema(required)]
    pub bytes_in: Option<u64>,
    /// The bytes that it sends, if sizes are known.
    #[schema(required)]
    pub bytes_out: Option<u64>,
    /// The impact of its failure, or `None` if it is declared dead.
    #[schema(required)]
    pub loss: Option<FailureImpact>,
}

/// A node's actual and ideal number of partitions.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Ownership {
    /// The number of partitions of which the node is a primary.
    pub partitions: usize,
    /// The ideal number for its capacity, subject to the zone constraints.
    pub share: f64,
}

/// The effect of a change on one zone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ZonePlan {
    /// The zone's name.
    pub name: String,
    /// The number of nodes in the zone.
    #[schema(inline)]
    pub nodes: BeforeAfter<usize>,
    /// The number of partition copies in the zone.
    #[schema(inline)]
    pub copies: BeforeAfter<usize>,
    /// The maximum number of copies of one partition in the zone.
    #[schema(inline)]
    pub max_copies_per_partition: BeforeAfter<usize>,
    /// The impact of the zone's failure.
    pub loss: FailureImpact,
}

/// The estimated transfers from one node to another. The estimate assigns each copy to the surviving old primary with
/// the least to send so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferLink {
    /// The sending node.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub from: NodeId,
    /// The receiving node.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub to: NodeId,
    /// The number of partitions that `from` sends to `to`.
    pub partitions: usize,
    /// Their size in bytes, if known.
    #[schema(required)]
    pub bytes: Option<u64>,
}

/// The partitions that may lose data because nodes are declared dead. Only complete copies are considered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataAtRisk {
    /// Partitions with so few reachable copies that recent writes may be on none of them.
    pub below_quorum: Vec<PartitionId>,
    /// Partitions whose complete copies are all on dead nodes.
    pub no_copy: Vec<PartitionId>,
}

impl ChangePlan {
    /// Computes the preview of changing from a layout to its successor.
    pub fn of(from: &Layout, to: &Layout, estimates: &Estimates<'_>) -> Self {
        let quorums = Quorums { reads: estimates.reads, writes: estimates.writes };
        let Estimates { down, synced, .. } = *estimates;
        let transition = Transition { reading: estimates.reading.unwrap_or(from), from, to, synced, down, quorums };
        let failures = FailureAnalysis::of(&transition);
        let mut plan = Self {
            version: BeforeAfter { before: from.version, after: to.version },
            partitions: to.partitioning.count(),
            replicas: BeforeAfter { before: from.replicas, after: to.replicas },
            copies: BeforeAfter { before: from.copies(), after: to.copies() },
            spread: BeforeAfter { before: least_spread(from), after: least_spread(to) },
            moves: 0,
            bytes: estimates.bytes.map(|_| 0),
            seconds: None,
            nodes: node_plans(&transition, &failures, estimates),
            zones: zone_plans(&transition, &failures),
            links: Vec::new(),
            risk: DataAtRisk::of(&transition),
            blocked_by: Vec::new(),
            unavailable: failures.baseline,
        };
        plan.count_moves(&transition, estimates);
        let busiest = plan.nodes.iter().flat_map(|node| [node.bytes_in, node.bytes_out]).flatten().max();
        plan.seconds = busiest.zip(estimates.rate).map(|(bytes, pace)| bytes.div_ceil(pace.max(1)));
        plan.nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        let waited_for = plan.nodes.iter().filter(|node| !node.dead && estimates.down.contains(&node.id));
        plan.blocked_by = waited_for.map(|node| node.name.clone()).collect();
        plan
    }

    /// Counts the transfers of each node. `self.nodes` must still be sorted by id.
    fn count_moves(&mut self, transition: &Transition<'_>, estimates: &Estimates<'_>) {
        let Transition { reading, from, to, .. } = *transition;
        let mut links: BTreeMap<(NodeId, NodeId), TransferLink> = BTreeMap::new();
        let mut sent: BTreeMap<NodeId, (u64, usize)> = BTreeMap::new();
        let bytes_of = |partition: PartitionId| {
            estimates.bytes.map(|bytes| bytes.get(partition.0 as usize).copied().unwrap_or_default())
        };
        for gain in moves(from, to) {
            let bytes = bytes_of(gain.partition);
            self.moves += 1;
            add(&mut self.bytes, bytes);
            if let Some(node) = self.node_mut(gain.node) {
                node.receives += 1;
                add(&mut node.bytes_in, bytes);
            }
            let living = reading.primaries(gain.partition).iter().copied().filter(|node| !transition.is_dead(node));
            let Some(source) = living.min_by_key(|node| sent.get(node).copied().unwrap_or_default()) else { continue };
            let so_far = sent.entry(source).or_default();
            *so_far = (so_far.0.saturating_add(bytes.unwrap_or_default()), so_far.1 + 1);
            if let Some(node) = self.node_mut(source) {
                node.sends += 1;
                add(&mut node.bytes_out, bytes);
            }
            let unused = TransferLink { from: source, to: gain.node, partitions: 0, bytes: bytes.map(|_| 0) };
            let link = links.entry((source, gain.node)).or_insert(unused);
            link.partitions += 1;
            add(&mut link.bytes, bytes);
        }
        for dropped in moves(to, from) {
            if let Some(node) = self.node_mut(dropped.node) {
                node.drops += 1;
            }
        }
        self.links = links.into_values().collect();
    }

    fn node_mut(&mut self, id: NodeId) -> Option<&mut NodePlan> {
        let place = self.nodes.binary_search_by_key(&id, |node| node.id).ok()?;
        self.nodes.get_mut(place)
    }
}

impl DataAtRisk {
    fn of(transition: &Transition<'_>) -> Self {
        let mut risk = Self::default();
        if transition.to.dead.is_empty() {
            return risk;
        }
        for partition in transition.from.partitioning.all() {
            let complete = transition.complete_replicas(partition);
            let copies = transition.reading.primaries(partition).len();
            if complete.iter().all(|node| transition.is_dead(node)) {
                risk.no_copy.push(partition);
                continue;
            }
            let reached = complete.iter().filter(|node| transition.is_available(node)).count();
            if reached < transition.quorums.covering_copies(copies) {
                risk.below_quorum.push(partition);
            }
        }
        risk
    }
}

fn add(sum: &mut Option<u64>, bytes: Option<u64>) {
    *sum = sum.zip(bytes).map(|(sum, bytes)| sum.saturating_add(bytes));
}

/// Returns an entry without transfers for each node, sorted by id.
fn node_plans(transition: &Transition<'_>, failures: &FailureAnalysis, estimates: &Estimates<'_>) -> Vec<NodePlan> {
    let Transition { from, to, .. } = *transition;
    let before = held(from);
    let after = held(to);
    let plan = |(id, node): (NodeId, &LayoutNode)| NodePlan {
        id,
        name: node.name.clone(),
        zone: node.zone.clone(),
        capacity: node.capacity,
        dead: to.dead.contains(&id),
        up: !estimates.down.contains(&id),
        ownership: BeforeAfter { before: before.get(&id).copied(), after: after.get(&id).copied() },
        receives: 0,
        drops: 0,
        sends: 0,
        bytes_in: estimates.bytes.map(|_| 0),
        bytes_out: estimates.bytes.map(|_| 0),
        loss: (!to.dead.contains(&id)).then(|| failures.nodes.get(&id).cloned().unwrap_or_default()),
    };
    transition.nodes().into_iter().map(plan).collect()
}

fn held(layout: &Layout) -> BTreeMap<NodeId, Ownership> {
    let spread = Spread::of(&layout.nodes, layout.replicas);
    let shares = match layout.groups.len() {
        0 => fair_shares(layout.partitioning.count() as usize, &layout.nodes, &spread),
        groups => vec![f64::from(layout.partitioning.count()) / groups as f64; layout.nodes.len()],
    };
    let mut held: BTreeMap<NodeId, Ownership> =
        layout.nodes.iter().zip(shares).map(|(node, share)| (node.id, Ownership { partitions: 0, share })).collect();
    for id in layout.partitioning.all().flat_map(|partition| layout.primaries(partition)) {
        if let Some(held) = held.get_mut(id) {
            held.partitions += 1;
        }
    }
    held
}

fn zone_plans(transition: &Transition<'_>, failures: &FailureAnalysis) -> Vec<ZonePlan> {
    let Transition { from, to, .. } = *transition;
    let names: BTreeSet<&str> = transition.nodes().into_values().map(|node| node.zone.as_str()).collect();
    let before = zones_of(from);
    let after = zones_of(to);
    let plan = |name: &str| {
        let before = before.get(name).copied();
        let after = after.get(name).copied();
        let before = before.unwrap_or_default();
        let after = after.unwrap_or_default();
        ZonePlan {
            name: name.to_owned(),
            nodes: BeforeAfter { before: before.nodes, after: after.nodes },
            copies: BeforeAfter { before: before.copies, after: after.copies },
            max_copies_per_partition: BeforeAfter {
                before: before.max_copies_per_partition,
                after: after.max_copies_per_partition,
            },
            loss: failures.zones.get(name).cloned().unwrap_or_default(),
        }
    };
    names.into_iter().map(plan).collect()
}

/// Statistics of one zone in one layout.
#[derive(Clone, Copy, Default)]
struct ZoneCount {
    nodes: usize,
    copies: usize,
    max_copies_per_partition: usize,
}

fn zones_of(layout: &Layout) -> BTreeMap<&str, ZoneCount> {
    let mut zones: BTreeMap<&str, ZoneCount> = BTreeMap::new();
    for node in &layout.nodes {
        zones.entry(&node.zone).or_default().nodes += 1;
    }
    for partition in layout.partitioning.all() {
        for (zone, held) in copies_by_zone(layout, partition) {
            let count = zones.entry(zone).or_default();
            count.copies += held;
            count.max_copies_per_partition = count.max_copies_per_partition.max(held);
        }
    }
    zones
}

fn copies_by_zone(layout: &Layout, partition: PartitionId) -> BTreeMap<&str, usize> {
    let mut held: BTreeMap<&str, usize> = BTreeMap::new();
    for node in layout.primaries(partition).iter().filter_map(|&id| layout.node(id)) {
        *held.entry(&node.zone).or_default() += 1;
    }
    held
}

fn least_spread(layout: &Layout) -> usize {
    layout.partitioning.all().map(|partition| copies_by_zone(layout, partition).len()).min().unwrap_or_default()
}

/// Serializes node ids as strings, because many JSON parsers cannot represent 64-bit integers.
mod as_text {
    use crate::base::NodeId;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{layout, nodes, zoned};

    #[test]
    fn join_is_reported_per_node_and_link_with_bytes_and_duration() {
        let all = nodes(4);
        let from = layout(64, 3, all[..3].to_vec());
        let to = from.change(all.clone(), 3).unwrap();
        let bytes = vec![100; 64];
        let estimates = Estimates { bytes: Some(&bytes), rate: Some(10), ..Estimates::default() };
        let plan = ChangePlan::of(&from, &to, &estimates);
        assert_eq!((plan.moves, plan.bytes, plan.seconds), (48, Some(4_800), Some(480)));
        let newcomer = plan.nodes.iter().find(|node| node.id == all[3].id).unwrap();
        assert_eq!((newcomer.receives, newcomer.bytes_in, newcomer.drops), (48, Some(4_800), 0));
        assert_eq!(
            newcomer.ownership,
            BeforeAfter { before: None, after: Some(Ownership { partitions: 48, share: 48.0 }) }
        );
        assert!(plan.nodes.iter().filter(|node| node.id != all[3].id).all(|node| node.drops == 16 && node.sends == 16));
        let link = |from: usize| TransferLink { from: all[from].id, to: all[3].id, partitions: 16, bytes: Some(1_600) };
        assert_eq!(plan.links, [link(0), link(1), link(2)]);
        assert_eq!(plan.risk, DataAtRisk::default());
    }

    #[test]
    fn bytes_and_duration_are_absent_without_sizes() {
        let all = nodes(4);
        let from = layout(64, 3, all[..3].to_vec());
        let to = from.change(all, 3).unwrap();
        let plan = ChangePlan::of(&from, &to, &Estimates { rate: Some(10), ..Estimates::default() });
        assert_eq!((plan.moves, plan.bytes, plan.seconds), (48, None, None));
    }

    #[test]
    fn dead_nodes_send_nothing_and_their_partitions_are_at_risk() {
        let all = nodes(5);
        let from = layout(64, 3, all.clone());
        let dead = [all[0].id, all[1].id, all[2].id];
        let to = from.change(all[3..].to_vec(), 3).unwrap().declaring_dead(dead).unwrap();
        let plan = ChangePlan::of(&from, &to, &Estimates::default());
        let living = |&p: &PartitionId| from.primaries(p).iter().filter(|node| !dead.contains(node)).count();
        let with = |count: usize| from.partitioning.all().filter(|p| living(p) == count).collect::<Vec<_>>();
        assert!(!with(0).is_empty() && !with(1).is_empty());
        assert_eq!((plan.risk.no_copy, plan.risk.below_quorum), (with(0), with(1)));
        assert!(plan.links.iter().all(|link| !dead.contains(&link.from)));
        assert!(plan.nodes.iter().all(|node| node.dead == node.loss.is_none()));
        assert_eq!(plan.copies, BeforeAfter { before: 3, after: 2 });
    }

    #[test]
    fn unfinished_copy_does_not_reduce_the_risk() {
        let all = nodes(3);
        let first = layout(16, 1, all[..1].to_vec());
        let second = first.change(all[1..2].to_vec(), 1).unwrap();
        let third = second.change(all[1..].to_vec(), 1).unwrap().declaring_dead([all[0].id]).unwrap();
        let plan = |reading, down: &[NodeId]| {
            ChangePlan::of(&second, &third, &Estimates { reading, down, ..Estimates::default() }).risk
        };
        assert_eq!(plan(Some(&first), &[]).no_copy.len(), 16);
        assert_eq!(plan(None, &[]), DataAtRisk::default());
        // The new node has finished bootstrapping, although reads have not switched to it yet.
        let synced = Estimates { reading: Some(&first), synced: &[all[1].id], ..Estimates::default() };
        assert_eq!(ChangePlan::of(&second, &third, &synced).risk, DataAtRisk::default());
        // A leaving node is still needed, so the plan includes it.
        let leaver = ChangePlan::of(&second, &second, &Estimates { reading: Some(&first), ..Estimates::default() });
        let needed = leaver.nodes.iter().find(|node| node.id == all[0].id).and_then(|node| node.loss.clone());
        assert_eq!(needed.unwrap().before.copies, 16);
        // A down node may return with its data.
        assert_eq!(plan(None, &[all[1].id]).below_quorum.len(), 16);
    }

    #[test]
    fn any_dead_node_puts_data_at_risk_with_write_quorum_one() {
        let all = nodes(4);
        let from = layout(16, 3, all.clone());
        let to = from.change(all[1..].to_vec(), 3).unwrap().declaring_dead([all[0].id]).unwrap();
        let held = from.partitions_of(all[0].id).count();
        let plan = |writes| ChangePlan::of(&from, &to, &Estimates { writes, ..Estimates::default() }).risk;
        assert_eq!([None, Some(1)].map(|writes| plan(writes).below_quorum.len()), [0, held]);
    }

    #[test]
    fn zones_are_reported_with_their_copies() {
        let all = zoned(&[2, 2, 1]);
        let from = layout(64, 3, all[..4].to_vec());
        let to = from.change(all, 3).unwrap();
        let plan = ChangePlan::of(&from, &to, &Estimates::default());
        assert_eq!(plan.spread, BeforeAfter { before: 2, after: 3 });
        let third = &plan.zones[2];
        assert_eq!(
            (third.nodes, third.copies),
            (BeforeAfter { before: 0, after: 1 }, BeforeAfter { before: 0, after: 64 })
        );
        assert_eq!(
            (plan.zones[0].max_copies_per_partition, plan.zones[0].copies.after),
            (BeforeAfter { before: 2, after: 1 }, 64)
        );
        // One zone held two copies of some partitions, so its failure blocks them until the change finishes.
        assert!(plan.zones[0].loss.during.reads > 0 && plan.zones[0].loss.after.reads == 0);
    }

    #[test]
    fn plan_round_trips_through_encoding() {
        let all = nodes(4);
        let from = layout(16, 3, all[..3].to_vec());
        let plan = ChangePlan::of(&from, &from.change(all, 3).unwrap(), &Estimates::default());
        let bytes = rmp_serde::to_vec_named(&plan).unwrap();
        assert_eq!(rmp_serde::from_slice::<ChangePlan>(&bytes).unwrap(), plan);
    }
}
