//! Schedules a driver's periodic housekeeping: often while the shard is active, rarely while it is idle.

use dunlin_core::node::{Input, StoreResponse};
use dunlin_core::replication::{AntiEntropyMessage, Message};
use std::time::Duration;
use tokio::time::{Interval, MissedTickBehavior};

/// Interval while active. This bounds the age of the status served over HTTP.
const INTERVAL: Duration = Duration::from_millis(200);

/// Interval while idle. These runs are only a safety net for missed changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// A timer that fires within [`INTERVAL`] of any activity.
pub(super) struct HousekeepingTimer {
    due: Interval,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// There was activity since the last tick.
    Active,
    /// There was no activity since the last tick.
    Quiet,
    /// There was no activity in the interval before the last tick either.
    Idle,
}

impl HousekeepingTimer {
    /// Creates a timer whose first tick is immediate. Must be called within the runtime that polls it.
    pub(super) fn new() -> Self {
        let mut due = tokio::time::interval(INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { due, state: State::Active }
    }

    /// Waits for the next tick and returns how late it fired. Cancel-safe.
    pub(super) async fn due(&mut self) -> Duration {
        let late = self.due.tick().await.elapsed();
        self.state = if self.state == State::Active { State::Quiet } else { State::Idle };
        if self.is_idle() {
            self.due.reset_after(IDLE_INTERVAL);
        }
        late
    }

    /// Records activity, which switches the timer to the short interval.
    pub(super) fn mark_active(&mut self) {
        if self.is_idle() {
            self.due.reset();
        }
        self.state = State::Active;
    }

    /// Returns whether the timer is using the long interval.
    pub(super) fn is_idle(&self) -> bool {
        self.state == State::Idle
    }
}

/// Returns whether an input also occurs on an idle node and so does not count as activity. Any status change that it
/// causes involves another input that does count.
pub(super) fn is_routine(input: &Input) -> bool {
    match input {
        Input::Tick | Input::Store { response: StoreResponse::Read(_), .. } => true,
        Input::Changes { .. } | Input::Message { message: Message::Watch(_), .. } => true,
        Input::Message { message: Message::AntiEntropy(AntiEntropyMessage::ClockResponse { clocks, .. }), .. } => {
            clocks.is_empty()
        }
        Input::Message { message, .. } => {
            matches!(
                message,
                Message::AntiEntropy(
                    AntiEntropyMessage::ClockDigest { .. }
                        | AntiEntropyMessage::ClocksDiffer { .. }
                        | AntiEntropyMessage::ClockQuery { .. }
                )
            )
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    async fn pause(timer: &mut HousekeepingTimer) -> Duration {
        let begin = Instant::now();
        timer.due().await;
        begin.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn ticks_are_rare_until_there_is_activity() {
        let mut timer = HousekeepingTimer::new();
        for expected in [Duration::ZERO, INTERVAL, IDLE_INTERVAL, IDLE_INTERVAL] {
            assert_eq!(pause(&mut timer).await, expected);
        }
        for _ in 0..3 {
            timer.mark_active();
            assert_eq!(pause(&mut timer).await, INTERVAL);
        }
        assert_eq!([pause(&mut timer).await, pause(&mut timer).await], [INTERVAL, IDLE_INTERVAL]);
    }

    #[tokio::test(start_paused = true)]
    async fn continuous_activity_does_not_delay_a_tick() {
        let mut timer = HousekeepingTimer::new();
        timer.due().await;
        timer.mark_active();
        tokio::time::advance(INTERVAL / 2).await;
        timer.mark_active();
        assert_eq!(pause(&mut timer).await, INTERVAL / 2);
    }
}
