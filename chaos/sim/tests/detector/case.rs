//! The parameters of a failure detector simulation.

use std::time::Duration;

/// A cluster and the faults to inject into it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Case {
    /// The number of nodes.
    pub(super) nodes: u32,
    /// The duration of the measurement, after a warm-up of 30 seconds.
    pub(super) length: Duration,
    /// Fraction of the packets that are lost, from 0 to 1.
    pub(super) loss: f64,
    /// Fraction of the nodes that stall repeatedly, from 0 to 1. The number of nodes is rounded up.
    pub(super) stalling: f64,
    /// The maximum duration of a stall.
    pub(super) longest_stall: Duration,
    /// The time between two crashes of healthy nodes.
    pub(super) death_every: Duration,
    /// The seed of all random choices.
    pub(super) seed: u64,
}

/// Results are discarded during this time, because detectors that start together probe in lockstep at first.
pub(super) const WARM_UP: Duration = Duration::from_secs(30);

/// The minimum duration of a stall, unless the maximum is shorter.
pub(super) const SHORTEST_STALL: Duration = Duration::from_secs(1);

/// The minimum and maximum time between two stalls of a node.
pub(super) const BETWEEN_STALLS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(30));

/// A crashed node restarts after this time. The crash counts as missed unless all nodes have detected it by then.
pub(super) const DEAD_FOR: Duration = Duration::from_secs(60);

/// A node does not crash until it has run for this long, so that its peers have learned of its restart.
pub(super) const LIVES_FOR: Duration = Duration::from_secs(10);

impl Default for Case {
    fn default() -> Self {
        Self {
            nodes: 100,
            length: Duration::from_secs(600),
            loss: 0.0,
            stalling: 0.0,
            longest_stall: Duration::from_secs(5),
            death_every: Duration::from_secs(60),
            seed: 1,
        }
    }
}

impl Case {
    /// Returns the number of nodes that stall.
    pub(super) fn stalling_nodes(&self) -> u32 {
        (f64::from(self.nodes) * self.stalling).ceil() as u32
    }
}
