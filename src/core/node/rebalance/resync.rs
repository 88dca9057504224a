//! Tracks a shard's part in the recovery from a rollback (rollback rule).

use crate::control::StoreCheck;
use crate::node::context::{Context, Effect};
use crate::node::local::LocalStore;

/// The numbers of the last rollback that the shard has started to handle, and of the last one that it has reported.
#[derive(Debug, Default)]
pub(crate) struct Resync {
    started: u32,
    reported: u32,
}

impl Resync {
    /// Returns whether the view has a new rollback. The caller must then mark all replicas as bootstrapping.
    pub(crate) fn start(&mut self, cx: &Context) -> bool {
        let StoreCheck::RolledBack(rollback) = cx.view.store_check else { return false };
        std::mem::replace(&mut self.started, rollback) != rollback
    }

    /// Reports the rollback as handled once a restart would find the same state as after a restore: bootstrapping
    /// replicas and a provisional actor. A replica whose mark failed to append counts as corrupt until it is reset.
    #[inline]
    pub(crate) fn report(&mut self, cx: &mut Context, store: &LocalStore) {
        if self.reported != self.started
            && cx.me.actor.is_provisional()
            && store.oldest_append().is_none()
            && store.replicas().all(|(_, replica)| !replica.is_corrupt())
        {
            self.reported = self.started;
            cx.push(Effect::ResyncStarted { shard: cx.me.shard, rollback: self.started });
        }
    }

    /// Treats all partitions with a vote as restored. The node may have owned further partitions after the snapshot,
    /// under voter ids that it still has.
    pub(crate) fn discard_votes(cx: &mut Context, store: &mut LocalStore) {
        let voting = store.replicas().filter(|(_, replica)| replica.pending_vote().voter.is_some());
        let voting: Vec<_> = voting.map(|(partition, _)| partition).collect();
        for partition in voting {
            store.mark_restored(cx, partition);
        }
    }
}
