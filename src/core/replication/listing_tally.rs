//! Selects the replicas for a key listing and merges their pages.

use super::Failure;
use dunlin_model::base::{NodeId, majority};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::{KeyPage, KeyQuery, PageEnd};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of keys in one page. Bounds the memory and the number of reads per listing.
pub const MAX_PAGE_KEYS: usize = 1000;

/// Tracks one page of a listing, which needs responses from R complete replicas of every partition. If R + W > N, every
/// key written to W replicas then appears in at least one response.
#[derive(Debug, Clone)]
pub struct ListingTally {
    /// The layout that reads used when the page began.
    layout: Arc<Layout>,
    /// The layouts of the partitions that have no surviving owner in `layout`.
    later_layouts: BTreeMap<PartitionId, Arc<Layout>>,
    required: usize,
    /// One row per partition, in the order of its primaries. A flat array, because every page visits all partitions.
    statuses: Vec<ReplicaStatus>,
    pages: Vec<KeyPage>,
}

/// The status of one replica of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaStatus {
    /// No request has been sent.
    Idle,
    /// A request is in flight.
    Requested,
    /// The request is overdue, so another replica is tried if there is one.
    Late,
    /// The replica has responded.
    Responded,
    /// The replica is bootstrapping, is down, or failed to read its store.
    Unavailable,
    /// A forced change has given up the replica. The others suffice, however few they are.
    Fenced,
    /// The replica is outside the zone of a local quorum.
    Remote,
}

/// A partition has too few available replicas to reach the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Uncovered {
    /// The quorum size.
    pub required: usize,
    /// The number of available replicas.
    pub reachable: usize,
}

impl ListingTally {
    /// Creates a tally that needs `required` primaries of each partition of `layout`.
    pub fn new(layout: Arc<Layout>, required: usize) -> Self {
        let statuses = vec![ReplicaStatus::Idle; layout.partitioning.count() as usize * layout.copies()];
        ListingTally { layout, later_layouts: BTreeMap::new(), required, statuses, pages: Vec::new() }
    }

    /// Lists `partition` from its primaries in `layout`. Must precede all other calls for it. A layout with more
    /// replicas is ignored, because the quorum would not overlap its writes.
    pub fn use_layout(&mut self, partition: PartitionId, layout: &Arc<Layout>) {
        if layout.version > self.layout.version && layout.copies() <= self.layout.copies() {
            self.later_layouts.insert(partition, Arc::clone(layout));
        }
    }

    fn layout_of(&self, partition: PartitionId) -> &Arc<Layout> {
        self.later_layouts.get(&partition).unwrap_or(&self.layout)
    }

    /// Returns the further requests needed, as a list of partitions per node.
    ///
    /// Nodes with a lower `rank` are preferred, which concentrates the requests on few nodes. Nodes without a rank are
    /// unreachable. A late replica is waited for if no other can replace it.
    pub fn missing(
        &self,
        rank: impl Fn(NodeId) -> Option<u64>,
    ) -> Result<BTreeMap<NodeId, Vec<PartitionId>>, Uncovered> {
        let mut requests: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        let mut new: Vec<(u64, NodeId)> = Vec::new();
        for (partition, row) in self.rows() {
            let have = count(row, ReplicaStatus::Requested) + count(row, ReplicaStatus::Responded);
            let late = count(row, ReplicaStatus::Late);
            let required = self.required_in(row);
            if have >= required {
                continue;
            }
            let primaries = self.layout_of(partition).primaries(partition).iter().zip(row);
            let idle = primaries.filter(|(_, status)| **status == ReplicaStatus::Idle);
            new.extend(idle.filter_map(|(node, _)| Some((rank(*node)?, *node))));
            let reachable = have + late + new.len();
            if reachable < required {
                return Err(Uncovered { required, reachable });
            }
            new.sort_unstable();
            for (_, node) in new.drain(..).take(required - have) {
                requests.entry(node).or_default().push(partition);
            }
        }
        Ok(requests)
    }

