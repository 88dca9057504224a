//! Decides whether a write is durable on enough distinct nodes.

use dunlin_model::base::{NodeId, NodeMap, Nodes};
use dunlin_model::causal::Actor;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Sloppiness;

/// Counts the durable copies of one write, separately for each live layout version. Each node counts once, and a copy
/// on a disk that has since been lost does not count.
#[derive(Debug, Clone)]
pub struct WriteTally {
    /// Never empty.
    rows: Vec<TallyRow>,
    sloppiness: Sloppiness,
    /// For each node that acknowledged: the actor of its store, and the kind of copy.
    copies: NodeMap<(Actor, CopyKind)>,
    /// For each fallback, the primaries that it was asked to hold a hint for.
    hint_targets: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Actors under which nodes are reported to have been rebuilt. Actor ids do not reveal which is the newest.
    rebuilt: BTreeSet<(NodeId, Actor)>,
    /// Pairs of one node's actors where the first is known not to be newer than the second.
    in_order: BTreeSet<(Actor, Actor)>,
}

/// The write quorum in one live layout version. Versions are counted independently, so a moving replica and its
/// replacement never both have to acknowledge for the same version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TallyRow {
    /// The layout version.
    pub version: u64,
    /// The number of durable copies needed.
    pub required: usize,
    /// The key's primaries in this version.
    pub replicas: Nodes,
}

/// The kind of an acknowledged copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyKind {
    /// A regular copy on a primary.
    Primary,
    /// A hint on a fallback.
    Hint,
}

/// An acknowledged copy whose node is reported to have been rebuilt under another actor. It counts only after the node
/// confirms it, because either actor could be the one of the lost disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnconfirmedCopy {
    /// The node that acknowledged.
    pub node: NodeId,
    /// The primaries that the copy is a hint for. Empty for a regular copy.
    pub hint_for: Vec<NodeId>,
    /// The actors reported for the node so far.
    pub rebuilt: Vec<Actor>,
}

impl WriteTally {
    /// Creates a tally that needs a quorum in each of `rows`, which must not be empty.
    pub fn new(rows: Vec<TallyRow>, sloppiness: Sloppiness) -> Self {
        Self {
            rows,
            sloppiness,
            copies: NodeMap::default(),
            hint_targets: BTreeMap::new(),
            rebuilt: BTreeSet::new(),
            in_order: BTreeSet::new(),
        }
    }

    /// Records that `fallback` was asked to hold a hint for `targets`.
    pub fn add_fallback(&mut self, fallback: NodeId, targets: impl IntoIterator<Item = NodeId>) {
        self.hint_targets.entry(fallback).or_default().extend(targets);
    }

    /// Drops the rows of versions before `oldest`, which have ended, unless no row would remain.
    pub fn forget_before(&mut self, oldest: u64) {
        if self.rows.iter().any(|row| row.version >= oldest) {
            self.rows.retain(|row| row.version >= oldest);
        }
    }

    /// Counts a durable acknowledgement. `rebuilt` lists nodes that lost a disk, each with its new actor. Their
    /// acknowledgements under other actors stop counting (acknowledgement-counting rule).
    pub fn acknowledge(&mut self, node: NodeId, actor: Actor, copy: CopyKind, rebuilt: &[(NodeId, Actor)]) {
        let known = self.copies.get(&node).map(|(_, copy)| *copy);
        if known != Some(CopyKind::Primary) {
            self.copies.insert(node, (actor, copy));
        }
        self.rebuilt.extend(rebuilt);
    }

    /// Returns the copies that do not count until their nodes confirm them.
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

    /// Counts the acknowledgement of a request that was resent for `copy`. It proves that `actor` is not older than the
    /// actors listed there.
    pub fn reconfirm(&mut self, unconfirmed: &UnconfirmedCopy, actor: Actor, rebuilt: &[(NodeId, Actor)]) {
        let copy = if unconfirmed.hint_for.is_empty() { CopyKind::Primary } else { CopyKind::Hint };
        // A delayed response from the lost disk must not replace one from the new disk.
        if self.copies.get(&unconfirmed.node).is_none_or(|(known, _)| self.may_be_lost(unconfirmed.node, *known)) {
            self.copies.insert(unconfirmed.node, (actor, copy));
        }
        self.in_order.extend(unconfirmed.rebuilt.iter().map(|earlier| (*earlier, actor)));
        self.rebuilt.extend(rebuilt);
    }

