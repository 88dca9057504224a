//! An operator who requests actor GC at random times.

use crate::config::RunConfig;
use crate::engine::{Event, NO_NODE, Phase, Stream};
use crate::world::World;
use dunlin_core::control::ControlInput;
use std::time::Duration;

/// The time between requests in the liveness phase. A round without faults completes within this time.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(25);

/// Requests actor GC throughout a run, so that the final check can require one completed round.
pub(crate) struct ActorGcOperator {
    mean_interval: Duration,
}

impl ActorGcOperator {
    /// Returns `None` if the run has no actor GC requests.
    pub(crate) fn new(config: &RunConfig) -> Option<Self> {
        config.actor_gc_requests.map(|mean_interval| Self { mean_interval })
    }

    /// Sends a request to one node, or occasionally to two, and schedules the next step.
    pub(crate) fn step(&self, world: &mut World) {
        let living = world.nodes.living();
        let requests = if world.cx.stream(Stream::ActorGc).chance(0.1) { 2 } else { 1 };
        for _ in 0..requests {
            let Some(node) = world.cx.stream(Stream::ActorGc).pick(&living).copied() else { continue };
            world.cx.count("actor GC: requested");
            world.cx.record(NO_NODE, "actor GC", node as u64, 0);
            world.send_control(node, ControlInput::StartActorGc);
        }
        let delay = match world.cx.phase() {
            Phase::Safety => world.cx.interval(Stream::ActorGc, self.mean_interval),
            Phase::Liveness => LIVENESS_INTERVAL,
        };
        world.cx.after(delay, Event::RequestActorGc);
    }
}
