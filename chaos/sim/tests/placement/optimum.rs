//! Computes the minimum number of replicas that a layout change must move, as a minimum-cost flow.
//!
//! A fair assignment is a flow from partitions through zones to nodes. Each node and each zone receives its share,
//! rounded down or up, and each zone respects its limit per partition. A replica costs 1 if its node did not have it
//! before. A flow has minimum cost if and only if its residual graph has no negative cycle, so canceling such cycles in
//! the planner's assignment yields the optimum (Klein, 1967).
//!
//! The graph omits the partitions. Its vertices are the nodes, the zones and one hub. An arc from a to b means that a
//! replica of some partition can move from node a to node b. A node that may gain or lose a replica is connected to its
//! zone, and likewise a zone to the hub.

use super::shares::{Shares, rounded_down, rounded_up};
use dunlin_model::ring::Layout;

/// The number of possible arc costs: -1, 0 and 1.
const COSTS: usize = 3;

/// Returns the minimum number of replicas that must move from `from` to any fair assignment over the nodes of `to`.
pub(super) fn minimum_moves(from: &Layout, to: &Layout) -> usize {
    let mut flow = Flow::of(from, to);
    while let Some(cycle) = flow.negative_cycle() {
        flow.augment(&cycle);
    }
    flow.moved()
}

/// An assignment of replicas to nodes, with its constraints.
struct Flow {
    shares: Shares,
    nodes: usize,
    /// The nodes of each partition.
    rows: Vec<Vec<usize>>,
    /// Whether a node had a partition in the old layout, indexed by partition and then by node.
    before: Vec<bool>,
    load: Vec<usize>,
    zone_load: Vec<usize>,
    /// For each arc between nodes and each cost, the number of partitions that could move along it.
    counts: Vec<[u32; COSTS]>,
}

impl Flow {
    fn of(from: &Layout, to: &Layout) -> Self {
        let nodes = to.nodes.len();
        let index = |id| to.nodes.binary_search_by_key(&id, |node| node.id).ok();
        let rows_of = |layout: &Layout| -> Vec<Vec<usize>> {
            let row = |partition| layout.primaries(partition).iter().filter_map(|&id| index(id)).collect();
            layout.partitioning.all().map(row).collect()
        };
        let shares = Shares::of(to);
        let rows = rows_of(to);
        let mut before = vec![false; rows.len() * nodes];
        for (partition, row) in rows_of(from).iter().enumerate() {
            row.iter().for_each(|node| before[partition * nodes + node] = true);
        }
        let (mut load, mut zone_load) = (vec![0; nodes], vec![0; shares.zones.len()]);
        for &node in rows.iter().flatten() {
            load[node] += 1;
            zone_load[shares.zone_of[node]] += 1;
        }
        let mut flow = Self { shares, nodes, rows, before, load, zone_load, counts: vec![[0; COSTS]; nodes * nodes] };
        for partition in 0..flow.rows.len() {
            flow.count(partition, |count| *count += 1);
        }
        flow
    }

    /// Returns the number of replicas on nodes that did not have them before.
    fn moved(&self) -> usize {
        let new = |(partition, row): (usize, &Vec<usize>)| row.iter().filter(|&&n| !self.had(partition, n)).count();
        self.rows.iter().enumerate().map(new).sum()
    }

    fn had(&self, partition: usize, node: usize) -> bool {
        self.before[partition * self.nodes + node]
    }

    /// Returns the cost of moving a partition's replica between two nodes, or `None` if the move is not allowed.
    fn cost(&self, partition: usize, from: usize, to: usize) -> Option<i32> {
        let row = &self.rows[partition];
        if !row.contains(&from) || row.contains(&to) {
            return None;
        }
        let (left, entered) = (self.shares.zone_of[from], self.shares.zone_of[to]);
        let replicas_in = |zone: usize| row.iter().filter(|&&node| self.shares.zone_of[node] == zone).count();
        let allowed = left == entered
            || (replicas_in(left) > self.shares.per_row[left].0
                && replicas_in(entered) < self.shares.per_row[entered].1);
        allowed.then(|| i32::from(!self.had(partition, to)) - i32::from(!self.had(partition, from)))
    }

    fn count(&mut self, partition: usize, change: impl Fn(&mut u32)) {
        for from in self.rows[partition].clone() {
            for to in 0..self.nodes {
                if let Some(cost) = self.cost(partition, from, to) {
                    change(&mut self.counts[from * self.nodes + to][(cost + 1) as usize]);
                }
            }
        }
    }

    /// Returns the vertex of the hub. The nodes are numbered first, then the zones.
    fn hub(&self) -> usize {
        self.nodes + self.shares.zones.len()
    }

    /// Returns the cost of the cheapest arc between two vertices.
    fn arc(&self, from: usize, to: usize) -> Option<i32> {
        let (nodes, hub) = (self.nodes, self.hub());
        let fair = |share: f64, load: usize| (load > rounded_down(share), load < rounded_up(share));
        let free = |may: bool| may.then_some(0);
        match (from < nodes, to < nodes) {
            (true, true) => {
                (-1..).zip(&self.counts[from * nodes + to]).find(|(_, count)| **count > 0).map(|(cost, _)| cost)
            }
            // The node can take one more replica.
            (true, false) if to == nodes + self.shares.zone_of[from] => {
                free(fair(self.shares.nodes[from], self.load[from]).1)
            }
            (false, true) if from == nodes + self.shares.zone_of[to] => {
                free(fair(self.shares.nodes[to], self.load[to]).0)
            }
            (false, false) if to == hub && from != hub => {
                free(fair(self.shares.zones[from - nodes], self.zone_load[from - nodes]).1)
            }
            (false, false) if from == hub && to != hub => {
                free(fair(self.shares.zones[to - nodes], self.zone_load[to - nodes]).0)
            }
            _ => None,
        }
    }

