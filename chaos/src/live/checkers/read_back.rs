//! Read-back checker: reads every attempted record through every node and compares it with the write results.

use crate::live::workload::records::{Record, Records, has_valid_hash};
use crate::live::workload::stats::RecordState;
use crate::live::workload::tracker::NodeTracker;
use dunlin_api::header;
use dunlin_client::{Client, ClientError, Request, Response};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Request timeout of each read. It is long because the reads use strict quorums.
const TIMEOUT: &str = "10s";

/// Client-side timeout, longer than the request timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Attempts per read, so that one slow replica response does not fail the run.
const MAX_ATTEMPTS: u32 = 3;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Number of violations that are reported in detail. Further violations are only counted.
const MAX_REPORTED_VIOLATIONS: usize = 20;

/// Time between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The result of reading a record.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Found {
    /// Status 200. `equal` compares the value with the record, `whole` checks its hash, and `acks` is the `Dunlin-Acks`
    /// header.
    Value { equal: bool, length: usize, whole: bool, acks: String },
    /// Status 404.
    Nothing,
    /// Status 409.
    Siblings,
    /// Any other status, or no response.
    Failed(String),
}

/// The results of all reads.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ReadBack {
    pub(crate) reads: u64,
    /// Number of reads that needed more than one attempt.
    pub(crate) retried: u64,
    pub(crate) seconds: f64,
    pub(crate) violations: u64,
    pub(crate) first_violations: Vec<String>,
}

/// How many replicas each read must reach, and whether nodes must agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadQuorum {
    pub(crate) required: usize,
    pub(crate) replicas: usize,
    pub(crate) agreement: Agreement,
}

/// Whether all nodes must return the same result for a record in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// Replicas have converged, so the results must agree.
    Required,
    /// Replicas may still differ.
    NotRequired,
}

/// State shared by the reading clients.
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
    results: ReadBack,
    /// For each record in doubt, whether the first read found it.
    in_doubt: BTreeMap<usize, bool>,
    logged_at: Option<Instant>,
}

/// Reads the given records through every node, with `clients` concurrent readers.
pub(crate) async fn read_back(
    client: Client,
    tracker: Arc<NodeTracker>,
    records: Arc<Records>,
    attempted: Vec<(usize, RecordState)>,
    of: ReadQuorum,
    clients: usize,
) -> ReadBack {
    let client = client.with_timeout(RESPONSE_TIMEOUT);
    let begun = Instant::now();
    let readers = Arc::new(Readers { client, tracker, records, attempted, quorum: of, inner: Mutex::default() });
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
    let mut results = std::mem::take(&mut readers.inner().results);
    results.seconds = begun.elapsed().as_secs_f64();
    results
}

