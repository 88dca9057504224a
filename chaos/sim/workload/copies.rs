//! Which nodes have a durable record of which write: what an acknowledgement claims, seen from below.

use dunlin_core::causal::{Dot, DotSet};
use dunlin_core::ring::PartitionId;
use dunlin_core::store::{Body, Record};
use std::collections::{BTreeMap, BTreeSet};

/// Who has had which dot, and who may still know what it superseded.
#[derive(Debug, Default)]
pub(super) struct DurableCopies {
    /// Nodes by dot, as their logs answered. A lost disk is not taken off: the acknowledgement it gave counts
    /// against the disks that may be lost.
    holders: BTreeMap<(PartitionId, Dot), BTreeSet<usize>>,
    /// Replicas whose clock is void (PROTOCOL R8) and that have joined no other's since, with the dots they have stored meanwhile.
    since_reset: BTreeMap<(PartitionId, usize), BTreeSet<Dot>>,
}

impl DurableCopies {
    /// A record has become durable at a node.
    pub(super) fn durable(&mut self, node: usize, record: &Record) {
        let (dots, versions) = match &record.body {
            Body::Object { object, dots, .. } => (dots, object.versions.as_slice()),
            Body::Hint(hint) => (&hint.dots, hint.state.versions.as_slice()),
            Body::Join { dots } => {
                self.since_reset.remove(&(record.partition, node));
                (dots, &[][..])
            }
            _ => return,
        };
        for dot in dots.dots().chain(versions.iter().map(|version| version.dot)) {
            self.hold(node, record.partition, dot);
        }
    }

    /// A node has opened its log and found these dots in it, durable from now on.
    pub(super) fn recovered(&mut self, node: usize, partition: PartitionId, dots: &DotSet) {
        for dot in dots.dots() {
            self.hold(node, partition, dot);
        }
    }

    /// A replica has lost its clock and keeps its versions.
    pub(super) fn reset(&mut self, node: usize, partition: PartitionId) {
        self.since_reset.insert((partition, node), BTreeSet::new());
    }

    /// Has every node that ever had the dot lost its clock since, and heard neither of the dot again nor of another's clock?
    pub(super) fn is_orphan(&self, partition: PartitionId, dot: Dot) -> bool {
        let has_forgotten =
            |node: &usize| self.since_reset.get(&(partition, *node)).is_some_and(|since| !since.contains(&dot));
        self.holders.get(&(partition, dot)).is_some_and(|nodes| nodes.iter().all(has_forgotten))
    }

    /// On how many nodes the one live dot of an acknowledged put is durable; none if it left no value.
    pub(super) fn count(&self, partition: PartitionId, live: &DotSet) -> Option<usize> {
        let dot = live.dots().next()?;
        Some(self.holders.get(&(partition, dot)).map_or(0, BTreeSet::len))
    }

    fn hold(&mut self, node: usize, partition: PartitionId, dot: Dot) {
        self.holders.entry((partition, dot)).or_default().insert(node);
        if let Some(since) = self.since_reset.get_mut(&(partition, node)) {
            since.insert(dot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::causal::Actor;

    #[test]
    fn a_node_counts_once() {
        let dot = Dot { actor: Actor(1), counter: 1 };
        let record = Record { partition: PartitionId(0), body: Body::Join { dots: dot.into() } };
        let mut copies = DurableCopies::default();
        copies.durable(0, &record);
        copies.durable(0, &record);
        assert_eq!(copies.count(PartitionId(0), &dot.into()), Some(1));
        copies.durable(2, &record);
        assert_eq!(copies.count(PartitionId(0), &dot.into()), Some(2));
        assert_eq!(copies.count(PartitionId(1), &dot.into()), Some(0));
        assert_eq!(copies.count(PartitionId(0), &DotSet::EMPTY), None);
    }

    /// Seeds 14063966 and 18280425.
    #[test]
    fn a_dot_is_an_orphan_only_while_all_its_holders_are_void() {
        let (partition, [dot, other]) = (PartitionId(0), [1, 2].map(|counter| Dot { actor: Actor(1), counter }));
        let mut copies = DurableCopies::default();
        assert!(!copies.is_orphan(partition, dot), "nobody has had it");
        copies.recovered(0, partition, &dot.into());
        copies.recovered(1, partition, &dot.into());
        copies.reset(0, partition);
        copies.reset(1, PartitionId(1));
        copies.reset(2, partition);
        assert!(!copies.is_orphan(partition, dot), "a sound replica has it");
        copies.reset(1, partition);
        copies.recovered(1, partition, &other.into());
        assert!(copies.is_orphan(partition, dot));
        copies.recovered(1, partition, &dot.into());
        assert!(!copies.is_orphan(partition, dot), "it was stored again");
        copies.durable(0, &Record { partition, body: Body::Join { dots: other.into() } });
        copies.reset(1, partition);
        assert!(!copies.is_orphan(partition, dot), "one has learned from the other in time");
    }
}
