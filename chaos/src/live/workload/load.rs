//! Clients that write each record to a random running node and retry on failure.

use super::history::History;
use super::outcome::{FailureClass, Observed, Outcome, WriteEffect};
use super::records::{Record, Records};
use super::stats::{Failure, Latency, LoadStats, RecordState};
use super::tracker::{Attempt, NodeTracker};
use dunlin_client::{Client, ClientError, Request, Response};
use dunlin_model::base::Random;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Client-side timeout. It is well above the nodes' request timeout of 2 s, so only a stuck node reaches it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a record is retried, in addition to the duration of the fault. Equal to the convergence limit.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// Pause before retrying a request that failed at a running node. It doubles with each retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Length at which an error response is truncated in the report.
const MAX_REPORTED_CHARACTERS: usize = 300;

/// A write load and its statistics, shared by its clients.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) tracker: Arc<NodeTracker>,
    pub(crate) records: Arc<Records>,
    client: Client,
    history: Arc<History>,
    inner: Mutex<Inner>,
    /// Clients may take only records with a number below this.
    gate: watch::Sender<usize>,
    /// Number of records that were acknowledged or abandoned.
    settled: watch::Sender<usize>,
    halted: watch::Sender<bool>,
    retry_timeout: Duration,
    /// Minimum time between the starts of two records, across all clients. `None` means no rate limit.
    interval: Option<Duration>,
    ends_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Inner {
    next: usize,
    /// Earliest start of the next record under the rate limit.
    due: Instant,
    rounds: Rounds,
    retry_queue: Vec<usize>,
    random: Random,
    stats: LoadStats,
}

/// Whether each record is written once or repeatedly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rounds {
    One,
    /// Cycle through the records below this number until the load is halted.
    Endless(usize),
}

impl Load {
    /// Creates a load that writes each record once, without a rate limit.
    pub(crate) fn new(
        client: Client,
        tracker: Arc<NodeTracker>,
        records: Arc<Records>,
        random: Random,
        history: Arc<History>,
    ) -> Load {
        let rounds = Rounds::One;
        let again = Vec::new();
        let inner =
            Inner { next: 0, due: Instant::now(), rounds, retry_queue: again, random, stats: LoadStats::default() };
        Load {
            tracker,
            records,
            client: client.with_timeout(RESPONSE_TIMEOUT),
            history,
            inner: Mutex::new(inner),
            gate: watch::Sender::new(usize::MAX),
            settled: watch::Sender::new(0),
            halted: watch::Sender::new(false),
            retry_timeout: GIVE_UP_AFTER,
            interval: None,
            ends_at: Mutex::new(None),
        }
    }

    /// Extends the time for which a record is retried.
    pub(crate) fn with_extra_retry_time(self, by: Duration) -> Load {
        Load { retry_timeout: self.retry_timeout + by, ..self }
    }

    /// Limits the number of records started per second.
    pub(crate) fn with_rate_limit(self, per_second: Option<u64>) -> Load {
        Load { interval: per_second.map(|count| Duration::from_secs(1) / count as u32), ..self }
    }

    /// Starts clients that run until no record is left or the load is halted.
    pub(crate) fn start(self: &Arc<Self>, clients: usize) -> JoinSet<()> {
        self.start_with_timeout(clients, None)
    }

    /// Like [`Load::start`], but sets the `timeout` parameter of each request to `within`, if given.
    pub(crate) fn start_with_timeout(self: &Arc<Self>, clients: usize, within: Option<Duration>) -> JoinSet<()> {
        self.halted.send_replace(false);
        let mut running = JoinSet::new();
        for _ in 0..clients {
            let load = Arc::clone(self);
            running.spawn(async move {
                while let Some(record) = load.next_record().await {
                    load.wait_until_due().await;
                    load.put(record, within).await;
                }
            });
        }
        running
    }

    /// Starts clients that write one record repeatedly until the returned set is dropped.
    pub(crate) fn start_hot_key(self: &Arc<Self>, record: usize, clients: usize) -> JoinSet<()> {
        let mut running = JoinSet::new();
        for _ in 0..clients {
            let load = Arc::clone(self);
            running.spawn(async move {
                loop {
                    load.put(record, None).await;
                    // If no node is up, `put` returns without yielding, which would starve other tasks.
                    tokio::task::yield_now().await;
                }
            });
        }
        running
    }

    /// Writes a record again.
    pub(crate) async fn put_again(&self, record: usize) {
        self.put(record, None).await;
    }

    /// Sets or clears the deadline after which clients take no more records.
    pub(crate) fn end_at(&self, instant: Option<Instant>) {
        *self.ends_at.lock().expect("no code panics while holding this lock") = instant;
    }

    /// Blocks clients from taking `record` or any later record until the gate is moved.
    pub(crate) fn set_gate(&self, record: usize) {
        self.gate.send_replace(record);
    }

    /// Stops clients from taking or retrying records.
    pub(crate) fn halt(&self) {
        self.halted.send_replace(true);
    }

    /// Queues all attempted but unacknowledged records for the next clients.
    pub(crate) fn requeue_unacknowledged(&self) {
        let mut inner = self.inner();
        let open = inner.stats.attempted().into_iter().filter(|(_, state)| *state != RecordState::Acknowledged);
        inner.retry_queue = open.map(|(record, _)| record).collect();
    }

    /// Makes clients rewrite the records taken so far, with the same values, until the load is halted.
    pub(crate) fn repeat_records(&self) {
        let mut inner = self.inner();
        inner.rounds = Rounds::Endless(inner.next);
    }

    /// Like [`Load::repeat_records`], for the first `count` records.
    pub(crate) fn repeat_first(&self, count: usize) {
        self.inner().rounds = Rounds::Endless(count);
    }

