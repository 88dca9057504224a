//! Chooses the rate of background transfers from measurements of client latency.
//!
//! Like LEDBAT (RFC 6817), the controller compares the latency with a baseline and yields when it rises. Like BBR
//! (Cardwell et al., 2016), it refreshes the baseline by pausing briefly, so it follows changes of the client load.

use crate::node::context::{MIN_RATE, UNLIMITED_RATE};
use crate::replication::ClientLoad;
use std::collections::VecDeque;

/// The rate after a surge of requests.
const SURGE_RATE: u64 = 8 << 20;

/// Transfers start without a limit if clients send at most this many requests per second.
const LIGHT_LOAD: u64 = 100;

/// The tolerated latency in percent of the baseline. The aim is that the clients' 99th percentile at most doubles. The
/// margin covers the periods above the target, the time that requests wait before the core sees them, and the writes
/// to both old and new owners during a layout change, which are part of the baseline.
const TARGET_PERCENT: u64 = 120;

/// The new rate in percent after a period within the target.
const INCREASE_PERCENT: u64 = 120;

/// The new rate in percent after the first, second and each later consecutive period above the target. A single slow
/// period is often unrelated to the transfers.
const DECREASE_PERCENT: [u64; 3] = [80, 64, 40];

/// If the request rate grows by this factor within one period, the controller starts again. Backing off step by step
/// from full speed would slow the new clients for most of a second.
const SURGE_FACTOR: u64 = 4;

/// Transfers pause out of turn until there are this many baselines. The first may include a backlog of requests.
const MIN_BASELINES: usize = 2;

/// The baseline is the median of this many pauses.
const MAX_BASELINES: usize = 5;

/// The state of the feedback loop. Rates are transfer costs per second.
#[derive(Debug, Default)]
pub(super) struct RateController {
    rate: u64,
    /// Tail latencies in microseconds without transfers, oldest first.
    baselines: VecDeque<u64>,
    /// Client requests per second in the last period.
    per_second: u64,
    /// Whether the last period's latency exceeded the time between two requests, so that the baseline matters.
    is_contended: bool,
    /// Number of consecutive periods above the target.
    slow_periods: usize,
}

impl RateController {
    /// Creates a controller from the load before the transfers began.
    pub(super) fn new(load: ClientLoad) -> Self {
        let is_light = load.per_second <= LIGHT_LOAD && load.tail_us <= request_gap_us(load) / 4;
        // When a node leaves, all others start their transfers at once.
        let rate = if is_light { UNLIMITED_RATE } else { MIN_RATE };
        let mut controller = Self { rate, per_second: load.per_second, ..Self::default() };
        controller.on_pause(load);
        controller
    }

    pub(super) fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns whether the last period lowered the rate.
    pub(super) fn has_backed_off(&self) -> bool {
        self.slow_periods > 0
    }

    /// Returns whether the latency is high enough to need a baseline, and therefore pauses.
    pub(super) fn is_contended(&self) -> bool {
        self.is_contended
    }

    pub(super) fn lacks_baseline(&self) -> bool {
        self.baselines.len() < MIN_BASELINES
    }

    /// Records the load during a pause.
    pub(super) fn on_pause(&mut self, load: ClientLoad) {
        if load.per_second > 0 {
            self.baselines.push_back(load.tail_us);
        }
        if self.baselines.len() > MAX_BASELINES {
            self.baselines.pop_front();
        }
    }

    /// Adjusts the rate after a period in which transfers ran at the rate `achieved`.
    ///
    /// A request that ends before the next one arrives builds no queue, so any latency below that gap is tolerated.
    /// That keeps a few requests per second from slowing a transfer down.
    pub(super) fn on_transfers(&mut self, load: ClientLoad, achieved: u64) {
        if load.per_second > LIGHT_LOAD.max(self.per_second.saturating_mul(SURGE_FACTOR)) {
            self.rate = self.rate.min(SURGE_RATE);
            self.baselines.clear();
        }
        self.per_second = load.per_second;
        let gap = request_gap_us(load);
        let target = gap.max(self.baseline().saturating_mul(TARGET_PERCENT) / 100);
        self.is_contended = load.tail_us > gap;
        self.slow_periods = if load.tail_us > target { self.slow_periods + 1 } else { 0 };
        // A limit far above the achieved rate has no effect, so both directions start from the latter.
        let rate = if let Some(percent) = DECREASE_PERCENT.iter().take(self.slow_periods).next_back() {
            self.rate.min(achieved.max(SURGE_RATE)) * percent / 100
        } else if load.tail_us <= gap / 2 {
            self.rate * 2
        } else {
            (self.rate * INCREASE_PERCENT / 100).min(self.rate.max(achieved.saturating_mul(2)))
        };
        self.rate = rate.clamp(MIN_RATE, UNLIMITED_RATE);
    }

