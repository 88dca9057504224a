//! A timer with microsecond resolution. Tokio's timers only have millisecond resolution.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// A `timerfd(2)` that is polled together with the sockets. A sleeping thread would instead preempt a local node every
/// time it wakes.
#[derive(Debug)]
pub(super) struct FineTimer(Receiver);

impl FineTimer {
    /// Creates a timer. Requires a Tokio runtime.
    pub(super) fn new() -> io::Result<FineTimer> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // A timerfd is read like a pipe, so Tokio's pipe type can wait on it without unsafe code.
        Receiver::from_owned_fd_unchecked(timer).map(FineTimer)
    }

    /// Sleeps for at least `duration`.
    pub(super) async fn sleep(&mut self, duration: Duration) -> io::Result<()> {
        // A zero duration would disarm the timer.
        let it_value = duration.max(Duration::from_nanos(1)).try_into().map_err(io::Error::other)?;
        let once = Itimerspec { it_value, it_interval: Timespec::default() };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.read_u64().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[tokio::test]
    async fn sleep_lasts_at_least_the_requested_time() {
        let mut timer = FineTimer::new().unwrap();
        for duration in [5_000, 0, 100, 5_000].map(Duration::from_micros) {
            let began = Instant::now();
            tokio::time::timeout(Duration::from_secs(60), timer.sleep(duration)).await.unwrap().unwrap();
            assert!(began.elapsed() >= duration);
        }
    }
}
