//! The probe schedule of this node's neighbors.

use super::probe::Probe;
use crate::membership::members::Proximity;
use dunlin_model::base::{NodeId, Random, Time};
use std::time::Duration;

/// A monitored neighbor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Neighbor {
    pub(super) node: NodeId,
    pub(super) proximity: Proximity,
    /// When to send the next ping, unless a message arrives first.
    pub(super) due: Time,
    /// The probe in progress, if any.
    pub(super) probe: Option<Probe>,
}

/// The monitored neighbors. There are few, so all searches are linear.
#[derive(Debug, Default)]
pub(super) struct Watch(Vec<Neighbor>);

impl Watch {
    /// Replaces the neighbors, keeping the state of those that remain. New ones are due at a random time within
    /// `max_delay`, so that nodes that start together do not ping in lockstep.
    pub(super) fn set(
        &mut self,
        neighbors: &[(NodeId, Proximity)],
        now: Time,
        max_delay: Duration,
        random: &mut Random,
    ) {
        let known = std::mem::take(&mut self.0);
        self.0.extend(neighbors.iter().map(|(node, proximity)| match known.iter().find(|known| known.node == *node) {
            Some(known) => Neighbor { proximity: *proximity, ..*known },
            None => {
                let due = now + max_delay.mul_f64(random.unit());
                Neighbor { node: *node, proximity: *proximity, due, probe: None }
            }
        }));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Neighbor> {
        self.0.iter_mut().find(|neighbor| neighbor.node == node)
    }

    /// Returns when the next neighbor is due, or [`Time::NEVER`].
    pub(super) fn deadline(&self) -> Time {
        self.0.iter().map(|neighbor| neighbor.due).min().unwrap_or(Time::NEVER)
    }

    /// Returns a neighbor that is due, if any.
    pub(super) fn due(&mut self, now: Time) -> Option<&mut Neighbor> {
        self.0.iter_mut().find(|neighbor| neighbor.due <= now)
    }

    /// Delays all probes.
    pub(super) fn postpone(&mut self, by: Duration) {
        for neighbor in self.0.iter_mut() {
            neighbor.due = neighbor.due + by;
        }
    }
}
