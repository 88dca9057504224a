//! Runs the `async` code of large values as a client of a simulated node.

use crate::checkers::{Property, Violation};
use dunlin_core::control::View;
use dunlin_core::large::{CollectionDuty, ObjectStore};
use dunlin_core::replication::{Command, Failure, ListCommand, Operation, Outcome};
use dunlin_model::base::{Key, Now, Random};
use dunlin_model::ring::Partitioning;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// What a task waits for.
pub(super) enum Call {
    Execute(Command),
    List(ListCommand),
    Sleep(Duration),
}

/// What a task asks of the simulator.
pub(super) enum Output {
    Call(Box<Call>, Reply),
    Count(&'static str),
    Violation(Violation),
    /// A visible value lacks a chunk, or an upload was written twice. That is a violation unless too many disks were lost.
    Corrupt(String),
    /// An audit has ended. Holds the first leak that it found, or the reason why it could not finish.
    Audited(Option<String>),
}

/// Carries the result of a call to its task.
#[derive(Clone, Default)]
pub(super) struct Reply(Arc<Mutex<(Option<Outcome>, Option<Waker>)>>);

/// A task's access to its node.
#[derive(Clone)]
pub(super) struct SimStore(Arc<Mutex<Environment>>);

struct Environment {
    now: Now,
    view: Arc<View>,
    random: Random,
    outputs: Vec<Output>,
}

pub(super) type Job = Pin<Box<dyn Future<Output = ()>>>;

/// A job and its environment.
pub(super) struct Task {
    store: SimStore,
    job: Job,
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the run")
}

impl Task {
    pub(super) fn new(view: Arc<View>, random: Random, job: impl FnOnce(SimStore) -> Job) -> Task {
        let store =
            SimStore(Arc::new(Mutex::new(Environment { now: Now::default(), view, random, outputs: Vec::new() })));
        Task { job: job(store.clone()), store }
    }

    /// Polls the job until it waits or ends.
    pub(super) fn run(&mut self, now: Now, view: &Arc<View>) -> (Poll<()>, Vec<Output>) {
        let mut environment = lock(&self.store.0);
        environment.now = view.time.correct(now);
        environment.view = Arc::clone(view);
        drop(environment);
        let flag = Arc::new(WakeFlag(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&flag));
        let mut state = Poll::Pending;
        while state.is_pending() && flag.0.swap(false, Ordering::Relaxed) {
            state = self.job.as_mut().poll(&mut Context::from_waker(&waker));
        }
        (state, std::mem::take(&mut lock(&self.store.0).outputs))
    }
}

impl Reply {
    /// Ends the call. A sleep has no outcome.
    pub(super) fn send(&self, outcome: Option<Outcome>) {
        let (result, waker) = &mut *lock(&self.0);
        *result = Some(outcome.unwrap_or(Outcome::Failed(Failure::NotReady)));
        waker.take().into_iter().for_each(Waker::wake);
    }
}

impl SimStore {
    pub(super) fn output(&self, output: Output) {
        lock(&self.0).outputs.push(output);
    }

    pub(super) fn fail(&self, detail: String) {
        self.output(Output::Violation(Violation::new(Property::WholeValues, detail)));
    }

    pub(super) fn partitioning(&self) -> Partitioning {
        lock(&self.0).view.layout().partitioning
    }

    /// Returns a random number below `bound`.
    pub(super) fn below(&self, bound: u64) -> u64 {
        lock(&self.0).random.below(bound)
    }

    pub(super) fn chance(&self, probability: f64) -> bool {
        lock(&self.0).random.chance(probability)
    }

    async fn call(&self, call: Call) -> Outcome {
        let reply = Reply::default();
        self.output(Output::Call(Box::new(call), reply.clone()));
        poll_fn(|context| {
            let (result, waker) = &mut *lock(&reply.0);
            *waker = Some(context.waker().clone());
            result.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Fraction of the writes of a chunk list before which the client stalls, so that the collector gets ahead of it.
const STALLED_WRITES: f64 = 0.05;

/// The longest stall in milliseconds. It exceeds the time for which the collector waits for such a write.
const MAX_STALL_MS: u64 = 200_000;

impl ObjectStore for SimStore {
    async fn execute(&self, command: Command) -> Outcome {
        let is_chunked =
            matches!(&command.operation, Operation::Write { content: Some(content), .. } if content.chunks.is_some());
        if is_chunked && self.chance(STALLED_WRITES) {
            self.sleep(Duration::from_millis(self.below(MAX_STALL_MS))).await;
        }
        self.call(Call::Execute(command)).await
    }

    async fn list(&self, command: ListCommand) -> Outcome {
        self.call(Call::List(command)).await
    }

    async fn sleep(&self, duration: Duration) {
        self.call(Call::Sleep(duration)).await;
    }

    fn now(&self) -> Now {
        lock(&self.0).now
    }

    fn random(&self) -> u64 {
        lock(&self.0).random.u64()
    }

    fn replicas(&self) -> usize {
        lock(&self.0).view.layout().copies()
    }

    fn is_misplaced(&self, key: &Key) -> bool {
        lock(&self.0).view.layouts.newest().is_misplaced(key)
    }

    fn is_strong(&self, key: &Key) -> bool {
        lock(&self.0).view.layouts.newest().is_strong(key.as_bytes())
    }

    fn collection_duty(&self, key: &Key) -> Option<CollectionDuty> {
        let view = Arc::clone(&lock(&self.0).view);
        let layout = view.layout();
        let up: Vec<_> =
            layout.primaries(layout.partitioning.of(key)).iter().filter(|node| view.is_up(**node)).collect();
        let stable_layout = (view.layouts.versions.len() == 1 && up.len() == layout.copies()).then_some(layout.version);
        let duty = CollectionDuty { stable_layout, needs_space: !view.full.is_empty() };
        (up.first() == Some(&&view.me)).then_some(duty)
    }
}
