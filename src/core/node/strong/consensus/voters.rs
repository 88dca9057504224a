//! Chooses the voters of a register: one change at a time, or all at once for a new generation.

use crate::control::{LiveLayouts, View};
use crate::replication::Failure;
use dunlin_model::base::{Key, NodeId, majority};
use dunlin_model::causal::DotSet;
use dunlin_model::register::{
    HistoryLogs, PendingWrite, Receipts, Register, RegisterBallot, Stamp, VoterId, highest_revision, revision_dot,
    revisions_up_to,
};
use dunlin_model::ring::{PartitionId, Partitioning};
use dunlin_store::Durability;
use std::collections::BTreeMap;

/// Number of earlier ballots that a register remembers. The outcome of a round under an older ballot is unknown.
const MAX_ANCESTRY: usize = 8;

pub(super) type Voters = BTreeMap<NodeId, VoterId>;

/// Returns the voters after one step toward the partition's newest owners, or `None` if no step is possible now.
/// `responders` holds the voter ids that acceptors have just reported.
///
/// Adding or removing a single voter keeps the old and new quorums intersecting (one-voter rule).
pub(super) fn next_voters(
    register: &Register,
    view: &View,
    partition: PartitionId,
    responders: &Voters,
) -> Option<Voters> {
    let newest = view.layouts.newest();
    if newest.version < register.layout {
        return None;
    }
    let owners = newest.primaries(partition);
    let mut voters = register.head.voters.clone();
    let is_gone = |node: NodeId, voter: &VoterId| {
        responders.get(&node).is_some_and(|current| current != voter) || !view.owners(partition).is_living(node)
    };
    let gone = voters.iter().find(|(node, voter)| is_gone(**node, voter)).map(|(node, _)| *node);
    let mut missing = owners.iter().filter(|owner| !voters.contains_key(owner)).peekable();
    let has_all_owners = missing.peek().is_none();
    // While a layout change cannot finish, a leaving owner that has lost its vote is still needed.
    let former =
        view.owners(partition).primaries().iter().filter(|owner| !has_all_owners && !voters.contains_key(owner));
    let mut candidates = missing.chain(former).filter(|owner| view.owners(partition).is_living(**owner));
    let joining = candidates.find_map(|owner| Some((*owner, *responders.get(owner)?)));
    let leaving = voters.keys().copied().find(|node| has_all_owners && !owners.contains(node));
    match (gone, joining) {
        (Some(node), _) if voters.len() > 1 => voters.remove(&node),
        (_, Some((node, voter))) => voters.insert(node, voter),
        (_, None) => voters.remove(&leaving?),
    };
    Some(voters)
}

/// Returns whether `node` keeps the voter id that it reports under `layouts`, so that it may become a voter.
///
/// A node discards its id when it gains or loses a partition. It has done so once it has acknowledged that layout.
pub(crate) fn has_lasting_voter_id(layouts: &LiveLayouts, partition: PartitionId, node: NodeId) -> bool {
    [layouts.newest(), layouts.read_layout()].iter().any(|layout| layout.is_primary(partition, node))
        && layouts.owned_since(partition, node).is_some_and(|since| since <= layouts.settled_version())
}

/// Returns whether a register can be replaced without an operator (rebuild rule). Without strong keys, it has no write that
/// was acknowledged and is not stored.
pub(super) fn is_rebuildable(layouts: &LiveLayouts, durability: Durability) -> bool {
    durability == Durability::Memory || !layouts.has_strong_keys()
}

/// Returns whether to replace a [rebuildable](is_rebuildable) register that has no quorum among `voters`, the current voter
/// ids of all owners. `highest` is the highest register that any owner has.
///
/// If no voter is left, there is nothing to wait for. If all owners in this generation's layouts were voters and half
/// are left, those know every chosen write. Otherwise an operator must accept that the remaining voters may have
/// outdated values of strong keys.
pub(super) fn may_rebuild(
    highest: Option<&Register>,
    voters: &Voters,
    layouts: &LiveLayouts,
    partition: PartitionId,
) -> bool {
    let generation = layouts.newest().strong_generation();
    let current = || layouts.versions.iter().filter(|layout| layout.strong_generation() == generation);
    let owners = voters.keys().filter(|node| current().any(|layout| layout.is_primary(partition, **node))).count();
    highest.is_none_or(|Register { head, layout, .. }| {
        let left = head.voters.iter().filter(|(node, voter)| voters.get(node) == Some(voter)).count();
        // A register that has followed a newer layout may have voters that this proposer does not know.
        let is_disposable = !layouts.has_strong_keys() && *layout <= layouts.newest().version;
        head.generation() <= generation
            && (is_disposable || left == 0 || (2 * left == owners && head.voters.len() == owners))
    })
}

