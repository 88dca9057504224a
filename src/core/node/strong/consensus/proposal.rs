//! A step on its way through a proposer.

use super::executor::Io;
use super::unstored::Reservation;
use crate::node::local::StrongCaller;
use crate::replication::{Failure, Step, StepResult, StrongResponse};
use dunlin_model::base::Time;
use dunlin_model::causal::Filled;
use dunlin_model::register::StepId;
use std::sync::Arc;
use std::time::Duration;

/// A step and the task that waits for its result.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(super) caller: StrongCaller,
    pub(super) step: Step,
    pub(super) id: Option<StepId>,
    /// For an update, the state that a quorum had after the step arrived.
    pub(super) known: Option<Box<Filled>>,
    /// The room for the values that the step copies.
    pub(super) reservation: Option<Reservation>,
    /// From then on, the step does not wait for a hold.
    pub(super) urgent_at: Time,
    /// If no round has included the step by then, it is refused, so that the caller learns that nothing was written.
    pub(super) refuse_at: Time,
    /// The caller stops waiting then.
    pub(super) deadline: Time,
    /// Dropped with the proposal, so that a freeze can wait for it.
    _admission: Arc<()>,
}

impl Proposal {
    pub(crate) fn new(
        caller: StrongCaller,
        step: Step,
        id: Option<StepId>,
        now: Time,
        timeout: Duration,
        admission: Arc<()>,
    ) -> Proposal {
        Proposal {
            caller,
            step,
            id,
            known: None,
            reservation: None,
            urgent_at: now + timeout / 3,
            refuse_at: now + timeout / 4 * 3,
            deadline: now + timeout,
            _admission: admission,
        }
    }

    pub(super) fn reply(&self, io: &Io, result: Result<StepResult, Failure>) {
        io.reply(self.caller, StrongResponse::Proposed(result));
    }
}
