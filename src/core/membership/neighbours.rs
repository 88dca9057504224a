//! How a detector looks after its neighbours: whoever is silent for too long is pinged, then also by others.

use super::circle::Proximity;
use super::detector::{Detector, Neighbours, Phase, Turn};
use super::message::MessageKind;
use super::probe::{Next, Probe};
use crate::base::{NodeId, Time};
use std::time::Duration;

impl Detector {
    /// Finds its neighbours anew if the circle has changed.
    pub(super) fn choose_neighbours(&mut self, turn: &Turn<'_>) {
        if turn.neighbours == Neighbours::Moved {
            let neighbours = self.roster.circle().neighbours(self.roster.own().node());
            let patience = self.patience(neighbours.len());
            self.watch.set(&neighbours, turn.now, patience, &mut self.random);
        }
    }

    /// How long a neighbour may be silent: one interval where there are up to three, and longer the more of
    /// them have their turn.
    fn patience(&self, neighbours: usize) -> Duration {
        let (others, probes) = (neighbours.saturating_sub(1), self.config.probes_per_round.max(1));
        self.config.probe_interval * others.max(probes) as u32 / probes as u32
    }

    /// A neighbour lives. Two that watch each other need one exchange for both: the lower id begins it, the
    /// other one only if that is late. A node that doubts itself asks for itself, to find that it is well.
    pub(super) fn heard_of(&mut self, node: NodeId, now: Time) {
        let begins = self.roster.own().node() < node;
        let patience = self.patience(self.watch.neighbours().len());
        let Some(neighbour) = self.watch.get_mut(node) else { return };
        let was_probed = neighbour.probe.take().is_some();
        if was_probed || self.health.score() == 0 {
            let grace = if begins { Duration::ZERO } else { self.config.ping_timeout / 2 };
            neighbour.wait_until(now + patience + grace);
        }
        if was_probed {
            self.health.improve();
        }
    }

    /// Others reached the target of a probe.
    pub(super) fn probe_answered(&mut self, target: NodeId, sequence: u64, now: Time) {
        let neighbour = self.watch.get_mut(target);
        if neighbour.and_then(|neighbour| neighbour.probe).is_some_and(|probe| probe.sequence() == sequence) {
            self.heard_of(target, now);
        }
    }

    /// Pings all neighbours that have been silent for too long.
    pub(super) fn look_after_neighbours(&mut self, turn: &mut Turn<'_>) {
        if self.phase != Phase::Running {
            return;
        }
        let step = self.health.scale(self.config.ping_timeout) / 2;
        while let Some(neighbour) = self.watch.due(turn.now) {
            let (node, bond) = (neighbour.node, neighbour.proximity);
            neighbour.wait_until(turn.now + step);
            match neighbour.probe.as_mut().map(|probe| (probe.next(), probe.sequence())) {
                None => {
                    self.sequence = self.sequence.wrapping_add(1);
                    neighbour.probe = Some(Probe::new(self.sequence));
                    self.send_to_member(node, MessageKind::Ping, self.sequence, turn);
                }
                Some((next, sequence)) => self.insist(node, bond, next, sequence, turn),
            }
        }
    }

    fn insist(&mut self, node: NodeId, bond: Proximity, next: Next, sequence: u64, turn: &mut Turn<'_>) {
        match next {
            Next::Ping => self.send_to_member(node, MessageKind::Ping, sequence, turn),
            Next::PingIndirectly => {
                self.send_to_member(node, MessageKind::Ping, sequence, turn);
                if bond == Proximity::Near {
                    self.ask_others(node, sequence, turn);
                }
            }
            Next::GiveUp => self.give_up(node, bond, turn),
        }
    }

    /// Asks those who are near both.
    fn ask_others(&mut self, target: NodeId, sequence: u64, turn: &mut Turn<'_>) {
        let circle = self.roster.circle();
        let mine: Vec<NodeId> = circle.near(self.roster.own().node()).collect();
        let mut others: Vec<NodeId> = circle.near(target).filter(|other| mine.contains(other)).collect();
        self.random.shuffle(&mut others);
        others.truncate(self.config.indirect_probes);
        if let Some(probe) = self.watch.get_mut(target).and_then(|neighbour| neighbour.probe.as_mut())
            && !others.is_empty()
        {
            probe.set_relays(others.len() as u32);
        }
        for other in others {
            self.send_to_member(other, MessageKind::PingRequest(target), sequence, turn);
        }
    }

    /// Nobody reached it: it is suspect, and hears so at once, to refute. A far one is not judged.
    fn give_up(&mut self, node: NodeId, bond: Proximity, turn: &mut Turn<'_>) {
        let patience = self.patience(self.watch.neighbours().len());
        let Some(neighbour) = self.watch.get_mut(node) else { return };
        neighbour.wait_until(turn.now + patience);
        let doubts = neighbour.probe.take().map_or(0, |probe| probe.health_penalty());
        if bond == Proximity::Near {
            self.worsen_health(doubts);
            self.accuse(node, turn);
            self.retry(node, turn);
        }
    }
}
