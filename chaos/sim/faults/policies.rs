//! Sets, updates and removes policies at random nodes.

use crate::config::RunConfig;
use crate::engine::{Event, Phase, Stream};
use crate::node::POLICY_NAMES;
use crate::world::World;
use dunlin_model::policy::PolicyEdit;
use std::time::Duration;

/// Changes policies during the safety phase.
pub(crate) struct PolicyOperator {
    mean_interval: Duration,
}

impl PolicyOperator {
    /// Returns `None` if the run has no policy changes.
    pub(crate) fn new(config: &RunConfig) -> Option<Self> {
        config.policy_changes.map(|mean_interval| Self { mean_interval })
    }

    /// Changes one policy and schedules the next step.
    pub(crate) fn step(&self, world: &mut World) {
        if world.cx.phase() == Phase::Liveness {
            return;
        }
        let request = world.next_admin_request();
        let random = world.cx.stream(Stream::Layout);
        let node = random.below(world.nodes.len() as u64) as usize;
        let name = POLICY_NAMES[random.below(POLICY_NAMES.len() as u64) as usize].to_owned();
        let edit = if !random.chance(0.7) {
            PolicyEdit::Remove
        } else if request.is_multiple_of(4) {
            PolicyEdit::Set(request.to_string())
        } else {
            PolicyEdit::Upsert([((request % 3).to_string(), request.into())].into_iter().collect())
        };
        world.cx.record(node, "policy", request, u64::from(edit != PolicyEdit::Remove));
        world.policy_clients.write(&mut world.cx, &world.nodes[node], request, vec![(name, edit)]);
        let delay = world.cx.interval(Stream::Layout, self.mean_interval);
        world.cx.after(delay, Event::ChangePolicy);
    }
}
