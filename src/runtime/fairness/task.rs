//! The state of a task that works for a client: its tenant, and the timer of its requests.

use dunlin_model::base::Tenant;
use std::cell::Cell;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

tokio::task_local! {
    static TASK: TaskState;
}

struct TaskState {
    tenant: Cell<Tenant>,
    idle_timer: Cell<Option<TaskTimer>>,
}

/// A timer for deadlines that are rarely reached. It stays registered with Tokio between the requests of a task, and
/// moves to a later deadline only when it fires.
pub(crate) struct TaskTimer {
    sleep: Pin<Box<Sleep>>,
    /// The waker that `sleep` has registered.
    waker: Option<Waker>,
}

/// Runs `work` on behalf of `tenant`. Tasks that it spawns do not inherit the tenant.
pub fn as_tenant<F: Future>(tenant: Tenant, work: F) -> impl Future<Output = F::Output> {
    TASK.scope(TaskState { tenant: Cell::new(tenant), idle_timer: Cell::new(None) }, work)
}

/// Returns the tenant of the running task, which is [`Tenant::SYSTEM`] outside [`as_tenant`].
pub fn current_tenant() -> Tenant {
    TASK.try_with(|task| task.tenant.get()).unwrap_or_default()
}

/// Changes the tenant of the running task. Does nothing outside [`as_tenant`].
pub fn set_tenant(tenant: Tenant) {
    let _ = TASK.try_with(|task| task.tenant.set(tenant));
}

impl TaskTimer {
    /// Returns a timer that fires no later than `deadline`. It is the idle timer of the running task if possible.
    pub(crate) fn acquire(deadline: Instant) -> TaskTimer {
        match TASK.try_with(|task| task.idle_timer.take()) {
            Ok(Some(timer)) if timer.sleep.deadline() <= deadline => timer,
            _ => TaskTimer { sleep: Box::pin(sleep_until(deadline)), waker: None },
        }
    }

    /// Waits for the `deadline` that was passed to [`Self::acquire`].
    pub(crate) fn poll_until(&mut self, deadline: Instant, context: &mut Context<'_>) -> Poll<()> {
        if !self.sleep.is_elapsed() && self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            return Poll::Pending;
        }
        if self.sleep.deadline() < deadline {
            self.sleep.as_mut().reset(deadline);
        }
        self.waker = Some(context.waker().clone());
        // A task that has used up its budget would otherwise get `Pending` without registering its waker.
        pin!(unconstrained(self.sleep.as_mut())).poll(context)
    }

    /// Keeps the timer for the next request of the running task. Outside [`as_tenant`], drops it.
    pub(crate) fn release(self) {
        let _ = TASK.try_with(|task| task.idle_timer.set(Some(self)));
    }
}
