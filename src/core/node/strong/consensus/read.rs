//! Reads registers and stored states from the owners, without a Paxos round.

use super::evaluate::sole_value;
use super::executor::{Call, Io};
use super::voters::Voters;
use crate::replication::{
    Command, Failure, KeyReport, Operation, Options, Outcome, Quorum, StrongRequest, StrongResponse, VoteReport,
};
use bytes::Bytes;
use dunlin_model::base::{Key, NodeId, NodeMap, Time, WallTime, majority};
use dunlin_model::causal::{DotSet, Filled, Version};
use dunlin_model::register::{
    KeyLock, PendingWrite, Register, RegisterHead, Stamp, VoterId, highest_revision, revision_dot, revisions_up_to,
};
use dunlin_model::ring::PartitionId;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The committed state of a strong key.
#[derive(Debug, Clone)]
pub(crate) struct KeyState {
    /// The value, unless the key has none.
    pub(crate) version: Option<Version>,
    /// The values, if the key has several (adoption rule).
    pub(crate) siblings: Option<Box<Filled>>,
    /// The lock of a transaction that may write the key.
    pub(crate) lock: Option<KeyLock>,
    /// The stamp of the register that proves this state, unless it was read with a step.
    pub(crate) stamp: Option<Stamp>,
}

/// Reads a key in one round trip (quorum-read rule). Returns `None` if the responses do not prove its value; the
/// caller must then read through the proposer.
pub(crate) async fn read_key(io: &Io, key: &Key, deadline: Time) -> Option<KeyState> {
    let view = io.view();
    let owners = view.owners(view.layout().partitioning.of(key)).all();
    let mut call = io.call(owners, StrongRequest::Read(key.clone()), deadline);
    let mut reports = NodeMap::default();
    loop {
        // A majority can differ during a write. The proposer then resolves the read sooner than a failed owner.
        let has_majority = reports.len() >= majority(owners.len());
        let (node, response) = if has_majority { call.next_responsive().boxed().await } else { call.next().await }?;
        let StrongResponse::Read(report) = response else { continue };
        reports.insert(node, *report);
        if let Some(state) = proven_state(&reports, io.now().wall) {
            return Some(state);
        }
    }
}

fn proven_state(reports: &NodeMap<VoteReport<KeyReport>>, wall: WallTime) -> Option<KeyState> {
    let VoteReport { head, detail, .. } = highest_of_quorum(reports)?;
    let same_stamp = reports.iter().filter(|(_, report)| report.head.stamp == head.stamp);
    let value = match &detail.change {
        // A pending write that is not chosen may still be undone.
        Some(change) if is_quorum(head, same_stamp) => Ok(change.version()),
        _ => {
            let states = reports.values().filter_map(|report| report.detail.stored.as_ref());
            let merged = states.fold(Filled::default(), Filled::merge);
            sole_value(Some(&merged).filter(|merged| is_covered(merged, head.revision, &detail.irrelevant))?, wall)
        }
    };
    let (version, siblings) = match value {
        Ok(version) => (version, None),
        Err(siblings) => (None, Some(siblings)),
    };
    Some(KeyState { version, siblings, lock: detail.lock, stamp: Some(head.stamp) })
}

/// Returns the report with the highest register, provided that a quorum of that register's voters has reported. That
/// register includes every step that was chosen before the reports were requested.
fn highest_of_quorum<T>(reports: &NodeMap<VoteReport<T>>) -> Option<&VoteReport<T>> {
    let highest = reports.values().max_by_key(|report| report.head.stamp)?;
    is_quorum(&highest.head, reports.iter()).then_some(highest)
}

pub(crate) fn is_quorum<'a, T: 'a>(
    head: &RegisterHead,
    reports: impl Iterator<Item = (&'a NodeId, &'a VoteReport<T>)>,
) -> bool {
    let current = reports.filter(|(_, report)| report.generation <= head.generation());
    head.has_quorum(current.filter_map(|(node, report)| Some((*node, report.voter?))))
}

/// Returns whether the `state` of a key includes all relevant revisions up to `revision` (coverage rule).
pub(super) fn is_covered(state: &Filled, revision: u64, irrelevant: &DotSet) -> bool {
    revisions_up_to(revision).is_subset_of_union(&state.context, irrelevant)
}

/// Reads an eventual key from `r` replicas, and from at least a majority, through the coordinator of this node.
pub(super) async fn read_eventual(io: Io, key: Key, r: Quorum, deadline: Time) -> Result<Filled, Failure> {
    let read = async |r: Quorum, timeout: Duration| {
        let options = Options { r, timeout_ms: timeout.as_millis() as u64, ..Options::default() };
        match io.coordinate(Command { key: key.clone(), operation: Operation::Get, options }).await {
            Some(Outcome::Read(read)) => Ok(read.state),
            Some(Outcome::Failed(Failure::ReadTimeout { required, responses })) => {
                Err(Failure::TooFewReplicas { required, reachable: responses })
            }
            Some(Outcome::Failed(failure)) => Err(failure),
            Some(_) => Err(io.internal_error()),
            None => Err(Failure::NotReady),
        }
    };
    let remaining = || deadline.since(io.now().time);
    let replicas = io.view().layout().copies();
    // Beyond a majority, a write does not fail because of a replica that is down (plain-write rule).
    if r != Quorum::LocalMajority
        && r.of(replicas) > Some(majority(replicas))
        && let Ok(state) = read(r, remaining() / 4).await
    {
        return Ok(state);
    }
    read(Quorum::Majority, remaining()).await
}

