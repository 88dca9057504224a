//! One client of strong keys: sends requests, classifies the responses, and records them.

use super::history::{Group, History, Operation};
use crate::live::workload::outcome::Observed;
use dunlin_api::header;
use dunlin_client::{Client, Request, Response};
use dunlin_model::base::Random;
use dunlin_sim::checkers::ValueId;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The server-side timeout of a request. It is short, so that a client of an isolated node keeps trying.
const TIMEOUT: &str = "2s";

/// The error codes that a fault or another client can cause, and which promise that nothing was written.
const CONFLICT_CODES: [&str; 3] = ["transaction_conflict", "transaction_not_found", "locked"];

/// Why an operation has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The node could not serve the request, and nothing was written.
    Unavailable,
    /// Another transaction interfered or this one was lost, and nothing was written.
    Conflict,
    /// A write may have taken effect.
    Unknown,
}

/// A client that sends one request at a time. It stays with its node during faults, because a node that is isolated or
/// resumes after a pause is the most likely to respond from outdated state.
#[derive(Debug)]
pub(super) struct Session {
    client: Arc<Client>,
    history: Arc<Mutex<History>>,
    node: usize,
    pub(super) random: Random,
}

/// The result of reading one key.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) value: ValueId,
    pub(super) context: String,
}

impl Failure {
    /// Returns how long a client pauses after this failure, so that it does not flood a node that is down.
    pub(super) fn pause(self) -> Duration {
        if self == Failure::Conflict { Duration::ZERO } else { Duration::from_millis(50) }
    }
}

pub(super) fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().expect("no code panics while holding this lock")
}

impl Session {
    pub(super) fn new(client: Arc<Client>, history: Arc<Mutex<History>>, node: usize, random: Random) -> Session {
        Session { client, history, node, random }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    pub(super) fn node(&self) -> usize {
        self.node
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.random.below(self.client.nodes() as u64) as usize
    }

    /// Starts an operation. Call it before the first request is sent.
    pub(super) fn begin(&self, group: Group) -> Operation {
        Operation::new(group, self.node + 1, self.history().now_us())
    }

    /// Records an operation that succeeded, or a write that may have. Returns `result`.
    pub(super) fn end(&self, mut operation: Operation, result: Result<(), Failure>) -> Result<(), Failure> {
        let mut history = self.history();
        operation.end_us = result.is_ok().then(|| history.now_us());
        match result {
            Err(Failure::Unavailable | Failure::Conflict) => history.refused += 1,
            Ok(()) | Err(Failure::Unknown) => history.record(operation),
        }
        result
    }

    /// Records a response that no fault justifies. Its effect is unknown.
    pub(super) fn violation(&self, what: String) -> Failure {
        self.history().violations.push(what);
        Failure::Unknown
    }

    /// Sends a request to this client's node, and returns the response if it has one of the `expected` statuses.
    pub(super) async fn send(&self, request: Request, expected: &[u16]) -> Result<Response, Failure> {
        self.send_to(self.node, request, expected).await
    }

    /// Like [`Self::send`], for any node.
    pub(super) async fn send_to(&self, node: usize, request: Request, expected: &[u16]) -> Result<Response, Failure> {
        let what = format!("{} {}", request.method, request.path);
        let request = if request.path.contains("timeout=") { request } else { request.query("timeout", TIMEOUT) };
        let result = self.client.send(request.at(node)).await;
        let seen = Observed::of(&result);
        let Ok(response) = result else {
            return Err(if seen == Observed::Unreachable { Failure::Unavailable } else { Failure::Unknown });
        };
        match response.status.as_u16() {
            404 | 409 | 423 if response.code().is_some_and(|code| CONFLICT_CODES.contains(&code.as_str())) => {
                Err(Failure::Conflict)
            }
            status if expected.contains(&status) => Ok(response),
            429 | 503 => Err(Failure::Unavailable),
            504 => Err(Failure::Unknown),
            status => {
                let body = String::from_utf8_lossy(&response.body);
                Err(self.violation(format!("accurate errors: {what} got {status}: {body}")))
            }
        }
    }

    /// Parses a value that a client has written.
    pub(super) fn parse(&self, text: &str) -> Result<u64, Failure> {
        text.parse().map_err(|_| self.violation(format!("integrity: no client wrote the value {text:?}")))
    }

    /// Returns the value in the response to a GET.
    pub(super) fn value_in(&self, response: &Response) -> Result<ValueId, Failure> {
        (response.status == 200).then(|| self.parse(&String::from_utf8_lossy(&response.body))).transpose()
    }

    /// Reads one key, and records the read.
    pub(super) async fn read(&self, group: Group, index: usize) -> Result<Read, Failure> {
        let operation = self.begin(group);
        let response = self.send(Request::get(group.key(index).as_bytes()), &[200, 404]).await?;
        let value = self.value_in(&response)?;
        self.end(Operation { reads: vec![(index, value)], ..operation }, Ok(()))?;
        Ok(Read { value, context: response.context().unwrap_or_default().to_owned() })
    }

    /// Writes or deletes the first key of a group. With `expected`, the write is a compare-and-set.
    pub(super) async fn write(&self, group: Group, value: ValueId, expected: Option<Read>) -> Result<(), Failure> {
        let key = group.key(0);
        let mut operation = self.begin(group);
        let mut request = match value {
            Some(value) => Request::put(key.as_bytes(), value.to_string()),
            None => Request::delete(key.as_bytes()),
        };
        operation.writes.push((0, value));
        if let Some(read) = &expected {
            request = request.context(&read.context);
            operation.reads.push((0, read.value));
        }
        let statuses: &[u16] = if expected.is_some() { &[201, 204, 412] } else { &[201, 204] };
        let result = self.send(request, statuses).await.map(|response| {
            operation.revision = response.header(header::REVISION).and_then(|revision| revision.parse().ok());
            if response.status == 412 {
                operation.mismatch = operation.reads.pop();
                operation.writes.clear();
            }
        });
        self.end(operation, result)
    }
}
