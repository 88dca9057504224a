//! What a node promised and accepted on a disk that was lost, as far as others can tell.
//!
//! An acceptor that has forgotten may help another layout to a number that is taken. So it has no voice until it has asked
//! the other voters, as any proposer does, in an attempt above all that it can have used or promised before. Every majority that it
//! was one of has a member among those it needs to hear; and of those no earlier attempt gets a promise any more.
//!
//! If too few are left for that, a proposer that has heard of everyone, those left out whom its change declares dead, may count the
//! votes of those who had forgotten by then: nobody remembers more than it has heard. Such a vote is for this proposal alone.

use super::proposal::Phase;
use super::replicator::{Held, LayoutReplicator};
use super::state::LayoutFreshness;
use crate::base::NodeId;
use crate::replication::{Ballot, VoterCoverage};
use std::time::Duration;

/// Until a node first asks, at least. It is short because the node fills meanwhile, and who sees it complete may take the next
/// disk away, with the last word of a layout on it. Doubled with each attempt, for those whom it needs may be away for days.
pub(super) const FIRST_RECALL_AFTER: Duration = Duration::from_millis(20);

impl LayoutReplicator {
    /// Does it know all that it has ever said as a voter, if it is one?
    pub(super) fn remembers(&self) -> bool {
        self.state.lost.is_none() || !self.is_voter(self.me)
    }

    /// Has it forgotten, and lacks nothing but the answers of the others?
    pub(super) fn can_recall(&self) -> bool {
        !self.remembers() && self.is_up_to_date()
    }

    /// Does its own vote count in its proposal? Also if nobody is left who remembers more than it has heard.
    pub(super) fn has_voice(&self) -> bool {
        let has_heard_all = self.proposal.as_ref().is_some_and(|proposal| proposal.coverage == VoterCoverage::Complete);
        self.remembers() || (has_heard_all && self.is_up_to_date())
    }

    /// A voter cannot promise: it has no voice either.
    pub(super) fn on_forgotten(&mut self, from: NodeId, version: u64, ballot: Ballot) {
        let is_voter = self.is_voter(from);
        let Some(proposal) = self.proposal.as_mut().filter(|p| is_voter && p.version == version) else { return };
        let Phase::Promising { ballot: current, forgetful, .. } = &mut proposal.phase else { return };
        if *current == ballot {
            forgetful.insert(from);
            self.recall();
        }
    }

    /// After each answer: notes whether everyone has been heard. A node that has forgotten remembers as well as the others do once it has
    /// heard enough. What was accepted in the highest attempt is as good as accepted here.
    pub(super) fn recall(&mut self) {
        let others = self.other_voters();
        let Some(proposal) = &mut self.proposal else { return };
        proposal.note_hearing(others.iter().copied());
        let Phase::Promising { ballot, promises, forgetful } = &proposal.phase else { return };
        let has_answered = |node: &&NodeId| promises.contains_key(node) || forgetful.contains(node);
        let remembering = |node: &&NodeId| promises.contains_key(node) && !proposal.lenders.contains(node);
        let half = (others.len() + 1).div_ceil(2);
        let has_heard_enough =
            others.iter().filter(remembering).count() >= half || others.iter().all(|n| has_answered(&n));
        let (ballot, told) = (*ballot, proposal.accepted().cloned());
        if !self.can_recall() || !has_heard_enough {
            return;
        }
        let own = self.state.acceptor.accepted.take();
        self.state.acceptor.accepted = own.into_iter().chain(told).max_by_key(|(ballot, _)| *ballot);
        self.state.lost = None;
        // Its own promise is the last that the attempt lacks, and counts as soon as all this is durable.
        self.held.push(Held::Prepare(ballot));
    }

    /// Does it go by what the others do, so that nothing is left to be concluded from what it has forgotten?
    pub(super) fn is_up_to_date(&self) -> bool {
        let confirmed = self.state.trackers.of(self.me).sync_acknowledged;
        self.state.freshness() == LayoutFreshness::Current && confirmed >= self.state.oldest()
    }
}