/// Why the state of a key could not be loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LoadError {
    /// Too few complete replicas have responded.
    Unavailable,
    /// All owners have responded, and a revision is on none of them.
    LostRevision,
}

/// Returns the state that a key has in a proposer's `register`. Tries the local replica first. `known` is the result of
/// the quorum reads of an eventual key, and often suffices.
pub(super) async fn load(
    io: &Io,
    register: &Register,
    key: &Key,
    known: Option<Filled>,
    deadline: Time,
) -> Result<Filled, LoadError> {
    let pending = register.pending.get(key).filter(|write| write.change.is_some());
    let is_known = known.is_some();
    let mut merged = match (known, pending) {
        (None, Some(pending)) if pending.supersedes_all() => return Ok(pending.state()),
        (known, pending) => pending.map(PendingWrite::state).iter().fold(known.unwrap_or_default(), Filled::merge),
    };
    let irrelevant = register.revisions_irrelevant_to(key);
    let revision = register.head.revision;
    if is_known && is_covered(&merged, revision, &irrelevant) {
        return Ok(merged);
    }
    let view = io.view();
    let owners = view.owners(view.layout().partitioning.of(key)).all();
    let mut responses = 0;
    for nodes in [&[view.me], owners] {
        responses = 0;
        let mut call = io.call(nodes, StrongRequest::Read(key.clone()), deadline);
        while let Some((_, response)) = call.next().await {
            let StrongResponse::Read(report) = response else { continue };
            let Some(stored) = report.detail.stored else { continue };
            responses += 1;
            merged = merged.merge(&stored);
            if is_covered(&merged, revision, &irrelevant) {
                return Ok(merged);
            }
        }
    }
    Err(if responses == owners.len() { LoadError::LostRevision } else { LoadError::Unavailable })
}

/// Returns the pending and reserved revisions of `register` that the stored state of their key covers on one of `owners`.
/// `stored` holds the revisions that they have stored. Fails if a needed response is missing.
///
/// A register that was not chosen can have a high revision and still lack later writes of its keys. The result is empty
/// if `owners` are a quorum, because their highest register lacks no chosen write.
pub(super) async fn superseded(
    io: &Io,
    register: &Register,
    owners: &Voters,
    stored: &DotSet,
    deadline: Time,
) -> Result<DotSet, Failure> {
    let mut superseded = DotSet::EMPTY;
    if register.head.has_quorum(owners.iter().map(|(node, voter)| (*node, *voter))) {
        return Ok(superseded);
    }
    let mut revisions = Vec::new();
    for (key, write) in &register.pending {
        revisions.extend(write.change.as_ref().map(|change| (key, revision_dot(change.revision))));
    }
    for (key, lock) in &register.locks {
        revisions.extend(lock.reserved().next().map(|dot| (key, dot)));
    }
    // Only a gap in the stored revisions needs a read, so there are usually none.
    let last_stored = highest_revision(stored);
    revisions.retain(|(_, dot)| dot.counter < last_stored && !stored.contains(*dot));
    let owners: Vec<NodeId> = owners.keys().copied().collect();
    let reads: Vec<_> = revisions.iter().map(|(key, _)| stored_context(io, key, &owners, deadline)).collect();
    let contexts = join_all(reads).await;
    for ((_, dot), context) in revisions.into_iter().zip(contexts) {
        if context?.contains(dot) {
            superseded.insert(dot);
        }
    }
    Ok(superseded)
}

/// Returns the union of the contexts that the complete replicas among `owners` have stored for `key`.
async fn stored_context(io: &Io, key: &Key, owners: &[NodeId], deadline: Time) -> Result<DotSet, Failure> {
    let mut call = io.call(owners, StrongRequest::Read(key.clone()), deadline);
    let mut context = DotSet::EMPTY;
    for _ in owners {
        let Some((_, StrongResponse::Read(report))) = call.next().await else { return Err(Failure::NotReady) };
        if let Some(state) = &report.detail.stored {
            context.union(&state.context);
        }
    }
    Ok(context)
}

/// Returns the highest register of a quorum, with its pending and locked keys that have `prefix`.
pub(crate) async fn read_register(
    io: &Io,
    partition: PartitionId,
    prefix: Bytes,
    deadline: Time,
) -> Result<VoteReport<Vec<Key>>, Failure> {
    let view = io.view();
    let mut call = io.call(view.owners(partition).all(), StrongRequest::ReadRegister(partition, prefix), deadline);
    let mut reports = NodeMap::default();
    while let Some((node, response)) = call.next().await {
        let StrongResponse::Register(report) = response else { continue };
        reports.insert(node, *report);
        if let Some(highest) = highest_of_quorum(&reports) {
            return Ok(highest.clone());
        }
    }
    let (required, reachable) = count_voters(&reports, majority(view.layout().copies()));
    Err(Failure::TooFewReplicas { required, reachable })
}

