//! Lets a backup find a period without commits of several keys, or cause one (commit-count rule).

use super::consensus::executor::PROBE_PREFIX;
use super::consensus::read::{are_commits_chosen, read_all_registers};
use super::consensus::request::Request;
use crate::replication::{CommitPause, Failure, Outcome, Step, StrongOutcome, StrongRequest};
use bytes::Bytes;
use dunlin_model::base::NodeId;
use futures_util::future::join_all;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns the sum of the commit counts of all registers, offset by a hash of their generations.
pub(super) async fn count(request: &Request) -> Result<Outcome, Failure> {
    if request.io().view().layouts.newest().strong.prefixes.is_empty() {
        return Ok(Outcome::Strong(StrongOutcome::Commits(Some(0))));
    }
    let mut sum = 0u64;
    let mut in_doubt = Vec::new();
    let prefix = Bytes::from_static(PROBE_PREFIX);
    read_all_registers(request.io(), prefix, request.deadline(), |partition, highest, reports| {
        // A recovery can lower a count.
        let offset = xxh3_64_with_seed(&highest.head.generation().to_le_bytes(), partition.0.into());
        sum = sum.wrapping_add(offset).wrapping_add(highest.head.commits);
        if !are_commits_chosen(&highest.head, reports) {
            in_doubt.push(partition);
        }
    })
    .await?;
    // Without a round, the votes of an idle partition would keep differing.
    let rounds: Vec<_> = in_doubt.iter().map(|partition| request.step(*partition, Step::Flush)).collect();
    for result in join_all(rounds).await {
        result?;
    }
    Ok(Outcome::Strong(StrongOutcome::Commits(in_doubt.is_empty().then_some(sum))))
}

/// Sends `pause` to all nodes. Only speed depends on its arrival, so the responses are not awaited.
pub(super) fn pause(request: &Request, pause: CommitPause) -> Outcome {
    let view = request.io().view();
    let nodes: Vec<NodeId> = view.peers.keys().copied().chain([view.me]).collect();
    request.io().call(&nodes, StrongRequest::PauseCommits(pause), request.deadline());
    Outcome::Strong(StrongOutcome::Commits(None))
}
