//! The planner's working table.

#![allow(clippy::indexing_slicing, reason = "all indices are partitions, nodes or zones of this table")]

use super::spread::Spread;

/// The primaries of every partition as unordered rows of node indices, with counters for fast constraint checks.
pub(super) struct Table<'a> {
    spread: &'a Spread,
    rows: Vec<Vec<usize>>,
    holds: Vec<bool>,
    owned_before: Vec<bool>,
    in_zone: Vec<usize>,
    spare: Vec<usize>,
    load: Vec<usize>,
}

impl<'a> Table<'a> {
    /// Creates an empty table. `before` contains the previous rows, without removed nodes.
    pub(super) fn new(spread: &'a Spread, before: &[Vec<usize>]) -> Self {
        let partitions = before.len();
        let nodes = spread.nodes();
        let mut owned_before = vec![false; partitions * nodes];
        for (partition, row) in before.iter().enumerate() {
            for &node in row {
                owned_before[partition * nodes + node] = true;
            }
        }
        Self {
            spread,
            rows: vec![Vec::with_capacity(spread.copies()); partitions],
            holds: vec![false; partitions * nodes],
            owned_before,
            in_zone: vec![0; partitions * spread.zones()],
            spare: vec![0; partitions],
            load: vec![0; nodes],
        }
    }

    pub(super) fn nodes(&self) -> usize {
        self.load.len()
    }

    /// Returns the primaries of each partition.
    pub(super) fn rows(&self) -> &[Vec<usize>] {
        &self.rows
    }

    /// Returns the number of partitions that each node holds.
    pub(super) fn load(&self) -> &[usize] {
        &self.load
    }

    /// Returns whether the partition needs another copy.
    pub(super) fn lacks(&self, partition: usize) -> bool {
        self.rows[partition].len() < self.spread.copies()
    }

    pub(super) fn holds(&self, partition: usize, node: usize) -> bool {
        self.holds[partition * self.nodes() + node]
    }

    /// Returns whether the node can take another copy of the partition without making the zone constraints
    /// unsatisfiable.
    pub(super) fn fits(&self, partition: usize, node: usize) -> bool {
        let zone = self.spread.zone_of(node);
        let count = self.in_zone(partition, zone);
        let spare_left = self.spare[partition] < self.spread.spare();
        !self.holds(partition, node)
            && (count < self.spread.floor(zone) || (count < self.spread.ceiling(zone) && spare_left))
    }

    /// Returns whether the partition's copy may move between these nodes. The row must be complete.
    pub(super) fn may_move(&self, partition: usize, from: usize, to: usize) -> bool {
        let left = self.spread.zone_of(from);
        let entered = self.spread.zone_of(to);
        let zones_allow = left == entered
            || (self.in_zone(partition, left) > self.spread.floor(left)
                && self.in_zone(partition, entered) < self.spread.ceiling(entered));
        zones_allow && self.holds(partition, from) && !self.holds(partition, to)
    }

    /// Returns the change in the number of transfers if the copy moves: 1 if it leaves a previous holder for a new one,
    /// -1 for the reverse, and otherwise 0.
    pub(super) fn cost(&self, partition: usize, from: usize, to: usize) -> i32 {
        let new = |node: usize| i32::from(!self.owned_before[partition * self.nodes() + node]);
        new(to) - new(from)
    }

    /// Adds a copy of the partition to a node that does not hold it.
    pub(super) fn put(&mut self, partition: usize, node: usize) {
        let slot = partition * self.nodes() + node;
        let zone = self.spread.zone_of(node);
        let count = &mut self.in_zone[partition * self.spread.zones() + zone];
        if *count >= self.spread.floor(zone) {
            self.spare[partition] += 1;
        }
        *count += 1;
        self.holds[slot] = true;
        self.rows[partition].push(node);
        self.load[node] += 1;
    }

    /// Moves a copy of the partition from a node that holds it to one that does not.
    pub(super) fn shift(&mut self, partition: usize, from: usize, to: usize) {
        self.take(partition, from);
        self.put(partition, to);
    }

    fn take(&mut self, partition: usize, node: usize) {
        let slot = partition * self.nodes() + node;
        let zone = self.spread.zone_of(node);
        let count = &mut self.in_zone[partition * self.spread.zones() + zone];
        *count -= 1;
        if *count >= self.spread.floor(zone) {
            self.spare[partition] -= 1;
        }
        self.holds[slot] = false;
        self.rows[partition].retain(|&holder| holder != node);
        self.load[node] -= 1;
    }

    fn in_zone(&self, partition: usize, zone: usize) -> usize {
        self.in_zone[partition * self.spread.zones() + zone]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::zoned;

    #[test]
    fn copy_fits_only_if_the_other_zones_can_still_be_satisfied() {
        // Four copies in three zones: each zone holds one, and one zone holds a second.
        let spread = Spread::of(&zoned(&[3, 3, 3]), 4);
        let mut table = Table::new(&spread, &[vec![]]);
        table.put(0, 0);
        table.put(0, 1);
        assert!(!table.fits(0, 2) && table.fits(0, 3));
        table.put(0, 3);
        assert!(!table.fits(0, 4), "the last copy must go to the third zone");
        assert!(table.fits(0, 6) && table.lacks(0));
    }

    #[test]
    fn only_moves_to_new_holders_have_a_cost() {
        let spread = Spread::of(&zoned(&[3]), 1);
        let mut table = Table::new(&spread, &[vec![0]]);
        table.put(0, 0);
        assert_eq!(table.cost(0, 0, 1), 1);
        table.shift(0, 0, 1);
        assert_eq!((table.cost(0, 1, 2), table.cost(0, 1, 0)), (0, -1));
        assert_eq!(table.load(), [0, 1, 0]);
    }
}
