//! Clients that write every record once, each to a random living node, and again elsewhere if that fails.

use super::history::History;
use super::outcome::{FailureClass, Observed, Outcome, WriteEffect};
use super::records::{Record, Records};
use super::stats::{Latency, LoadStats, RecordState};
use super::tracker::{Attempt, NodeTracker};
use dunlin::base::Random;
use dunlin::client::{Client, ClientError, Request, Response};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long a client waits for an answer: well above the time-out of a request (2 s), so that what
/// ends here is a node that does not keep it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one record is tried, besides the time for which a scenario may keep it from being written: as long as a cluster may
/// take to converge.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// Before a request that failed at a living node goes elsewhere. It doubles each time, so that they do not become a storm.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// Where it stops to double.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Characters of an error's body that are kept.
const MAX_REPORTED_CHARACTERS: usize = 300;

/// A load and its accounts, shared by its clients.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) tracker: Arc<NodeTracker>,
    pub(crate) records: Arc<Records>,
    client: Client,
    history: Arc<History>,
    inner: Mutex<Inner>,
    /// Records below this number may be taken.
    gate: watch::Sender<usize>,
    /// Records that are done with, one way or the other.
    settled: watch::Sender<usize>,
    halted: watch::Sender<bool>,
    retry_timeout: Duration,
    /// Between two records taken, by whichever clients; none if they go as fast as they can.
    interval: Option<Duration>,
    ends_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Inner {
    next: usize,
    /// When the next record may be written, if that is a question of time.
    due: Instant,
    rounds: Rounds,
    retry_queue: Vec<usize>,
    random: Random,
    stats: LoadStats,
}

/// How often every record is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rounds {
    One,
    /// Those up to this number again and again, until the load is halted.
    Endless(usize),
}

