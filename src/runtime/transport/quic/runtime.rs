//! What quinn runs on: tokio, with timers that do not ring for a deadline that is long gone (decision 0080).

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A deadline that moves back so far is of a connection with nothing under way; those of a busy one move by microseconds.
const IDLE_THRESHOLD: Duration = Duration::from_millis(250);

/// tokio's, but for its timers.
#[derive(Debug)]
pub(super) struct QuicRuntime;

/// tokio leaves a timer that is moved back where it was, and wakes up then to move it. That is cheap while packets flow, and
/// costs an idle connection a wake-up for each packet that was acknowledged in time.
#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl Runtime for QuicRuntime {
    fn new_timer(&self, due: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(due.into()))))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

impl AsyncTimer for Timer {
    /// quinn polls a timer after it has moved it, so a new one gets its waker.
    fn reset(mut self: Pin<&mut Self>, due: Instant) {
        if due.saturating_duration_since(self.0.deadline().into()) >= IDLE_THRESHOLD {
            self.0.set(sleep_until(due.into()));
        } else {
            self.0.as_mut().reset(due.into());
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// How often a thread goes to sleep until a timer rings that was moved from 10 ms to this.
    fn sleeps_until(moved_to: Duration, runtime: &dyn Runtime) -> usize {
        let sleeps = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&sleeps);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).on_thread_park(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        });
        builder.build().unwrap().block_on(async {
            let begin = runtime.now();
            let mut timer = runtime.new_timer(begin + Duration::from_millis(10));
            assert!(poll_fn(|context| Poll::Ready(timer.as_mut().poll(context))).await.is_pending());
            timer.as_mut().reset(begin + moved_to);
            poll_fn(|context| timer.as_mut().poll(context)).await;
            assert_eq!(runtime.now() - begin, moved_to);
        });
        sleeps.load(Ordering::Relaxed)
    }

    #[test]
    fn a_timer_that_is_moved_far_back_wakes_its_thread_once_less() {
        let far = Duration::from_secs(1);
        assert_eq!(sleeps_until(far, &QuicRuntime) + 1, sleeps_until(far, &TokioRuntime));
    }

    #[test]
    fn one_that_is_moved_a_little_is_tokios() {
        for near in [5, 20].map(Duration::from_millis) {
            assert_eq!(sleeps_until(near, &QuicRuntime), sleeps_until(near, &TokioRuntime));
        }
    }
}
