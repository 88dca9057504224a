//! Models the latency of messages and handshakes.

use super::links::DIAL_LIMIT;
use dunlin_model::base::Random;
use std::time::Duration;

/// The number of handshake packets whose loss causes a retransmission timeout.
const HANDSHAKE_PACKETS: i32 = 4;

/// The first retransmission timeout, which is three times the transport's initial round-trip estimate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(300);

/// The minimum and maximum one-way delay in microseconds.
const DELAY: (u64, u64) = (200, 10_000);

/// Draws a one-way delay.
pub(super) fn delay(random: &mut Random) -> Duration {
    Duration::from_micros(random.between(DELAY.0, DELAY.1))
}

/// Draws the duration of a handshake. Returns `None` if it times out.
pub(super) fn handshake(random: &mut Random, loss: f64) -> Option<Duration> {
    let mut took = delay(random) + delay(random);
    let mut timeout = HANDSHAKE_TIMEOUT;
    while random.chance(1.0 - (1.0 - loss).powi(HANDSHAKE_PACKETS)) {
        took += timeout;
        timeout *= 2;
        if took > DIAL_LIMIT {
            return None;
        }
    }
    Some(took)
}

/// Draws the delay of a stream message, including retransmissions.
pub(super) fn stream_delay(random: &mut Random, loss: f64) -> Duration {
    let mut took = delay(random);
    while random.chance(loss) {
        took += HANDSHAKE_TIMEOUT;
    }
    took
}
