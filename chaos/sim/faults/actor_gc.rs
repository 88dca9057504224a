//! Sealing dead actors: operators who ask for it at any time, and a last seal that must take in all clocks.

use super::checkers::{ReplicaState, Violation, check_actor_gc};
use super::trace::NO_NODE;
use super::world::{Happening, Phase, World};
use dunlin_core::node::ControlInput;
use std::time::Duration;

/// In the calm: after a version that no node has spoiled, all clocks are sealed within less.
const SEALED_WITHIN: Duration = Duration::from_secs(25);

impl World {
    /// Asks one node, or now and then several, to seal; then again some time later.
    pub(super) fn ask_for_seal(&mut self) {
        let Some(mean) = self.swarm.actor_gc_requests else { return };
        let living = self.living();
        let operators = if self.seal_random.chance(0.1) { 2 } else { 1 };
        for _ in 0..operators {
            let Some(node) = self.seal_random.pick(&living).copied() else { continue };
            self.tally.count("seal: asked for");
            self.note(NO_NODE, "seal", node as u64, 0);
            self.control_later(node, ControlInput::StartActorGc);
        }
        let delay = match self.phase {
            Phase::Storm => Duration::from_micros(self.seal_random.below(mean.as_micros() as u64 * 2 + 1)),
            Phase::Calm => SEALED_WITHIN,
        };
        self.after(delay, Happening::Seal);
    }

    /// In the calm something must be sealed, and then no clock has an entry of the dead. While that is not so, it is asked
    /// for again and again.
    pub(super) fn judge_seals(&self, partitions: &[Vec<ReplicaState>]) -> Vec<Violation> {
        let epoch = self.newest_layout().epoch;
        if self.swarm.actor_gc_requests.is_none() {
            Vec::new()
        } else {
            check_actor_gc(partitions, epoch, self.swarm.nodes)
        }
    }
}
