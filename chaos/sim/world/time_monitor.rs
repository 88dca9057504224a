//! Compares the cluster time of each node with the true time.

use std::time::Duration;

use crate::checkers::Property;
use crate::engine::Context;
use crate::node::{NodeClock, Nodes};

/// The largest error of a confirmed cluster time while most clocks are right, in milliseconds.
const MAX_ERROR_MS: u64 = 2_000;

/// The range of the errors that the cluster time has had on any node, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct TimeMonitor {
    lowest: i64,
    highest: i64,
}

impl TimeMonitor {
    /// Checks the time at which `node` is about to handle an input. Returns by how much the errors so far can shorten
    /// a TTL.
    pub(super) fn observe(&mut self, cx: &mut Context, nodes: &Nodes, node: usize) -> Duration {
        let now = nodes[node].cluster_time(cx.now());
        let view = nodes[node].view();
        let error = now.wall.0 as i64 - NodeClock::default().read(cx.now()).wall.0 as i64;
        if view.is_none_or(|view| !view.time.is_measuring) {
            self.lowest = self.lowest.min(error);
            self.highest = self.highest.max(error);
        }
        if error.unsigned_abs() > MAX_ERROR_MS && view.is_some_and(|view| view.time.is_confirmed(now.time)) {
            let config = cx.config();
            let smallest_layout = match config.layout_changes {
                None => config.nodes,
                Some(_) if config.changes_replicas() => 1,
                Some(_) => config.replicas,
            };
            // A forced change can leave fewer nodes.
            let smallest_layout =
                view.map_or(smallest_layout, |view| view.layouts.newest().nodes.len().min(smallest_layout));
            if 2 * nodes.iter().filter(|node| node.clock.was_wrong()).count() < smallest_layout {
                cx.fail(Property::Expiry, format!("the confirmed time of node {node} is off by {error} ms"));
            }
        }
        // Wall clocks count whole milliseconds.
        Duration::from_millis(self.highest.abs_diff(self.lowest) + 1)
    }
}
