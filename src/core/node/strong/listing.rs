//! The requests that listings make to the registers. See docs/internals/listing.md.

use super::consensus::read;
use super::consensus::request::Request;
use crate::control::View;
use crate::replication::{
    Failure, SnapshotOperation, Step, StepResult, StrongOutcome, StrongRequest, StrongResponse, UnstoredSummary,
};
use bytes::Bytes;
use dunlin_model::base::{Key, NodeId, majority};
use dunlin_model::register::revisions_up_to;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// A request that has a slower alternative gets the timeout divided by this number.
const FAST_PATH_DIVISOR: u32 = 4;

/// The lease of a hold grows by this many round trips to the farthest site.
const LEASE_ROUND_TRIPS: u32 = 6;

/// The cluster time of a proposer is ahead of that of a coordinator by less than this many milliseconds.
const MAX_SKEW_MS: u64 = 2_000;

/// Executes one part of a snapshot of the keys with `prefix`, which must be strong and share a partition key.
pub(super) async fn execute(
    request: &Request,
    prefix: Bytes,
    operation: SnapshotOperation,
) -> Result<StrongOutcome, Failure> {
    request.check_strong(&prefix)?;
    let io = request.io();
    let partition = io.view().layouts.partition_of_prefix(&prefix).ok_or(Failure::NotReady)?;
    match operation {
        SnapshotOperation::Validate(stored) => {
            let deadline = io.after(request.remaining() / FAST_PATH_DIVISOR);
            let highest = read::read_register(io, partition, prefix, deadline).await;
            Ok(StrongOutcome::IsSnapshot(highest.is_ok_and(|report| revisions_up_to(report.head.revision) == stored)))
        }
        SnapshotOperation::Hold(lease) => {
            let lease = lease + io.view().farthest_site() * LEASE_ROUND_TRIPS;
            let step = Step::Hold { prefix, lease_ms: lease.as_millis().try_into().unwrap_or(u16::MAX) };
            match request.step(partition, step).await? {
                StepResult::Held(hold, locked) => Ok(StrongOutcome::Held(hold, locked)),
                _ => Err(io.internal_error()),
            }
        }
        SnapshotOperation::EndHold(id) => {
            let result = request.step(partition, Step::EndHold(id)).await?;
            Ok(StrongOutcome::IsSnapshot(result == StepResult::Done))
        }
        SnapshotOperation::Expire(_, at) if at.0 > io.now().wall.0.saturating_add(MAX_SKEW_MS) => {
            Ok(StrongOutcome::IsSnapshot(true))
        }
        SnapshotOperation::Expire(key, _) => match request.step(partition, Step::Get(key)).await? {
            StepResult::Key { version, lock, .. } => Ok(StrongOutcome::IsSnapshot(version.is_some() || lock.is_some())),
            _ => Err(io.internal_error()),
        },
    }
}

/// The summaries that the shards of one node have sent.
#[derive(Default)]
struct NodeSummary {
    shards: BTreeSet<usize>,
    is_complete: bool,
    excluded: BTreeSet<PartitionId>,
}

/// Returns the pending and locked keys with `prefix`, from one summary per shard instead of the heads of all registers.
/// Fails as not ready unless a majority of each partition's owners includes it in a summary (summary rule).
pub(super) async fn summarize_unstored(request: &Request, prefix: Bytes) -> Result<Vec<Key>, Failure> {
    let io = request.io();
    let view = io.view();
    let layout = view.layout();
    if view.layouts.versions.len() > 1 {
        return Err(Failure::NotReady);
    }
    let up: Vec<NodeId> = layout.nodes.iter().map(|node| node.id).filter(|node| view.is_up(*node)).collect();
    let deadline = io.after(request.remaining() / FAST_PATH_DIVISOR);
    let mut call = io.call(&up, StrongRequest::SummarizeUnstored { prefix, layout: layout.version }, deadline);
    let mut nodes = BTreeMap::<NodeId, NodeSummary>::new();
    let mut all_keys = BTreeSet::new();
    while let Some((node, StrongResponse::Summary(summary))) = call.next_responsive().await {
        let UnstoredSummary { shard, shards, excluded, keys } = summary;
        all_keys.extend(keys);
        let summary = nodes.entry(node).or_default();
        summary.shards.insert(shard);
        summary.excluded.extend(excluded);
        summary.is_complete = summary.shards.len() == shards;
        if summary.is_complete {
            if has_all_majorities(&view, &nodes) {
                return Ok(all_keys.into_iter().collect());
            }
            call.stop_waiting_for(node);
        }
    }
    Err(Failure::NotReady)
}

fn has_all_majorities(view: &View, nodes: &BTreeMap<NodeId, NodeSummary>) -> bool {
    let has_majority = |partition: &PartitionId| {
        let owners = view.owners(*partition).primaries();
        let summaries = owners.iter().filter_map(|owner| nodes.get(owner));
        let including = summaries.filter(|summary| summary.is_complete && !summary.excluded.contains(partition));
        including.count() >= majority(owners.len())
    };
    view.replica_sets().iter().filter_map(|partitions| partitions.first()).all(has_majority)
        && nodes.values().flat_map(|summary| &summary.excluded).all(has_majority)
}
