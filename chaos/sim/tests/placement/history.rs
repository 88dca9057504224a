//! Generates random sequences of layout changes.

use dunlin_model::base::{ClusterId, NodeId, Random};
use dunlin_model::ring::{Change, Departure, Layout, LayoutNode, Partitioning, StagedChanges};
use std::ops::RangeInclusive;

/// The distribution of node capacities.
#[derive(Clone, Copy)]
enum Capacities {
    Equal,
    /// Uniform from 1 to 8.
    Uniform,
    /// A power of two from 1 to 32.
    Powers,
}

/// A cluster that changes at random, as determined by a seed.
pub(super) struct History {
    random: Random,
    sizes: RangeInclusive<usize>,
    capacities: Capacities,
    zones: u64,
    layout: Layout,
    nodes_created: u64,
}

impl History {
    /// Creates a random cluster whose number of nodes stays within `sizes`.
    pub(super) fn begin(seed: u64, sizes: RangeInclusive<usize>) -> Self {
        let mut random = Random::from_seed(seed);
        let capacities = [Capacities::Equal, Capacities::Uniform, Capacities::Powers];
        let capacities = *random.pick(&capacities).unwrap_or(&Capacities::Equal);
        let zones = random.between(1, 8);
        let replicas = if random.chance(0.7) { 3 } else { random.between(1, 5) as usize };
        let mut nodes_created = 0;
        let count = random.between(*sizes.start() as u64, *sizes.end() as u64);
        let nodes = (0..count).map(|_| new_node(&mut random, &mut nodes_created, capacities, zones)).collect();
        let partitioning = Partitioning::new(Partitioning::DEFAULT_COUNT).unwrap();
        let layout = Layout::first(ClusterId(u128::from(seed)), partitioning, replicas, nodes).unwrap();
        Self { random, sizes, capacities, zones, layout, nodes_created }
    }

    /// Returns the current layout.
    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Applies one random change or, in a quarter of the calls, two to four at once. Returns the previous layout.
    pub(super) fn change(&mut self) -> Layout {
        let wanted = if self.random.chance(0.25) { self.random.between(2, 4) as usize } else { 1 };
        let mut staged = StagedChanges::on(&self.layout);
        let (mut joined, mut left) = (0, 0);
        while staged.changes.len() < wanted {
            let change = self.draw();
            let (joins, leaves) = (matches!(change, Change::Join { .. }), matches!(change, Change::Leave { .. }));
            let size = self.layout.nodes.len() + joined - left;
            let too_many = joins && size >= *self.sizes.end();
            let too_few = leaves && size <= *self.sizes.start();
            // Draw again if the change conflicts with the size limits or with the staged changes.
            if too_many || too_few || staged.stage(&self.layout, change).is_err() {
                continue;
            }
            joined += usize::from(joins);
            left += usize::from(leaves);
        }
        let next = staged.plan(&self.layout).unwrap();
        std::mem::replace(&mut self.layout, next)
    }

    fn draw(&mut self) -> Change {
        let declared = if self.random.chance(0.5) { Departure::Dead } else { Departure::Alive };
        let node = self.random.pick(&self.layout.nodes).map_or(NodeId(0), |node| node.id);
        match self.random.below(20) {
            0..=5 => Change::Join { node: self.new_node() },
            6..=9 => Change::Leave { node, declared },
            10..=12 => Change::Replace { old: node, new: self.replacement(node), declared },
            13..=15 => {
                let capacity = self.capacities.draw(&mut self.random);
                // Give clusters with equal capacities an occasional larger node.
                let capacity = if matches!(self.capacities, Capacities::Equal) { 2 } else { capacity };
                Change::Weight { node, capacity }
            }
            16..=18 => Change::Zone { node, zone: zone(&mut self.random, self.zones) },
            _ => Change::Replicas(self.random.between(1, 5) as usize),
        }
    }

    /// Returns a new node, usually with the same zone and capacity as `old`.
    fn replacement(&mut self, old: NodeId) -> LayoutNode {
        let (mut new, alike) = (self.new_node(), self.random.chance(0.8));
        if let Some(old) = self.layout.node(old).filter(|_| alike) {
            new.zone.clone_from(&old.zone);
            new.capacity = old.capacity;
        }
        new
    }

    fn new_node(&mut self) -> LayoutNode {
        new_node(&mut self.random, &mut self.nodes_created, self.capacities, self.zones)
    }
}

impl Capacities {
    fn draw(self, random: &mut Random) -> u32 {
        match self {
            Self::Equal => 1,
            Self::Uniform => random.between(1, 8) as u32,
            Self::Powers => 1 << random.below(6),
        }
    }
}

fn new_node(random: &mut Random, nodes_created: &mut u64, capacities: Capacities, zones: u64) -> LayoutNode {
    *nodes_created += 1;
    LayoutNode {
        id: NodeId(random.u64()),
        name: format!("n{nodes_created}"),
        zone: zone(random, zones),
        capacity: capacities.draw(random),
        address: format!("n{nodes_created}:7400"),
        membership_address: format!("n{nodes_created}:7401"),
    }
}

fn zone(random: &mut Random, zones: u64) -> String {
    format!("z{}", random.below(zones))
}
