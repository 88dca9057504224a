//! The CASPaxos acceptor. It decides on its pending vote, and responds from its durable vote (acceptor rule).

use super::read::is_covered;
use crate::control::StoreCheck;
use crate::node::context::Context;
use crate::node::local::{Completion, Found, LocalStore, ReadTag, Replica, StrongCaller, VotePhase};
use crate::replication::{KeyReport, LogReport, Message, StrongMessage, StrongResponse, VoteReport};
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::register::{Register, RegisterBallot, RegisterVote, VoterId, revision_dot};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, DiskSpace, Durability};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) fn respond(cx: &mut Context, caller: StrongCaller, response: StrongResponse) {
    cx.send(&[caller.node], Message::Strong(StrongMessage::Response(caller.id, response)));
}

/// Returns whether this node may vote on a partition's register and report its vote.
///
/// Its peers must have confirmed that the disk was not rolled back.
pub(crate) fn may_vote(cx: &Context, store: &LocalStore, partition: PartitionId) -> bool {
    cx.is_replica(partition)
        && cx.view.store_check == StoreCheck::Confirmed
        && !store.get(partition).is_some_and(Replica::is_corrupt)
}

/// Gives the partitions of a new cluster their registers, so that no owner must be up to create them (generation rule).
pub(crate) fn cast_first_votes(cx: &mut Context, store: &mut LocalStore) {
    // A node that its peers refuse must leave its directory as it was.
    if cx.view.store_check == StoreCheck::Pending {
        return;
    }
    let Some(used) = store.take_used_since_genesis() else { return };
    let layout = Arc::clone(cx.view.layouts.newest());
    let is_usable = matches!(cx.view.store_check, StoreCheck::Confirmed | StoreCheck::Unconfirmed);
    if is_usable && layout.version == 1 {
        // A crash can leave any number of the first votes on disk.
        for partition in cx.owned_partitions().into_iter().filter(|partition| !used.contains(partition)) {
            store.append(cx, partition, Body::Vote(RegisterVote::first(layout.primaries(partition))), Completion::None);
        }
    }
}

pub(crate) fn prepare(
    cx: &mut Context,
    store: &mut LocalStore,
    caller: StrongCaller,
    partition: PartitionId,
    ballot: RegisterBallot,
) {
    if may_vote(cx, store, partition) && !cx.disk.is_stalled() {
        add_copied_revisions(cx, store, partition, ballot);
    }
    vote(cx, store, (caller, VotePhase::Prepare), partition, |vote| {
        (ballot >= vote.promised).then(|| RegisterVote { promised: ballot, ..vote.clone() })
    });
}

/// If `ballot` starts a generation, adds to the clock the revisions that a full sync has copied without their dots.
///
/// A forced recovery adds the revisions that are in no clock to all clocks. An owner that lacks such a version would then
/// appear to have deleted it.
fn add_copied_revisions(cx: &mut Context, store: &mut LocalStore, partition: PartitionId, ballot: RegisterBallot) {
    let replica = store.replica(partition);
    let generation = replica.pending_vote().accepted.as_ref().map(|register| register.head.generation());
    if generation >= Some(ballot.generation) || !replica.is_healthy() {
        return;
    }
    // In ascending order, each dot extends the set at its end.
    let revisions: BTreeSet<u64> =
        replica.table().residuals.values().filter_map(|residual| residual.revision).collect();
    let copied: DotSet = revisions.into_iter().map(revision_dot).collect();
    let dots = copied.difference(replica.pending_clock());
    if !dots.is_empty() {
        store.append(cx, partition, Body::Join { dots }, Completion::None);
    }
}

pub(crate) fn accept(
    cx: &mut Context,
    store: &mut LocalStore,
    caller: StrongCaller,
    partition: PartitionId,
    register: Arc<Register>,
) {
    let stamp = register.head.stamp;
    vote(cx, store, (caller, VotePhase::Accept), partition, |vote| {
        let is_latest = vote.accepted.as_ref().is_none_or(|accepted| stamp >= accepted.head.stamp);
        let is_promised = stamp.ballot >= vote.promised;
        let promised = stamp.ballot;
        (is_promised && is_latest).then(|| RegisterVote { voter: vote.voter, promised, accepted: Some(register) })
    });
}