    /// Finds a short negative cycle with Bellman-Ford from all vertices at once. The first vertex is repeated at the
    /// end.
    fn negative_cycle(&self) -> Option<Vec<usize>> {
        let vertices = self.hub() + 1;
        let arcs: Vec<(usize, usize, i32)> = (0..vertices)
            .flat_map(|from| (0..vertices).filter_map(move |to| Some((from, to, self.arc(from, to)?))))
            .collect();
        let (mut length, mut before) = (vec![0; vertices], vec![None; vertices]);
        for _ in 0..=vertices {
            let mut better = false;
            for &(from, to, cost) in &arcs {
                if length[from] + cost < length[to] {
                    length[to] = length[from] + cost;
                    before[to] = Some(from);
                    better = true;
                }
            }
            if !better {
                return None;
            }
            // Any cycle in the predecessor graph is negative, and checking after each pass keeps it short.
            if let Some(cycle) = cycle_in(&before) {
                return Some(cycle);
            }
        }
        None
    }

    /// Moves one replica along each arc of the cycle. Panics if that is not possible.
    ///
    /// A shortest negative cycle always succeeds: if it used a partition twice, it would split into two shorter cycles,
    /// one of which is negative. Longer cycles may fail.
    fn augment(&mut self, cycle: &[usize]) {
        let mut used = Vec::new();
        let between_nodes = cycle.windows(2).map(|step| (step[0], step[1]));
        for (from, to) in between_nodes.filter(|(from, to)| *from < self.nodes && *to < self.nodes).collect::<Vec<_>>()
        {
            let wanted = self.arc(from, to);
            let cheapest = |partition: &usize| wanted.is_some() && self.cost(*partition, from, to) == wanted;
            let fresh = |partition: &usize| !used.contains(partition);
            let partition = (0..self.rows.len()).filter(fresh).find(cheapest).expect("cannot prove the minimum");
            self.pass(partition, from, to);
            used.push(partition);
        }
        assert!(!used.is_empty(), "cannot prove the minimum");
    }

    fn pass(&mut self, partition: usize, from: usize, to: usize) {
        self.count(partition, |count| *count -= 1);
        self.rows[partition].retain(|&node| node != from);
        self.rows[partition].push(to);
        self.count(partition, |count| *count += 1);
        self.load[from] -= 1;
        self.load[to] += 1;
        self.zone_load[self.shares.zone_of[from]] -= 1;
        self.zone_load[self.shares.zone_of[to]] += 1;
    }
}

/// Returns a cycle in the predecessor graph, with its first vertex repeated at the end.
fn cycle_in(before: &[Option<usize>]) -> Option<Vec<usize>> {
    let mut seen = vec![usize::MAX; before.len()];
    for start in 0..before.len() {
        let mut vertex = start;
        while seen[vertex] == usize::MAX {
            seen[vertex] = start;
            let Some(previous) = before[vertex] else { break };
            vertex = previous;
        }
        if seen[vertex] == start && before[vertex].is_some() {
            let mut cycle = vec![vertex];
            let mut at = before[vertex]?;
            while at != vertex {
                cycle.push(at);
                at = before[at]?;
            }
            cycle.push(vertex);
            cycle.reverse();
            return Some(cycle);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{ClusterId, NodeId};
    use dunlin_model::ring::{LayoutNode, Partitioning, moves};

    fn nodes(ids: std::ops::Range<u64>) -> Vec<LayoutNode> {
        let node = |id: u64| LayoutNode {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: format!("z{}", id % 2),
            capacity: 1,
            address: format!("n{id}:1"),
            membership_address: format!("n{id}:2"),
        };
        ids.map(node).collect()
    }

    #[test]
    fn assignment_planned_from_scratch_is_reduced_to_the_minimum() {
        let first = |nodes| Layout::first(ClusterId(1), Partitioning::new(64).unwrap(), 3, nodes).unwrap();
        let from = first(nodes(0..9));
        // The first layout is fair but ignores the old assignment. The minimum must be the same for both.
        let (from_scratch, incremental) = (first(nodes(0..10)), from.change(nodes(0..10), 3).unwrap());
        let minimum = minimum_moves(&from, &incremental);
        assert_eq!(minimum, minimum_moves(&from, &from_scratch));
        assert_eq!(minimum, moves(&from, &incremental).len());
        assert!(moves(&from, &from_scratch).len() > minimum);
    }

    #[test]
    fn same_nodes_need_no_moves() {
        let from = Layout::first(ClusterId(1), Partitioning::new(64).unwrap(), 3, nodes(0..7)).unwrap();
        let other = Layout::first(ClusterId(1), Partitioning::new(64).unwrap(), 3, nodes(1..8)).unwrap();
        let back = other.change(nodes(0..7), 3).unwrap();
        assert_eq!(minimum_moves(&from, &back), 0);
    }
}
