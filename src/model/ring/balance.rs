//! Balances the placement table by moving copies until every node reaches its target load.
//!
//! This is minimum-cost flow by successive shortest paths on a graph of nodes. An arc a → b of cost c means that some
//! partition's copy can move from a to b, which adds c transfers. The initial table keeps as many old copies as
//! possible and so has no negative cycle. Moving along a cheapest path creates none, so the result needs the fewest
//! transfers for its targets.

#![allow(clippy::indexing_slicing, reason = "all indices are nodes or partitions of the table being planned")]

use super::LayoutError;
use super::order::RingOrder;
use super::table::Table;

/// Number of possible arc costs (-1, 0 and 1). The index is [`Table::cost`] plus one.
const COSTS: usize = 3;

/// For each pair of nodes and each cost, the number of partitions that can move.
struct Arcs {
    nodes: usize,
    counts: Vec<[u32; COSTS]>,
}

/// The best known path to a node: its (cost, steps), and the previous node.
#[derive(Clone, Copy)]
struct Reach {
    length: (i32, u32),
    before: Option<usize>,
}

impl Arcs {
    fn of(table: &Table<'_>) -> Self {
        let mut arcs = Self { nodes: table.nodes(), counts: vec![[0; COSTS]; table.nodes() * table.nodes()] };
        for partition in 0..table.rows().len() {
            arcs.each_of(table, partition, |count| *count += 1);
        }
        arcs
    }

    fn each_of(&mut self, table: &Table<'_>, partition: usize, mut change: impl FnMut(&mut u32)) {
        for &from in &table.rows()[partition] {
            for to in (0..self.nodes).filter(|&to| table.may_move(partition, from, to)) {
                let cost = table.cost(partition, from, to);
                change(&mut self.counts[from * self.nodes + to][(cost + 1) as usize]);
            }
        }
    }

    fn cheapest(&self, from: usize, to: usize) -> Option<i32> {
        let counts = &self.counts[from * self.nodes + to];
        (-1..).zip(counts).find(|(_, count)| **count > 0).map(|(cost, _)| cost)
    }

    /// Returns the cheapest path from a node above its target to one below it. Ties go to fewer steps, because a longer
    /// path could move one partition twice. Uses Bellman-Ford, since costs can be negative.
    fn shortest_chain(&self, over: &[bool], under: &[bool]) -> Option<Vec<usize>> {
        let start = |&over: &bool| over.then_some(Reach { length: (0, 0), before: None });
        let mut reached: Vec<Option<Reach>> = over.iter().map(start).collect();
        for _ in 0..self.nodes {
            if !self.relax(&mut reached) {
                break;
            }
        }
        let ends = (0..self.nodes).filter(|&node| under[node]);
        let (_, end) = ends.filter_map(|node| Some((reached[node]?.length, node))).min()?;
        let mut chain = vec![end];
        while let Some(before) = reached[chain[chain.len() - 1]].and_then(|reach| reach.before) {
            chain.push(before);
            if chain.len() > self.nodes {
                return None; // A negative cycle, which the module's invariant rules out.
            }
        }
        chain.reverse();
        Some(chain)
    }

    fn relax(&self, reached: &mut [Option<Reach>]) -> bool {
        let mut better = false;
        for from in 0..self.nodes {
            let Some(Reach { length: (cost, steps), .. }) = reached[from] else { continue };
            for (to, known) in reached.iter_mut().enumerate() {
                let Some(arc) = self.cheapest(from, to) else { continue };
                let length = (cost + arc, steps + 1);
                if known.is_none_or(|known| length < known.length) {
                    *known = Some(Reach { length, before: Some(from) });
                    better = true;
                }
            }
        }
        better
    }
}

/// Moves copies until every node reaches its target load. All rows must be complete.
///
/// # Errors
/// [`LayoutError::Stuck`] if the targets conflict with the zone constraints, which [`super::target`] prevents.
pub(super) fn even_out(table: &mut Table<'_>, targets: &[usize], order: &RingOrder) -> Result<(), LayoutError> {
    let mut arcs = Arcs::of(table);
    loop {
        let over: Vec<bool> = table.load().iter().zip(targets).map(|(load, target)| load > target).collect();
        let under: Vec<bool> = table.load().iter().zip(targets).map(|(load, target)| load < target).collect();
        if !over.contains(&true) {
            return Ok(());
        }
        let chain = arcs.shortest_chain(&over, &under).ok_or(LayoutError::Stuck)?;
        let first = chain[0];
        let last = chain[chain.len() - 1];
        // A direct arc remains the shortest path until one of its ends reaches its target.
        let times = match chain.len() {
            2 => (table.load()[first] - targets[first]).min(targets[last] - table.load()[last]),
            _ => 1,
        };
        for step in chain.windows(2) {
            pass_on(table, &mut arcs, order, (step[0], step[1]), times)?;
        }
    }
}

/// Moves up to `times` partitions along one arc at its lowest cost, preferring those where `to` ranks early in ring
/// order.
fn pass_on(
    table: &mut Table<'_>,
    arcs: &mut Arcs,
    order: &RingOrder,
    (from, to): (usize, usize),
    times: usize,
) -> Result<(), LayoutError> {
    let cost = arcs.cheapest(from, to).ok_or(LayoutError::Stuck)?;
    let mut candidates: Vec<(u16, usize)> = (0..table.rows().len())
        .filter(|&partition| table.may_move(partition, from, to) && table.cost(partition, from, to) == cost)
        .map(|partition| (order.rank(partition, to), partition))
        .collect();
    candidates.sort_unstable();
    for (_, partition) in candidates.into_iter().take(times) {
        arcs.each_of(table, partition, |count| *count -= 1);
        table.shift(partition, from, to);
        arcs.each_of(table, partition, |count| *count += 1);
    }
    Ok(())
}