impl Readers {
    /// Returns the node, record and expected state of the next read. All records are read through one node before the
    /// next.
    fn next_read(&self) -> Option<(usize, usize, RecordState)> {
        let mut inner = self.inner();
        let node = inner.next.checked_div(self.attempted.len())?;
        let at = inner.next % self.attempted.len();
        if node >= self.tracker.count() {
            return None;
        }
        inner.next += 1;
        if inner.logged_at.is_none_or(|logged| logged.elapsed() >= PROGRESS_INTERVAL) {
            inner.logged_at = Some(Instant::now());
            let reads = inner.results.reads;
            let violations = inner.results.violations;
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
        inner.results.reads += 1;
        if tries > 1 {
            inner.results.retried += 1;
        }
        let wrong = check_read(state, &found, self.quorum).err().or_else(|| {
            let must_agree = self.quorum.agreement == Agreement::Required;
            inner.disagreement(number, state, &found).filter(|_| must_agree)
        });
        if let Some(wrong) = wrong {
            inner.results.violations += 1;
            if inner.results.first_violations.len() < MAX_REPORTED_VIOLATIONS {
                let key = String::from_utf8_lossy(&record.key);
                inner
                    .results
                    .first_violations
                    .push(format!("{key} (record {number}) through {}: {wrong}", self.tracker.name(node)));
            }
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no code panics while holding this lock")
    }
}

impl Inner {
    /// Reports a record in doubt that exists through one node but not through another.
    fn disagreement(&mut self, record: usize, state: RecordState, found: &Found) -> Option<String> {
        let there = matches!(found, Found::Value { .. });
        if state != RecordState::InDoubt {
            return None;
        }
        let first = *self.in_doubt.entry(record).or_insert(there);
        let is = |there| if there { "present" } else { "absent" };
        (first != there).then(|| format!("convergence: {}, but {} through another node", is(there), is(first)))
    }
}

fn found(result: &Result<Response, ClientError>, record: &Record) -> Found {
    match result {
        Err(error) => Found::Failed(error.to_string()),
        Ok(response) => match response.status.as_u16() {
            200 => Found::Value {
                equal: response.body == record.value,
                length: response.body.len(),
                whole: has_valid_hash(&response.body),
                acks: response.header(header::ACKS).unwrap_or("an unknown number of").to_owned(),
            },
            404 => Found::Nothing,
            409 => Found::Siblings,
            status => Found::Failed(format!("{status} {}", response.code().unwrap_or_default())),
        },
    }
}

/// Checks the result of a read against the state of the record.
fn check_read(state: RecordState, found: &Found, of: ReadQuorum) -> Result<(), String> {
    match (state, found) {
        (_, Found::Failed(why)) => Err(format!("cannot be read: {why}")),
        (_, Found::Siblings) => Err("has siblings although all writes had the same value".into()),
        (RecordState::Acknowledged, Found::Nothing) => Err("durability: the acknowledged write is lost".into()),
        (RecordState::NotWritten | RecordState::InDoubt, Found::Nothing) => Ok(()),
        (_, Found::Value { equal: false, length, whole, .. }) => {
            let of = if *whole { "another record's value" } else { "a value that this run never wrote" };
            Err(format!("integrity: wrong value of {length} bytes, {of}"))
        }
        (RecordState::NotWritten, Found::Value { .. }) => {
            Err("accurate errors: reported as not written, but exists".into())
        }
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
    fn correct_reads_are_accepted() {
        assert_eq!(check_read(RecordState::Acknowledged, &value(), ALL), Ok(()));
        assert_eq!(check_read(RecordState::InDoubt, &value(), ALL), Ok(()));
        assert_eq!(check_read(RecordState::InDoubt, &Found::Nothing, ALL), Ok(()));
        assert_eq!(check_read(RecordState::NotWritten, &Found::Nothing, ALL), Ok(()));
    }

    #[test]
    fn each_violation_is_detected() {
        let detects = |state, found: &Found, word: &str| {
            let wrong = check_read(state, found, ALL).unwrap_err();
            assert!(wrong.contains(word), "{wrong}");
        };
        detects(RecordState::Acknowledged, &Found::Nothing, "lost");
        detects(RecordState::NotWritten, &value(), "not written");
        for state in [RecordState::Acknowledged, RecordState::InDoubt, RecordState::NotWritten] {
            detects(state, &other_value(), "wrong value");
            detects(state, &Found::Siblings, "siblings");
            detects(state, &Found::Failed("504".into()), "504");
        }
        let two = Found::Value { equal: true, length: 5, whole: false, acks: "2/3".into() };
        detects(RecordState::Acknowledged, &two, "2/3");
        assert_eq!(check_read(RecordState::Acknowledged, &two, ReadQuorum { required: 2, ..ALL }), Ok(()));
    }

    #[test]
    fn disagreement_about_record_in_doubt_is_detected() {
        let mut inner = Inner::default();
        assert_eq!(inner.disagreement(1, RecordState::InDoubt, &Found::Nothing), None);
        assert_eq!(inner.disagreement(1, RecordState::InDoubt, &Found::Nothing), None);
        assert!(inner.disagreement(1, RecordState::InDoubt, &value()).is_some());
        assert_eq!(inner.disagreement(2, RecordState::InDoubt, &value()), None);
    }
}
