//! Reads every record back through every node, from as many of its replicas as is asked.

use crate::live::workload::records::{Record, Records, has_valid_hash};
use crate::live::workload::stats::RecordState;
use crate::live::workload::tracker::NodeTracker;
use dunlin::client::{Client, ClientError, Request, Response};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Sent with every read: the replicas asked must answer, and nobody may stand in for one.
const TIMEOUT: &str = "10s";

/// How long the client waits: longer than the node may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Tries of one read: a replica may be late once, not for ever.
const MAX_ATTEMPTS: u32 = 3;

/// Before a read is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Violations told in full; beyond, they are only counted.
const MAX_REPORTED_VIOLATIONS: usize = 20;

/// Between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// What a read found.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Found {
    /// 200, with these bytes, from so many of so many replicas.
    Value { equal: bool, length: usize, whole: bool, acks: String },
    /// 404
    Nothing,
    /// 409
    Siblings,
    /// No answer to be judged.
    Failed(String),
}

/// What all reads found.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ReadBack {
    pub(crate) reads: u64,
    /// Reads that were tried more than once.
    pub(crate) retried: u64,
    pub(crate) seconds: f64,
    pub(crate) violations: u64,
    pub(crate) first_violations: Vec<String>,
}

/// From how many replicas each record is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadQuorum {
    pub(crate) required: usize,
    pub(crate) replicas: usize,
    pub(crate) agreement: Agreement,
}

/// Must all nodes say the same of a record in doubt?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// Replicas are, or should be, equal.
    Required,
    /// They need not be yet.
    NotRequired,
}

/// The work of all readers.
struct Readers {
    client: Client,
    tracker: Arc<NodeTracker>,
    records: Arc<Records>,
    attempted: Vec<(usize, RecordState)>,
    quorum: ReadQuorum,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next: usize,
    reading: ReadBack,
    /// Records in doubt: are they there? The first node's answer.
    in_doubt: BTreeMap<usize, bool>,
    logged_at: Option<Instant>,
}

/// Reads all of these records through all nodes, so many at a time.
pub(crate) async fn read_back(
    client: Client,
    fleet: Arc<NodeTracker>,
    records: Arc<Records>,
    tried: Vec<(usize, RecordState)>,
    of: ReadQuorum,
    clients: usize,
) -> ReadBack {
    let client = client.with_timeout(RESPONSE_TIMEOUT);
    let begun = Instant::now();
    let readers =
        Arc::new(Readers { client, tracker: fleet, records, attempted: tried, quorum: of, inner: Mutex::default() });
    let mut running = JoinSet::new();
    for _ in 0..clients {
        let readers = Arc::clone(&readers);
        running.spawn(async move {
            while let Some((node, record, state)) = readers.next_read() {
                readers.check(node, record, state).await;
            }
        });
    }
    running.join_all().await;
    let mut reading = std::mem::take(&mut readers.inner().reading);
    reading.seconds = begun.elapsed().as_secs_f64();
    reading
}

impl Readers {
    /// The next read: all records at one node, then at the next.
    fn next_read(&self) -> Option<(usize, usize, RecordState)> {
        let mut inner = self.inner();
        let (node, at) = (inner.next.checked_div(self.attempted.len())?, inner.next % self.attempted.len());
        if node >= self.tracker.count() {
            return None;
        }
        inner.next += 1;
        if inner.logged_at.is_none_or(|told| told.elapsed() >= PROGRESS_INTERVAL) {
            inner.logged_at = Some(Instant::now());
            let (reads, violations) = (inner.reading.reads, inner.reading.violations);
            let all = self.attempted.len() * self.tracker.count();
            let seconds = self.tracker.now_ms() as f64 / 1e3;
            eprintln!("chaos: {seconds:6.1} s  {reads} of {all} reads, {violations} wrong");
        }
        let (record, state) = self.attempted[at];
        Some((node, record, state))
    }

