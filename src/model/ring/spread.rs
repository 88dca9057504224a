//! Zone constraints for the copies of a partition.

use super::LayoutNode;
use std::collections::BTreeMap;

/// Each node's zone, and the minimum and maximum number of copies of one partition per zone. The two differ by at most
/// one, and neither exceeds the number of nodes in the zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Spread {
    zone_of: Vec<usize>,
    floor: Vec<usize>,
    ceiling: Vec<usize>,
    copies: usize,
    spare: usize,
}

impl Spread {
    /// Computes the constraints for `min(replicas, nodes.len())` copies.
    pub(super) fn of(nodes: &[LayoutNode], replicas: usize) -> Self {
        let copies = replicas.min(nodes.len());
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        for node in nodes {
            *zones.entry(&node.zone).or_default() += 1;
        }
        let names: Vec<&str> = zones.keys().copied().collect();
        let zone_of = nodes.iter().filter_map(|node| names.binary_search(&node.zone.as_str()).ok()).collect();
        let capacity_at = |per_zone: usize| zones.values().map(|&size| size.min(per_zone)).sum::<usize>();
        // The smallest per-zone limit that leaves room for all copies.
        let per_zone = (1..=copies).find(|&per_zone| capacity_at(per_zone) >= copies).unwrap_or(copies);
        let limit = |per_zone: usize| zones.values().map(|&size| size.min(per_zone)).collect::<Vec<_>>();
        let floor = limit(per_zone.saturating_sub(1));
        let spare = copies - floor.iter().sum::<usize>();
        Self { zone_of, floor, ceiling: limit(per_zone), copies, spare }
    }

    /// Returns the number of copies of each partition.
    pub(super) fn copies(&self) -> usize {
        self.copies
    }

    pub(super) fn zones(&self) -> usize {
        self.floor.len()
    }

    pub(super) fn nodes(&self) -> usize {
        self.zone_of.len()
    }

    /// Returns the index of a node's zone.
    pub(super) fn zone_of(&self, node: usize) -> usize {
        self.zone_of.get(node).copied().unwrap_or_default()
    }

    /// Returns the minimum number of copies of a partition in the zone.
    pub(super) fn floor(&self, zone: usize) -> usize {
        self.floor.get(zone).copied().unwrap_or_default()
    }

    /// Returns the maximum number of copies of a partition in the zone.
    pub(super) fn ceiling(&self, zone: usize) -> usize {
        self.ceiling.get(zone).copied().unwrap_or_default()
    }

    /// Returns the number of zones that hold one copy more than their minimum.
    pub(super) fn spare(&self) -> usize {
        self.spare
    }

    /// Returns whether a complete row of distinct primaries satisfies the constraints.
    pub(super) fn allows(&self, row: &[usize]) -> bool {
        let count_in = |zone: usize| row.iter().filter(|&&node| self.zone_of(node) == zone).count();
        (0..self.zones()).all(|zone| (self.floor(zone)..=self.ceiling(zone)).contains(&count_in(zone)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::zoned;

    fn bounds(zones: &[usize], replicas: usize) -> Vec<(usize, usize)> {
        let spread = Spread::of(&zoned(zones), replicas);
        (0..spread.zones()).map(|zone| (spread.floor(zone), spread.ceiling(zone))).collect()
    }

    #[test]
    fn zone_holds_at_most_one_copy_if_there_are_enough_zones() {
        assert_eq!(bounds(&[2, 2, 2, 2], 3), [(0, 1); 4]);
    }

    #[test]
    fn every_zone_holds_a_copy_if_there_are_fewer_zones_than_copies() {
        assert_eq!(bounds(&[3, 3], 3), [(1, 2); 2]);
        assert_eq!(bounds(&[3, 3, 3], 4), [(1, 2); 3]);
    }

    #[test]
    fn other_zones_take_the_copies_of_a_small_zone() {
        assert_eq!(bounds(&[1, 1, 9], 5), [(1, 1), (1, 1), (2, 3)]);
    }

    #[test]
    fn copies_are_capped_at_the_node_count() {
        assert_eq!(Spread::of(&zoned(&[2, 1]), 5).copies(), 3);
    }
}
