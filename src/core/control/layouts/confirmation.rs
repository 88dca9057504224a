//! Whether a process has learnt that its node was not declared dead while it was down (decision 0068).

use super::bearings::has_bearings;
use super::replicator::LayoutReplicator;
use crate::base::NodeId;
use crate::replication::{LayoutDigest, LayoutUpdate};

/// Among so many nodes no majority does without one of them.
const MAX_UNANIMOUS_NODES: usize = 2;

/// What a process knows of the time before its start. It is never saved: each process asks anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    /// The cluster may have gone on without this node: its copy alone answers no strict read.
    Pending,
    /// A member knew of no newer layout, or none can have been decided.
    Confirmed,
}

impl LayoutReplicator {
    /// Whether this process is known to belong to the cluster still.
    pub fn confirmation(&self) -> Confirmation {
        self.confirmation
    }

    /// The digest that is sent unasked. Equal ones get no answer, so while one is awaited it is unlike anybody's.
    pub(super) fn asking_digest(&self) -> LayoutDigest {
        let digest = self.digest();
        match self.confirmation {
            Confirmation::Pending => LayoutDigest { trackers: digest.trackers.wrapping_add(1), ..digest },
            Confirmation::Confirmed => digest,
        }
    }

    /// One member's word is enough, if it has its bearings: no version ends before all who count know the next.
    pub(super) fn take_confirmation(&mut self, from: NodeId, news: &LayoutUpdate) {
        if self.confirmation == Confirmation::Pending
            && news.digest.newest == self.saved.newest().version
            && has_bearings(news)
            && self.live().active_members().contains(&from)
        {
            self.confirmation = Confirmation::Confirmed;
        }
    }

    /// Nobody need be asked if the next version takes this node's vote, and it knows that it has given none.
    pub(super) fn confirm_if_indispensable(&mut self) {
        let newest = self.saved.newest();
        let is_needed = newest.nodes.len() <= MAX_UNANIMOUS_NODES && newest.node(self.me).is_some();
        if is_needed && self.saved.acceptor.accepted.is_none() && !self.saved.is_recovering() {
            self.confirmation = Confirmation::Confirmed;
        }
    }
}
