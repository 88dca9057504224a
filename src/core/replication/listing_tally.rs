//! Selects the replicas for a key listing and merges their pages.

use super::Failure;
use dunlin_model::base::NodeId;
use dunlin_model::causal::entry_hash;
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyPage, KeyQuery, PageEnd};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of keys in one page. Bounds the memory and the number of reads per listing.
pub const MAX_PAGE_KEYS: usize = 1000;

/// Tracks one page of a listing, which needs responses from R complete replicas of every partition. If R + W > N, every
/// key written to W replicas then appears in at least one response.
///
/// All lists of partitions must be in ascending order.
#[derive(Debug, Clone, Default)]
pub struct ListingTally {
    rows: Vec<Row>,
    pages: Vec<KeyPage>,
}

/// Partitions whose replicas are on the same nodes and have the same status.
#[derive(Debug, Clone)]
struct Row {
    partitions: Arc<[PartitionId]>,
    required: usize,
    /// The primaries, and then the fallbacks.
    nodes: SmallVec<[(NodeId, ReplicaStatus); 3]>,
    primaries: usize,
}

/// The request for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The partitions toward whose quorums the response counts.
    pub partitions: Vec<PartitionId>,
    /// Whether the node is the nearest of the newly selected ones for some partition.
    pub is_nearest: bool,
    /// Whether the node is a fallback.
    pub is_fallback: bool,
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
    /// Requires `required` responses for `partitions`. The `fallbacks` replace primaries that are unavailable or late, but
    /// never all of them (one-primary rule).
    pub fn require(
        &mut self,
        partitions: Arc<[PartitionId]>,
        required: usize,
        primaries: &[NodeId],
        fallbacks: &[NodeId],
    ) {
        let nodes = primaries.iter().chain(fallbacks).map(|node| (*node, ReplicaStatus::Idle)).collect();
        // Without any response the partitions would count as empty, although other nodes may have keys of them.
        self.rows.push(Row { partitions, required: required.max(1), nodes, primaries: primaries.len() });
    }

    /// Returns the further requests needed.
    ///
    /// Nodes with a lower `rank` are preferred, which concentrates the requests on few nodes. Nodes without a rank are
    /// unreachable. A late replica is waited for if no other can replace it.
    pub fn missing(
        &self,
        mut rank: impl FnMut(NodeId) -> Option<u64>,
    ) -> Result<BTreeMap<NodeId, Assignment>, Uncovered> {
        let mut requests: BTreeMap<NodeId, Assignment> = BTreeMap::new();
        for row in &self.rows {
            for (number, (is_fallback, _, node)) in row.select(&mut rank)?.into_iter().enumerate() {
                let request = requests.entry(node).or_default();
                request.partitions.extend_from_slice(&row.partitions);
                request.is_nearest |= number == 0;
                request.is_fallback = is_fallback;
            }
        }
        for request in requests.values_mut() {
            request.partitions.sort_unstable();
        }
        Ok(requests)
    }

    /// Withdraws a request, so that [`Self::missing`] may select `node` again.
    pub fn mark_idle(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Idle);
    }

    /// Records that a request for these partitions was sent to `node`.
    pub fn mark_requested(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Requested);
    }

    /// Records that a request is overdue, so that [`Self::missing`] selects other replicas where possible.
    pub fn mark_late(&mut self, node: NodeId, partitions: &[PartitionId]) {
        self.set(node, partitions, ReplicaStatus::Late);
    }

    /// Records that `node` cannot serve these partitions, which may be only some of those in its request.
    pub fn mark_unavailable(&mut self, node: NodeId, partitions: &[PartitionId]) {
        if partitions.is_empty() {
            return;
        }
        let mut separated = Vec::new();
        for row in self.rows.iter_mut().filter(|row| row.partitions.len() > 1) {
            let (named, others): (Vec<_>, Vec<_>) =
                row.partitions.iter().partition(|partition| partitions.binary_search(partition).is_ok());
            if !named.is_empty() && !others.is_empty() {
                row.partitions = others.into();
                separated.push(Row { partitions: named.into(), ..row.clone() });
            }
        }
        self.rows.extend(separated);
        self.set(node, partitions, ReplicaStatus::Unavailable);
    }

    /// Adds a node's page of keys for these partitions.
    pub fn add_response(&mut self, node: NodeId, partitions: &[PartitionId], page: KeyPage) {
        self.set(node, partitions, ReplicaStatus::Responded);
        self.pages.push(page);
    }

    /// Returns whether every partition has a quorum of responses.
    pub fn is_complete(&self) -> bool {
        self.rows.iter().all(Row::is_complete)
    }

    /// Returns the failure of a listing that has timed out, with the counts of the first partition that lacks a quorum.
    pub fn timeout(&self) -> Failure {
        let row = self.rows.iter().find(|row| !row.is_complete());
        let (required, responses) = row.map_or((0, 0), |row| (row.required, row.primary_responses()));
        Failure::ReadTimeout { required, responses }
    }

    /// Merges the responses into the first page of `query`, ending where the shortest response ends. A
    /// listed key has a version on some replica, but only a read can show that it still exists. The page
    /// keeps the entry hashes that a quorum has reported, and the copies with those hashes (agreed-copy rule).
    pub fn merged(mut self, query: &KeyQuery) -> KeyPage {
        let reach = self.pages.iter().fold(PageEnd::End, |end, page| end.earlier(page.reach.clone(), query.direction));
        let mut candidates = Vec::new();
        for response in &mut self.pages {
            candidates.extend(response.take_candidates());
        }
        let mut page = KeyPage::select(query, candidates, reach);
        if let [only] = self.pages.as_slice() {
            page.revisions = only.revisions.clone();
        }
        for response in &mut self.pages {
            page.copies.append(&mut response.copies);
            page.skipped.append(&mut response.skipped);
            page.clocks.append(&mut response.clocks);
        }
        let quorum = self.rows.iter().map(|row| row.required.min(row.primary_responses())).max().unwrap_or(1);
        // Equal pages agree on every key. A replica sends the hash of each of its copies.
        if self.pages.len() >= quorum
            && let Some((first, others)) = self.pages.split_first_mut()
            && others.iter().all(|other| other.entry_hashes == first.entry_hashes)
        {
            page.entry_hashes = std::mem::take(&mut first.entry_hashes);
            return page;
        }
        let mut entry_hashes: Vec<u64> = self.pages.iter().flat_map(|page| &page.entry_hashes).copied().collect();
        entry_hashes.sort_unstable();
        let agreed = entry_hashes.chunk_by(u64::eq).filter(|equal| equal.len() >= quorum);
        page.entry_hashes = agreed.filter_map(|equal| equal.first().copied()).collect();
        page.copies
            .retain(|copy| page.entry_hashes.binary_search(&entry_hash(&copy.key, &copy.state.versions)).is_ok());
        page
    }

    /// Ignores the partitions for which `node` does not count.
    fn set(&mut self, node: NodeId, partitions: &[PartitionId], status: ReplicaStatus) {
        for row in &mut self.rows {
            if let Some((_, stored)) = row.nodes.iter_mut().find(|(other, _)| *other == node)
                && row.partitions.first().is_some_and(|first| partitions.binary_search(first).is_ok())
            {
                *stored = status;
            }
        }
    }
}

