//! The random choice of a client's next request for a register.

use super::register::{Kind, Quorum};
use crate::live::workload::tracker::Attempt;
use dunlin_model::base::Random;
use dunlin_sim::WriteId;

/// A context token and the writes that the same response returned.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) token: String,
    pub(super) shown: Vec<WriteId>,
}

/// The next request of a client.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) attempt: Attempt,
    pub(super) register: usize,
    pub(super) quorum: Quorum,
    pub(super) action: Action,
}

#[derive(Debug)]
pub(super) enum Action {
    Read,
    Write(Kind, Option<Context>),
}

impl Task {
    /// Draws a request for `register`. `context` comes from the client's last response for it.
    ///
    /// A third of the registers is always written with a context, a third never, and a third at random. Independently,
    /// a third always uses strict quorums, a third never, and a third at random. The checkers can prove the most about
    /// the registers that do not mix modes.
    pub(super) fn draw(random: &mut Random, attempt: Attempt, register: usize, context: Option<Context>) -> Task {
        let uses_context = match register % 3 {
            0 => true,
            1 => false,
            _ => random.chance(0.5),
        };
        let is_strict = match register / 3 % 3 {
            0 => true,
            1 => false,
            _ => random.chance(0.5),
        };
        let quorum = if is_strict { Quorum::Strict } else { Quorum::Sloppy };
        let context = if uses_context { context } else { None };
        let action = match random.below(10) {
            _ if uses_context && context.is_none() => Action::Read,
            0..3 => Action::Read,
            3..5 => Action::Write(Kind::Delete, context),
            _ => Action::Write(Kind::Put, context),
        };
        Task { attempt, register, quorum, action }
    }
}
