//! Tracks the nodes that have a durable record of each write, in order to verify acknowledgements.

use dunlin_model::causal::{Actor, Dot, DotSet};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, Record};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that have stored each dot, and the replicas whose clocks have been reset.
#[derive(Debug, Default)]
pub(super) struct DurableCopies {
    /// The nodes whose logs have made each dot durable. A lost disk is not removed, because its acknowledgement was
    /// valid and the oracle accounts for the loss.
    holders: BTreeMap<(PartitionId, Dot), BTreeSet<usize>>,
    /// The same for the revisions of registers, which are too many to list. A node can have a revision without its
    /// version, because a later write of the same round has replaced that.
    revisions: BTreeMap<PartitionId, BTreeMap<usize, DotSet>>,
    /// Replicas that have reset their clock (clock-reset rule) and not yet merged a peer's clock, with the dots that
    /// they have stored since the reset.
    since_reset: BTreeMap<(PartitionId, usize), BTreeSet<Dot>>,
}

impl DurableCopies {
    /// Records that `record` has become durable on `node`.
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
        self.recovered(node, record.partition, dots);
        for version in versions {
            self.hold(node, record.partition, version.dot);
        }
    }

    /// Records that recovery on `node` found these dots, which are durable from now on.
    pub(super) fn recovered(&mut self, node: usize, partition: PartitionId, dots: &DotSet) {
        let eventual = eventual(dots);
        for dot in eventual.dots() {
            self.hold(node, partition, dot);
        }
        self.revisions.entry(partition).or_default().entry(node).or_default().union(&dots.difference(&eventual));
    }

    /// Records that a replica has reset its clock. It keeps its versions.
    pub(super) fn reset(&mut self, node: usize, partition: PartitionId) {
        self.since_reset.insert((partition, node), BTreeSet::new());
    }

    /// Returns whether every holder of `dot` has reset its clock, and has neither stored the dot again nor merged a
    /// peer's clock.
    pub(super) fn is_orphan(&self, partition: PartitionId, dot: Dot) -> bool {
        let has_forgotten =
            |node: &usize| self.since_reset.get(&(partition, *node)).is_some_and(|since| !since.contains(&dot));
        self.holders.get(&(partition, dot)).is_some_and(|nodes| nodes.iter().all(has_forgotten))
    }

    /// Returns the number of nodes on which the live dot of a put is durable, or `None` if the write left no value.
    pub(super) fn count(&self, partition: PartitionId, live: &DotSet) -> Option<usize> {
        let dot = live.dots().next()?;
        let mut nodes = self.holders.get(&(partition, dot)).cloned().unwrap_or_default();
        let revisions = self.revisions.get(&partition).into_iter().flatten();
        nodes.extend(revisions.filter(|(_, revisions)| revisions.contains(dot)).map(|(node, _)| *node));
        Some(nodes.len())
    }

    fn hold(&mut self, node: usize, partition: PartitionId, dot: Dot) {
        self.holders.entry((partition, dot)).or_default().insert(node);
        if let Some(since) = self.since_reset.get_mut(&(partition, node)) {
            since.insert(dot);
        }
    }
}

/// Removes the revisions of strong keys, of which there are trillions after a forced recovery.
pub(super) fn eventual(dots: &DotSet) -> DotSet {
    dots.clone().without_actor(Actor::STRONG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_counted_once() {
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

    #[test]
    fn revision_is_counted_only_on_the_nodes_that_have_it() {
        let [first, second] = [1, 2].map(|counter| DotSet::from(Dot { actor: Actor::STRONG, counter }));
        let mut copies = DurableCopies::default();
        copies.recovered(0, PartitionId(0), &first);
        copies.recovered(1, PartitionId(0), &first);
        copies.recovered(1, PartitionId(0), &second);
        assert_eq!([&first, &second].map(|live| copies.count(PartitionId(0), live)), [Some(2), Some(1)]);
        assert_eq!(copies.count(PartitionId(1), &first), Some(0));
    }

    #[test]
    fn dot_is_an_orphan_only_while_all_its_holders_are_reset() {
        let (partition, [dot, other]) = (PartitionId(0), [1, 2].map(|counter| Dot { actor: Actor(1), counter }));
        let mut copies = DurableCopies::default();
        assert!(!copies.is_orphan(partition, dot), "the dot has no holder");
        copies.recovered(0, partition, &dot.into());
        copies.recovered(1, partition, &dot.into());
        copies.reset(0, partition);
        copies.reset(1, PartitionId(1));
        copies.reset(2, partition);
        assert!(!copies.is_orphan(partition, dot), "one holder was not reset");
        copies.reset(1, partition);
        copies.recovered(1, partition, &other.into());
        assert!(copies.is_orphan(partition, dot));
        copies.recovered(1, partition, &dot.into());
        assert!(!copies.is_orphan(partition, dot), "the dot was stored again");
        copies.durable(0, &Record { partition, body: Body::Join { dots: other.into() } });
        copies.reset(1, partition);
        assert!(!copies.is_orphan(partition, dot), "one holder merged the other's clock before the second reset");
    }
}
