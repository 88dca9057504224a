//! Is this write durable on enough distinct nodes?

use crate::base::{Mutation, NodeId, NodeMap, Nodes, broken};
use crate::causal::Actor;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Sloppiness;

/// Counts durable copies of one write by distinct node and disk, in each live version of the layout. Pure:
/// acknowledgements in, count out.
#[derive(Debug, Clone)]
pub struct WriteTally {
    /// Never empty.
    rows: Vec<TallyRow>,
    sloppiness: Sloppiness,
    /// Which disk of each node has it, and as what.
    copies: NodeMap<(Actor, CopyKind)>,
    /// For whom each holder of a hint was asked to stand in.
    hint_targets: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// The actors under which acknowledgers have helped nodes to fill. Their numbers do not tell which is the newest.
    rebuilt: BTreeSet<(NodeId, Actor)>,
    /// Pairs of one node's actors of which the first is known not to be the newer.
    in_order: BTreeSet<(Actor, Actor)>,
    hint_acknowledgements: usize,
}

/// The owners of the key in one live version of the layout, and how many of them must have the write. A replica that
/// moves and its replacement are one slot: each version counts its own, so nothing more is needed than at rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TallyRow {
    /// The version.
    pub version: u64,
    /// Durable copies it needs.
    pub required: usize,
    /// Its owners.
    pub replicas: Nodes,
}

/// What an acknowledged copy is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyKind {
    /// A primary's own.
    Primary,
    /// A hint held for a primary.
    Hint,
}

/// A copy that would count, were its node not said to have another disk. Which of the two is the lost one, only the node can show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnconfirmedCopy {
    /// Who has acknowledged it.
    pub node: NodeId,
    /// For whom, if it is a hint.
    pub hint_for: Vec<NodeId>,
    /// The actors that the node is said to have had by now.
    pub rebuilt: Vec<Actor>,
}

impl WriteTally {
    /// A tally that needs enough copies in each of these rows, of which there is one at least.
    pub fn new(rows: Vec<TallyRow>, sloppiness: Sloppiness) -> Self {
        let (copies, stand_ins, refilled, in_order) = Default::default();
        Self {
            rows,
            sloppiness,
            copies,
            hint_targets: stand_ins,
            rebuilt: refilled,
            in_order,
            hint_acknowledgements: 0,
        }
    }

    /// This fallback is asked to hold a hint for these.
    pub fn add_fallback(&mut self, fallback: NodeId, targets: impl IntoIterator<Item = NodeId>) {
        self.hint_targets.entry(fallback).or_default().extend(targets);
    }

    /// Versions before this one have ended: nobody reads by them any more.
    pub fn forget_before(&mut self, oldest: u64) {
        if self.rows.iter().any(|row| row.version >= oldest) {
            self.rows.retain(|row| row.version >= oldest);
        }
    }

    /// A durable acknowledgement. `refilled` names nodes whose earlier disk is lost: acknowledgements
    /// given by that disk count no more (PROTOCOL R5).
    pub fn acknowledge(&mut self, node: NodeId, actor: Actor, copy: CopyKind, refilled: &[(NodeId, Actor)]) {
        if copy == CopyKind::Hint {
            self.hint_acknowledgements += 1;
        }
        let known = self.copies.get(&node).map(|(_, copy)| *copy);
        if known != Some(CopyKind::Primary) {
            self.copies.insert(node, (actor, copy));
        }
        self.rebuilt.extend(refilled);
    }

    /// The copies that count no more, or not until their nodes have been asked again.
    pub fn unconfirmed(&self) -> impl Iterator<Item = UnconfirmedCopy> {
        let lost = self.copies.iter().filter(|(node, (actor, _))| self.may_be_lost(**node, *actor));
        lost.filter(|(node, (_, copy))| self.rows.iter().any(|row| self.is_for(row, **node, *copy))).map(
            |(node, (_, copy))| {
                let targets = self.hint_targets.get(node).filter(|_| *copy == CopyKind::Hint);
                let hint_for = targets.into_iter().flatten().copied().collect();
                UnconfirmedCopy { node: *node, hint_for, rebuilt: self.rebuilt_actors(*node).collect() }
            },
        )
    }

    /// The node has acknowledged a request that was sent after this doubt arose: so under none of the actors before those named in it.
    pub fn reconfirm(&mut self, doubted: &UnconfirmedCopy, actor: Actor, refilled: &[(NodeId, Actor)]) {
        let copy = if doubted.hint_for.is_empty() { CopyKind::Primary } else { CopyKind::Hint };
        // A late answer of a lost disk does not take the place of the next one's.
        if self.copies.get(&doubted.node).is_none_or(|(known, _)| self.may_be_lost(doubted.node, *known)) {
            self.copies.insert(doubted.node, (actor, copy));
        }
        self.in_order.extend(doubted.rebuilt.iter().map(|earlier| (*earlier, actor)));
        self.rebuilt.extend(refilled);
    }

