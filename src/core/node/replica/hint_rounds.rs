//! Finds the partitions for which any node holds a hint (purge rule). See docs/internals/counters.md.

use crate::node::context::Context;
use crate::node::local::LocalStore;
use crate::replication::HintCheckMessage;
use dunlin_model::base::{NodeId, Time};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Minimum time between the starts of two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// See [`batch_delay`].
const BATCH_DELAY_PER_NODE: Duration = Duration::from_millis(150);
const MAX_BATCH_DELAY: Duration = Duration::from_secs(60);

/// A round that takes longer has no result.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of requests that wait for a round. Each shard in the cluster sends one at a time.
const MAX_REQUESTS: usize = 65_536;

/// Serves the hint checks of the whole cluster. A round needs all nodes, so running it on one costs no availability.
#[derive(Debug, Default)]
pub(super) struct HintRounds {
    /// The senders and ids of the requests for the next round. The current one may be older than their tombstones.
    requests: BTreeSet<(NodeId, u64)>,
    next_start: Time,
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    id: u64,
    layout: u64,
    deadline: Time,
    requests: BTreeSet<(NodeId, u64)>,
    /// The nodes that have not reported all shards, with the index and shard count of each report so far.
    incomplete: BTreeMap<NodeId, BTreeSet<(usize, usize)>>,
    hinted: BTreeSet<PartitionId>,
}

impl HintRounds {
    pub(super) fn on_request(&mut self, cx: &Context, from: NodeId, request: u64) {
        if self.requests.is_empty() {
            self.next_start = self.next_start.max(cx.now.time + batch_delay(cx));
        }
        if self.requests.len() < MAX_REQUESTS {
            self.requests.insert((from, request));
        }
    }

    /// Starts a round for the waiting requests. If it cannot succeed, they are left to time out.
    pub(super) fn start_if_due(&mut self, cx: &mut Context) {
        if self.requests.is_empty() || cx.now.time < self.next_start {
            return;
        }
        let requests = std::mem::take(&mut self.requests);
        let Some(layout) = purge_layout(cx) else { return };
        let members = Vec::from_iter(cx.view.layouts.members());
        if members.iter().any(|node| !cx.view.is_up(*node)) {
            return;
        }
        let id = cx.next_id();
        let deadline = cx.now.time + ROUND_TIMEOUT;
        let incomplete = members.iter().map(|node| (*node, BTreeSet::new())).collect();
        self.round = Some(Round { id, layout, deadline, requests, incomplete, hinted: BTreeSet::new() });
        self.next_start = cx.now.time + ROUND_INTERVAL;
        cx.send(&members, HintCheckMessage::Query { round: id, layout });
    }

    /// Counts a shard's report, and responds to the requests after the last one.
    pub(super) fn on_report(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id: u64,
        (shard, shards): (usize, usize),
        hinted: BTreeSet<PartitionId>,
    ) {
        let Some(round) = self.round.as_mut().filter(|round| round.id == id && cx.now.time <= round.deadline) else {
            return;
        };
        let Some(reported) = round.incomplete.get_mut(&from) else { return };
        round.hinted.extend(hinted);
        // The count is part of the entry, because a node may restart with another one and receive the query again.
        reported.insert((shard, shards));
        if (0..shards).all(|shard| reported.contains(&(shard, shards))) {
            round.incomplete.remove(&from);
        }
        if let Some(Round { requests, layout, hinted, .. }) = self.round.take_if(|round| round.incomplete.is_empty()) {
            for (node, request) in requests {
                cx.send(&[node], HintCheckMessage::Response { request, layout, hinted: hinted.clone() });
            }
        }
    }
}

pub(super) fn serve_hint_query(cx: &mut Context, store: &LocalStore, from: NodeId, round: u64, layout: u64) {
    if purge_layout(cx) == Some(layout) {
        let hinted = store.hints().partitions(cx.view.layout().partitioning);
        cx.send(&[from], HintCheckMessage::Report { round, shard: cx.me.shard, shards: cx.me.shards, hinted });
    }
}

/// Returns how long a request waits for further tombstones, and a round for further requests. The cost of a round is
/// proportional to the number of nodes, so a proportional number of purges must share it.
pub(super) fn batch_delay(cx: &Context) -> Duration {
    (BATCH_DELAY_PER_NODE * cx.view.layouts.members().len() as u32).min(MAX_BATCH_DELAY)
}

/// Returns the layout version if it is the only live one.
pub(super) fn purge_layout(cx: &Context) -> Option<u64> {
    let newest = cx.view.layouts.newest();
    (cx.view.layouts.versions.len() == 1).then_some(newest.version)
}
