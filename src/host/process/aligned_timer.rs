//! Periodic timers aligned to a common origin, so that several periodic tasks share one wake-up.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`.
pub fn next_tick(period: Duration) -> Sleep {
    let first = *ORIGIN;
    let now = Instant::now();
    tokio::time::sleep_until(now + until_next_multiple(period, now - first))
}

fn until_next_multiple(period: Duration, elapsed: Duration) -> Duration {
    let begun = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(u64::try_from(begun).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_ends_at_the_next_multiple_of_the_period() {
        let rest =
            |elapsed_ms| until_next_multiple(Duration::from_secs(2), Duration::from_millis(elapsed_ms)).as_millis();
        assert_eq!([0, 1, 1_999, 2_000, 7_500].map(rest), [2_000, 1_999, 1, 2_000, 500]);
    }
}