    /// What this node acknowledged under another actor is lost.
    pub fn actor_rotated(&mut self, node: NodeId, actor: Actor) {
        self.rebuilt.insert((node, actor));
    }

    /// Durable copies on distinct nodes, in the version that lacks most.
    pub fn acks(&self) -> usize {
        self.weakest_row().map_or(0, |row| self.acks_of(row))
    }

    /// How many of them are hints.
    pub fn hinted(&self) -> usize {
        self.weakest_row().map_or(0, |row| self.counting(row).filter(|copy| *copy == CopyKind::Hint).count())
    }

    /// Of how many owners there.
    pub fn replicas(&self) -> usize {
        self.weakest_row().map_or(0, |row| row.replicas.len())
    }

    /// How many are needed there.
    pub fn required(&self) -> usize {
        self.weakest_row().map_or(0, |row| row.required)
    }

    /// Enough copies in every version.
    pub fn is_enough(&self) -> bool {
        let mut counted = self.rows.iter().filter(|row| !broken(Mutation::WriteNewestOnly) || self.is_newest(row));
        counted.all(|row| self.acks_of(row) >= row.required)
    }

    /// Has this node acknowledged?
    pub fn has(&self, node: NodeId) -> bool {
        self.copies.contains_key(&node)
    }

    /// The row that lacks most copies, the first of equals.
    fn weakest_row(&self) -> Option<&TallyRow> {
        self.rows.iter().max_by_key(|row| (row.required.saturating_sub(self.acks_of(row)), Reverse(row.version)))
    }

    fn is_newest(&self, row: &TallyRow) -> bool {
        self.rows.iter().all(|other| other.version <= row.version)
    }

    fn acks_of(&self, row: &TallyRow) -> usize {
        if broken(Mutation::CountHintHolderTwice) {
            let primaries = self.copies.values().filter(|(_, copy)| *copy == CopyKind::Primary).count();
            return primaries + self.hint_acknowledgements;
        }
        self.counting(row).count()
    }

    fn counting<'a>(&'a self, row: &'a TallyRow) -> impl Iterator<Item = CopyKind> + 'a {
        self.copies.iter().filter_map(|(node, (actor, copy))| {
            (self.is_for(row, *node, *copy) && !self.may_be_lost(*node, *actor)).then_some(*copy)
        })
    }

    /// A hint counts where one of those it is for is an owner.
    fn is_for(&self, row: &TallyRow, node: NodeId, copy: CopyKind) -> bool {
        match copy {
            CopyKind::Primary => row.replicas.contains(&node),
            CopyKind::Hint => self.sloppiness == Sloppiness::Sloppy && self.holds_hint_for(row, node),
        }
    }

    fn may_be_lost(&self, node: NodeId, actor: Actor) -> bool {
        // The disk that was filled may have gone on under the next actor since.
        let is_same_disk = |other: Actor| other == actor || other.successor(actor.epoch()) == actor;
        let may_be_newer = |other: Actor| !is_same_disk(other) && !self.in_order.contains(&(other, actor));
        self.rebuilt_actors(node).any(may_be_newer) && !broken(Mutation::AckOldDisk)
    }

    fn rebuilt_actors(&self, node: NodeId) -> impl Iterator<Item = Actor> {
        self.rebuilt.iter().filter(move |(refilled, _)| *refilled == node).map(|(_, actor)| *actor)
    }