    /// Returns the lower median of the baselines, or 0 if there are none.
    fn baseline(&self) -> u64 {
        let mut sorted: Vec<u64> = self.baselines.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }
}

/// Returns the mean time between two requests, in microseconds.
fn request_gap_us(load: ClientLoad) -> u64 {
    1_000_000_u64.checked_div(load.per_second).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Random;

    /// The rate at which transfers alone saturate the modeled node.
    const CAPACITY: u64 = 256 << 20;

    /// The request rate at which clients alone saturate it.
    const PEAK: u64 = 20_000;

    /// An M/M/1 queue shared by clients and transfers, with random measurement errors and occasional stalls.
    struct Model {
        controller: RateController,
        random: Random,
        period: u64,
        has_paused: bool,
    }

    fn tail_us(per_second: u64, rate: u64) -> f64 {
        let utilization = per_second as f64 / PEAK as f64 + rate as f64 / CAPACITY as f64;
        500.0 / (1.0 - utilization).max(0.02)
    }

    impl Model {
        fn new(per_second: u64) -> Self {
            let controller = RateController::new(ClientLoad { per_second, tail_us: tail_us(per_second, 0) as u64 });
            Self { controller, random: Random::from_seed(per_second), period: 0, has_paused: false }
        }

        /// Runs for `seconds`. Returns the transfers' share of the capacity, and the factor by which they slowed the
        /// clients in the worst period.
        fn run(&mut self, per_second: u64, seconds: u64) -> (f64, f64) {
            let (mut transferred, mut slowdown) = (0, 1.0_f64);
            for _ in 0..seconds * 10 {
                self.period += 1;
                let pauses = self.controller.is_contended()
                    && !self.has_paused
                    && (self.period.is_multiple_of(10) || self.controller.lacks_baseline());
                self.has_paused = pauses;
                let rate = if pauses { 0 } else { self.controller.rate().min(CAPACITY) };
                let error = if self.random.chance(0.05) { 10.0 } else { 0.85 + 0.3 * self.random.unit() };
                let load = ClientLoad { per_second, tail_us: (tail_us(per_second, rate) * error) as u64 };
                if pauses {
                    self.controller.on_pause(load);
                } else {
                    self.controller.on_transfers(load, rate);
                }
                transferred += rate;
                slowdown = slowdown.max(tail_us(per_second, rate) / tail_us(per_second, 0));
            }
            (transferred as f64 / (seconds * 10 * CAPACITY) as f64, slowdown)
        }
    }

    #[test]
    fn few_requests_do_not_slow_transfers_down() {
        for per_second in [0, 2, 20] {
            let (share, _) = Model::new(per_second).run(per_second, 60);
            assert!(share > 0.9, "{share} at {per_second} requests per second");
        }
    }

    #[test]
    fn latency_at_half_load_at_most_doubles_however_long_the_transfer_takes() {
        let (share, slowdown) = Model::new(PEAK / 2).run(PEAK / 2, 600);
        assert!(slowdown < 1.7 && share > 0.04, "{slowdown} times slower at a share of {share}");
    }

    #[test]
    fn rate_follows_clients_that_come_and_go() {
        let mut model = Model::new(0);
        model.run(0, 5);
        model.controller.on_transfers(ClientLoad { per_second: PEAK / 2, tail_us: 30_000 }, CAPACITY);
        assert!(model.run(PEAK / 2, 10).1 < 2.0, "one slow period is enough to back off");
        model.run(0, 1);
        assert!(model.run(0, 5).0 > 0.99);
    }

    #[test]
    fn latency_that_rises_for_other_reasons_becomes_the_new_baseline() {
        let mut model = Model::new(PEAK / 10);
        model.run(PEAK / 10, 10);
        model.run(PEAK / 2, 6);
        assert!(model.run(PEAK / 2, 10).0 > 0.04);
    }

    #[test]
    fn transfers_never_starve() {
        let mut controller = RateController::new(ClientLoad { per_second: PEAK, tail_us: 1_000 });
        for _ in 0..100 {
            controller.on_transfers(ClientLoad { per_second: u64::MAX, tail_us: u64::MAX }, 0);
        }
        assert_eq!(controller.rate(), MIN_RATE);
    }
}
