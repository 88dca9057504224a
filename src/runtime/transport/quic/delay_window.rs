//! A delay-based limit on the congestion window.
//!
//! Cubic slows down only when a router's queue overflows. Stream priorities have no effect in that queue, so a deep one
//! delays every request and every probe of the failure detector.

use std::time::{Duration, Instant};

/// The window shrinks if all packets of a round trip were queued for longer than this.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(40);

/// The smallest window, which takes 50 ms at 5 Mbit/s.
const MIN_WINDOW_BYTES: u64 = 32 << 10;

/// A delay that lasts this many round trips has another cause, such as a new route or other traffic.
const MAX_DELAYED_ROUNDS: u32 = 8;

/// Adjusts a window once per round trip, by comparing the round-trip time with its minimum as in TCP Vegas.
#[derive(Debug, Clone, Copy)]
pub(super) struct DelayWindow {
    bytes: u64,
    /// The round-trip time without queueing.
    base: Duration,
    delayed_rounds: u32,
    round: Round,
}

/// A round ends when a packet that was sent after its start is acknowledged.
#[derive(Debug, Clone, Copy)]
struct Round {
    started: Instant,
    fastest: Duration,
    delivered: u64,
}

impl Round {
    fn new(started: Instant) -> Self {
        Self { started, fastest: Duration::MAX, delivered: 0 }
    }
}

impl DelayWindow {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: u64::MAX, base: Duration::MAX, delayed_rounds: 0, round: Round::new(now) }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64) {
        self.round.fastest = self.round.fastest.min(now - sent);
        self.round.delivered += bytes;
        if sent < self.round.started {
            return;
        }
        let Round { fastest, delivered, .. } = std::mem::replace(&mut self.round, Round::new(now));
        self.base = if self.delayed_rounds < MAX_DELAYED_ROUNDS { self.base.min(fastest) } else { fastest };
        let delay = fastest - self.base;
        if delay > MAX_QUEUE_DELAY {
            self.delayed_rounds += 1;
            // A round with little data has not caused the delay, and does not show the capacity of the path.
            if delivered > MIN_WINDOW_BYTES {
                let share = (self.base + MAX_QUEUE_DELAY / 2).div_duration_f64(fastest);
                self.bytes = ((delivered as f64 * share) as u64).max(MIN_WINDOW_BYTES);
            }
        } else {
            self.delayed_rounds = 0;
            // Growth by a constant lets connections converge to equal shares of a link.
            let growth = if delay < MAX_QUEUE_DELAY / 4 { delivered / 2 } else { MIN_WINDOW_BYTES / 4 };
            if delivered >= self.bytes / 2 {
                self.bytes += growth;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_fills_the_link_but_not_its_queue_also_after_a_route_change() {
        const BYTES_PER_MS: u64 = 6_250;
        let mut now = Instant::now();
        let mut window = DelayWindow::new(now);
        window.on_ack(now, now, 1_200);
        for path_ms in [1, 200] {
            for round in 0..100 {
                let (sent, bytes) = (now, window.bytes().min(4 << 20));
                let sending_ms = bytes / BYTES_PER_MS;
                assert!(
                    round < 30 || (path_ms..path_ms + 50).contains(&sending_ms),
                    "{sending_ms} ms in round {round}"
                );
                now += Duration::from_millis(sending_ms.max(path_ms));
                window.on_ack(now, sent, bytes);
            }
        }
    }
}