    fn holds_hint_for(&self, row: &TallyRow, holder: NodeId) -> bool {
        self.hint_targets.get(&holder).is_some_and(|targets| targets.iter().any(|target| row.replicas.contains(target)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);
    const D: NodeId = NodeId(4);

    /// One version, whose owners are A, C and D; B is asked for hints for C.
    fn tally(required: usize, sloppiness: Sloppiness) -> WriteTally {
        let mut tally =
            WriteTally::new(vec![TallyRow { version: 1, required, replicas: vec![A, C, D].into() }], sloppiness);
        tally.add_fallback(B, [C]);
        tally
    }

    #[test]
    fn a_node_counts_once_however_many_hints_it_holds() {
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(A, Actor(1), CopyKind::Hint, &[]);
        assert_eq!((tally.acks(), tally.hinted(), tally.is_enough()), (2, 1, false));
    }

    #[test]
    fn a_strict_write_counts_primaries_only() {
        let mut tally = tally(2, Sloppiness::Strict);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        assert!(!tally.is_enough());
    }

    /// Rule: invariant 9. A, B and C own the key until now, A, B and D from now on.
    #[test]
    fn a_write_needs_its_quorum_in_every_live_version() {
        let row = |version, replicas: [NodeId; 3]| TallyRow {
            version,
            required: 2,
            replicas: replicas.into_iter().collect(),
        };
        let mut tally = WriteTally::new(vec![row(1, [A, B, C]), row(2, [A, B, D])], Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(C, Actor(3), CopyKind::Primary, &[]);
        assert_eq!((tally.acks(), tally.is_enough()), (1, false), "enough of the old version alone");
        tally.add_fallback(NodeId(5), [D]);
        tally.acknowledge(NodeId(5), Actor(5), CopyKind::Hint, &[]);
        assert_eq!((tally.acks(), tally.hinted(), tally.is_enough()), (2, 0, true));
        let mut other = WriteTally::new(vec![row(1, [A, B, C]), row(2, [A, B, D])], Sloppiness::Strict);
        other.acknowledge(D, Actor(4), CopyKind::Primary, &[]);
        other.acknowledge(B, Actor(2), CopyKind::Primary, &[]);
        assert!(!other.is_enough(), "enough of the new version alone");
        other.forget_before(2);
        assert!(other.is_enough(), "the old version has ended");
    }

    #[test]
    fn while_n_changes_copies_are_told_of_one_version() {
        let row = |version, required, replicas: &[NodeId]| TallyRow { version, required, replicas: replicas.into() };
        let mut tally = WriteTally::new(vec![row(1, 2, &[A, B, C]), row(2, 3, &[A, B, C, D])], Sloppiness::Sloppy);
        for (node, actor) in [(A, 1), (B, 2)] {
            tally.acknowledge(node, Actor(actor), CopyKind::Primary, &[]);
        }
        assert_eq!((tally.acks(), tally.required(), tally.replicas()), (2, 3, 4));
        for (node, actor) in [(C, 3), (D, 4)] {
            tally.acknowledge(node, Actor(actor), CopyKind::Primary, &[]);
        }
        assert_eq!((tally.acks(), tally.required(), tally.replicas()), (3, 2, 3));
    }

    #[test]
    fn an_acknowledgement_of_a_lost_disk_counts_no_more() {
        let mut tally = tally(2, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(D, Actor(2), CopyKind::Primary, &[(A, Actor(9))]);
        assert_eq!(tally.acks(), 1, "D has helped A's new disk to fill, so A's old one is gone");
        tally.acknowledge(NodeId(3), Actor(3), CopyKind::Primary, &[]);
        assert!(tally.is_enough());
    }

    #[test]
    fn who_knows_only_the_lost_disk_does_not_make_it_count_again() {
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(C, Actor(3), CopyKind::Primary, &[(A, Actor(9))]);
        tally.acknowledge(D, Actor(4), CopyKind::Primary, &[(A, Actor(1))]);
        assert_eq!(tally.acks(), 2);
    }

    #[test]
    fn an_answer_settles_only_what_was_said_before_the_question() {
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[(B, Actor(8))]);
        let doubted = UnconfirmedCopy { node: B, hint_for: vec![C], rebuilt: vec![Actor(8)] };
        assert_eq!(Vec::from_iter(tally.unconfirmed()), std::slice::from_ref(&doubted));
        let mut undisturbed = tally.clone();
        undisturbed.reconfirm(&doubted, Actor(2), &[]);
        assert_eq!((undisturbed.acks(), undisturbed.hinted(), undisturbed.unconfirmed().count()), (2, 1, 0));
        tally.acknowledge(D, Actor(4), CopyKind::Primary, &[(B, Actor(9))]);
        tally.reconfirm(&doubted, Actor(2), &[]);
        assert_eq!((tally.acks(), tally.hinted()), (2, 0), "the disk may have been lost after its second answer");
    }

    #[test]
    fn a_disk_that_goes_on_under_the_next_actor_is_not_lost() {
        let mut tally = tally(1, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(9).successor(3), CopyKind::Primary, &[(A, Actor(9))]);
        assert!(tally.is_enough());
    }

    #[test]
    fn counting_a_hint_holder_twice_is_caught() {
        crate::base::mutation::activate(Some(Mutation::CountHintHolderTwice));
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        let acks = tally.acks();
        crate::base::mutation::activate(None);
        assert_ne!(acks, 1);
    }
}
