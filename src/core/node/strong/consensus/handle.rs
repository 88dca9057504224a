//! The inputs of a proposer, and the handle that sends them.

use super::executor::Io;
use super::proposal::Proposal;
use super::read;
use crate::replication::Step;
use dunlin_model::causal::DotSet;
use dunlin_model::register::RegisterBallot;
use futures_channel::mpsc::UnboundedSender;
use futures_util::FutureExt;

/// Submits steps to a running proposer.
#[derive(Debug, Clone)]
pub(crate) struct ProposerHandle(pub(super) UnboundedSender<Input>);

#[derive(Debug)]
pub(super) enum Input {
    /// A step, with the ballot that the local acceptor has promised and the highest revision that its replica has stored.
    Submit(Box<Proposal>, RegisterBallot, u64),
    /// A step that has waited for its reservation.
    Reserved(Box<Proposal>),
    /// A majority has stored these revisions, which were sent under this ballot.
    Stored(RegisterBallot, DotSet),
    NotStored(DotSet),
}

impl ProposerHandle {
    /// Queues a step. An update first reads its key, which would delay all other steps if it were part of a round.
    pub(crate) fn submit(&self, io: &Io, mut proposal: Box<Proposal>, promised: RegisterBallot, last_stored: u64) {
        let Step::Update(update) = &proposal.step else {
            return self.send(Input::Submit(proposal, promised, last_stored));
        };
        // The other half of the time is for the round, or for another proposer.
        let deadline = io.after(proposal.deadline.since(io.now().time) / 2);
        let read = read::read_eventual(io.clone(), update.key.clone(), update.r, deadline);
        let handle = self.clone();
        let task_io = io.clone();
        io.spawn(read.map(move |read| match read {
            Ok(state) => {
                proposal.known = Some(Box::new(state));
                handle.send(Input::Submit(proposal, promised, last_stored));
            }
            Err(failure) => proposal.reply(&task_io, Err(failure)),
        }));
    }

    pub(super) fn send(&self, input: Input) {
        // The proposer ends only when the shard is dropped, together with the tasks that wait for it.
        let _ = self.0.unbounded_send(input);
    }
}