/// Returns the quorum of the highest register, or else `default_quorum`, and how many of its voters have reported. An owner
/// that has lost its vote does not count.
fn count_voters<T>(reports: &NodeMap<VoteReport<T>>, default_quorum: usize) -> (usize, usize) {
    let heads = reports.values().map(|report| &report.head).filter(|head| !head.voters.is_empty());
    let Some(head) = heads.max_by_key(|head| head.stamp) else { return (default_quorum, 0) };
    let has_reported = |(node, voter): &(&NodeId, &VoterId)| {
        reports.get(node).is_some_and(|report| report.voter == Some(**voter) && report.generation <= head.generation())
    };
    (head.quorum(), head.voters.iter().filter(has_reported).count())
}

/// Returns the keys with `prefix` that are pending or locked in any partition, in ascending order.
pub(crate) async fn unstored_keys(io: &Io, prefix: Bytes, deadline: Time) -> Result<Vec<Key>, Failure> {
    let view = io.view();
    if let Some(partition) = view.layouts.partition_of_prefix(&prefix) {
        let keys = BTreeSet::from_iter(read_register(io, partition, prefix, deadline).await?.detail);
        return Ok(keys.into_iter().collect());
    }
    let mut keys = BTreeSet::new();
    read_all_registers(io, prefix, deadline, |_, highest, _| keys.extend(highest.detail.iter().cloned())).await?;
    Ok(keys.into_iter().collect())
}

/// Returns whether the commits that `head` counts are chosen. A quorum must have accepted them under one ballot.
pub(crate) fn are_commits_chosen<T>(head: &RegisterHead, reports: &NodeMap<VoteReport<T>>) -> bool {
    let agrees = |other: &RegisterHead| other.stamp.ballot == head.stamp.ballot && other.commits == head.commits;
    head.commits == 0 || is_quorum(head, reports.iter().filter(|(_, report)| agrees(&report.head)))
}

/// Like [`read_register`] for all partitions. Calls `visit` with the highest report of each, and with all its reports.
pub(crate) async fn read_all_registers(
    io: &Io,
    prefix: Bytes,
    deadline: Time,
    visit: impl FnMut(PartitionId, &VoteReport<Vec<Key>>, &NodeMap<VoteReport<Vec<Key>>>),
) -> Result<(), Failure> {
    let view = io.view();
    let partitions = Vec::from_iter(view.layout().partitioning.all());
    let members = Vec::from_iter(view.layouts.active_members());
    let call = || io.call(&members, StrongRequest::ListUnstored(prefix), deadline);
    let reports_in = |response| if let StrongResponse::Unstored(reports) = response { reports } else { Vec::new() };
    read_registers(io, &partitions, call, reports_in, visit).await
}

/// Makes a `call` to which each shard responds with the reports of its partitions. Calls `visit` once a quorum has reported
/// on one of `partitions`, with the highest report and with all of them.
pub(crate) async fn read_registers<T>(
    io: &Io,
    partitions: &[PartitionId],
    call: impl FnOnce() -> Call,
    reports_in: impl Fn(StrongResponse) -> Vec<(PartitionId, VoteReport<T>)>,
    mut visit: impl FnMut(PartitionId, &VoteReport<T>, &NodeMap<VoteReport<T>>),
) -> Result<(), Failure> {
    let view = io.view();
    let layout = view.layout();
    let mut open: BTreeMap<PartitionId, NodeMap<VoteReport<T>>> =
        partitions.iter().map(|partition| (*partition, NodeMap::default())).collect();
    let required = majority(layout.copies().min(view.layouts.newest().copies()));
    let up = |partition: &PartitionId| view.owners(*partition).all().iter().filter(|node| view.is_up(**node)).count();
    if let Some(reachable) = open.keys().map(up).min().filter(|reachable| *reachable < required) {
        return Err(Failure::TooFewReplicas { required, reachable });
    }
    let mut call = call();
    while !open.is_empty() {
        let Some((node, response)) = call.next().await else {
            let (required, responses) =
                open.values().map(|reports| count_voters(reports, required)).min().unwrap_or_default();
            return Err(Failure::ReadTimeout { required, responses });
        };
        for (partition, report) in reports_in(response) {
            let Some(reports) = open.get_mut(&partition) else { continue };
            reports.insert(node, report);
            if let Some(highest) = highest_of_quorum(reports) {
                visit(partition, highest, reports);
                open.remove(&partition);
            } else if reports.len() == view.owners(partition).all().len() {
                let (required, reachable) = count_voters(reports, required);
                return Err(Failure::TooFewReplicas { required, reachable });
            }
        }
    }
    Ok(())
}
