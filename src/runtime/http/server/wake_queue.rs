//! Wake-ups that come to a thread's connections from other threads.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::ThreadId;
use tokio::sync::Notify;

/// Gathers them: all that come while the thread is busy cost one system call. tokio makes one for each task that is woken from
/// outside its thread (decision 0081).
pub(super) struct WakeQueue {
    owner_thread: ThreadId,
    /// One for each answer, so at most `max_connections` times `max_batch_operations`: connections ask for no more before
    /// they have these, and [`WakeQueue::run`] has its turn after some 30 of them.
    due: Mutex<Vec<Waker>>,
    notify: Notify,
}

/// A task's waker, by way of the queue.
struct QueuedWaker {
    task: Waker,
    queue: Arc<WakeQueue>,
}

thread_local! {
    /// `thread::current` would cost each wake-up two atomic operations.
    static THREAD: ThreadId = std::thread::current().id();
}

impl WakeQueue {
    /// For the tasks of this thread, on which [`WakeQueue::run`] must run as long as they do.
    pub(super) fn new() -> Arc<WakeQueue> {
        Arc::new(WakeQueue { owner_thread: std::thread::current().id(), due: Mutex::default(), notify: Notify::new() })
    }

    /// Passes wake-ups on, for ever.
    pub(super) async fn run(self: Arc<Self>) {
        let mut taken = Vec::new();
        loop {
            self.notify.notified().await;
            std::mem::swap(&mut taken, &mut self.due());
            taken.drain(..).for_each(Waker::wake);
        }
    }

    /// Runs `work`, which must stay in the task that begins it.
    pub(super) async fn drive<F: Future>(self: Arc<Self>, mut work: Pin<&mut F>) -> F::Output {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let waker = Waker::from(Arc::new(QueuedWaker { task, queue: self }));
        poll_fn(|_| work.as_mut().poll(&mut Context::from_waker(&waker))).await
    }

    fn due(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, task: Waker) {
        let mut due = self.due();
        due.push(task);
        let is_first = due.len() == 1;
        drop(due);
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

    /// Stands for a task: counts how often it is woken.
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

    async fn awaited(queue: &Arc<WakeQueue>, answer: oneshot::Receiver<u8>) -> u8 {
        Arc::clone(queue).drive(pin!(answer)).await.unwrap()
    }

    #[test]
    fn many_answers_of_another_thread_wake_this_one_once_each_time() {
        let (queue, running, connections) = (WakeQueue::new(), Arc::<Task>::default(), Arc::<Task>::default());
        let mut run = pin!(Arc::clone(&queue).run());
        assert!(running.poll(run.as_mut()).is_pending());
        for count in [10, 1, 3] {
            let (senders, answers): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
            let mut waiting: Vec<_> = answers.into_iter().map(|answer| Box::pin(awaited(&queue, answer))).collect();
            assert!(waiting.iter_mut().all(|work| connections.poll(work.as_mut()).is_pending()));
            std::thread::spawn(|| senders.into_iter().for_each(|sender| sender.send(7).unwrap())).join().unwrap();
            assert_eq!((running.take_wakes(), connections.take_wakes()), (1, 0));
            assert!(running.poll(run.as_mut()).is_pending());
            assert_eq!((running.take_wakes(), connections.take_wakes()), (0, count));
            assert!(waiting.iter_mut().all(|work| connections.poll(work.as_mut()) == Poll::Ready(7)));
        }
    }

    #[test]
    fn an_answer_of_this_thread_goes_straight_to_its_task() {
        let (queue, connection, (sender, answer)) = (WakeQueue::new(), Arc::<Task>::default(), oneshot::channel());
        let mut waiting = pin!(awaited(&queue, answer));
        assert!(connection.poll(waiting.as_mut()).is_pending());
        sender.send(7).unwrap();
        assert_eq!((connection.take_wakes(), connection.poll(waiting)), (1, Poll::Ready(7)));
    }
}
