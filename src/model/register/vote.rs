//! Ballots, voters and the durable state of an acceptor.

use super::state::Register;
use crate::base::{NodeId, majority};
use crate::ring::{Layout, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A Paxos ballot for one register. Ballots are ordered by their fields, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct RegisterBallot {
    /// The proposer's [`Layout::strong_generation`]. A forced recovery thereby preempts all earlier proposers.
    pub generation: u64,
    /// Higher than every number that the proposer has seen.
    pub number: u64,
    /// A random id of the proposer, so that no ballot is used twice even though proposers persist nothing.
    pub proposer: u64,
}

/// Orders the states of a register. A proposer runs many rounds under one ballot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The ballot under which the state was proposed.
    pub ballot: RegisterBallot,
    /// Counts the ballot's rounds from 1.
    pub round: u64,
}

/// A random id for an acceptor's unbroken memory of one register. It changes whenever a vote may have been lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VoterId(pub u64);

/// The part of a register that determines its order and its quorums.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RegisterHead {
    /// The stamp under which the register was proposed.
    pub stamp: Stamp,
    /// The last revision that was assigned to a write.
    pub revision: u64,
    /// A quorum is a majority of these voters.
    pub voters: BTreeMap<NodeId, VoterId>,
    /// The number of commits that have changed several keys (commit-count rule).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub commits: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// An acceptor's state for one register. It must be durable before any response is based on it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RegisterVote {
    /// `None` if later votes may have been lost. The acceptor then draws a new id with its next vote (lost-vote rule).
    pub voter: Option<VoterId>,
    /// The acceptor rejects lower ballots.
    pub promised: RegisterBallot,
    /// The accepted register with the highest stamp.
    pub accepted: Option<Arc<Register>>,
}

impl RegisterHead {
    /// Returns the number of voters that form a quorum.
    pub fn quorum(&self) -> usize {
        majority(self.voters.len())
    }

    /// Returns whether `voters` include a majority of this register's voters. Each node may appear only once.
    pub fn has_quorum(&self, voters: impl Iterator<Item = (NodeId, VoterId)>) -> bool {
        voters.filter(|(node, voter)| self.voters.get(node) == Some(voter)).count() >= self.quorum()
    }

    /// Returns the generation to which the register belongs.
    pub fn generation(&self) -> u64 {
        self.stamp.ballot.generation
    }
}

impl RegisterVote {
    /// Returns the vote with which each of `owners` starts in a new cluster (generation rule).
    pub fn first(owners: &[NodeId]) -> RegisterVote {
        let voter = VoterId(0);
        let head = RegisterHead { voters: owners.iter().map(|owner| (*owner, voter)).collect(), ..Default::default() };
        let register = Register { head, voters_chosen: true, ..Register::default() };
        RegisterVote { voter: Some(voter), promised: RegisterBallot::default(), accepted: Some(Arc::new(register)) }
    }

    /// Returns whether a register of `layout`'s generation that names this acceptor on `node` is known to be chosen.
    pub fn is_voter(&self, node: NodeId, layout: &Layout) -> bool {
        self.accepted.as_ref().is_some_and(|register| {
            register.voters_chosen
                && register.head.generation() >= layout.strong_generation()
                && self.voter.is_some_and(|voter| register.head.voters.get(&node) == Some(&voter))
        })
    }

    /// Like [`Self::is_voter`], but the voters must also be exactly the partition's owners (voter-handover rule).
    pub fn is_handed_over(&self, node: NodeId, layout: &Layout, partition: PartitionId) -> bool {
        let owners = layout.primaries(partition);
        let are_owners = |voters: &BTreeMap<NodeId, VoterId>| {
            voters.len() == owners.len() && owners.iter().all(|owner| voters.contains_key(owner))
        };
        self.is_voter(node, layout) && self.accepted.as_ref().is_some_and(|register| are_owners(&register.head.voters))
    }
}
