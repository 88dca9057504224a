//! The partitions that a shard has to do with, by their numbers.

use super::replica::Replica;
use crate::ring::{PartitionId, Partitioning};
use std::collections::BTreeMap;

/// One is looked up a dozen times for everything that happens: each has a place of its own, and lies elsewhere, so that what a
/// look-up passes over stays in the processor's cache.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// At their numbers.
    placed: Vec<Option<Box<Replica>>>,
    /// Of numbers that no cluster has: a peer or a disk may name any.
    strange: BTreeMap<PartitionId, Box<Replica>>,
}

impl Replicas {
    pub(super) fn get(&self, partition: PartitionId) -> Option<&Replica> {
        match self.placed.get(partition.0 as usize) {
            Some(placed) => placed.as_deref(),
            None => self.strange.get(&partition).map(Box::as_ref),
        }
    }

    pub(super) fn get_mut(&mut self, partition: PartitionId) -> Option<&mut Replica> {
        match self.placed.get_mut(partition.0 as usize) {
            Some(placed) => placed.as_deref_mut(),
            None => self.strange.get_mut(&partition).map(Box::as_mut),
        }
    }

    /// The one there is, or a new one.
    pub(super) fn get_or_make(&mut self, partition: PartitionId, make: impl FnOnce() -> Replica) -> &mut Replica {
        if partition.0 >= Partitioning::MAX_COUNT {
            return self.strange.entry(partition).or_insert_with(|| Box::new(make()));
        }
        let at = partition.0 as usize;
        if at >= self.placed.len() {
            self.placed.resize_with(at + 1, || None);
        }
        #[expect(clippy::indexing_slicing, reason = "lengthened to hold this very place")]
        self.placed[at].get_or_insert_with(|| Box::new(make()))
    }

    /// With their partitions, ascending.
    pub(super) fn iter(&self) -> impl Iterator<Item = (PartitionId, &Replica)> {
        let placed = (0..).map(PartitionId).zip(&self.placed);
        let placed = placed.filter_map(|(partition, replica)| Some((partition, replica.as_deref()?)));
        placed.chain(self.strange.iter().map(|(partition, replica)| (*partition, replica.as_ref())))
    }

    /// Ascending by partition.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.placed.iter_mut().flatten().chain(self.strange.values_mut()).map(Box::as_mut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_has_its_own_whatever_its_number() {
        let mut replicas = Replicas::default();
        let numbers = [7, 0, u32::MAX, Partitioning::MAX_COUNT - 1, Partitioning::MAX_COUNT].map(PartitionId);
        for (minted, partition) in (1..).zip(numbers) {
            assert!(replicas.get(partition).is_none() && replicas.get_mut(partition).is_none());
            replicas.get_or_make(partition, Replica::default).table.allocated = minted;
            replicas.get_or_make(partition, || panic!("there is one")).table.allocated *= 10;
        }
        let minted = |replica: &Replica| replica.table.allocated;
        assert_eq!(numbers.map(|partition| replicas.get(partition).map(minted)), [10, 20, 30, 40, 50].map(Some));
        let all: Vec<_> = replicas.iter().map(|(partition, replica)| (partition.0, minted(replica))).collect();
        let last = Partitioning::MAX_COUNT;
        assert_eq!(all, [(0, 20), (7, 10), (last - 1, 40), (last, 50), (u32::MAX, 30)]);
        assert_eq!(replicas.values_mut().map(|replica| minted(replica)).collect::<Vec<_>>(), [20, 10, 40, 50, 30]);
    }
}
