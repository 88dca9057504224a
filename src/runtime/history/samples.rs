//! The samples of each node.

use dunlin_api::{Activity, HistorySample, NodeReport, Resources, Timestamp};
use dunlin_model::base::{NodeId, WallTime};
use std::collections::BTreeMap;

/// Samples are taken at the multiples of this interval in cluster time, so that those of all nodes can be added.
pub(super) const INTERVAL_MS: u64 = 10_000;

const RETENTION_MS: u64 = 3_600_000;

/// Maximum number of nodes with samples. Each takes up to about 200 KiB.
const MAX_NODES: usize = 256;

/// The time that the samples of an interval have to arrive, before their sum is shown.
const ARRIVAL_MS: u64 = 1_000;

/// The samples by node and by the number of their interval.
#[derive(Debug, Default)]
pub(super) struct Samples(BTreeMap<NodeId, BTreeMap<u64, HistorySample>>);

impl Samples {
    /// Adds a sample, unless it is outside the retention period.
    pub(super) fn insert(&mut self, node: NodeId, sample: HistorySample, now: WallTime) {
        if is_retained(&sample, now) && (self.0.len() < MAX_NODES || self.0.contains_key(&node)) {
            self.0.entry(node).or_default().insert(sample.time.0.0 / INTERVAL_MS, sample);
        }
    }

    pub(super) fn remove_expired(&mut self, now: WallTime) {
        for samples in self.0.values_mut() {
            samples.retain(|_, sample| is_retained(sample, now));
        }
        self.0.retain(|_, samples| !samples.is_empty());
    }

    /// Returns the node with samples that follows `after`, or the first one.
    pub(super) fn next_node(&self, after: Option<NodeId>) -> Option<NodeId> {
        self.0.keys().copied().find(|node| Some(*node) > after)
    }

    pub(super) fn of(&self, node: NodeId) -> Vec<HistorySample> {
        self.0.get(&node).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Returns the sums over all nodes, with the maximum of their round-trip times.
    pub(super) fn total(&self, now: WallTime) -> Vec<HistorySample> {
        let mut totals = BTreeMap::new();
        let last = now.0.saturating_sub(ARRIVAL_MS) / INTERVAL_MS;
        for (number, sample) in self.0.values().flat_map(|samples| samples.range(..=last)) {
            totals.entry(number).and_modify(|total| add(total, sample)).or_insert_with(|| sample.clone());
        }
        totals.into_values().collect()
    }
}

/// Returns the sample between two reports of one process, at the multiple of the interval that is nearest to `now`.
pub(super) fn between(before: &NodeReport, after: &NodeReport, now: WallTime) -> HistorySample {
    let seconds = after.uptime_ms.saturating_sub(before.uptime_ms).max(1) as f64 / 1000.0;
    let rates = combine(&before.totals, &after.totals, |before, after| (after - before) / seconds);
    let time = Timestamp(WallTime(now.0.saturating_add(INTERVAL_MS / 2) / INTERVAL_MS * INTERVAL_MS));
    HistorySample { time, rates, resources: after.resources }
}

fn is_retained(sample: &HistorySample, now: WallTime) -> bool {
    (now.0.saturating_sub(RETENTION_MS)..=now.0.saturating_add(INTERVAL_MS)).contains(&sample.time.0.0)
}

fn add(total: &mut HistorySample, sample: &HistorySample) {
    let a = total.resources;
    let b = sample.resources;
    total.rates = combine(&total.rates, &sample.rates, |a, b| a + b);
    total.resources = Resources {
        resident_bytes: a.resident_bytes.saturating_add(b.resident_bytes),
        record_bytes: a.record_bytes.saturating_add(b.record_bytes),
        free_bytes: a.free_bytes.saturating_add(b.free_bytes),
        hints: a.hints.saturating_add(b.hints),
        round_trip_us: a.round_trip_us.max(b.round_trip_us),
    };
}

/// Applies `operation` to each pair of figures. Rounding and omitting empty buckets keep the JSON short.
fn combine(a: &Activity, b: &Activity, operation: impl Fn(f64, f64) -> f64) -> Activity {
    let apply = |a, b| (operation(a, b) * 1e4).round() / 1e4;
    let buckets = |a: &[f64], b: &[f64]| {
        let at = |index: usize| apply(*a.get(index).unwrap_or(&0.0), *b.get(index).unwrap_or(&0.0));
        let last = (0..a.len().max(b.len())).rfind(|index| at(*index) > 0.0);
        (0..last.map_or(0, |last| last + 1)).map(at).collect()
    };
    Activity {
        reads: apply(a.reads, b.reads),
        writes: apply(a.writes, b.writes),
        other: apply(a.other, b.other),
        errors: apply(a.errors, b.errors),
        cpu_seconds: apply(a.cpu_seconds, b.cpu_seconds),
        latency: buckets(&a.latency, &b.latency),
        sync_latency: buckets(&a.sync_latency, &b.sync_latency),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(time: WallTime, latency: &[f64]) -> HistorySample {
        let rates = Activity { reads: latency.iter().sum(), latency: latency.to_vec(), ..Activity::default() };
        HistorySample { time: Timestamp(time), rates, resources: Resources::default() }
    }

    #[test]
    fn only_the_last_hour_is_kept() {
        let mut samples = Samples::default();
        samples.insert(NodeId(1), sample(WallTime(0), &[]), WallTime(0));
        for now in (0..2 * RETENTION_MS).step_by(5_000).map(WallTime) {
            samples.remove_expired(now);
            samples.insert(NodeId(2), sample(now, &[]), now);
            samples.insert(NodeId(2), sample(WallTime(now.0 + RETENTION_MS), &[]), now);
        }
        assert_eq!((samples.next_node(None), samples.of(NodeId(2)).len()), (Some(NodeId(2)), 361));
    }

    #[test]
    fn total_adds_the_nodes_once_their_samples_can_have_arrived() {
        let (mut samples, now) = (Samples::default(), WallTime(INTERVAL_MS));
        samples.insert(NodeId(1), sample(now, &[1.0]), now);
        samples.insert(NodeId(2), sample(now, &[2.0, 0.5, 0.0]), now);
        assert_eq!(samples.total(now), []);
        assert_eq!(samples.total(WallTime(now.0 + ARRIVAL_MS)), [sample(now, &[3.0, 0.5])]);
    }
}