    async fn check(&self, node: usize, number: usize, state: RecordState) {
        let Some(record) = self.records.get(number) else { return };
        let mut tries = 0;
        let found = loop {
            tries += 1;
            let required = self.quorum.required.to_string();
            let request = Request::get(&record.key).query("r", &required).query("sloppy", "false");
            let found = found(&self.client.send(request.query("timeout", TIMEOUT).at(node)).await, &record);
            if tries == MAX_ATTEMPTS || !matches!(found, Found::Failed(_)) {
                break found;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        let mut inner = self.inner();
        inner.reading.reads += 1;
        inner.reading.retried += u64::from(tries > 1);
        let wrong = check_read(state, &found, self.quorum).err().or_else(|| {
            let demanded = self.quorum.agreement == Agreement::Required;
            inner.disagreement(number, state, &found).filter(|_| demanded)
        });
        if let Some(wrong) = wrong {
            inner.reading.violations += 1;
            if inner.reading.first_violations.len() < MAX_REPORTED_VIOLATIONS {
                let key = String::from_utf8_lossy(&record.key);
                inner
                    .reading
                    .first_violations
                    .push(format!("{key} (record {number}) through {}: {wrong}", self.tracker.name(node)));
            }
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("held only within this file, where nothing panics while it is")
    }
}

impl Inner {
    /// Two nodes that ask the same replicas see the same, also of a record in doubt.
    fn disagreement(&mut self, record: usize, state: RecordState, found: &Found) -> Option<String> {
        let there = matches!(found, Found::Value { .. });
        if state != RecordState::InDoubt {
            return None;
        }
        let first = *self.in_doubt.entry(record).or_insert(there);
        let is = |there| if there { "there" } else { "not there" };
        (first != there).then(|| format!("{}, and through another node {}", is(there), is(first)))
    }
}

fn found(result: &Result<Response, ClientError>, record: &Record) -> Found {
    match result {
        Err(error) => Found::Failed(error.to_string()),
        Ok(answer) => match answer.status.as_u16() {
            200 => Found::Value {
                equal: answer.body == record.value,
                length: answer.body.len(),
                whole: has_valid_hash(&answer.body),
                acks: answer.header("dunlin-acks").unwrap_or("none told").to_owned(),
            },
            404 => Found::Nothing,
            409 => Found::Siblings,
            status => Found::Failed(format!("{status} {}", answer.code().unwrap_or_default())),
        },
    }
}

/// Is what was found what is promised?
fn check_read(state: RecordState, found: &Found, of: ReadQuorum) -> Result<(), String> {
    match (state, found) {
        (_, Found::Failed(why)) => Err(format!("cannot be read: {why}")),
        (_, Found::Siblings) => Err("has siblings, though all its writes were the same".into()),
        (RecordState::Acknowledged, Found::Nothing) => Err("was acknowledged and is lost".into()),
        (RecordState::NotWritten | RecordState::InDoubt, Found::Nothing) => Ok(()),
        (_, Found::Value { equal: false, length, whole, .. }) => {
            let of = if *whole { "another record's value" } else { "no value of this run" };
            Err(format!("has other bytes than were written: {length} of them, {of}"))
        }
        (RecordState::NotWritten, Found::Value { .. }) => Err("was answered as not written, and is there".into()),
        (RecordState::Acknowledged | RecordState::InDoubt, Found::Value { acks, .. }) => {
            let ReadQuorum { required, replicas, .. } = of;
            let enough = (required..=replicas).any(|number| *acks == format!("{number}/{replicas}"));
            if enough { Ok(()) } else { Err(format!("was read from {acks} replicas instead of {required}/{replicas}")) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: ReadQuorum = ReadQuorum { required: 3, replicas: 3, agreement: Agreement::Required };

    fn value() -> Found {
        Found::Value { equal: true, length: 5, whole: false, acks: "3/3".into() }
    }

    fn other_value() -> Found {
        Found::Value { equal: false, length: 5, whole: true, acks: "3/3".into() }
    }

    #[test]
    fn what_is_promised_is_accepted() {
        assert_eq!(check_read(RecordState::Acknowledged, &value(), ALL), Ok(()));
        assert_eq!(check_read(RecordState::InDoubt, &value(), ALL), Ok(()));
        assert_eq!(check_read(RecordState::InDoubt, &Found::Nothing, ALL), Ok(()));
        assert_eq!(check_read(RecordState::NotWritten, &Found::Nothing, ALL), Ok(()));
    }

    #[test]
    fn every_broken_promise_is_noticed() {
        let notices = |state, found: &Found, word: &str| {
            let wrong = check_read(state, found, ALL).unwrap_err();
            assert!(wrong.contains(word), "{wrong}");
        };
        notices(RecordState::Acknowledged, &Found::Nothing, "lost");
        notices(RecordState::NotWritten, &value(), "not written");
        for state in [RecordState::Acknowledged, RecordState::InDoubt, RecordState::NotWritten] {
            notices(state, &other_value(), "other bytes");
            notices(state, &Found::Siblings, "siblings");
            notices(state, &Found::Failed("504".into()), "504");
        }
        let two = Found::Value { equal: true, length: 5, whole: false, acks: "2/3".into() };
        notices(RecordState::Acknowledged, &two, "2/3");
        assert_eq!(check_read(RecordState::Acknowledged, &two, ReadQuorum { required: 2, ..ALL }), Ok(()));
    }

    #[test]
    fn nodes_that_disagree_about_a_record_in_doubt_are_noticed() {
        let mut inner = Inner::default();
        assert_eq!(inner.disagreement(1, RecordState::InDoubt, &Found::Nothing), None);
        assert_eq!(inner.disagreement(1, RecordState::InDoubt, &Found::Nothing), None);
        assert!(inner.disagreement(1, RecordState::InDoubt, &value()).is_some());
        assert_eq!(inner.disagreement(2, RecordState::InDoubt, &value()), None);
    }
}
