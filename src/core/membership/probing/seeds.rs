//! Pings seed addresses to discover members.

use crate::membership::context::{Context, Timer};
use crate::membership::gossip::Gossip;
use crate::membership::gossip::message::MessageKind;
use crate::membership::members::{MAX_MEMBERS, Member};

#[derive(Debug)]
struct Seed {
    address: String,
    /// Number of pings since a member was last reachable at the address.
    attempts: u32,
}

/// The seed addresses. They are retried forever, so that two parts of a cluster that share only a seed still merge.
#[derive(Debug)]
pub(crate) struct Seeds(Vec<Seed>);

impl Seeds {
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self(addresses.into_iter().take(MAX_MEMBERS).map(|address| Seed { address, attempts: 0 }).collect())
    }

    pub(crate) fn start(&self, cx: &mut Context<'_>) {
        for index in 0..self.0.len() {
            cx.set_timer(Timer::Seed(index), cx.now);
        }
    }

    /// Pings a seed unless a reachable member has its address.
    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>, gossip: &mut Gossip, index: usize) {
        let Some(seed) = self.0.get_mut(index) else { return };
        let is_at_seed =
            |member: &Member| member.state.is_reachable() && member.identity.membership_address == seed.address;
        let found = gossip.roster().members().values().any(is_at_seed);
        let attempt = seed.attempts;
        seed.attempts = if found { 0 } else { attempt.saturating_add(1) };
        // A found seed is still checked at the longest delay, because another node may take over its address.
        let delay = cx.config.retry_delay(if found { u32::MAX } else { attempt }, 1, cx.random);
        cx.set_timer(Timer::Seed(index), cx.now + delay);
        if !found {
            let sequence = gossip.next_sequence();
            gossip.send(cx, seed.address.clone(), None, MessageKind::Ping, sequence);
        }
    }
}