/// Returns the register from which the winner of `ballot` continues, given the highest one that a quorum has.
pub(super) fn continued(found: &Register, ballot: RegisterBallot) -> Register {
    let mut register = found.clone();
    register.ancestry.push(found.head.stamp);
    register.ancestry.drain(..register.ancestry.len().saturating_sub(MAX_ANCESTRY));
    register.head.stamp = Stamp { ballot, round: 0 };
    register
}

/// Returns the first register of a generation, or a rebuilt one. `highest` is the highest register that any owner has, and `stored` the
/// revisions that any owner has stored. `superseded` holds those of `highest` that the stored state of their key covers.
/// `voters` holds the current voter ids of all owners.
///
/// In a forced recovery, some revisions may be lost. They are stored as writes without effect, together with the jump
/// to `base_revision`, so that the coverage rule does not wait for them.
pub(super) fn first_register(
    highest: Option<&Register>,
    stored: &DotSet,
    superseded: &DotSet,
    voters: &Voters,
    base_revision: u64,
    (partitioning, partition): (Partitioning, PartitionId),
) -> Register {
    let last_stored = highest_revision(stored);
    let mut register = highest.cloned().unwrap_or_default();
    if !register.head.has_quorum(voters.iter().map(|(node, voter)| (*node, *voter))) {
        // Later registers may be lost. This one may then be outdated, or hold writes that were never chosen.
        if register.head.revision < last_stored {
            register = Register::default();
        }
        let is_obsolete = |dot| stored.contains(dot) || superseded.contains(dot);
        register.pending.retain(|_, write| {
            // A stored revision may belong to another key. An owner that got it with this key would never fetch that write.
            write.dots = write.dots.difference(stored);
            match &write.change {
                Some(change) => !is_obsolete(revision_dot(change.revision)),
                None => !write.dots.is_empty(),
            }
        });
        register.locks.retain(|_, lock| !lock.reserved().any(is_obsolete));
        // Each change takes a revision, so this exceeds all earlier positions (history-floor rule).
        register.history = HistoryLogs::starting_at(register.head.revision.max(last_stored).max(base_revision));
        if let Some(mut receipts) = Receipts::decode(register.receipts.clone()) {
            receipts.forget_up_to(u64::MAX);
            register.receipts = Receipts::starting_after(receipts.horizon().max(base_revision)).encode();
        }
    }
    register.head.revision = register.head.revision.max(last_stored).max(base_revision);
    register.head.voters = voters.clone();
    register.voters_chosen = false;
    register.layout = 0;
    register.ancestry = Vec::new();

    let mut accounted: DotSet = register.locks.values().flat_map(|lock| lock.reserved()).collect();
    for dots in register.pending.values().map(|write| &write.dots).chain([stored]) {
        accounted.union(dots);
    }
    let lost = revisions_up_to(register.head.revision).difference(&accounted);
    if !lost.is_empty() {
        // A write without a change leaves its key untouched, so any key of the partition can carry it.
        let mut keys = (0_u64..).filter_map(|number| Key::new(number.to_be_bytes()).ok());
        let key = keys.find(|key| partitioning.of(key) == partition && !register.pending.contains_key(key));
        register.pending.extend(key.map(|key| (key, PendingWrite { dots: lost, ..PendingWrite::default() })));
    }
    register
}

