//! When a driver looks around: often while something happens, seldom while nothing does (decision 0080).

use crate::node::{Input, StoreResponse};
use crate::replication::Message;
use std::time::Duration;
use tokio::time::{Interval, MissedTickBehavior};

/// How old the status that HTTP shows may be.
const INTERVAL: Duration = Duration::from_millis(200);

/// Between two looks at a node to which nothing happens: they find nothing, unless something was missed.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Whatever stirs it is followed by a look within [`INTERVAL`].
pub(super) struct HousekeepingTimer {
    due: Interval,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Something has happened since the last look.
    Active,
    /// Nothing has.
    Quiet,
    /// Nor before it.
    Idle,
}

impl HousekeepingTimer {
    /// A look is due at once. Must be called within the runtime that waits for it.
    pub(super) fn new() -> Self {
        let mut due = tokio::time::interval(INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { due, state: State::Active }
    }

    /// Waits for the next look; says how late it is. Cancel-safe.
    pub(super) async fn due(&mut self) -> Duration {
        let late = self.due.tick().await.elapsed();
        self.state = if self.state == State::Active { State::Quiet } else { State::Idle };
        if self.is_idle() {
            self.due.reset_after(IDLE_INTERVAL);
        }
        late
    }

    /// Something happens that a look might find.
    pub(super) fn mark_active(&mut self) {
        if self.is_idle() {
            self.due.reset();
        }
        self.state = State::Active;
    }

    /// Is the next look far away?
    pub(super) fn is_idle(&self) -> bool {
        self.state == State::Idle
    }
}

/// Does it come to a node that nobody uses, too? Whatever follows from it and changes the status comes as another input.
pub(super) fn is_routine(input: &Input) -> bool {
    match input {
        Input::Tick | Input::Store { response: StoreResponse::Read(_), .. } => true,
        Input::Message { message: Message::ClockResponse { clocks, .. }, .. } => clocks.is_empty(),
        Input::Message { message, .. } => {
            matches!(message, Message::ClockDigest { .. } | Message::ClocksDiffer { .. } | Message::ClockQuery { .. })
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    async fn pause(lookout: &mut HousekeepingTimer) -> Duration {
        let begin = Instant::now();
        lookout.due().await;
        begin.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn looks_are_seldom_until_something_happens() {
        let mut lookout = HousekeepingTimer::new();
        for expected in [Duration::ZERO, INTERVAL, IDLE_INTERVAL, IDLE_INTERVAL] {
            assert_eq!(pause(&mut lookout).await, expected);
        }
        for _ in 0..3 {
            lookout.mark_active();
            assert_eq!(pause(&mut lookout).await, INTERVAL);
        }
        assert_eq!([pause(&mut lookout).await, pause(&mut lookout).await], [INTERVAL, IDLE_INTERVAL]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_happens_all_the_time_puts_no_look_off() {
        let mut lookout = HousekeepingTimer::new();
        lookout.due().await;
        lookout.mark_active();
        tokio::time::advance(INTERVAL / 2).await;
        lookout.mark_active();
        assert_eq!(pause(&mut lookout).await, INTERVAL / 2);
    }
}
