//! Generates random sequences of layout changes.

use dunlin_core::base::{ClusterId, NodeId, Random};
use dunlin_core::ring::{Change, ChangeError, Departure, Layout, LayoutNode, Partitioning, StagedChanges};
use std::time::{Duration, Instant};

/// A range of cluster sizes.
#[derive(Debug, Clone, Copy)]
pub struct SizeClass {
    /// The minimum number of nodes.
    pub min: usize,
    /// The maximum number of nodes.
    pub max: usize,
}

/// The size classes that are measured separately.
pub const SIZE_CLASSES: [SizeClass; 4] = [
    SizeClass { min: 3, max: 9 },
    SizeClass { min: 10, max: 29 },
    SizeClass { min: 30, max: 99 },
    SizeClass { min: 100, max: 300 },
];

/// The kind of a layout change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the variants mirror `ring::Change`")]
pub enum Kind {
    Join,
    Leave,
    Replace,
    Weight,
    Zone,
    Replicas,
    Several,
}

/// One applied layout change.
pub struct Changed {
    /// The kind of the change.
    pub kind: Kind,
    /// The layout before the change.
    pub from: Layout,
    /// The layout after the change.
    pub to: Layout,
    /// The time that the planner took.
    pub took: Duration,
}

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
pub struct History {
    random: Random,
    class: SizeClass,
    capacities: Capacities,
    zones: u64,
    layout: Layout,
    nodes_created: u64,
}

impl History {
    /// Creates a random cluster of the given size class.
    pub fn begin(seed: u64, class: SizeClass, partitioning: Partitioning) -> Result<Self, ChangeError> {
        let mut random = Random::from_seed(seed);
        let capacities = [Capacities::Equal, Capacities::Uniform, Capacities::Powers];
        let capacities = *random.pick(&capacities).unwrap_or(&Capacities::Equal);
        let zones = random.between(1, 8);
        let replicas = if random.chance(0.7) { 3 } else { random.between(1, 5) as usize };
        let mut born = 0;
        let count = random.between(class.min as u64, class.max as u64);
        let nodes = (0..count).map(|_| new_node(&mut random, &mut born, capacities, zones)).collect();
        let layout = Layout::first(ClusterId(u128::from(seed)), partitioning, replicas, nodes)?;
        Ok(Self { random, class, capacities, zones, layout, nodes_created: born })
    }

    /// Returns the current layout.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Applies one random change or, in a quarter of the calls, two to four at once.
    pub fn change(&mut self) -> Result<Changed, ChangeError> {
        let wanted = if self.random.chance(0.25) { self.random.between(2, 4) as usize } else { 1 };
        let mut staged = StagedChanges::on(&self.layout);
        let (mut joined, mut left, mut kind) = (0, 0, Kind::Several);
        while staged.changes.len() < wanted {
            let (drawn, change) = self.draw();
            let size = self.layout.nodes.len() + joined - left;
            let too_many = drawn == Kind::Join && size >= self.class.max;
            let too_few = drawn == Kind::Leave && size <= self.class.min;
            // Draw again if the change conflicts with the size class or with the staged changes.
            if too_many || too_few || staged.stage(&self.layout, change).is_err() {
                continue;
            }
            joined += usize::from(drawn == Kind::Join);
            left += usize::from(drawn == Kind::Leave);
            kind = if wanted == 1 { drawn } else { Kind::Several };
        }
        let begun = Instant::now();
        let to = staged.plan(&self.layout)?;
        let took = begun.elapsed();
        let from = std::mem::replace(&mut self.layout, to.clone());
        Ok(Changed { kind, from, to, took })
    }

    fn draw(&mut self) -> (Kind, Change) {
        let declared = if self.random.chance(0.5) { Departure::Dead } else { Departure::Alive };
        let node = self.random.pick(&self.layout.nodes).map_or(NodeId(0), |node| node.id);
        match self.random.below(20) {
            0..=5 => (Kind::Join, Change::Join { node: self.new_node() }),
            6..=9 => (Kind::Leave, Change::Leave { node, declared }),
            10..=12 => (Kind::Replace, Change::Replace { old: node, new: self.replacement(node), declared }),
            13..=15 => {
                let capacity = self.capacities.draw(&mut self.random);
                // Give clusters with equal capacities an occasional larger node.
                let capacity = if matches!(self.capacities, Capacities::Equal) { 2 } else { capacity };
                (Kind::Weight, Change::Weight { node, capacity })
            }
            16..=18 => (Kind::Zone, Change::Zone { node, zone: zone(&mut self.random, self.zones) }),
            _ => (Kind::Replicas, Change::Replicas(self.random.between(1, 5) as usize)),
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

fn new_node(random: &mut Random, born: &mut u64, capacities: Capacities, zones: u64) -> LayoutNode {
    *born += 1;
    LayoutNode {
        id: NodeId(random.u64()),
        name: format!("n{born}"),
        zone: zone(random, zones),
        capacity: capacities.draw(random),
        address: format!("n{born}:7400"),
        membership_address: format!("n{born}:7401"),
    }
}

fn zone(random: &mut Random, zones: u64) -> String {
    format!("z{}", random.below(zones))
}
