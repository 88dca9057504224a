//! Runs the `async` code of clients between events.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Polls `future` until it ends or waits for an event. Its parts can wake each other.
pub(crate) fn poll_until_idle<F: Future + ?Sized>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    let flag = Arc::new(WakeFlag(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&flag));
    let mut state = Poll::Pending;
    while state.is_pending() && flag.0.swap(false, Ordering::Relaxed) {
        state = future.as_mut().poll(&mut Context::from_waker(&waker));
    }
    state
}
