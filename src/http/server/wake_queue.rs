//! Batches the wake-ups that other threads send to this thread's connections.

use dunlin_runtime::fairness::lock;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::ThreadId;
use tokio::sync::Notify;

/// Collects cross-thread wake-ups, so that all that arrive while this thread is busy cost one system call. Tokio makes
/// one system call for each task that is woken from another thread.
pub(super) struct WakeQueue {
    owner_thread: ThreadId,
    /// One waker per completed command, so at most `max_connections * MAX_BATCH_OPERATIONS`: a connection submits no
    /// further commands until it is woken.
    pending: Mutex<Vec<Waker>>,
    notify: Notify,
}

/// A waker that goes through the queue when it is called from another thread.
struct QueuedWaker {
    task: Waker,
    queue: Arc<WakeQueue>,
}

thread_local! {
    /// Cached because `thread::current` costs two atomic operations.
    static THREAD: ThreadId = std::thread::current().id();
}

impl WakeQueue {
    /// Creates a queue for the current thread. [`WakeQueue::run`] must run on this thread for as long as the queue is
    /// used.
    pub(super) fn new() -> Arc<WakeQueue> {
        Arc::new(WakeQueue {
            owner_thread: std::thread::current().id(),
            pending: Mutex::default(),
            notify: Notify::new(),
        })
    }

    /// Forwards the queued wake-ups. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let mut taken = Vec::new();
        loop {
            self.notify.notified().await;
            std::mem::swap(&mut taken, &mut lock(&self.pending));
            taken.drain(..).for_each(Waker::wake);
        }
    }

    /// Polls `work` with a waker that uses the queue. The future must not move to another task.
    pub(super) async fn drive<F: Future>(self: Arc<Self>, mut work: Pin<&mut F>) -> F::Output {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let waker = Waker::from(Arc::new(QueuedWaker { task, queue: self }));
        poll_fn(|_| work.as_mut().poll(&mut Context::from_waker(&waker))).await
    }

    fn push(&self, task: Waker) {
        let mut pending = lock(&self.pending);
        pending.push(task);
        let is_first = pending.len() == 1;
        drop(pending);
        if is_first {
            self.notify.notify_one();
        }
    }
}

impl Wake for QueuedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if THREAD.with(|thread| *thread == self.queue.owner_thread) {
            self.task.wake_by_ref();
        } else {
            self.queue.push(self.task.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::sync::oneshot;

    /// A fake task that counts its wake-ups.
    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Task {
        fn poll<F: Future>(self: &Arc<Self>, future: Pin<&mut F>) -> Poll<F::Output> {
            future.poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
        }

        fn take_wakes(&self) -> usize {
            self.0.swap(0, Ordering::Relaxed)
        }
    }

    async fn awaited(queue: &Arc<WakeQueue>, response: oneshot::Receiver<u8>) -> u8 {
        Arc::clone(queue).drive(pin!(response)).await.unwrap()
    }

    #[test]
    fn wakeups_from_another_thread_are_batched() {
        let (queue, running, connections) = (WakeQueue::new(), Arc::<Task>::default(), Arc::<Task>::default());
        let mut run = pin!(Arc::clone(&queue).run());
        assert!(running.poll(run.as_mut()).is_pending());
        for count in [10, 1, 3] {
            let (senders, responses): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
            let mut waiting: Vec<_> =
                responses.into_iter().map(|response| Box::pin(awaited(&queue, response))).collect();
            assert!(waiting.iter_mut().all(|work| connections.poll(work.as_mut()).is_pending()));
            std::thread::spawn(|| senders.into_iter().for_each(|sender| sender.send(7).unwrap())).join().unwrap();
            assert_eq!((running.take_wakes(), connections.take_wakes()), (1, 0));
            assert!(running.poll(run.as_mut()).is_pending());
            assert_eq!((running.take_wakes(), connections.take_wakes()), (0, count));
            assert!(waiting.iter_mut().all(|work| connections.poll(work.as_mut()) == Poll::Ready(7)));
        }
    }

    #[test]
    fn wakeup_from_the_same_thread_bypasses_the_queue() {
        let (queue, connection, (sender, response)) = (WakeQueue::new(), Arc::<Task>::default(), oneshot::channel());
        let mut waiting = pin!(awaited(&queue, response));
        assert!(connection.poll(waiting.as_mut()).is_pending());
        sender.send(7).unwrap();
        assert_eq!((connection.take_wakes(), connection.poll(waiting)), (1, Poll::Ready(7)));
    }
}