impl Row {
    /// Returns the nodes to ask next, best first. Each has whether it is a fallback, and its rank.
    fn select(&self, mut rank: impl FnMut(NodeId) -> Option<u64>) -> Result<Vec<(bool, u64, NodeId)>, Uncovered> {
        let required = self.required;
        let have = self.count(ReplicaStatus::Requested) + self.count(ReplicaStatus::Responded);
        let mut new = Vec::new();
        let mut has_primary = false;
        for (index, &(node, status)) in self.nodes.iter().enumerate() {
            match status {
                ReplicaStatus::Idle if have < required => {
                    let Some(rank) = rank(node) else { continue };
                    new.push((index >= self.primaries, rank, node));
                }
                ReplicaStatus::Idle | ReplicaStatus::Unavailable => continue,
                ReplicaStatus::Requested | ReplicaStatus::Late | ReplicaStatus::Responded => {}
            }
            has_primary |= index < self.primaries;
        }
        let reachable = if has_primary { have + self.count(ReplicaStatus::Late) + new.len() } else { 0 };
        if reachable < required {
            return Err(Uncovered { required, reachable });
        }
        new.sort_unstable();
        new.truncate(required.saturating_sub(have));
        Ok(new)
    }

    fn is_complete(&self) -> bool {
        self.count(ReplicaStatus::Responded) >= self.required && self.primary_responses() > 0
    }

