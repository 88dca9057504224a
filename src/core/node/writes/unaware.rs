//! Owners that refuse a write since they have not heard of the layout that makes them owners. All others may stand in for
//! somebody already, or own the key, too: without these there may be no quorum.

use super::StandIn;
use crate::base::NodeId;
use crate::causal::DotSet;
use crate::node::shard::{Shard, Turn};
use crate::node::timers::Timer;
use crate::replication::Message;
use std::time::Duration;

/// Until they are asked again, at least: most know a layout within milliseconds. After that, as long as the write has taken by then.
const LAYOUT_DELAY: Duration = Duration::from_millis(20);

impl Shard {
    /// This owner does not know yet that it is one.
    pub(super) fn owner_is_unaware(&mut self, turn: &mut Turn<'_>, id: u64, owner: NodeId) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        write.unaware.insert(owner);
        let begun = write.deadline - Duration::from_millis(write.options.timeout_ms);
        let delay = turn.now.time.since(begun).max(LAYOUT_DELAY);
        self.timers.set(turn.now.time + delay, Timer::WriteAgain(id));
        if write.missing.get(&owner) == Some(&StandIn::Nobody) {
            self.stand_in_for(turn, id, owner);
        }
    }

    /// Sends the write once more to owners that may know the layout by now, as long as a client waits for them.
    pub(in crate::node) fn tell_unaware(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get_mut(&id).filter(|write| write.origin.is_some()) else { return };
        let mut owners = std::mem::take(&mut write.unaware);
        owners.retain(|owner| write.missing.contains_key(owner) && self.view.is_up(*owner));
        let Some(minted) = &write.minted else { return };
        let (dots, state, key) = (DotSet::from(minted.dot), minted.state.clone(), write.key.clone());
        let layout = self.view.layouts.newest().version;
        let message = Message::Replicate { request: id, key, state, dots, hint_for: Vec::new(), layout };
        turn.send(&Vec::from_iter(owners), message);
    }
}