    /// Records that a request for these partitions was sent to `node`.
    pub fn mark_requested(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Requested);
    }

    /// Records that a request is overdue, so that [`Self::missing`] selects other replicas where possible.
    pub fn mark_late(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Late);
    }

    /// Records that `node` cannot serve these partitions.
    pub fn mark_unavailable(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Unavailable);
    }

    /// Records the fenced owners of a partition, which limits its quorum to its other primaries.
    pub fn mark_fenced(&mut self, partition: PartitionId, nodes: &[NodeId]) {
        for node in nodes {
            self.set(*node, &[partition], ReplicaStatus::Fenced);
        }
    }

    /// Makes each partition need a majority of its [`Layout::local_primaries`] in `zone`.
    pub fn restrict_to_zone(&mut self, zone: &str) {
        self.required = 0;
        for partition in self.layout.partitioning.all() {
            let layout = Arc::clone(self.layout_of(partition));
            let local = layout.local_primaries(partition, zone);
            self.required = self.required.max(majority(local.len()));
            for node in layout.primaries(partition).iter().filter(|node| !local.contains(node)) {
                self.set(*node, &[partition], ReplicaStatus::Remote);
            }
        }
    }

    fn required_in(&self, row: &[ReplicaStatus]) -> usize {
        let members = row.len() - count(row, ReplicaStatus::Remote);
        let required = if members < row.len() { majority(members) } else { self.required };
        // Without any response the partition would count as empty, although other nodes may have keys of it.
        required.min(members - count(row, ReplicaStatus::Fenced)).max(1)
    }

    /// Adds a node's page of keys for these partitions.
    pub fn add_response(&mut self, node: NodeId, partitions: &[PartitionId], page: KeyPage) {
        self.set(node, partitions, ReplicaStatus::Responded);
        self.pages.push(page);
    }

    /// Returns whether every partition has a quorum of responses.
    pub fn is_complete(&self) -> bool {
        self.rows().all(|(_, row)| count(row, ReplicaStatus::Responded) >= self.required_in(row))
    }

    /// Returns the layout that the listing uses.
    pub fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// Returns the failure of a listing that has timed out, with the counts of the first partition that lacks a quorum.
    pub fn timeout(&self) -> Failure {
        let mut counts = self.rows().map(|(_, row)| (self.required_in(row), count(row, ReplicaStatus::Responded)));
        let (required, responses) =
            counts.find(|(required, responses)| responses < required).unwrap_or((self.required, 0));
        Failure::ReadTimeout { required, responses }
    }

    /// Merges the responses into the first page of `query`, ending where the shortest response ends. A
    /// listed key has a version on some replica, but only a read can show that it still exists. The page
    /// keeps the entry hashes that a quorum has reported.
    pub fn merged(self, query: &KeyQuery) -> KeyPage {
        let reach = self.pages.iter().fold(PageEnd::End, |end, page| end.earlier(page.reach.clone(), query.direction));
        let page = KeyPage::select(query, self.pages.iter().flat_map(KeyPage::candidates).collect(), reach);
        let mut entry_hashes: Vec<u64> = self.pages.iter().flat_map(|page| &page.entry_hashes).copied().collect();
        entry_hashes.sort_unstable();
        let agreed = entry_hashes.chunk_by(u64::eq).filter(|equal| equal.len() >= self.required);
        KeyPage { entry_hashes: agreed.filter_map(|equal| equal.first().copied()).collect(), ..page }
    }

    /// Ignores partitions that do not exist or of which `node` is not a primary.
    fn set(&mut self, node: NodeId, partitions: &[PartitionId], status: ReplicaStatus) {
        let copies = self.layout.copies();
        for partition in partitions {
            let column = self.layout_of(*partition).primaries(*partition).iter().position(|primary| *primary == node);
            if let Some(stored) =
                column.and_then(|column| self.statuses.get_mut(partition.0 as usize * copies + column))
            {
                *stored = status;
            }
        }
    }

    fn rows(&self) -> impl Iterator<Item = (PartitionId, &[ReplicaStatus])> {
        let copies = self.layout.copies();
        let row = move |partition: PartitionId| {
            let first = partition.0 as usize * copies;
            (partition, self.statuses.get(first..first + self.layout_of(partition).copies()).unwrap_or_default())
        };
        self.layout.partitioning.all().map(row)
    }
}