/// Appends the vote that `decide` computes from the pending one, or rejects the request if it returns `None`.
fn vote(
    cx: &mut Context,
    store: &mut LocalStore,
    (caller, phase): (StrongCaller, VotePhase),
    partition: PartitionId,
    decide: impl FnOnce(&RegisterVote) -> Option<RegisterVote>,
) {
    if !may_vote(cx, store, partition) || cx.disk.is_stalled() {
        return respond(cx, caller, StrongResponse::Unavailable);
    }
    let current = store.replica(partition).pending_vote();
    let Some(mut next) = decide(current) else {
        return respond(cx, caller, StrongResponse::Rejected(current.promised));
    };
    next.voter.get_or_insert_with(|| VoterId(cx.random.u64()));
    store.append(cx, partition, Body::Vote(next), Completion::Vote(caller, phase));
}

/// Responds to the request whose vote has just become durable.
pub(crate) fn on_vote_durable(
    cx: &mut Context,
    store: &mut LocalStore,
    partition: PartitionId,
    caller: StrongCaller,
    phase: VotePhase,
) {
    // A new owner without space completes only after deletes, which may be waiting for a forced recovery.
    let cannot_complete = store.space() != DiskSpace::Available
        && !cx.view.layout().is_primary(partition, cx.me.node)
        && cx.view.layouts.is_settled();
    let replica = store.replica(partition);
    let vote = &replica.table().vote;
    let response = match phase {
        VotePhase::Accept => vote.voter.map_or(StrongResponse::Unavailable, StrongResponse::Accepted),
        VotePhase::Prepare => {
            let mut stored = DotSet::EMPTY;
            if let Some(revisions) = replica.table().clock.of(Actor::STRONG) {
                stored.insert_all(Actor::STRONG, revisions);
            }
            // An abandoned copy never completes, and its revisions are about to be dropped.
            let abandoned = cx.view.owners(partition).is_copy_abandoned().then_some(DotSet::EMPTY);
            let stored = (replica.is_healthy() || cannot_complete).then_some(stored).or(abandoned);
            StrongResponse::Promised { vote: vote.clone(), stored }
        }
    };
    respond(cx, caller, response);
}

pub(crate) fn on_vote_failed(cx: &mut Context, caller: StrongCaller) {
    respond(cx, caller, StrongResponse::Unavailable);
}

pub(crate) fn read(cx: &mut Context, store: &mut LocalStore, caller: StrongCaller, key: &Key) {
    let partition = cx.partition_of(key);
    if !cx.is_replica(partition) {
        return respond(cx, caller, StrongResponse::Unavailable);
    }
    if let Some(found) = store.read(cx, partition, key, ReadTag::Strong(caller)) {
        on_key_loaded(cx, store, partition, caller, found);
    }
}

/// Responds to a read with the key's stored state and the current durable vote.
pub(crate) fn on_key_loaded(
    cx: &mut Context,
    store: &mut LocalStore,
    partition: PartitionId,
    caller: StrongCaller,
    found: Found,
) {
    let response = match found.into_state().filter(|_| may_vote(cx, store, partition)) {
        Some((key, state)) => {
            let replica = store.replica(partition);
            let mut report = report(&replica.table().vote, |register| key_report(register, &key));
            report.detail.stored = replica.is_healthy().then_some(state);
            let KeyReport { change, stored, irrelevant, .. } = &mut report.detail;
            if change.is_some()
                && stored.as_ref().is_some_and(|state| is_covered(state, report.head.revision, irrelevant))
            {
                *change = None;
            }
            StrongResponse::Read(Box::new(report))
        }
        None => StrongResponse::Unavailable,
    };
    respond(cx, caller, response);
}

