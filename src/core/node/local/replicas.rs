//! The map from partition ids to a shard's replicas.

use super::readable::ReadablePartitions;
use super::replica::Replica;
use dunlin_model::ring::{PartitionId, Partitioning};
use dunlin_store::{PartitionTable, Recovered};
use std::collections::BTreeMap;

/// Replicas by partition. Every request needs about a dozen lookups, so this is a vector of boxes: the vector is small
/// enough to stay in the CPU cache.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    by_id: Vec<Option<Box<Replica>>>,
    /// Ids of [`Partitioning::MAX_COUNT`] and above. No cluster has them, but a peer or a log record may name any id.
    out_of_range: BTreeMap<PartitionId, Box<Replica>>,
    /// The replicas that are marked as changed, each at most once.
    changed: Vec<PartitionId>,
    readable: ReadablePartitions,
    /// Whether a partition without a table is complete, which holds for a store that was created with its cluster.
    complete_by_default: bool,
}

impl Replicas {
    pub(super) fn new(readable: ReadablePartitions, recovered: &Recovered) -> Self {
        Self { readable, complete_by_default: recovered.complete_by_default, ..Self::default() }
    }

    pub(super) fn readable(&self) -> &ReadablePartitions {
        &self.readable
    }

    pub(super) fn complete_by_default(&self) -> bool {
        self.complete_by_default
    }

    pub(super) fn get(&self, partition: PartitionId) -> Option<&Replica> {
        match self.by_id.get(partition.0 as usize) {
            Some(replica) => replica.as_deref(),
            None => self.out_of_range.get(&partition).map(Box::as_ref),
        }
    }

    pub(super) fn get_mut(&mut self, partition: PartitionId) -> Option<&mut Replica> {
        match self.by_id.get_mut(partition.0 as usize) {
            Some(replica) => replica.as_deref_mut(),
            None => self.out_of_range.get_mut(&partition).map(Box::as_mut),
        }
    }

    /// Must be called after each change to a replica's durable state or health.
    pub(super) fn mark_changed(&mut self, partition: PartitionId) {
        if self.get_mut(partition).is_some_and(Replica::mark_changed) {
            self.changed.push(partition);
        }
    }

    pub(super) fn take_changed(&mut self) -> Vec<PartitionId> {
        let changed = std::mem::take(&mut self.changed);
        for partition in &changed {
            self.get_or_create(*partition).clear_changed();
        }
        changed
    }

    pub(super) fn recover(&mut self, partition: PartitionId, table: PartitionTable) {
        self.get_or_insert_with(partition, || table);
    }

    #[inline]
    pub(super) fn get_or_create(&mut self, partition: PartitionId) -> &mut Replica {
        if self.get(partition).is_none() {
            return self.create(partition);
        }
        self.get_mut(partition).expect("the replica was just found")
    }

    #[cold]
    fn create(&mut self, partition: PartitionId) -> &mut Replica {
        let complete = self.complete_by_default;
        self.get_or_insert_with(partition, || {
            let mut table = PartitionTable::default();
            table.complete = complete;
            table
        })
    }

    fn get_or_insert_with(&mut self, partition: PartitionId, table: impl FnOnce() -> PartitionTable) -> &mut Replica {
        let create = || Box::new(Replica::new(table(), self.readable.flag(partition)));
        if partition.0 >= Partitioning::MAX_COUNT {
            return self.out_of_range.entry(partition).or_insert_with(create);
        }
        let at = partition.0 as usize;
        if at >= self.by_id.len() {
            self.by_id.resize_with(at + 1, || None);
        }
        #[expect(clippy::indexing_slicing, reason = "the vector was just extended to this index")]
        self.by_id[at].get_or_insert_with(create)
    }

    /// Iterates in ascending partition order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (PartitionId, &Replica)> {
        let in_range = (0..).map(PartitionId).zip(&self.by_id);
        let in_range = in_range.filter_map(|(partition, replica)| Some((partition, replica.as_deref()?)));
        in_range.chain(self.out_of_range.iter().map(|(partition, replica)| (*partition, replica.as_ref())))
    }

    /// Iterates in ascending partition order.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.by_id.iter_mut().flatten().chain(self.out_of_range.values_mut()).map(Box::as_mut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::Actor;

    #[test]
    fn every_partition_id_has_its_own_replica() {
        let mut replicas = Replicas::default();
        let ids = [7, 0, u32::MAX, Partitioning::MAX_COUNT - 1, Partitioning::MAX_COUNT].map(PartitionId);
        for (dots, partition) in (1..).zip(ids) {
            assert!(replicas.get(partition).is_none() && replicas.get_mut(partition).is_none());
            for _ in 0..dots * 10 {
                replicas.get_or_create(partition).allocate(Actor(1));
            }
        }
        assert_eq!(
            ids.map(|partition| replicas.get(partition).map(Replica::allocated)),
            [10, 20, 30, 40, 50].map(Some)
        );
        let all: Vec<_> = replicas.iter().map(|(partition, replica)| (partition.0, replica.allocated())).collect();
        let last = Partitioning::MAX_COUNT;
        assert_eq!(all, [(0, 20), (7, 10), (last - 1, 40), (last, 50), (u32::MAX, 30)]);
        assert_eq!(replicas.values_mut().map(|replica| replica.allocated()).collect::<Vec<_>>(), [20, 10, 40, 50, 30]);
    }
}
