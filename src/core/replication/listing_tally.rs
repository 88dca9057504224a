//! Which replicas a listing asks for which partitions, and what their answers add up to.

use crate::base::{Key, Mutation, NodeId, broken};
use crate::ring::{Layout, PartitionId};
use crate::store::{KeyPage, PageEnd};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Most keys on one page of a listing: what a node holds in memory for it, and reads one by one.
pub const MAX_PAGE_KEYS: usize = 1000;

/// A listing needs R complete replicas of every partition: then whatever W replicas hold is listed by one of them.
/// Pure: says whom to ask, takes their answers, merges.
#[derive(Debug, Clone)]
pub struct ListingTally {
    /// Whose owners are asked: one version, from beginning to end.
    layout: Arc<Layout>,
    required: usize,
    /// A row for each partition, in the order of its primaries. Every page goes through all of them, however short it is.
    statuses: Vec<ReplicaStatus>,
    pages: Vec<KeyPage>,
    responders: BTreeSet<NodeId>,
}

/// What a replica is to a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaStatus {
    /// It may be asked.
    Idle,
    /// It is asked.
    Requested,
    /// It is asked, and another is asked in its place if there is one.
    Late,
    /// It has answered.
    Responded,
    /// It cannot be counted: filling, down, or its store failed.
    Unavailable,
}

/// A partition that too few replicas are left for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Uncovered {
    /// How many are needed.
    pub required: usize,
    /// How many there are.
    pub reachable: usize,
}

impl ListingTally {
    /// A cover by `required` primaries of each partition of this layout.
    pub fn new(layout: Arc<Layout>, required: usize) -> Self {
        let standings = vec![ReplicaStatus::Idle; layout.partitioning.count() as usize * layout.copies()];
        ListingTally { layout, required, statuses: standings, pages: Vec::new(), responders: BTreeSet::new() }
    }

    /// Whom to ask for what, besides those who were. Of a partition's replicas those that `rank` lowest come first;
    /// those it does not rank cannot be asked. Ranking them alike everywhere, few nodes are asked. Late ones may answer
    /// yet: with nobody to stand in for them they are waited for.
    pub fn missing(
        &self,
        rank: impl Fn(NodeId) -> Option<u64>,
    ) -> Result<BTreeMap<NodeId, Vec<PartitionId>>, Uncovered> {
        let mut asks: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        let mut new: Vec<(u64, NodeId)> = Vec::new();
        for (partition, row) in self.rows() {
            let (have, late) = (
                count(row, ReplicaStatus::Requested) + count(row, ReplicaStatus::Responded),
                count(row, ReplicaStatus::Late),
            );
            if have >= self.required {
                continue;
            }
            let primaries = self.layout.primaries(partition).iter().zip(row);
            let unasked = primaries.filter(|(_, standing)| **standing == ReplicaStatus::Idle);
            new.extend(unasked.filter_map(|(node, _)| Some((rank(*node)?, *node))));
            let reachable = have + late + new.len();
            if reachable < self.required {
                return Err(Uncovered { required: self.required, reachable });
            }
            new.sort_unstable();
            for (_, node) in new.drain(..).take(self.required - have) {
                asks.entry(node).or_default().push(partition);
            }
        }
        Ok(asks)
    }

