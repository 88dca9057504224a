//! Limits how often a recurring problem is logged.

use std::time::{Duration, Instant};

/// Minimum time between two messages about the same problem.
const INTERVAL: Duration = Duration::from_secs(60);

/// Lets the first occurrence of a problem be logged, and then one per minute.
#[derive(Debug, Default)]
pub struct LogThrottle {
    logged_at: Option<Instant>,
}

impl LogThrottle {
    /// Returns whether to log an occurrence at `now`.
    pub fn allows(&mut self, now: Instant) -> bool {
        let is_due = self.logged_at.is_none_or(|logged_at| now - logged_at >= INTERVAL);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_logged_at_once_and_then_once_per_interval() {
        let (mut throttle, start) = (LogThrottle::default(), Instant::now());
        let logged = [0, 1, 59, 60, 119, 500].map(|seconds| throttle.allows(start + Duration::from_secs(seconds)));
        assert_eq!(logged, [true, false, false, true, false, true]);
    }
}
