//! Handles Paxos requests for the next layout. The acceptor itself is part of the persisted layout state.

use super::context::Context;
use super::paxos::Vote;
use crate::replication::{Ballot, LayoutMessage, VoterCoverage};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::sync::Arc;

/// Handles phase 1. A voter that has lost its votes promises only to a proposer with complete voter coverage.
pub(super) fn on_prepare(cx: &mut Context<'_>, from: NodeId, version: u64, ballot: Ballot, coverage: VoterCoverage) {
    if !check_request(cx, from, version, ballot) {
        return;
    }
    let may_vote_anyway = coverage == VoterCoverage::Complete && cx.is_up_to_date();
    if cx.has_lost_votes() && !may_vote_anyway {
        return cx.send(vec![from], LayoutMessage::VotesLost { version, ballot });
    }
    match cx.state_mut().acceptor.prepare(ballot) {
        Vote::Granted => {
            let accepted = cx.state().acceptor.accepted().cloned();
            cx.send_when_durable(from, LayoutMessage::Promise { version, ballot, accepted });
        }
        Vote::Duplicate => {}
        Vote::Rejected(promised) => cx.send(vec![from], LayoutMessage::Rejected { version, ballot, promised }),
    }
}

/// Handles phase 2. A voter that has lost its votes accepts only a ballot that it has promised since.
pub(super) fn on_accept(cx: &mut Context<'_>, from: NodeId, version: u64, ballot: Ballot, layout: Arc<Layout>) {
    let is_valid = check_request(cx, from, version, ballot) && cx.state().follows(&layout);
    if !is_valid || (cx.has_lost_votes() && cx.state().acceptor.promised() != Some(ballot)) {
        return;
    }
    match cx.state_mut().acceptor.accept(ballot, layout) {
        Vote::Granted => {
            let read_version = cx.state().read_version;
            cx.send_when_durable(from, LayoutMessage::Accepted { version, ballot, read_version });
        }
        Vote::Duplicate => {}
        Vote::Rejected(promised) => cx.send(vec![from], LayoutMessage::Rejected { version, ballot, promised }),
    }
}

/// Returns whether this node may vote on the request. If either node is behind, starts gossip to catch it up.
fn check_request(cx: &mut Context<'_>, from: NodeId, version: u64, ballot: Ballot) -> bool {
    let newest = cx.state().newest().version;
    if version <= newest {
        cx.send_update(from, version.saturating_sub(1));
    } else if version > newest + 1 {
        cx.send_digest(from);
    }
    version == newest + 1 && ballot.proposer == from && cx.is_voter(cx.me)
}
