//! A timer of microseconds; tokio's own count in milliseconds.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// A `timerfd(2)`, waited for together with the sockets: a thread that sleeps instead would take a core from a node each time it wakes.
#[derive(Debug)]
pub(super) struct FineTimer(Receiver);

impl FineTimer {
    /// Must be called within a tokio runtime.
    pub(super) fn new() -> io::Result<FineTimer> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // It is read like a pipe, and tokio has no other safe way to wait for a descriptor.
        Receiver::from_owned_fd_unchecked(timer).map(FineTimer)
    }

    /// Waits at least so long.
    pub(super) async fn sleep(&mut self, duration: Duration) -> io::Result<()> {
        // Zero would turn it off.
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
    async fn each_sleep_ends_and_none_too_soon() {
        let mut timer = FineTimer::new().unwrap();
        for duration in [5_000, 0, 100, 5_000].map(Duration::from_micros) {
            let began = Instant::now();
            tokio::time::timeout(Duration::from_secs(60), timer.sleep(duration)).await.unwrap().unwrap();
            assert!(began.elapsed() >= duration);
        }
    }
}