    /// Waits until `count` records are acknowledged or abandoned.
    pub(crate) async fn wait_until_settled(&self, count: usize) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.settled.subscribe().wait_for(|settled| *settled >= count).await;
    }

    /// Logs an event in the history and returns the run time in milliseconds.
    pub(crate) fn event(&self, what: &str) -> u64 {
        let at_ms = self.tracker.now_ms();
        self.history.log_event(at_ms, what);
        at_ms
    }

    /// Records that `nodes` are being killed. Clients stop choosing them, and failures are timed from now.
    pub(crate) fn note_kill(&self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.tracker.mark_killed(*node));
        self.tracker.mark_fault();
    }

    /// Records that a fault starts or ends. Failures are timed from now.
    pub(crate) fn note_fault(&self) {
        self.tracker.mark_fault();
    }

    /// Calls a function with the current statistics.
    pub(crate) fn with_stats<T>(&self, inspect: impl FnOnce(&LoadStats) -> T) -> T {
        inspect(&self.inner().stats)
    }

    async fn next_record(&self) -> Option<usize> {
        let mut gate = self.gate.subscribe();
        let mut halted = self.halted.subscribe();
        loop {
            let over = self
                .ends_at
                .lock()
                .expect("no code panics while holding this lock")
                .is_some_and(|end| Instant::now() >= end);
            if *halted.borrow_and_update() || over {
                return None;
            }
            {
                let mut inner = self.inner();
                if let Some(record) = inner.retry_queue.pop() {
                    return Some(record);
                }
                if let Rounds::Endless(end) = inner.rounds
                    && inner.next >= end
                {
                    inner.next = 0;
                }
                if inner.next >= self.records.count() {
                    return None;
                }
                if inner.next < *gate.borrow_and_update() {
                    inner.next += 1;
                    return Some(inner.next - 1);
                }
            }
            tokio::select! {
                _ = gate.changed() => {}
                _ = halted.changed() => {}
            }
        }
    }

    async fn wait_until_due(&self) {
        let Some(interval) = self.interval else { return };
        let due = {
            let mut inner = self.inner();
            // Do not catch up after a stall, which would cause a burst.
            let due = inner.due.max(Instant::now());
            inner.due = due + interval;
            due
        };
        tokio::time::sleep_until(due.into()).await;
    }

    async fn put(&self, number: usize, within: Option<Duration>) {
        let Some(record) = self.records.get(number) else { return };
        let begun = Instant::now();
        let mut attempts = 0u64;
        let mut doubt = WriteEffect::NothingWritten;
        let mut pause = INITIAL_BACKOFF;
        let outcome = loop {
            let Some(attempt) = self.choose() else { break Err(doubt) };
            attempts += 1;
            match self.attempt(number, &record, attempt, within).await {
                Ok(latency_us) => break Ok(Latency { latency_us, node: attempt.node }),
                Err((class, this)) => {
                    doubt = doubt.max(this);
                    if *self.halted.borrow() {
                        break Err(doubt);
                    }
                    if class == FailureClass::Rejected || begun.elapsed() >= self.retry_timeout {
                        self.inner().stats.given_up += 1;
                        break Err(doubt);
                    }
                    // Also back off after a failed connect: this process may be out of file descriptors, and other
                    // tasks must run to close some.
                    if matches!(class, FailureClass::NotWritten | FailureClass::Unknown | FailureClass::ShortTimeout) {
                        tokio::time::sleep(pause).await;
                        pause = (2 * pause).min(MAX_BACKOFF);
                    }
                }
            }
        };
        {
            let mut inner = self.inner();
            if attempts > 1 {
                inner.stats.retried += 1;
            }
            inner.stats.record_outcome(number, outcome);
        }
        self.settled.send_modify(|settled| *settled += 1);
    }

    fn choose(&self) -> Option<Attempt> {
        self.tracker.choose(&mut self.inner().random)
    }

    async fn attempt(
        &self,
        number: usize,
        record: &Record,
        attempt: Attempt,
        within: Option<Duration>,
    ) -> Result<u32, (FailureClass, WriteEffect)> {
        self.inner().stats.attempts += 1;
        let name = format!("put record {number}");
        self.history.log_request(self.tracker.now_ms(), &name, attempt.node);
        let mut request = Request::put(&record.key, record.value.clone()).at(attempt.node);
        if let Some(within) = within {
            request = request.query("timeout", &format!("{}ms", within.as_millis()));
        }
        let begun = Instant::now();
        let result = self.client.send(request).await;
        let latency_us = begun.elapsed().as_micros() as u32;
        let seen = Observed::of(&result);
        let at_ms = self.tracker.now_ms();
        self.history.log_response(at_ms, &name, attempt.node, seen);
        match self.tracker.finish_write(attempt, &result) {
            Outcome::Acknowledged => Ok(latency_us),
            Outcome::Failed(class, doubt) => {
                let given_up = within.is_some() && seen == Observed::Status(504);
                let class = if class == FailureClass::Unknown && given_up { FailureClass::ShortTimeout } else { class };
                self.inner().stats.record_failure(Failure {
                    class,
                    at_ms: attempt.at_ms,
                    since_fault_ms: self.tracker.since_fault_ms(attempt),
                    node: self.tracker.name(attempt.node).to_owned(),
                    what: describe(&result),
                    record: number,
                });
                Err((class, doubt))
            }
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no code panics while holding this lock")
    }
}

fn describe(result: &Result<Response, ClientError>) -> String {
    match result {
        Ok(response) => {
            let body = String::from_utf8_lossy(&response.body);
            format!("{} {}", response.status.as_u16(), body.chars().take(MAX_REPORTED_CHARACTERS).collect::<String>())
        }
        Err(error) => error.to_string(),
    }
}