    fn primary_responses(&self) -> usize {
        self.nodes.iter().take(self.primaries).filter(|(_, status)| *status == ReplicaStatus::Responded).count()
    }

    fn count(&self, status: ReplicaStatus) -> usize {
        self.nodes.iter().filter(|(_, stored)| *stored == status).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{ClusterId, Key};
    use dunlin_model::causal::{Actor, Dot, Filled, Version};
    use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
    use dunlin_store::KeyCopy;

    fn layout(nodes: u64) -> Arc<Layout> {
        let nodes = (1..=nodes).map(LayoutNode::numbered).collect();
        Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 3, nodes).unwrap().into()
    }

    fn all() -> Vec<PartitionId> {
        (0..16).map(PartitionId).collect()
    }

    fn tally_of(nodes: u64, required: usize) -> ListingTally {
        let (layout, mut tally) = (layout(nodes), ListingTally::default());
        for partition in all() {
            tally.require([partition].into(), required, layout.primaries(partition), &[]);
        }
        tally
    }

    fn page(keys: &[&str], through: Option<&str>) -> KeyPage {
        let key = |text: &str| Key::new(text).unwrap();
        let reach = through.map_or(PageEnd::End, |through| PageEnd::at(through.as_bytes()));
        KeyPage { keys: keys.iter().map(|text| key(text)).collect(), reach, ..KeyPage::default() }
    }

    #[test]
    fn merged_page_keeps_only_the_hashes_of_a_quorum() {
        let mut tally = tally_of(3, 2);
        for (node, entry_hashes) in [(1, vec![9, 7, 1]), (2, vec![2, 7]), (3, vec![7, 9])] {
            tally.add_response(NodeId(node), &all(), KeyPage { entry_hashes, ..page(&[], None) });
        }
        assert_eq!(tally.merged(&KeyQuery::default()).entry_hashes, [7, 9]);
    }

    #[test]
    fn copy_of_one_replica_is_kept_only_if_a_quorum_has_it() {
        let copy = |key: &str, counter| {
            let content = crate::replication::NewContent::default().stamp(Default::default(), Default::default(), None);
            let versions = [Version { dot: Dot { actor: Actor(1), counter }, content: content.into() }].into();
            KeyCopy { key: Key::new(key).unwrap(), state: Filled { versions, ..Filled::default() }, omitted_bytes: 0 }
        };
        let mut tally = tally_of(3, 2);
        for node in [1, 2] {
            let copies = vec![copy("a", 9), copy("b", node)];
            let entry_hashes = copies.iter().map(|copy| entry_hash(&copy.key, &copy.state.versions)).collect();
            tally.add_response(NodeId(node), &all(), KeyPage { entry_hashes, copies, ..KeyPage::default() });
        }
        assert_eq!(tally.merged(&KeyQuery::default()).copies, [copy("a", 9), copy("a", 9)]);
    }

    #[test]
    fn node_that_refuses_one_partition_counts_for_the_others() {
        let mut tally = ListingTally::default();
        tally.require(all().into(), 2, &[1, 2, 3].map(NodeId), &[]);
        for (node, refused) in [(1, 0), (2, 5)] {
            tally.add_response(NodeId(node), &all(), KeyPage::default());
            tally.mark_unavailable(NodeId(node), &[PartitionId(refused)]);
        }
        assert_eq!(tally.missing(|node| Some(node.0)).unwrap()[&NodeId(3)].partitions, [0, 5].map(PartitionId));
    }

