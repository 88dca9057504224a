//! A timer for a deadline that changes frequently.

use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// Longest sleep. Later deadlines are capped to it.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// A timer that fires at or before its deadline.
///
/// Deadlines are postponed far more often than they expire, and moving a tokio timer each time would wake the thread
/// needlessly. A timer that is set too early is therefore left to fire and is reset afterwards.
pub(super) struct DeadlineTimer(Pin<Box<Sleep>>);

impl DeadlineTimer {
    /// Creates a timer. Must be called within a tokio runtime.
    pub(super) fn new() -> Self {
        Self(Box::pin(tokio::time::sleep(MAX_SLEEP)))
    }

    /// Waits until `due` or until an earlier deadline from a previous call. Cancel-safe.
    pub(super) async fn wait_until(&mut self, due: Instant) {
        if due < self.0.deadline() || self.0.is_elapsed() {
            self.0.as_mut().reset(due.min(Instant::now() + MAX_SLEEP));
        }
        self.0.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(future: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future);
    }

    #[test]
    fn earlier_deadline_resets_the_timer() {
        run(async {
            let (mut timer, begin) = (DeadlineTimer::new(), Instant::now());
            let due = begin + Duration::from_millis(20);
            timer.wait_until(due).await;
            assert!(Instant::now() >= due && begin.elapsed() < MAX_SLEEP);
        });
    }

    #[test]
    fn timer_is_reset_after_firing_early() {
        run(async {
            let (mut timer, begin) = (DeadlineTimer::new(), Instant::now());
            let (soon, late) = (begin + Duration::from_millis(10), begin + Duration::from_millis(40));
            tokio::select! {
                biased;
                () = timer.wait_until(soon) => panic!("fired too early"),
                () = std::future::ready(()) => {}
            }
            let mut fired = 0;
            while Instant::now() < late {
                timer.wait_until(late).await;
                fired += 1;
            }
            assert!((1..=2).contains(&fired), "{fired}");
        });
    }

    #[test]
    fn very_distant_deadline_does_not_fire() {
        run(async {
            let mut timer = DeadlineTimer::new();
            let far = Instant::now() + Duration::from_secs(1 << 40);
            tokio::select! {
                biased;
                () = timer.wait_until(far) => panic!("the timer fired"),
                () = std::future::ready(()) => {}
            }
        });
    }
}
