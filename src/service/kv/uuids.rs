//! Identifiers that sort by cluster time.

use dunlin_model::base::WallTime;
use dunlin_runtime::cluster::clock::ClusterClock;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;
use uuid::{Builder, Uuid};

/// A UUID has the local time if that is this close to the estimate of the cluster time, which is less precise.
const TOLERATED_SKEW_MS: u64 = 10;

/// A UUID follows a predecessor that is at most this many microseconds ahead. A later one comes from a broken clock.
const MAX_FOLLOWED_SKEW_US: u64 = 2_000_000;

/// Generates strictly increasing UUIDs of version 7, with a precision of one microsecond (RFC 9562, section 6.2,
/// method 3) and 62 random bits. While the clock is behind the last UUID, each one advances by a microsecond.
#[derive(Debug, Default)]
pub(crate) struct UuidGenerator(Mutex<Timestamps>);

/// The last timestamps that were used, in microseconds since the Unix epoch.
#[derive(Debug, Default)]
struct Timestamps {
    last: u64,
    last_confirmed: u64,
}

impl UuidGenerator {
    /// Returns the next UUID.
    pub(crate) fn generate(&self, clock: &ClusterClock) -> Uuid {
        let mut timestamps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let system = SystemTime::now();
        let now = clock.now_within(TOLERATED_SKEW_MS);
        if clock.confirmed_now().is_some() {
            // Unconfirmed timestamps are ignored. A node that started with a wrong clock would otherwise stay ahead.
            timestamps.last_confirmed = micros_of(now, system).max(timestamps.last_confirmed.saturating_add(1));
            timestamps.last = timestamps.last_confirmed;
        } else {
            timestamps.last = micros_of(now, system).max(timestamps.last.saturating_add(1));
        }
        uuid_at(timestamps.last)
    }
}

/// Returns the upper bound of the UUIDs that other nodes can have generated before `uuid`.
pub(crate) fn latest_predecessor(uuid: Uuid) -> Uuid {
    uuid_at(micros_in(uuid) + MAX_FOLLOWED_SKEW_US)
}

/// Returns a UUID of the microsecond after that of `uuid`.
pub(crate) fn successor(uuid: Uuid) -> Uuid {
    uuid_at(micros_in(uuid) + 1)
}

fn micros_in(uuid: Uuid) -> u64 {
    let (high, _) = uuid.as_u64_pair();
    (high >> 16) * 1000 + ((high & 0xfff) * 1000).div_ceil(4096)
}

/// The cluster time has whole milliseconds. Returns its microsecond that is nearest to the system time.
fn micros_of(now: WallTime, system: SystemTime) -> u64 {
    let first = now.0.saturating_mul(1000);
    let system = system.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros();
    u64::try_from(system).unwrap_or(u64::MAX).clamp(first, first.saturating_add(999))
}

fn uuid_at(micros: u64) -> Uuid {
    let fraction = (micros % 1000 * 4096 / 1000) as u16;
    let mut rest: [u8; 10] = rand::random();
    rest[..2].copy_from_slice(&fraction.to_be_bytes());
    Builder::from_unix_timestamp_millis(micros / 1000, &rest).into_uuid()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::control::ClusterTime;
    use dunlin_host::process::wall_clock::WallClock;

    fn confirmed(local: WallClock) -> ClusterClock {
        let clock = ClusterClock::new(local);
        clock.set_estimate(ClusterTime::default());
        clock
    }

    #[test]
    fn uuid_starts_with_the_millisecond_and_its_fraction() {
        assert!(uuid_at(1_645_557_742_000_500).to_string().starts_with("017f22e2-79b0-7800-"));
    }

    #[test]
    fn successor_has_the_next_microsecond() {
        for micros in 5_000..7_000 {
            assert_eq!(micros_in(successor(uuid_at(micros))), micros + 1);
        }
    }

    #[test]
    fn uuids_increase_while_the_clock_stands_still_or_steps_back() {
        let generator = UuidGenerator::default();
        let mut last = String::new();
        for clock in [confirmed(|| WallTime(9000)), confirmed(|| WallTime(5000)), ClusterClock::new(|| WallTime(1))] {
            for _ in 0..1500 {
                let next = generator.generate(&clock).to_string();
                assert!(next > last, "{next} follows {last}");
                last = next;
            }
        }
    }

    #[test]
    fn wrong_clock_at_startup_does_not_affect_later_uuids() {
        let generator = UuidGenerator::default();
        generator.generate(&ClusterClock::new(|| WallTime(1 << 45)));
        assert!(generator.generate(&confirmed(|| WallTime(5))).to_string().starts_with("00000000-0005-7"));
    }
}
