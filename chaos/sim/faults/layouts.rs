//! Operators who change the layout and pause transfers at random.

use super::deaths;
use crate::config::{RunConfig, replica_groups};
use crate::engine::{Event, Phase, Stream};
use crate::world::World;
use dunlin_core::control::{ControlInput, TransferMode};
use dunlin_model::ring::Layout;
use std::sync::Arc;
use std::time::Duration;

/// Fraction of the steps in which an operator also pauses or resumes transfers.
const TRANSFER_MODE_CHANGES: f64 = 0.1;

/// Fraction of the steps in which two operators propose changes concurrently.
const CONCURRENT_CHANGES: f64 = 0.2;

/// Fraction of the proposals during a change that revert it.
const REVERTS: f64 = 0.2;

/// Changes the layout during the safety phase, and handles nodes that fail permanently.
pub(crate) struct LayoutOperator {
    mean_interval: Duration,
    /// The largest replication factor to propose, or `None` if the factor stays fixed.
    max_replicas: Option<usize>,
    deaths: bool,
}

impl LayoutOperator {
    /// Returns `None` if the run has no random layout changes.
    pub(crate) fn new(config: &RunConfig) -> Option<Self> {
        let mean_interval = config.layout_changes.filter(|interval| *interval != RunConfig::SCRIPTED)?;
        let max_replicas = config.changes_replicas().then_some(config.max_replicas);
        Some(Self { mean_interval, max_replicas, deaths: config.deaths })
    }

    /// Proposes a change and schedules the next step.
    pub(crate) fn step(&self, world: &mut World) {
        if world.cx.phase() == Phase::Liveness {
            return;
        }
        if self.deaths {
            deaths::maybe_kill_node(world);
        }
        let nodes = world.nodes.len() as u64;
        let operators = if world.cx.stream(Stream::Layout).chance(CONCURRENT_CHANGES) { 2 } else { 1 };
        for _ in 0..operators {
            let node = world.cx.stream(Stream::Layout).below(nodes) as usize;
            self.propose_change(world, node);
        }
        let random = world.cx.stream(Stream::Layout);
        if random.chance(TRANSFER_MODE_CHANGES) {
            let node = random.below(nodes) as usize;
            let mode = if random.chance(0.5) { TransferMode::Paused } else { TransferMode::Running };
            set_transfers(world, node, mode);
        }
        let delay = world.cx.interval(Stream::Layout, self.mean_interval);
        world.cx.after(delay, Event::ChangeLayout);
    }

    /// Inspects the layouts of `node`: resumes paused transfers in the liveness phase, and handles dead nodes.
    pub(crate) fn inspect(&self, world: &mut World, node: usize) {
        let Some(layouts) = world.nodes[node].view().map(|view| Arc::clone(&view.layouts)) else { return };
        if world.cx.phase() == Phase::Liveness && layouts.transfers == TransferMode::Paused {
            set_transfers(world, node, TransferMode::Running);
        }
        deaths::handle_dead_nodes(world, node, &layouts);
    }

    fn propose_change(&self, world: &mut World, node: usize) {
        let Some(layouts) = world.nodes[node].view().map(|view| Arc::clone(&view.layouts)) else { return };
        let newest = Arc::clone(layouts.newest());
        if let Ok(layout) = layouts.reverted(|_| false)
            && layout.nodes.len() >= layout.replicas
            && world.cx.stream(Stream::Layout).chance(REVERTS)
        {
            world.cx.count("layout: revert requested");
            return world.propose_layout(node, newest.version, layout);
        }
        let Some(mut layout) = self.draw_change(world, &newest) else { return };
        let groups = replica_groups(&layout.nodes, layout.replicas).filter(|_| world.cx.config().replica_groups);
        if let Some(groups) = groups {
            layout = newest.change_groups(layout.nodes, groups).expect("the groups divide the nodes");
            world.cx.count("layout: static shards requested");
        }
        world.cx.record(node, "layout change", layout.version, layout.hash());
        world.cx.count("layout: change requested");
        world.propose_layout(node, newest.version, layout);
    }

    /// Draws a join, leave, replacement, capacity change or new replication factor. Never leaves fewer nodes than
    /// replicas.
    fn draw_change(&self, world: &mut World, from: &Layout) -> Option<Layout> {
        let random = world.cx.stream(Stream::Layout);
        if let Some(max_replicas) = self.max_replicas
            && random.chance(0.3)
        {
            let replicas = random.between(1, max_replicas as u64) as usize;
            let possible = replicas != from.replicas && replicas <= from.nodes.len();
            return if possible { from.change(from.nodes.clone(), replicas).ok() } else { None };
        }
        let mut nodes = from.nodes.clone();
        let spare = random.pick(&world.nodes.spares(from)).cloned();
        let member = random.below(nodes.len() as u64) as usize;
        match (random.below(4), spare) {
            (0 | 1, Some(spare)) => nodes.push(spare),
            (2, Some(spare)) => nodes[member] = spare,
            (3, _) => nodes[member].capacity = random.between(1, 3) as u32,
            _ if nodes.len() > from.replicas => {
                nodes.remove(member);
            }
            _ => return None,
        }
        from.change(nodes, from.replicas).ok()
    }
}

fn set_transfers(world: &mut World, node: usize, mode: TransferMode) {
    world.cx.record(node, "transfers", u64::from(mode == TransferMode::Paused), 0);
    world.cx.count(&format!("layout: transfers {mode:?}"));
    let request = world.next_admin_request();
    world.send_control(node, ControlInput::SetTransfers { request, mode });
}