fn count(row: &[ReplicaStatus], status: ReplicaStatus) -> usize {
    row.iter().filter(|stored| **stored == status).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{ClusterId, Key};
    use dunlin_model::ring::{LayoutNode, Partitioning};

    fn layout(nodes: u64) -> Arc<Layout> {
        let nodes = (1..=nodes).map(LayoutNode::numbered).collect();
        Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 3, nodes).unwrap().into()
    }

    fn page(keys: &[&str], through: Option<&str>) -> KeyPage {
        let key = |text: &str| Key::new(text).unwrap();
        let reach = through.map_or(PageEnd::End, |through| PageEnd::at(through.as_bytes()));
        KeyPage { keys: keys.iter().map(|text| key(text)).collect(), reach, ..KeyPage::default() }
    }

    #[test]
    fn merged_page_keeps_only_the_hashes_of_a_quorum() {
        let mut tally = ListingTally::new(layout(3), 2);
        for (node, entry_hashes) in [(1, vec![9, 7, 1]), (2, vec![2, 7]), (3, vec![7, 9])] {
            tally.add_response(NodeId(node), &[], KeyPage { entry_hashes, ..page(&[], None) });
        }
        assert_eq!(tally.merged(&KeyQuery::default()).entry_hashes, [7, 9]);
    }

    #[test]
    fn requests_go_to_as_few_nodes_as_possible() {
        let tally = ListingTally::new(layout(3), 2);
        let requests = tally.missing(|node| Some(node.0)).unwrap();
        assert_eq!(requests.keys().copied().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        assert!(requests.values().all(|partitions| partitions.len() == 16));
        let down = |node: NodeId| (node != NodeId(2)).then_some(node.0);
        assert_eq!(tally.missing(down).unwrap().into_keys().collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
    }

    #[test]
    fn partition_with_too_few_available_replicas_is_uncovered() {
        let mut tally = ListingTally::new(layout(4), 2);
        let partition = PartitionId(0);
        let primaries = tally.layout().primaries(partition).to_vec();
        tally.mark_unavailable(primaries[0], &[partition]);
        let requests = tally.missing(|node| Some(node.0)).unwrap();
        assert!(!requests.get(&primaries[0]).is_some_and(|partitions| partitions.contains(&partition)));
        tally.mark_unavailable(primaries[1], &[partition]);
        let uncovered = tally.missing(|node| Some(node.0));
        assert_eq!(uncovered, Err(Uncovered { required: 2, reachable: 1 }));
    }

    #[test]
    fn local_quorum_is_unavailable_if_all_replicas_of_the_zone_are_fenced() {
        let nodes = (1..=3).map(|id| LayoutNode { zone: id.to_string(), ..LayoutNode::numbered(id) }).collect();
        let layout = Layout::first(ClusterId(1), Partitioning::new(1).unwrap(), 3, nodes).unwrap();
        let mut tally = ListingTally::new(layout.into(), 2);
        tally.mark_fenced(PartitionId(0), &[NodeId(1)]);
        tally.restrict_to_zone("1");
        assert!(!tally.is_complete());
        assert_eq!(tally.missing(|node| Some(node.0)), Err(Uncovered { required: 1, reachable: 0 }));
    }

    #[test]
    fn timeout_counts_the_responses_of_a_partition_without_a_quorum() {
        let mut tally = ListingTally::new(layout(5), 3);
        let all: Vec<PartitionId> = tally.layout().partitioning.all().collect();
        (1..=4).for_each(|node| tally.add_response(NodeId(node), &all, page(&[], None)));
        assert_eq!(tally.timeout(), Failure::ReadTimeout { required: 3, responses: 2 });
    }

    #[test]
    fn late_node_is_awaited_if_it_has_no_replacement() {
        let mut tally = ListingTally::new(layout(3), 3);
        let all: Vec<PartitionId> = tally.layout().partitioning.all().collect();
        [1, 2, 3].into_iter().for_each(|node| tally.mark_requested(NodeId(node), &all));
        tally.mark_late(NodeId(2), &all);
        tally.add_response(NodeId(1), &all, page(&[], None));
        assert_eq!(tally.missing(|node| Some(node.0)), Ok(BTreeMap::new()));
        tally.mark_unavailable(NodeId(2), &all);
        let uncovered = tally.missing(|node| Some(node.0));
        assert_eq!(uncovered, Err(Uncovered { required: 3, reachable: 2 }));
    }

    #[test]
    fn late_node_is_replaced_but_its_response_still_counts() {
        let mut tally = ListingTally::new(layout(3), 2);
        for (node, partitions) in tally.missing(|node| Some(node.0)).unwrap() {
            tally.mark_requested(node, &partitions);
        }
        assert!(tally.missing(|node| Some(node.0)).unwrap().is_empty());
        let all: Vec<PartitionId> = tally.layout().partitioning.all().collect();
        tally.mark_late(NodeId(2), &all);
        assert_eq!(tally.missing(|node| Some(node.0)).unwrap().into_keys().collect::<Vec<_>>(), [NodeId(3)]);
        tally.add_response(NodeId(1), &all, page(&[], None));
        assert!(!tally.is_complete());
        tally.add_response(NodeId(2), &all, page(&[], None));
        assert!(tally.is_complete());
    }

    #[test]
    fn only_primaries_of_existing_partitions_count() {
        let mut tally = ListingTally::new(layout(4), 3);
        let named: Vec<PartitionId> = (0..32).chain([u32::MAX]).map(PartitionId).collect();
        [1, 2, 3, 9].into_iter().for_each(|node| tally.add_response(NodeId(node), &named, page(&[], None)));
        let of_the_fourth = tally.layout().partitions_of(NodeId(4)).collect();
        assert_eq!(tally.missing(|node| Some(node.0)), Ok(BTreeMap::from([(NodeId(4), of_the_fourth)])));
        assert!(!tally.is_complete());
    }

    #[test]
    fn merged_page_ends_where_the_shortest_response_ends() {
        let merged = |pages: Vec<KeyPage>, limit| {
            ListingTally { pages, ..ListingTally::new(layout(1), 1) }.merged(&KeyQuery { limit, ..KeyQuery::default() })
        };
        let (one, two) = (page(&["a", "c", "e"], Some("e")), page(&["b", "c", "x", "z"], None));
        assert_eq!(merged(vec![one.clone(), two.clone()], 9), page(&["a", "b", "c", "e"], Some("e")));
        assert_eq!(merged(vec![one, two.clone()], 2), page(&["a", "b"], Some("b")));
        let (near, far) = (page(&["a", "c"], Some("c")), page(&["b", "x"], Some("x")));
        assert_eq!(merged(vec![near, far], 9), page(&["a", "b", "c"], Some("c")));
        assert_eq!(merged(vec![two.clone(), page(&[], Some("a"))], 9), page(&[], Some("a")));
        assert_eq!(merged(vec![two.clone(), page(&["y"], None)], 9), page(&["b", "c", "x", "y", "z"], None));
    }
}
