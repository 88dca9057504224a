//! Collects the sizes of prefixes from all nodes that are up.

use super::context::{Context, Timer};
use crate::replication::{MeasurePurpose, QuotaMessage};
use crate::usage::cache::PartitionBytes;
use dunlin_model::base::{KeyPrefix, NodeId};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a round waits for all nodes, before it accepts a majority of each partition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A request is repeated every second, and a round ends after five minutes.
const POLLS_PER_REQUEST: u32 = 10;
const MAX_POLLS: u32 = 3000;

/// Maximum number of prefixes times partitions in a round. It limits a response to about 12 MB.
const MAX_SIZES: usize = 1 << 20;

/// The rounds in progress, by request id.
#[derive(Debug, Default)]
pub(super) struct Rounds(BTreeMap<u64, Round>);

#[derive(Debug)]
struct Round {
    result: RoundResult,
    responders: BTreeSet<NodeId>,
    polls: u32,
}

#[derive(Debug)]
pub(super) struct RoundResult {
    pub(super) purpose: MeasurePurpose,
    /// The largest replica of each partition, for each prefix.
    pub(super) sizes: Vec<(KeyPrefix, PartitionBytes)>,
    pub(super) gaps: Gaps,
}

/// The data that a round has not seen.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The partitions of which no primary has responded.
    pub(super) partitions: Vec<PartitionId>,
    /// Whether hints were being handed off.
    pub(super) has_handoff: bool,
}

impl Gaps {
    /// Replaces `sizes` with `measured`, except for the missing partitions. Returns the new total.
    pub(super) fn update(&self, sizes: &mut PartitionBytes, mut measured: PartitionBytes) -> u64 {
        for partition in &self.partitions {
            if let Some(bytes) = sizes.get(partition) {
                keep_largest(&mut measured, *partition, *bytes);
            }
        }
        *sizes = measured;
        total(sizes)
    }
}

pub(super) fn total(sizes: &PartitionBytes) -> u64 {
    sizes.values().copied().fold(0, u64::saturating_add)
}

fn keep_largest(sizes: &mut PartitionBytes, partition: PartitionId, bytes: u64) {
    let largest = sizes.entry(partition).or_default();
    *largest = bytes.max(*largest);
}

impl Rounds {
    /// Returns the maximum number of prefixes in one round.
    pub(super) fn max_prefixes(cx: &Context) -> usize {
        let partitions = cx.view.layout().partitioning.count() as usize;
        MAX_SIZES.div_ceil(partitions)
    }

    /// Starts a round, and returns its id.
    pub(super) fn start(&mut self, cx: &mut Context, prefixes: &[KeyPrefix], purpose: MeasurePurpose) -> u64 {
        let id = cx.random.u64();
        let sizes = prefixes.iter().map(|prefix| (prefix.clone(), PartitionBytes::new())).collect();
        let result = RoundResult { purpose, sizes, gaps: Gaps::default() };
        let mut round = Round { result, responders: BTreeSet::new(), polls: 0 };
        round.poll(cx, id);
        self.0.insert(id, round);
        id
    }

    /// Returns the result if this was the last response.
    pub(super) fn on_response(
        &mut self,
        cx: &Context,
        id: u64,
        from: NodeId,
        sizes: Vec<PartitionBytes>,
        hint_targets: &[NodeId],
    ) -> Option<RoundResult> {
        let round = self.0.get_mut(&id).filter(|round| round.result.sizes.len() == sizes.len())?;
        round.responders.insert(from);
        round.result.gaps.has_handoff |= hint_targets.iter().any(|target| cx.view.is_up(*target));
        for ((_, largest), sizes) in round.result.sizes.iter_mut().zip(sizes) {
            for (partition, bytes) in sizes {
                keep_largest(largest, partition, bytes);
            }
        }
        let is_last = cx.up.iter().all(|node| round.responders.contains(node) || cx.is_silent(*node));
        if is_last && round.has_majorities(cx) { self.finish(cx, id) } else { None }
    }

    /// Returns the result if the round ends without some responses.
    pub(super) fn on_timer(&mut self, cx: &mut Context, id: u64) -> Option<RoundResult> {
        let round = self.0.get_mut(&id)?;
        if round.polls >= MAX_POLLS || round.has_majorities(cx) {
            return self.finish(cx, id);
        }
        round.poll(cx, id);
        None
    }

    fn finish(&mut self, cx: &Context, id: u64) -> Option<RoundResult> {
        let Round { mut result, responders, .. } = self.0.remove(&id)?;
        for partition in cx.view.layout().partitioning.all() {
            if !cx.view.owners(partition).primaries().iter().any(|node| responders.contains(node)) {
                result.gaps.partitions.push(partition);
            }
        }
        Some(result)
    }
}

impl Round {
    fn poll(&mut self, cx: &mut Context, request: u64) {
        if self.polls.is_multiple_of(POLLS_PER_REQUEST) {
            let prefixes = self.result.sizes.iter().map(|(prefix, _)| prefix.clone()).collect();
            let message = QuotaMessage::Measure { request, prefixes, purpose: self.result.purpose };
            cx.send(cx.up.iter().copied().filter(|node| !self.responders.contains(node)).collect(), message);
        }
        self.polls += 1;
        cx.timers.insert((cx.now + POLL_INTERVAL, Timer::Round(request)));
    }

    fn has_majorities(&self, cx: &Context) -> bool {
        cx.view.replica_sets().iter().filter_map(|set| set.first()).all(|partition| self.has_majority(cx, *partition))
    }

    /// Returns whether most of the primaries that are up have responded, or none is up.
    fn has_majority(&self, cx: &Context, partition: PartitionId) -> bool {
        let asked = cx.view.owners(partition).primaries().iter().filter(|node| cx.view.is_up(**node));
        2 * asked.clone().filter(|node| !self.responders.contains(node)).count() < asked.count().max(1)
    }
}