impl Load {
    /// A load that takes all records as fast as it can.
    pub(crate) fn new(
        client: Client,
        fleet: Arc<NodeTracker>,
        records: Arc<Records>,
        random: Random,
        history: Arc<History>,
    ) -> Load {
        let (rounds, again, book) = (Rounds::One, Vec::new(), LoadStats::default());
        let inner = Inner { next: 0, due: Instant::now(), rounds, retry_queue: again, random, stats: book };
        Load {
            tracker: fleet,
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

    /// The same, with records tried for so much longer.
    pub(crate) fn with_extra_retry_time(self, by: Duration) -> Load {
        Load { retry_timeout: self.retry_timeout + by, ..self }
    }

    /// The same, with at most so many records begun a second.
    pub(crate) fn with_rate_limit(self, a_second: Option<u64>) -> Load {
        Load { interval: a_second.map(|count| Duration::from_secs(1) / count as u32), ..self }
    }

    /// Starts so many clients; they end when there is nothing left to take, or when the load is halted.
    pub(crate) fn start(self: &Arc<Self>, clients: usize) -> JoinSet<()> {
        self.start_with_timeout(clients, None)
    }

    /// The same, but nodes are to give requests up after so long, if it says so.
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

    /// Starts so many clients that write one record again and again, until they are dropped.
    pub(crate) fn start_hot_key(self: &Arc<Self>, record: usize, clients: usize) -> JoinSet<()> {
        let mut running = JoinSet::new();
        for _ in 0..clients {
            let load = Arc::clone(self);
            running.spawn(async move {
                loop {
                    load.put(record, None).await;
                    // With no node up it returns at once, and others must have a turn.
                    tokio::task::yield_now().await;
                }
            });
        }
        running
    }

    /// Writes a record once more.
    pub(crate) async fn put_again(&self, record: usize) {
        self.put(record, None).await;
    }

    /// No record is taken after this instant, if there is one.
    pub(crate) fn end_at(&self, instant: Option<Instant>) {
        *self.ends_at.lock().expect("held for this statement only") = instant;
    }

    /// Holds back records from this number on, until the gate is moved.
    pub(crate) fn set_gate(&self, record: usize) {
        self.gate.send_replace(record);
    }

    /// Takes no more records, and tries none again.
    pub(crate) fn halt(&self) {
        self.halted.send_replace(true);
    }

    /// Puts what is not acknowledged back, to be tried again by the next clients.
    pub(crate) fn requeue_unacknowledged(&self) {
        let mut inner = self.inner();
        let open = inner.stats.attempted().into_iter().filter(|(_, state)| *state != RecordState::Acknowledged);
        inner.retry_queue = open.map(|(record, _)| record).collect();
    }

    /// Writes the records again and again from here on, each with the value it has.
    pub(crate) fn repeat_records(&self) {
        let mut inner = self.inner();
        inner.rounds = Rounds::Endless(inner.next);
    }

    /// Returns when so many records are done with.
    pub(crate) async fn wait_until_settled(&self, count: usize) {
        // The sender is in `self`.
        let _ = self.settled.subscribe().wait_for(|settled| *settled >= count).await;
    }

    /// Notes what happens, and returns when that was.
    pub(crate) fn event(&self, what: &str) -> u64 {
        let at_ms = self.tracker.now_ms();
        self.history.log_event(at_ms, what);
        at_ms
    }

    /// These nodes are being killed: nobody is sent there any more, and failures are timed from now.
    pub(crate) fn note_kill(&self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.tracker.mark_killed(*node));
        self.inner().stats.note_fault(self.tracker.now_ms());
    }

    /// Something begins or ends that may make requests fail: failures are timed from now.
    pub(crate) fn note_fault(&self) {
        self.inner().stats.note_fault(self.tracker.now_ms());
    }

    /// Looks into the accounts.
    pub(crate) fn with_stats<T>(&self, look: impl FnOnce(&LoadStats) -> T) -> T {
        look(&self.inner().stats)
    }

    async fn next_record(&self) -> Option<usize> {
        let (mut gate, mut halted) = (self.gate.subscribe(), self.halted.subscribe());
        loop {
            let over =
                self.ends_at.lock().expect("held for this statement only").is_some_and(|end| Instant::now() >= end);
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
            // What a stall has left out is not made up for.
            let due = inner.due.max(Instant::now());
            inner.due = due + interval;
            due
        };
        tokio::time::sleep_until(due.into()).await;
    }

    async fn put(&self, number: usize, within: Option<Duration>) {
        let Some(record) = self.records.get(number) else { return };
        let (begun, mut attempts, mut doubt) = (Instant::now(), 0u64, WriteEffect::NothingWritten);
        let mut pause = INITIAL_BACKOFF;
        let outcome = loop {
            let Some(mark) = self.choose() else { break Err(doubt) };
            attempts += 1;
            match self.attempt(number, &record, mark, within).await {
                Ok(latency_us) => break Ok(Latency { latency_us, node: mark.node }),
                Err((class, this)) => {
                    doubt = doubt.max(this);
                    if *self.halted.borrow() {
                        break Err(doubt);
                    }
                    if class == FailureClass::Rejected || begun.elapsed() >= self.retry_timeout {
                        self.inner().stats.given_up += 1;
                        break Err(doubt);
                    }
                    // Also one without a connection: this process may have too many, and others need the thread to close some.
                    if matches!(class, FailureClass::NotWritten | FailureClass::Unknown | FailureClass::Impatient) {
                        tokio::time::sleep(pause).await;
                        pause = (2 * pause).min(MAX_BACKOFF);
                    }
                }
            }
        };
        {
            let mut inner = self.inner();
            inner.stats.retried += u64::from(attempts > 1);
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
        mark: Attempt,
        within: Option<Duration>,
    ) -> Result<u32, (FailureClass, WriteEffect)> {
        self.inner().stats.attempts += 1;
        let name = format!("put record {number}");
        self.history.log_request(self.tracker.now_ms(), &name, mark.node);
        let mut request = Request::put(&record.key, record.value.clone()).at(mark.node);
        if let Some(within) = within {
            request = request.query("timeout", &format!("{}ms", within.as_millis()));
        }
        let begun = Instant::now();
        let result = self.client.send(request).await;
        let latency_us = begun.elapsed().as_micros() as u32;
        let (seen, at_ms) = (Observed::of(&result), self.tracker.now_ms());
        self.history.log_response(at_ms, &name, mark.node, seen);
        match self.tracker.outcome(mark, seen) {
            Outcome::Acknowledged => Ok(latency_us),
            Outcome::Failed(class, doubt) => {
                let given_up = within.is_some() && matches!(seen, Observed::Status(504) | Observed::LostAt(_));
                let class = if class == FailureClass::Unknown && given_up { FailureClass::Impatient } else { class };
                let node = self.tracker.name(mark.node).to_owned();
                self.inner().stats.record_failure(class, mark.at_ms, node, describe(&result), number);
                Err((class, doubt))
            }
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("held only within this file, where nothing panics while it is")
    }
}

fn describe(result: &Result<Response, ClientError>) -> String {
    match result {
        Ok(answer) => {
            let body = String::from_utf8_lossy(&answer.body);
            format!("{} {}", answer.status.as_u16(), body.chars().take(MAX_REPORTED_CHARACTERS).collect::<String>())
        }
        Err(error) => error.to_string(),
    }
}