    #[test]
    fn requests_go_to_as_few_nodes_as_possible() {
        let tally = tally_of(3, 2);
        let requests = tally.missing(|node| Some(node.0)).unwrap();
        assert_eq!(requests.keys().copied().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        assert!(requests.values().all(|request| request.partitions.len() == 16));
        let down = |node: NodeId| (node != NodeId(2)).then_some(node.0);
        assert_eq!(tally.missing(down).unwrap().into_keys().collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
    }

    #[test]
    fn partition_with_too_few_available_replicas_is_uncovered() {
        let mut tally = tally_of(4, 2);
        let partition = PartitionId(0);
        let primaries = layout(4).primaries(partition).to_vec();
        tally.mark_unavailable(primaries[0], &[partition]);
        let requests = tally.missing(|node| Some(node.0)).unwrap();
        assert!(!requests.get(&primaries[0]).is_some_and(|request| request.partitions.contains(&partition)));
        tally.mark_unavailable(primaries[1], &[partition]);
        let uncovered = tally.missing(|node| Some(node.0));
        assert_eq!(uncovered, Err(Uncovered { required: 2, reachable: 1 }));
    }

    #[test]
    fn local_quorum_is_unavailable_if_all_replicas_of_the_zone_are_fenced() {
        let mut tally = ListingTally::default();
        tally.require([PartitionId(0)].into(), 0, &[], &[]);
        assert!(!tally.is_complete());
        assert_eq!(tally.missing(|node| Some(node.0)), Err(Uncovered { required: 1, reachable: 0 }));
    }

    #[test]
    fn timeout_counts_the_responses_of_a_partition_without_a_quorum() {
        let mut tally = tally_of(5, 3);
        let all = all();
        (1..=4).for_each(|node| tally.add_response(NodeId(node), &all, page(&[], None)));
        assert_eq!(tally.timeout(), Failure::ReadTimeout { required: 3, responses: 2 });
    }

    #[test]
    fn late_node_is_awaited_if_it_has_no_replacement() {
        let mut tally = tally_of(3, 3);
        let all = all();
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
        let mut tally = tally_of(3, 2);
        for (node, Assignment { partitions, .. }) in tally.missing(|node| Some(node.0)).unwrap() {
            tally.mark_requested(node, &partitions);
        }
        assert!(tally.missing(|node| Some(node.0)).unwrap().is_empty());
        let all = all();
        tally.mark_late(NodeId(2), &all);
        assert_eq!(tally.missing(|node| Some(node.0)).unwrap().into_keys().collect::<Vec<_>>(), [NodeId(3)]);
        tally.add_response(NodeId(1), &all, page(&[], None));
        assert!(!tally.is_complete());
        tally.add_response(NodeId(2), &all, page(&[], None));
        assert!(tally.is_complete());
    }

    #[test]
    fn only_primaries_of_existing_partitions_count() {
        let mut tally = tally_of(4, 3);
        let named: Vec<PartitionId> = (0..32).chain([u32::MAX]).map(PartitionId).collect();
        [1, 2, 3, 9].into_iter().for_each(|node| tally.add_response(NodeId(node), &named, page(&[], None)));
        let of_the_fourth = Assignment {
            partitions: layout(4).partitions_of(NodeId(4)).collect(),
            is_nearest: true,
            is_fallback: false,
        };
        assert_eq!(tally.missing(|node| Some(node.0)), Ok(BTreeMap::from([(NodeId(4), of_the_fourth)])));
        assert!(!tally.is_complete());
    }

    #[test]
    fn merged_page_ends_where_the_shortest_response_ends() {
        let merged = |pages: Vec<KeyPage>, limit| {
            ListingTally { pages, ..tally_of(1, 1) }.merged(&KeyQuery { limit, ..KeyQuery::default() })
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