    /// Records that `node` switched to `actor`, so that its acknowledgements under other actors stop counting.
    pub fn actor_rotated(&mut self, node: NodeId, actor: Actor) {
        self.rebuilt.insert((node, actor));
    }

    /// Returns the number of counted copies in the version that is furthest from its quorum.
    pub fn acks(&self) -> usize {
        self.weakest_row().map_or(0, |row| self.acks_of(row))
    }

    /// Returns how many of the copies in [`Self::acks`] are hints.
    pub fn hinted(&self) -> usize {
        self.weakest_row().map_or(0, |row| self.counting(row).filter(|copy| *copy == CopyKind::Hint).count())
    }

    /// Returns the number of primaries in the version that is furthest from its quorum.
    pub fn replicas(&self) -> usize {
        self.weakest_row().map_or(0, |row| row.replicas.len())
    }

    /// Returns the quorum size of the version that is furthest from its quorum.
    pub fn required(&self) -> usize {
        self.weakest_row().map_or(0, |row| row.required)
    }

    /// Returns whether every version has reached its quorum.
    pub fn is_enough(&self) -> bool {
        self.rows.iter().all(|row| self.acks_of(row) >= row.required)
    }

    /// Returns whether the primaries that `is_chosen` selects can reach the quorum of every version by themselves.
    pub fn is_reachable_by(&self, is_chosen: impl Fn(NodeId) -> bool) -> bool {
        self.rows.iter().all(|row| row.replicas.iter().filter(|node| is_chosen(**node)).count() >= row.required)
    }

    /// Returns whether `node` is a primary that counts toward a quorum and has not acknowledged.
    pub fn awaits(&self, node: NodeId) -> bool {
        !self.has(node) && self.rows.iter().any(|row| row.replicas.contains(&node))
    }

    /// Returns whether `node` has acknowledged.
    pub fn has(&self, node: NodeId) -> bool {
        self.copies.contains_key(&node)
    }

    /// Returns the row that lacks the most copies, preferring the oldest version. A version that has lost all its
    /// owners requires no copy, and would make a successful write report none.
    fn weakest_row(&self) -> Option<&TallyRow> {
        if let [only] = self.rows.as_slice() {
            return Some(only);
        }
        let lacking = |row: &TallyRow| row.required.saturating_sub(self.acks_of(row));
        self.rows.iter().max_by_key(|row| (lacking(row), row.required > 0, Reverse(row.version)))
    }

    fn acks_of(&self, row: &TallyRow) -> usize {
        self.counting(row).count()
    }

    fn counting<'a>(&'a self, row: &'a TallyRow) -> impl Iterator<Item = CopyKind> + 'a {
        self.copies.iter().filter_map(|(node, (actor, copy))| {
            (self.is_for(row, *node, *copy) && !self.may_be_lost(*node, *actor)).then_some(*copy)
        })
    }

    /// Returns whether a copy counts in `row`. A hint counts if one of its targets is a primary there.
    fn is_for(&self, row: &TallyRow, node: NodeId, copy: CopyKind) -> bool {
        match copy {
            CopyKind::Primary => row.replicas.contains(&node),
            CopyKind::Hint => self.sloppiness == Sloppiness::Sloppy && self.holds_hint_for(row, node),
        }
    }

    fn may_be_lost(&self, node: NodeId, actor: Actor) -> bool {
        if self.rebuilt.is_empty() {
            return false;
        }
        // Actor GC rotates the actor without a change of disk.
        let is_same_disk = |other: Actor| other == actor || other.successor(actor.epoch()) == actor;
        let may_be_newer = |other: Actor| !is_same_disk(other) && !self.in_order.contains(&(other, actor));
        self.rebuilt_actors(node).any(may_be_newer)
    }

