//! Labeled metrics with per-thread storage for the request path. A [`prometheus_client::metrics::family::Family`] would
//! take a shared lock on every update.

use super::LATENCY_BUCKETS;
use crate::fairness::lock;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use thread_local::ThreadLocal;

/// One metric per label set. Each thread updates its own copy and a scrape sums them, including those of exited
/// threads. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ThreadFamily<L: Send, M: Send>(Arc<ThreadLocal<ThreadSlot<L, M>>>);

/// One thread's values, aligned to avoid false sharing. Only a scrape contends for the lock.
#[derive(Debug)]
#[repr(align(128))]
struct ThreadSlot<L, M>(Mutex<Vec<(L, M)>>);

/// A metric whose per-thread values can be summed.
pub(super) trait Measure: Default + Send {
    const TYPE: MetricType;

    fn add(&mut self, other: &Self);

    fn encode(&self, encoder: MetricEncoder) -> fmt::Result;
}

/// A counter.
#[derive(Debug, Clone, Default)]
pub(super) struct Count(u64);

/// A histogram with the bounds [`LATENCY_BUCKETS`].
#[derive(Debug, Clone, Default)]
pub(super) struct Latencies {
    sum: Duration,
    /// Non-cumulative counts. The last one is the overflow bucket.
    counts: [u64; LATENCY_BUCKETS.len() + 1],
}

impl<L: Ord + Send, M: Measure> ThreadFamily<L, M> {
    fn change(&self, labels: L, change: impl FnOnce(&mut M)) {
        let mut entries = lock(&self.0.get_or(|| ThreadSlot(Mutex::default())).0);
        let position = entries.iter().position(|(known, _)| *known == labels).unwrap_or(entries.len());
        if position == entries.len() {
            entries.push((labels, M::default()));
        }
        if let Some((_, measure)) = entries.get_mut(position) {
            change(measure);
        }
        // A few label sets get nearly all updates. They move to the front, where the search finds them first.
        if position > 0 {
            entries.swap(position, position - 1);
        }
    }

    /// Returns the sum over all threads for each label set.
    pub(super) fn sums(&self) -> BTreeMap<L, M>
    where
        L: Clone,
    {
        let mut sums = BTreeMap::<L, M>::new();
        for part in self.0.iter() {
            for (labels, measure) in lock(&part.0).iter() {
                sums.entry(labels.clone()).or_default().add(measure);
            }
        }
        sums
    }
}

impl<L: Ord + Send> ThreadFamily<L, Count> {
    /// Increments the counter for `labels`.
    pub(super) fn count(&self, labels: L) {
        self.change(labels, |count| count.0 += 1);
    }
}

impl<L: Ord + Send> ThreadFamily<L, Latencies> {
    /// Adds a sample to the histogram for `labels`.
    pub(super) fn observe(&self, labels: L, took: Duration) {
        let seconds = took.as_secs_f64();
        let bucket = LATENCY_BUCKETS.partition_point(|bound| *bound < seconds);
        self.change(labels, |latencies| {
            latencies.sum = latencies.sum.saturating_add(took);
            if let Some(count) = latencies.counts.get_mut(bucket) {
                *count += 1;
            }
        });
    }
}

impl<L: Send, M: Send> Default for ThreadFamily<L, M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<L: Ord + Clone + Send + EncodeLabelSet, M: Measure> EncodeMetric for ThreadFamily<L, M> {
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        self.sums().iter().try_for_each(|(labels, sum)| sum.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|part| lock(&part.0).is_empty())
    }
}

impl Count {
    pub(super) fn get(&self) -> u64 {
        self.0
    }
}

impl Latencies {
    /// Returns the number of samples in each bucket.
    pub(super) fn counts(&self) -> &[u64] {
        &self.counts
    }
}

impl Measure for Count {
    const TYPE: MetricType = MetricType::Counter;

    fn add(&mut self, other: &Self) {
        self.0 += other.0;
    }

    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, u64>(&self.0, None)
    }
}

impl Measure for Latencies {
    const TYPE: MetricType = MetricType::Histogram;

    fn add(&mut self, other: &Self) {
        self.sum = self.sum.saturating_add(other.sum);
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
    }

    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        let buckets: Vec<_> = LATENCY_BUCKETS.into_iter().chain([f64::INFINITY]).zip(self.counts).collect();
        encoder.encode_histogram::<NoLabelSet>(self.sum.as_secs_f64(), self.counts.iter().sum(), &buckets, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::family::Family;
    use prometheus_client::metrics::histogram::Histogram;
    use prometheus_client::registry::{Metric, Registry};
    use std::sync::Barrier;

    type Labels = [(&'static str, &'static str); 1];

    /// Returns the encoded lines sorted, because the library's order is unspecified.
    fn lines(counts: impl Metric, latencies: impl Metric) -> Vec<String> {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("http_requests", "", counts);
        registry.register("http_request_duration_seconds", "", latencies);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let mut lines: Vec<String> = text.lines().map(String::from).collect();
        lines.sort();
        lines
    }

    #[test]
    fn output_matches_the_library_family() {
        let (counts, latencies) =
            (ThreadFamily::<Labels, Count>::default(), ThreadFamily::<Labels, Latencies>::default());
        let shared_counts = Family::<Labels, Counter>::default();
        let shared_latencies = Family::<Labels, Histogram>::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS));
        let are_alike = || {
            assert_eq!(
                lines(counts.clone(), latencies.clone()),
                lines(shared_counts.clone(), shared_latencies.clone())
            );
        };
        are_alike();
        // Keep all threads alive together, or they could reuse the same slot.
        let all_live = Barrier::new(3);
        let count = |name| {
            // The samples are below, between, on and above the bucket bounds, and their sums are exact in floating
            // point.
            for took in [0, 125, 250, 4_000].map(Duration::from_millis) {
                counts.count([("of", name)]);
                latencies.observe([("of", name)], took);
                shared_counts.get_or_create(&[("of", name)]).inc();
                shared_latencies.get_or_create(&[("of", name)]).observe(took.as_secs_f64());
            }
            all_live.wait();
        };
        std::thread::scope(|scope| ["a", "a", "b"].into_iter().for_each(|name| drop(scope.spawn(move || count(name)))));
        assert_eq!(counts.0.iter().count(), 3);
        are_alike();
    }
}
