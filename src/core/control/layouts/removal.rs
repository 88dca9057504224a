//! A node that the cluster goes on without.

use super::live::declared_dead;
use super::replicator::LayoutReplicator;
use super::state::DiskLoss;
use crate::replication::LayoutUpdate;
use crate::ring::Layout;
use std::sync::Arc;

/// What news say of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// It goes with the others.
    Reckoned,
    /// A version that it owns in has ended without its word. Only the newer layouts can tell why.
    Unclear,
    /// It was declared dead. Nothing of the news may be taken: it would give up its data, and what it alone has of them
    /// may be what somebody looks for.
    Dead,
}

impl LayoutReplicator {
    /// The last word counts: who is a member and was declared dead since is dead, also if both are heard at once. A version
    /// ends without a word of its nodes only if they are declared dead; that may have been in one that has ended as well.
    /// Only newer layouts count: a message may be late. Nothing follows from that for one which has forgotten its word and has
    /// nothing to give up.
    pub(super) fn standing_by(&self, news: &LayoutUpdate) -> Standing {
        let owns = |layout: &Arc<Layout>| layout.node(self.me).is_some();
        let (own, newest) = (&self.state.versions, self.state.newest().version);
        if news.digest.newest <= newest {
            return Standing::Reckoned;
        }
        let newer: Vec<Arc<Layout>> = news.versions.iter().filter(|layout| layout.version > newest).cloned().collect();
        let unconfirmed = self.state.trackers.of(self.me).sync_acknowledged..news.digest.oldest;
        let remembers = self.state.lost.is_none_or(|lost| lost.loss != DiskLoss::Empty);
        let passed_over = remembers && own.iter().any(|layout| unconfirmed.contains(&layout.version) && owns(layout));
        if newer.is_empty() {
            return if passed_over { Standing::Unclear } else { Standing::Reckoned };
        }
        let is_member = newer.iter().any(owns);
        let all: Vec<Arc<Layout>> = own.iter().cloned().chain(newer).collect();
        let is_dead = declared_dead(&all, self.me) || (passed_over && !is_member);
        if is_dead { Standing::Dead } else { Standing::Reckoned }
    }
}