fn key_report(register: &Register, key: &Key) -> KeyReport {
    KeyReport {
        change: register.pending.get(key).filter(|write| write.supersedes_all()).and_then(|write| write.change.clone()),
        lock: register.locks.get(key).filter(|lock| lock.writes > 0).copied(),
        irrelevant: register.revisions_irrelevant_to(key),
        stored: None,
    }
}

/// Responds with the pending and locked keys of this shard's partitions.
pub(crate) fn list_unstored(cx: &mut Context, store: &LocalStore, caller: StrongCaller, prefix: &[u8]) {
    let keys = |register: &Register| unstored_keys(register, prefix);
    let voting = store.replicas().filter(|(partition, _)| may_vote(cx, store, *partition));
    let reports = voting.map(|(partition, replica)| (partition, report(&replica.table().vote, keys))).collect();
    respond(cx, caller, StrongResponse::Unstored(reports));
}

/// Responds with the logs of a history in those of `partitions` that belong to this shard.
pub(crate) fn read_logs(
    cx: &mut Context,
    store: &LocalStore,
    caller: StrongCaller,
    (history, prefix): (u64, &[u8]),
    partitions: &[PartitionId],
) {
    let detail = |register: &Register| {
        let locks = register.locks.iter().filter(|(key, lock)| lock.writes > 0 && key.as_bytes().starts_with(prefix));
        LogReport { log: register.history.get(history), writers: locks.map(|(_, lock)| lock.attempt).collect() }
    };
    let mut reports = Vec::new();
    for &partition in partitions {
        if let Some(replica) = store.get(partition)
            && may_vote(cx, store, partition)
        {
            reports.push((partition, report(&replica.table().vote, detail)));
        }
    }
    respond(cx, caller, StrongResponse::Logs(reports));
}

/// Like [`list_unstored`], for one partition.
pub(crate) fn read_register(
    cx: &mut Context,
    store: &mut LocalStore,
    caller: StrongCaller,
    partition: PartitionId,
    prefix: &[u8],
) {
    if !may_vote(cx, store, partition) {
        return respond(cx, caller, StrongResponse::Unavailable);
    }
    let report = report(&store.replica(partition).table().vote, |register| unstored_keys(register, prefix));
    respond(cx, caller, StrongResponse::Register(Box::new(report)));
}

pub(super) fn unstored_keys(register: &Register, prefix: &[u8]) -> Vec<Key> {
    let keys = register.pending.keys().chain(register.locks.keys());
    keys.filter(|key| !key.is_internal() && key.as_bytes().starts_with(prefix)).cloned().collect()
}

fn report<T: Default>(vote: &RegisterVote, detail: impl FnOnce(&Register) -> T) -> VoteReport<T> {
    let register = vote.accepted.as_deref();
    VoteReport {
        voter: vote.voter,
        generation: vote.promised.generation,
        head: register.map(|register| register.head.clone()).unwrap_or_default(),
        detail: register.map(detail).unwrap_or_default(),
    }
}

/// Returns whether a partition's register may depend on a vote that this node does not have.
///
/// During a layout change, an arriving owner can be a voter once its layout is settled. A leaving owner counts until
/// the newest owners have replaced it. In in-memory mode every owner counts, because the rebuild rule needs them all.
pub(crate) fn is_vote_missing(cx: &Context, store: &LocalStore, partition: PartitionId) -> bool {
    let me = cx.me.node;
    let layouts = &cx.view.layouts;
    let newest = layouts.newest();
    let vote = store.get(partition).map(|replica| &replica.table().vote);
    if vote.is_some_and(|vote| vote.is_voter(me, newest)) {
        return false;
    }
    if cx.config.durability == Durability::Memory {
        return layouts.is_replica(partition, me);
    }
    let mut settled = layouts.versions.iter().filter(|layout| layout.version <= layouts.settled_version());
    let is_replaced = |register: &Register| {
        let voters = &register.head.voters;
        register.voters_chosen
            && !voters.contains_key(&me)
            && newest.primaries(partition).iter().all(|owner| voters.contains_key(owner))
    };
    settled.any(|layout| layout.is_primary(partition, me))
        && !vote.and_then(|vote| vote.accepted.as_deref()).is_some_and(is_replaced)
}
