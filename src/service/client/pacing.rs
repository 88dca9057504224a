//! Adapts the number of chunks in flight, and their timeout, to the speed of the links and to other requests.

use dunlin_core::large::Entry;
use dunlin_core::replication::{KeyRequest, Operation};
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_runtime::fairness::lock;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A chunk takes one permit for each multiple of this latency, so that a slow link has a short queue.
const LATENCY_PER_PERMIT: Duration = Duration::from_millis(300);

/// The most permits that a chunk takes. Two chunks are then in flight, so one is synced while the other is sent.
const MAX_PERMITS: usize = 8;

/// The timeout of a chunk is this multiple of the recent latency.
const TIMEOUT_FACTOR: u32 = 4;

/// The latency that is assumed without a recent measurement.
const INITIAL_LATENCY: Duration = Duration::from_secs(4);

/// A measurement expires after this time plus the timeout that results from it.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(2);

/// The node serves other requests if it receives this many within [`TRAFFIC_PERIOD`].
const MIN_TRAFFIC_REQUESTS: u64 = 10;
const TRAFFIC_PERIOD: Duration = Duration::from_millis(500);

/// The measurements of a node's chunks.
#[derive(Debug, Default)]
pub(super) struct ChunkPacing {
    reads: Mutex<ChunkLatency>,
    writes: Mutex<ChunkLatency>,
    traffic: Mutex<OtherTraffic>,
}

/// A read or write of a chunk in progress.
pub(super) struct Transfer<'a> {
    latency: &'a Mutex<ChunkLatency>,
    started: Instant,
}

impl ChunkPacing {
    pub(super) fn read_permits(&self) -> usize {
        lock(&self.reads).permits(Instant::now())
    }

    /// Small writes share the log with chunks, and would wait for the whole backlog of a saturated disk.
    pub(super) fn write_permits(&self, key_requests: u64) -> usize {
        let now = Instant::now();
        let is_shared = lock(&self.traffic).is_present(key_requests, now);
        if is_shared { MAX_PERMITS } else { lock(&self.writes).permits(now) }
    }

    /// Adapts the timeout of `command` if it transfers a chunk.
    pub(super) fn begin_transfer(&self, command: &mut KeyRequest) -> Option<Transfer<'_>> {
        let latency = match (Entry::is_chunk(&command.key), &command.operation) {
            (true, Operation::Get) => &self.reads,
            (true, Operation::Write { content: Some(_), .. }) => &self.writes,
            _ => return None,
        };
        let started = Instant::now();
        command.options.timeout_ms = command.options.timeout_ms.max(lock(latency).timeout_ms(started));
        Some(Transfer { latency, started })
    }
}

impl Transfer<'_> {
    pub(super) fn end(self) {
        lock(self.latency).record(self.started.elapsed(), Instant::now());
    }
}

/// The highest recent latency of a chunk, and the time of its measurement.
#[derive(Debug, Default)]
struct ChunkLatency(Option<(Duration, Instant)>);

impl ChunkLatency {
    /// Records a chunk. A peak is kept for as long as it took, so that fast replicas do not hide a slow one.
    fn record(&mut self, latency: Duration, now: Instant) {
        if self.0.is_none_or(|(peak, at)| latency >= peak || now - at > peak) {
            self.0 = Some((latency, now));
        }
    }

    fn permits(&self, now: Instant) -> usize {
        (self.get(now).div_duration_f32(LATENCY_PER_PERMIT) as usize).clamp(1, MAX_PERMITS)
    }

    fn timeout_ms(&self, now: Instant) -> u64 {
        ((self.get(now) * TIMEOUT_FACTOR).as_millis() as u64).min(MAX_TIMEOUT_MS)
    }

    fn get(&self, now: Instant) -> Duration {
        let recent = self.0.filter(|(peak, at)| now - *at < MEASUREMENT_LIFETIME + *peak * TIMEOUT_FACTOR);
        recent.map_or(INITIAL_LATENCY, |(peak, _)| peak)
    }
}

/// Tells whether the node serves requests for small values.
#[derive(Debug, Default)]
struct OtherTraffic {
    period_started: Option<Instant>,
    /// The count of requests when the period started.
    requests: u64,
    was_present: bool,
}

impl OtherTraffic {
    /// Returns whether the count `requests` has grown enough in this period or in the previous one.
    fn is_present(&mut self, requests: u64, now: Instant) -> bool {
        let is_present = requests >= self.requests + MIN_TRAFFIC_REQUESTS;
        if self.period_started.is_none_or(|started| now - started >= TRAFFIC_PERIOD) {
            *self = Self { period_started: Some(now), requests, was_present: is_present };
        }
        is_present || self.was_present
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_chunks_lower_the_concurrency_and_raise_the_timeout() {
        let (mut latency, start) = (ChunkLatency::default(), Instant::now());
        let limits = [(0, 10), (9, 9_000), (10, 10), (19, 900)].map(|(second, ms)| {
            let now = start + Duration::from_secs(second);
            latency.record(Duration::from_millis(ms + 1), now);
            (latency.permits(now), latency.timeout_ms(now) / 1_000)
        });
        assert_eq!(limits, [(1, 0), (8, 36), (8, 36), (3, 3)]);
        assert_eq!(latency.permits(start + Duration::from_secs(60)), MAX_PERMITS);
    }

    #[test]
    fn other_traffic_is_noticed_at_once_and_outlasts_a_stall() {
        let (mut traffic, start) = (OtherTraffic::default(), Instant::now());
        let seen = [(0, 0), (10, 10), (500, 10), (900, 10), (1_000, 11)]
            .map(|(ms, requests)| traffic.is_present(requests, start + Duration::from_millis(ms)));
        assert_eq!(seen, [false, true, true, true, false]);
    }
}