    fn rebuilt_actors(&self, node: NodeId) -> impl Iterator<Item = Actor> {
        self.rebuilt.iter().filter(move |(rebuilt, _)| *rebuilt == node).map(|(_, actor)| *actor)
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

    /// Returns a tally with the primaries A, C and D, where B is the fallback for C.
    fn tally(required: usize, sloppiness: Sloppiness) -> WriteTally {
        let mut tally =
            WriteTally::new(vec![TallyRow { version: 1, required, replicas: vec![A, C, D].into() }], sloppiness);
        tally.add_fallback(B, [C]);
        tally
    }

    #[test]
    fn version_without_surviving_owners_is_not_reported() {
        let lost = TallyRow { version: 1, required: 0, replicas: vec![C, D].into() };
        let forced = TallyRow { version: 2, required: 1, replicas: vec![A].into() };
        let mut tally = WriteTally::new(vec![lost, forced], Sloppiness::Strict);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        assert_eq!([tally.acks(), tally.replicas()], [1, 1]);
    }

    #[test]
    fn node_counts_once_regardless_of_its_hints() {
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(A, Actor(1), CopyKind::Hint, &[]);
        assert_eq!((tally.acks(), tally.hinted(), tally.is_enough()), (2, 1, false));
    }

    #[test]
    fn strict_write_counts_only_primaries() {
        let mut tally = tally(2, Sloppiness::Strict);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        assert!(!tally.is_enough());
    }

    /// The primaries change from A, B and C to A, B and D.
    #[test]
    fn write_needs_a_quorum_in_every_live_version() {
        let row = |version, replicas: [NodeId; 3]| TallyRow {
            version,
            required: 2,
            replicas: replicas.into_iter().collect(),
        };
        let mut tally = WriteTally::new(vec![row(1, [A, B, C]), row(2, [A, B, D])], Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(C, Actor(3), CopyKind::Primary, &[]);
        assert_eq!((tally.acks(), tally.is_enough()), (1, false), "a quorum in the old version alone is not enough");
        tally.add_fallback(NodeId(5), [D]);
        tally.acknowledge(NodeId(5), Actor(5), CopyKind::Hint, &[]);
        assert_eq!((tally.acks(), tally.hinted(), tally.is_enough()), (2, 0, true));
        let mut other = WriteTally::new(vec![row(1, [A, B, C]), row(2, [A, B, D])], Sloppiness::Strict);
        other.acknowledge(D, Actor(4), CopyKind::Primary, &[]);
        other.acknowledge(B, Actor(2), CopyKind::Primary, &[]);
        assert!(!other.is_enough(), "a quorum in the new version alone is not enough");
        other.forget_before(2);
        assert!(other.is_enough(), "an ended version needs no quorum");
    }

    #[test]
    fn counts_refer_to_one_version_while_the_replication_factor_changes() {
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
    fn acknowledgement_from_a_lost_disk_stops_counting() {
        let mut tally = tally(2, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(D, Actor(2), CopyKind::Primary, &[(A, Actor(9))]);
        assert_eq!(tally.acks(), 1, "D reports that A was rebuilt, so A's copy is lost");
        tally.acknowledge(NodeId(3), Actor(3), CopyKind::Primary, &[]);
        assert!(tally.is_enough());
    }

    #[test]
    fn report_of_the_old_actor_does_not_restore_a_lost_copy() {
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[]);
        tally.acknowledge(C, Actor(3), CopyKind::Primary, &[(A, Actor(9))]);
        tally.acknowledge(D, Actor(4), CopyKind::Primary, &[(A, Actor(1))]);
        assert_eq!(tally.acks(), 2);
    }

    #[test]
    fn confirmation_covers_only_reports_from_before_its_request() {
        let mut tally = tally(3, Sloppiness::Sloppy);
        tally.acknowledge(B, Actor(2), CopyKind::Hint, &[]);
        tally.acknowledge(A, Actor(1), CopyKind::Primary, &[(B, Actor(8))]);
        let unconfirmed = UnconfirmedCopy { node: B, hint_for: vec![C], rebuilt: vec![Actor(8)] };
        assert_eq!(Vec::from_iter(tally.unconfirmed()), std::slice::from_ref(&unconfirmed));
        let mut undisturbed = tally.clone();
        undisturbed.reconfirm(&unconfirmed, Actor(2), &[]);
        assert_eq!((undisturbed.acks(), undisturbed.hinted(), undisturbed.unconfirmed().count()), (2, 1, 0));
        tally.acknowledge(D, Actor(4), CopyKind::Primary, &[(B, Actor(9))]);
        tally.reconfirm(&unconfirmed, Actor(2), &[]);
        assert_eq!((tally.acks(), tally.hinted()), (2, 0), "the disk may have been lost after the confirmation");
    }

    #[test]
    fn actor_gc_rotation_is_not_a_lost_disk() {
        let mut tally = tally(1, Sloppiness::Sloppy);
        tally.acknowledge(A, Actor(9).successor(3), CopyKind::Primary, &[(A, Actor(9))]);
        assert!(tally.is_enough());
    }
}
