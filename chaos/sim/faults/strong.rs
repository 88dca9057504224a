//! An operator who creates the strong namespace and forces recoveries.

use crate::config::RunConfig;
use crate::engine::{Phase, Stream};
use crate::node::{Nodes, SimNode};
use crate::workload::STRONG_PREFIX;
use crate::world::World;
use dunlin_model::base::{KeyPrefix, Time};
use dunlin_model::ring::{KeySchema, Layout, SchemaChange};
use dunlin_store::Durability;
use std::sync::Arc;
use std::time::Duration;

/// The probability per inspection of forcing a recovery that is not needed. It must lose nothing.
const NEEDLESS_RECOVERIES: f64 = 0.002;

/// Revisions that a partition may use per microsecond of virtual time.
const REVISIONS_PER_MICROSECOND: u64 = 1_000;

/// How long a layout change may last without faults before the operator considers it stalled.
const STALL_TIME: Duration = Duration::from_secs(30);

/// Proposes the layouts that strong keys need.
pub(crate) struct StrongOperator {
    /// The base revision of the last recovery that the operator has decided on.
    base_revision: u64,
    /// The number of restores of the whole cluster that the operator has reacted to.
    restores: usize,
    /// The last time at which faults were active, or no layout change was in progress.
    unstalled_at: Time,
    /// The total number of process starts when all nodes last had their votes and no layout change was in progress.
    settled_starts: u64,
}

impl StrongOperator {
    /// Returns `None` if the run has no strong keys.
    pub(crate) fn new(config: &RunConfig) -> Option<Self> {
        config.strong.map(|_| Self { base_revision: 0, restores: 0, unstalled_at: Time(0), settled_starts: 0 })
    }

    /// Proposes the next layout at `node` if its newest layout lacks the namespace or a recovery.
    pub(crate) fn inspect(&mut self, world: &mut World, node: usize) {
        let Some(layouts) = world.nodes[node].view().map(|view| Arc::clone(&view.layouts)) else { return };
        let newest = layouts.newest();
        let restores = world.clients.cluster_restores();
        let is_needless = world.cx.phase() == Phase::Safety
            && layouts.versions.len() == 1
            && !world.cx.config().is_fault_free()
            && world.cx.stream(Stream::Strong).chance(NEEDLESS_RECOVERIES);
        let starts = world.nodes.iter().map(SimNode::boot).sum();
        if world.nodes.views().all(|(_, view)| view.layouts.versions.len() == 1)
            && world.nodes.iter_mut().all(SimNode::is_complete)
        {
            self.settled_starts = starts;
        }
        // An in-memory cluster must recover without an operator, unless one of two voters restarts during a layout change.
        let config = world.cx.config();
        let now = world.cx.now();
        let is_in_memory = config.durability == Durability::Memory;
        let is_stalled = is_in_memory
            && newest.copies() == 2
            && starts > self.settled_starts
            && now > self.unstalled_at + STALL_TIME;
        if world.cx.phase() == Phase::Safety || layouts.versions.len() == 1 || is_stalled {
            self.unstalled_at = now;
        }
        let is_restored = std::mem::replace(&mut self.restores, restores) < restores;
        if (is_restored && !is_in_memory) || is_needless || is_stalled {
            world.cx.count("strong: recovery forced");
            self.base_revision = world.cx.now().0 * REVISIONS_PER_MICROSECOND;
        }
        let next = if newest.is_strong(STRONG_PREFIX.as_bytes()) {
            if newest.strong.base_revision >= self.base_revision {
                return;
            }
            newest.with_forced_recovery(self.base_revision)
        } else if !SchemaChange::is_pending(newest) {
            let schema = KeySchema { is_strong: true, ..KeySchema::own(newest, &KeyPrefix::new(STRONG_PREFIX)) };
            SchemaChange::begin(newest, KeyPrefix::new(STRONG_PREFIX), schema, "{}".into())
        } else if layouts.versions.len() == 1 {
            SchemaChange::apply(newest, 0)
        } else {
            return;
        };
        world.propose_layout(node, newest.version, next.expect("the successor of a valid layout is valid"));
    }

    /// Returns whether all live layouts of all nodes have everything that the operator has decided on.
    pub(crate) fn is_settled(&self, nodes: &Nodes) -> bool {
        let mut layouts = nodes.iter().flat_map(|node| node.metadata.layouts().versions());
        layouts.all(|layout| self.is_in(layout))
    }

    /// Returns whether the newest layout has everything that the operator has decided on.
    pub(crate) fn is_finished(&self, world: &World) -> bool {
        self.restores == world.clients.cluster_restores() && self.is_in(&world.nodes.newest_layout())
    }

    fn is_in(&self, layout: &Layout) -> bool {
        layout.is_strong(STRONG_PREFIX.as_bytes()) && layout.strong.base_revision >= self.base_revision
    }
}
