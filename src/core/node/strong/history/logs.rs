//! Reads the logs of a history from the registers (chosen-log rule).

use crate::node::strong::consensus::read::{is_quorum, read_registers};
use crate::node::strong::consensus::request::Request;
use crate::replication::{Failure, LogReport, RecordStep, Step, StepResult, StrongRequest, StrongResponse, VoteReport};
use bytes::Bytes;
use dunlin_model::base::NodeMap;
use dunlin_model::register::{Attempt, HistoryLog, TransactionRecord};
use dunlin_model::ring::{History, PartitionId};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Logs = BTreeMap<PartitionId, HistoryLog>;

/// Returns a chosen log for each of `partitions`. It includes all writes of keys with `prefix` that have committed before
/// this call.
pub(super) async fn read(
    request: &Request,
    history: History,
    prefix: &[u8],
    partitions: &[PartitionId],
) -> Result<Logs, Failure> {
    let io = request.io();
    let view = io.view();
    let owners = BTreeSet::from_iter(partitions.iter().flat_map(|partition| view.owners(*partition).all()).copied());
    let prefix = Bytes::copy_from_slice(prefix);
    let message = StrongRequest::ReadLogs { history: history.id, prefix, partitions: partitions.to_vec() };
    let call = || io.call(&Vec::from_iter(owners), message, request.with_half_the_time().deadline());
    let reports_in = |response| if let StrongResponse::Logs(reports) = response { reports } else { Vec::new() };
    let mut found = Vec::new();
    read_registers(io, partitions, call, reports_in, |partition, highest, reports| {
        let chosen = Some(highest.detail.log).filter(|_| is_chosen(highest, reports));
        found.push((partition, chosen, highest.detail.writers.clone()));
    })
    .await?;
    let mut logs = Logs::new();
    let mut settling = Vec::new();
    for (partition, chosen, writers) in found {
        match chosen {
            Some(log) if writers.is_empty() => _ = logs.insert(partition, log),
            _ => settling.push(settle(request, history, partition, chosen, writers)),
        }
    }
    for result in join_all(settling).await {
        logs.extend([result?]);
    }
    Ok(logs)
}

/// Returns whether a quorum has accepted the log of `highest` under one ballot. Another proposer could otherwise give its
/// last positions to other changes.
fn is_chosen(highest: &VoteReport<LogReport>, reports: &NodeMap<VoteReport<LogReport>>) -> bool {
    let agrees = |other: &VoteReport<LogReport>| {
        other.head.stamp.ballot == highest.head.stamp.ballot && other.detail.log == highest.detail.log
    };
    highest.detail.log.end() == 0 || is_quorum(&highest.head, reports.iter().filter(|(_, report)| agrees(report)))
}

/// Releases the locks of the `writers` that have committed. Reads the log with a step, unless the `chosen` one is complete.
async fn settle(
    request: &Request,
    history: History,
    partition: PartitionId,
    mut chosen: Option<HistoryLog>,
    writers: BTreeSet<Attempt>,
) -> Result<(PartitionId, HistoryLog), Failure> {
    let releases: Vec<_> = writers.into_iter().map(|writer| release_if_ended(request, partition, writer)).collect();
    for has_ended in join_all(releases).await {
        if has_ended? {
            chosen = None;
        }
    }
    if let Some(log) = chosen {
        return Ok((partition, log));
    }
    match request.step(partition, Step::ReadLog(history.id)).await? {
        StepResult::Log(log) => Ok((partition, log)),
        _ => Err(request.io().internal_error()),
    }
}

/// Returns whether `writer` has ended. Its changes in `partition` are then in the log.
async fn release_if_ended(request: &Request, partition: PartitionId, writer: Attempt) -> Result<bool, Failure> {
    match request.record(writer, RecordStep::Get).await? {
        Some(TransactionRecord::Open { .. }) => Ok(false),
        // The attempt was aborted, or has released all its locks.
        None => Ok(true),
        decided => request.step(partition, request.release_all_step(partition, writer, decided)).await.map(|_| true),
    }
}
