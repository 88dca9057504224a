//! The timeouts and pauses of a proposer, which grow while its rounds fail.

use std::time::Duration;

/// Time limit of a Paxos phase. It doubles with each consecutive failure, so that slow disks still make progress.
const MIN_PHASE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PHASE_TIMEOUT: Duration = Duration::from_secs(4);

/// Longest random pause after the first failure. It doubles with each consecutive failure.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// Longest random pause after a repeated preemption, which also grows with the duration of the failed round.
const MAX_PREEMPTED_BACKOFF: Duration = Duration::from_secs(2);

/// Exponential backoff by the number of consecutive failed rounds.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
}

impl Backoff {
    pub(super) fn on_failure(&mut self) {
        self.failures += 1;
    }

    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }

    pub(super) fn phase_timeout(&self) -> Duration {
        self.scaled(MIN_PHASE_TIMEOUT).min(MAX_PHASE_TIMEOUT)
    }

    /// Returns the longest pause after a failed round.
    pub(super) fn max_pause(&self) -> Duration {
        self.scaled(MIN_BACKOFF).min(MAX_BACKOFF)
    }

    /// Returns the longest pause after a round that ran for `elapsed` until another proposer preempted it.
    ///
    /// A competing proposer needs two round trips. If every pause were shorter, proposers with slow disks or links
    /// would keep preempting each other.
    pub(super) fn max_pause_after_preemption(&self, elapsed: Duration) -> Duration {
        let rounds = 2 * self.failures.min(4);
        let for_competitor = (elapsed * rounds).min(MAX_PREEMPTED_BACKOFF);
        self.max_pause().max(for_competitor)
    }

    fn scaled(&self, duration: Duration) -> Duration {
        duration * (1 << self.failures.min(8))
    }
}
