//! The neighbours of this node, and when each must be looked after.

use super::probe::Probe;
use crate::base::{NodeId, Random, Time};
use crate::membership::members::Proximity;
use std::time::Duration;

/// A neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Neighbour {
    pub(super) node: NodeId,
    pub(super) proximity: Proximity,
    /// When it is pinged, or pinged again, unless it is heard of.
    due: Time,
    /// It has been silent for too long.
    pub(super) probe: Option<Probe>,
}

/// All neighbours: few, so all are looked at each time.
#[derive(Debug, Default)]
pub(super) struct Watch(Vec<Neighbour>);

impl Watch {
    /// These are the neighbours now. What is known of those that remain is kept; new ones are due within
    /// `patience`, at random, so that nodes that begin together do not ping in step.
    pub(super) fn set(
        &mut self,
        neighbours: &[(NodeId, Proximity)],
        now: Time,
        patience: Duration,
        random: &mut Random,
    ) {
        let known = std::mem::take(&mut self.0);
        self.0.extend(neighbours.iter().map(|(node, bond)| match known.iter().find(|known| known.node == *node) {
            Some(known) => Neighbour { proximity: *bond, ..*known },
            None => {
                let due = now + patience.mul_f64(random.unit());
                Neighbour { node: *node, proximity: *bond, due, probe: None }
            }
        }));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// One of them.
    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Neighbour> {
        self.0.iter_mut().find(|neighbour| neighbour.node == node)
    }

    /// When the first must be looked after, or [`Time::NEVER`].
    pub(super) fn deadline(&self) -> Time {
        self.0.iter().map(|neighbour| neighbour.due).min().unwrap_or(Time::NEVER)
    }

    /// One that must be looked after now.
    pub(super) fn due(&mut self, now: Time) -> Option<&mut Neighbour> {
        self.0.iter_mut().find(|neighbour| neighbour.due <= now)
    }

    /// Gives everyone time back in which this node slept.
    pub(super) fn postpone(&mut self, by: Duration) {
        self.0.iter_mut().for_each(|neighbour| neighbour.due = neighbour.due + by);
    }
}

impl Neighbour {
    /// Next to be looked after then.
    pub(super) fn wait_until(&mut self, due: Time) {
        self.due = due;
    }
}