    /// A node is asked for these partitions.
    pub fn mark_requested(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Requested);
    }

    /// It takes long: whatever it was asked for is asked of others, too, as far as there are others.
    pub fn mark_late(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Late);
    }

    /// It will not answer for these partitions.
    pub fn mark_unavailable(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Unavailable);
    }

    /// Its keys of these partitions.
    pub fn add_response(&mut self, node: NodeId, partitions: &[PartitionId], page: KeyPage) {
        self.set(node, partitions, ReplicaStatus::Responded);
        self.responders.insert(node);
        self.pages.push(page);
    }

    /// Has every partition enough answers?
    pub fn is_complete(&self) -> bool {
        self.rows().all(|(_, row)| count(row, ReplicaStatus::Responded) >= self.required)
    }

    /// The layout that it covers.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// How many replicas of each partition are needed.
    pub fn required(&self) -> usize {
        self.required
    }

    /// How many nodes have answered.
    pub fn responses(&self) -> usize {
        self.responders.len()
    }

    /// The keys of all answers, in order, as far as every answer is complete, and `limit` at most. A key is one that
    /// some replica holds a version of: whether it exists is for a read to say.
    pub fn merged(self, limit: usize) -> KeyPage {
        let through = self.pages.iter().filter_map(|page| page.reach.through());
        let border = if broken(Mutation::ListingSkips) { through.max() } else { through.min() }.cloned();
        let within = |key: &Key| border.as_ref().is_none_or(|border| key <= border);
        let keys: BTreeSet<&Key> = self.pages.iter().flat_map(|page| &page.keys).filter(|key| within(key)).collect();
        let cut = keys.len() > limit;
        let keys: Vec<Key> = keys.into_iter().take(limit).cloned().collect();
        let reach = match (cut, border) {
            (true, _) => keys.last().cloned().map_or(PageEnd::End, PageEnd::Through),
            (false, Some(border)) => PageEnd::Through(border),
            (false, None) => PageEnd::End,
        };
        KeyPage { keys, reach }
    }

    /// What is said of a node that is no primary of a partition, or of no partition at all, counts for nothing.
    fn set(&mut self, node: NodeId, partitions: &[PartitionId], standing: ReplicaStatus) {
        let copies = self.layout.copies();
        for partition in partitions {
            let column = self.layout.primaries(*partition).iter().position(|primary| *primary == node);
            if let Some(held) = column.and_then(|column| self.statuses.get_mut(partition.0 as usize * copies + column))
            {
                *held = standing;
            }
        }
    }

    fn rows(&self) -> impl Iterator<Item = (PartitionId, &[ReplicaStatus])> {
        let copies = self.layout.copies();
        let row = move |partition: PartitionId| {
            let first = partition.0 as usize * copies;
            (partition, self.statuses.get(first..first + copies).unwrap_or_default())
        };
        self.layout.partitioning.all().map(row)
    }
}