/// Fails if too few of the register's voters are up. Nothing is proposed then, so no outcome becomes unknown.
pub(super) fn check_reachable(view: &View, register: &Register) -> Result<(), Failure> {
    let required = register.head.quorum();
    let reachable = register.head.voters.keys().filter(|node| view.is_up(**node)).count();
    if reachable < required { Err(Failure::TooFewReplicas { required, reachable }) } else { Ok(()) }
}

/// Fails if no majority of the owners is up. During a layout change, only the register tells which nodes vote.
pub(super) fn check_majority(view: &View, partition: PartitionId) -> Result<(), Failure> {
    let owners = view.owners(partition).all();
    let required = majority(owners.len());
    let reachable = owners.iter().filter(|node| view.is_up(**node)).count();
    if view.layouts.versions.len() == 1 && reachable < required {
        return Err(Failure::TooFewReplicas { required, reachable });
    }
    Ok(())
}

/// Returns the failure of a prepare phase in which `voters` have promised.
pub(super) fn too_few_voters(highest: Option<&Register>, voters: &Voters, owners: usize) -> Failure {
    let required = highest.map_or(majority(owners), |register| register.head.quorum());
    let is_voter = |(node, voter)| highest.is_some_and(|found| found.head.voters.get(node) == Some(voter));
    Failure::TooFewReplicas { required, reachable: voters.iter().filter(|entry| is_voter(*entry)).count() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{ClusterId, KeyPrefix};
    use dunlin_model::register::KeyChange;
    use dunlin_model::ring::{Layout, LayoutNode};
    use std::sync::Arc;

    const PARTITION: PartitionId = PartitionId(0);

    fn nodes(ids: [u64; 2]) -> Vec<LayoutNode> {
        ids.map(LayoutNode::numbered).into()
    }

    fn voters(ids: &[(u64, u64)]) -> Voters {
        ids.iter().map(|(node, voter)| (NodeId(*node), VoterId(*voter))).collect()
    }

    #[test]
    fn register_that_may_not_be_chosen_does_not_keep_stored_revisions_pending() {
        let key = Key::new("s/a").unwrap();
        let mut unchosen = Register::default();
        unchosen.head.revision = 2;
        unchosen.head.voters = voters(&[(1, 10), (2, 20), (3, 30), (4, 40), (5, 50)]);
        let change = Some(KeyChange::new(2, None));
        unchosen.pending.insert(key.clone(), PendingWrite { change, dots: revisions_up_to(2), context: DotSet::EMPTY });
        // The lost majority used revision 1 for another key, which only one of the survivors may have.
        let stored = revisions_up_to(1);
        let survivors = voters(&[(1, 10), (2, 20)]);
        let key_range = (Partitioning::new(1).unwrap(), PARTITION);
        let register = first_register(Some(&unchosen), &stored, &DotSet::EMPTY, &survivors, 1_000, key_range);
        assert_eq!(register.pending[&key].dots, DotSet::from(revision_dot(2)));
        assert!(!register.revisions_irrelevant_to(&Key::new("s/b").unwrap()).contains(revision_dot(1)));
    }

    /// A forced recovery uses the last slot for a live layout, so a second one could not repair the register.
    #[test]
    fn one_of_two_voters_rebuilds_during_a_change_only_after_a_forced_recovery() {
        let first = Layout::first(ClusterId(1), Partitioning::new(1).unwrap(), 2, nodes([1, 2])).unwrap();
        let before = first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap();
        let changed = before.change(nodes([1, 3]), 2).unwrap();
        let recovered = changed.with_forced_recovery(1_000).unwrap();
        let versions = [before, changed, recovered].map(Arc::new);
        let may_rebuild_in = |versions: &[Arc<Layout>], generation| {
            let layouts = LiveLayouts { versions: versions.to_vec(), ..LiveLayouts::single(Arc::clone(&versions[0])) };
            let mut register = Register::default();
            (register.head.voters, register.head.stamp.ballot.generation) = (voters(&[(1, 10), (3, 30)]), generation);
            may_rebuild(Some(&register), &voters(&[(1, 10), (2, 20), (3, 31)]), &layouts, PARTITION)
        };
        assert!(!may_rebuild_in(&versions[..2], 0), "node 2 may have been a voter of a later register");
        assert!(may_rebuild_in(&versions, 1_000));
    }
}
