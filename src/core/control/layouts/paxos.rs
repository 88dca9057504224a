//! The acceptor of single-decree Paxos (Lamport, "Paxos Made Simple", 2001), which decides each layout version.

use crate::replication::Ballot;
use serde::{Deserialize, Serialize};

/// Acceptor state for one decision on a value of type `V`.
///
/// Paxos is safe only if this state survives restarts: persist it before responding to a granted vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Acceptor<V> {
    promised: Option<Ballot>,
    accepted: Option<(Ballot, V)>,
}

/// The acceptor's decision on a prepare or accept request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vote {
    /// The state changed. Respond once it is durable.
    Granted,
    /// The same request was granted before. Do not respond, because that vote may not be durable yet. If the first
    /// response was lost, the proposer retries with a higher ballot.
    Duplicate,
    /// The acceptor has promised this higher ballot.
    Rejected(Ballot),
}

impl<V> Acceptor<V> {
    /// Returns the highest ballot promised so far.
    pub(super) fn promised(&self) -> Option<Ballot> {
        self.promised
    }

    /// Returns the last accepted value with its ballot.
    pub(super) fn accepted(&self) -> Option<&(Ballot, V)> {
        self.accepted.as_ref()
    }

    /// Returns the same votes for another representation of the value, or the error of `convert`.
    pub(super) fn try_map<W, E>(&self, convert: impl FnOnce(&V) -> Result<W, E>) -> Result<Acceptor<W>, E> {
        let accepted = match &self.accepted {
            Some((ballot, value)) => Some((*ballot, convert(value)?)),
            None => None,
        };
        Ok(Acceptor { promised: self.promised, accepted })
    }

    /// Returns the lowest round above the promised one.
    pub(super) fn next_round(&self) -> u64 {
        self.promised.map_or(1, |ballot| ballot.round.saturating_add(1))
    }

    /// Phase 1: promises to reject ballots lower than `ballot`.
    pub(super) fn prepare(&mut self, ballot: Ballot) -> Vote {
        match self.promised {
            Some(promised) if promised > ballot => Vote::Rejected(promised),
            Some(promised) if promised == ballot => Vote::Duplicate,
            _ => {
                self.promised = Some(ballot);
                Vote::Granted
            }
        }
    }

    /// Phase 2: accepts `value` unless a higher ballot was promised.
    pub(super) fn accept(&mut self, ballot: Ballot, value: V) -> Vote {
        match (self.promised, &self.accepted) {
            (Some(promised), _) if promised > ballot => Vote::Rejected(promised),
            (_, Some((accepted, _))) if *accepted == ballot => Vote::Duplicate,
            _ => {
                self.promised = Some(ballot);
                self.accepted = Some((ballot, value));
                Vote::Granted
            }
        }
    }

    /// Discards the promise of state restored from a backup, because later promises were lost. The caller must not
    /// vote until it has recovered the lost state from other acceptors.
    pub(super) fn discard_promise(&mut self) {
        self.promised = None;
    }

    /// Takes over a value that another acceptor has accepted, unless the local value has a higher ballot. Used to
    /// recover after disk loss.
    pub(super) fn recover(&mut self, accepted: Option<(Ballot, V)>) {
        self.accepted = self.accepted.take().into_iter().chain(accepted).max_by_key(|(ballot, _)| *ballot);
    }
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self { promised: None, accepted: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, proposer: NodeId(1) }
    }

    #[test]
    fn lower_ballots_are_rejected_and_duplicates_change_nothing() {
        let mut acceptor = Acceptor::default();
        assert_eq!([2, 2].map(|round| acceptor.prepare(ballot(round))), [Vote::Granted, Vote::Duplicate]);
        assert_eq!(acceptor.prepare(ballot(1)), Vote::Rejected(ballot(2)));
        assert_eq!(acceptor.accept(ballot(1), "a"), Vote::Rejected(ballot(2)));
        assert_eq!(["b", "c"].map(|value| acceptor.accept(ballot(3), value)), [Vote::Granted, Vote::Duplicate]);
        assert_eq!((acceptor.accepted(), acceptor.next_round()), (Some(&(ballot(3), "b")), 4));
    }

    #[test]
    fn recovery_keeps_the_value_with_the_highest_ballot() {
        let mut acceptor = Acceptor::default();
        acceptor.accept(ballot(2), "local");
        acceptor.recover(None);
        acceptor.recover(Some((ballot(1), "older")));
        assert_eq!(acceptor.accepted(), Some(&(ballot(2), "local")));
        acceptor.recover(Some((ballot(3), "newer")));
        assert_eq!(acceptor.accepted(), Some(&(ballot(3), "newer")));
    }
}
