//! A new actor for a running node, in order behind the appends asked for before.

use super::machine::{Arming, RotationResult};
use super::station::Queued;
use super::world::{Happening, World};
use dunlin_core::causal::Actor;
use dunlin_core::node::{ControlInput, Input};
use std::time::Duration;

/// A driver asks a full disk again for a new actor.
const RENEWED_AGAIN: Duration = Duration::from_millis(200);

impl World {
    /// The log goes on under a new actor; the node hears of it some time later.
    pub(super) fn renew(&mut self, node: usize, arming: Arming) {
        let boot = self.stations[node].boot;
        let Some(running) = &mut self.stations[node].running else { return };
        let Some(Queued::Renew(actor)) = running.queue.front() else { return };
        let (actor, before) = (*actor, running.process.actor());
        let renewing = running.process.rotate_actor(actor);
        self.note_strike(node, arming);
        match renewing {
            RotationResult::Rotated(actor) => {
                let delay = self.up_to(self.swarm.flush_delay / 4);
                self.after(delay, Happening::Renewed { node, boot, before, actor });
            }
            RotationResult::Full => self.after(RENEWED_AGAIN, Happening::Flush { node, boot }),
            RotationResult::Poisoned => self.poisoned(node),
        }
    }

    /// What the disk's clocks claimed of damaged partitions goes with this: it counts as lost now. Who only follows an epoch
    /// loses nothing.
    pub(super) fn renewed(&mut self, node: usize, boot: u64, (before, actor): (Actor, Actor)) {
        if !self.is_current(node, boot) {
            return;
        }
        self.note(node, "renewed", 0, 0);
        let is_damaged = before.successor(actor.epoch()) != actor;
        if is_damaged {
            self.workload.oracle.lose_disk(self.now);
        }
        if let Some(running) = &mut self.stations[node].running {
            running.queue.pop_front();
            running.flushing = false;
        }
        self.feed(node, Input::ActorRotated { actor });
        if let Some(running) = self.stations[node].running.as_mut().filter(|_| is_damaged) {
            let void = Vec::from_iter(std::mem::take(&mut running.damaged));
            self.void(node, &void);
        }
        self.control_later(node, ControlInput::ActorRotated { actor });
        self.plan_flush(node);
    }
}
