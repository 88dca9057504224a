//! A tokio runtime adapter for quinn whose timers avoid spurious wake-ups on idle connections.

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// A deadline postponed by this much indicates an idle connection. On a busy one, deadlines move by microseconds.
const IDLE_THRESHOLD: Duration = Duration::from_millis(250);

/// Like [`TokioRuntime`], but with different timers.
#[derive(Debug)]
pub(super) struct QuicRuntime;

/// A timer that is replaced rather than reset when it is postponed a long way.
///
/// tokio handles a postponed timer lazily, by waking up at the old deadline. That is cheap on a busy connection, but
/// costs an idle one a wake-up for every acknowledged packet.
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
    /// quinn polls the timer after every reset, so a replacement timer gets the waker.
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

    /// Returns how often the thread parks before a timer fires that was moved from 10 ms to `moved_to`.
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
    fn long_postponement_saves_one_wake_up() {
        let far = Duration::from_secs(1);
        assert_eq!(sleeps_until(far, &QuicRuntime) + 1, sleeps_until(far, &TokioRuntime));
    }

    #[test]
    fn short_postponement_behaves_like_tokio() {
        for near in [5, 20].map(Duration::from_millis) {
            assert_eq!(sleeps_until(near, &QuicRuntime), sleeps_until(near, &TokioRuntime));
        }
    }
}