fn count(row: &[ReplicaStatus], standing: ReplicaStatus) -> usize {
    row.iter().filter(|held| **held == standing).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ClusterId;
    use crate::ring::{LayoutNode, Partitioning};

    fn layout(nodes: u64) -> Arc<Layout> {
        let node = |id: u64| LayoutNode {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: String::new(),
            capacity: 1,
            address: String::new(),
            membership_address: String::new(),
        };
        Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 3, (1..=nodes).map(node).collect()).unwrap().into()
    }

    fn page(keys: &[&str], through: Option<&str>) -> KeyPage {
        let key = |text: &str| Key::new(text).unwrap();
        let reach = through.map_or(PageEnd::End, |through| PageEnd::Through(key(through)));
        KeyPage { keys: keys.iter().map(|text| key(text)).collect(), reach }
    }

    #[test]
    fn as_few_nodes_are_asked_as_hold_every_partition_often_enough() {
        let cover = ListingTally::new(layout(3), 2);
        let asks = cover.missing(|node| Some(node.0)).unwrap();
        assert_eq!(asks.keys().copied().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        assert!(asks.values().all(|partitions| partitions.len() == 16));
        let down = |node: NodeId| (node != NodeId(2)).then_some(node.0);
        assert_eq!(cover.missing(down).unwrap().into_keys().collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
    }

    #[test]
    fn a_partition_with_too_few_replicas_left_is_uncovered() {
        let mut cover = ListingTally::new(layout(4), 2);
        let partition = PartitionId(0);
        let primaries = cover.layout().primaries(partition).to_vec();
        cover.mark_unavailable(primaries[0], &[partition]);
        let asks = cover.missing(|node| Some(node.0)).unwrap();
        assert!(!asks.get(&primaries[0]).is_some_and(|partitions| partitions.contains(&partition)));
        cover.mark_unavailable(primaries[1], &[partition]);
        let uncovered = cover.missing(|node| Some(node.0));
        assert_eq!(uncovered, Err(Uncovered { required: 2, reachable: 1 }));
    }

    #[test]
    fn a_late_node_that_nobody_can_stand_in_for_is_waited_for() {
        let mut cover = ListingTally::new(layout(3), 3);
        let all: Vec<PartitionId> = cover.layout().partitioning.all().collect();
        [1, 2, 3].into_iter().for_each(|node| cover.mark_requested(NodeId(node), &all));
        cover.mark_late(NodeId(2), &all);
        cover.add_response(NodeId(1), &all, page(&[], None));
        assert_eq!(cover.missing(|node| Some(node.0)), Ok(BTreeMap::new()));
        cover.mark_unavailable(NodeId(2), &all);
        let uncovered = cover.missing(|node| Some(node.0));
        assert_eq!(uncovered, Err(Uncovered { required: 3, reachable: 2 }));
    }

    #[test]
    fn a_late_node_is_replaced_and_counts_once_it_answers() {
        let mut cover = ListingTally::new(layout(3), 2);
        for (node, partitions) in cover.missing(|node| Some(node.0)).unwrap() {
            cover.mark_requested(node, &partitions);
        }
        assert!(cover.missing(|node| Some(node.0)).unwrap().is_empty());
        let all: Vec<PartitionId> = cover.layout().partitioning.all().collect();
        cover.mark_late(NodeId(2), &all);
        assert_eq!(cover.missing(|node| Some(node.0)).unwrap().into_keys().collect::<Vec<_>>(), [NodeId(3)]);
        cover.add_response(NodeId(1), &all, page(&[], None));
        assert!(!cover.is_complete());
        cover.add_response(NodeId(2), &all, page(&[], None));
        assert!(cover.is_complete() && cover.responses() == 2);
    }

    #[test]
    fn only_a_primary_of_a_partition_that_exists_counts() {
        let mut cover = ListingTally::new(layout(4), 3);
        let named: Vec<PartitionId> = (0..32).chain([u32::MAX]).map(PartitionId).collect();
        [1, 2, 3, 9].into_iter().for_each(|node| cover.add_response(NodeId(node), &named, page(&[], None)));
        let of_the_fourth = cover.layout().partitions_of(NodeId(4)).collect();
        assert_eq!(cover.missing(|node| Some(node.0)), Ok(BTreeMap::from([(NodeId(4), of_the_fourth)])));
        assert!(!cover.is_complete());
    }

    fn pages_are_merged() {
        let merged =
            |pages: Vec<KeyPage>, limit| ListingTally { pages, ..ListingTally::new(layout(1), 1) }.merged(limit);
        let (one, two) = (page(&["a", "c", "e"], Some("e")), page(&["b", "c", "x", "z"], None));
        assert_eq!(merged(vec![one.clone(), two.clone()], 9), page(&["a", "b", "c", "e"], Some("e")));
        assert_eq!(merged(vec![one, two.clone()], 2), page(&["a", "b"], Some("b")));
        let (near, far) = (page(&["a", "c"], Some("c")), page(&["b", "x"], Some("x")));
        assert_eq!(merged(vec![near, far], 9), page(&["a", "b", "c"], Some("c")));
        assert_eq!(merged(vec![two.clone(), page(&[], Some("a"))], 9), page(&[], Some("a")));
        assert_eq!(merged(vec![two.clone(), page(&["y"], None)], 9), page(&["b", "c", "x", "y", "z"], None));
    }

    #[test]
    fn a_merged_page_ends_where_the_first_of_its_parts_does() {
        pages_are_merged();
    }

    #[test]
    fn a_page_that_goes_beyond_one_of_its_parts_is_noticed() {
        crate::base::mutation::activate(Some(Mutation::ListingSkips));
        let outcome = std::panic::catch_unwind(pages_are_merged);
        crate::base::mutation::activate(None);
        assert!(outcome.is_err());
    }
}
