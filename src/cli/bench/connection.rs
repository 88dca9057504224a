//! One connection's worth of load.

use super::book::{WriteKind, WriteOutcome};
use super::operation::Operation;
use super::plan::StageRole;
use super::run::StageState;
use super::supply::{Scheduler, Ticket, Waited};
use super::tally::Outcome;
use super::value::ValueTag;
use crate::base::Random;
use crate::client::Lane;
use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::time::{Duration, Instant};

/// After a connection could not be made: a node that is starting again is not to be flooded.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// A request after the other, over one connection to each node that it talks to.
pub(super) struct Connection {
    index: usize,
    random: Random,
    /// Boxed: one has room for TLS, and is taken out for each request.
    lanes: Vec<Option<Box<Lane>>>,
    request: Vec<u8>,
    key: Vec<u8>,
}

/// What came back.
struct Response {
    status: u16,
    context: Option<String>,
}

/// Why no answer came.
enum SendError {
    /// The request was never sent.
    NotSent(String),
    /// It was sent; what became of it is unknown.
    Unknown(String),
}

/// How a request is told.
#[derive(Debug, Clone, Copy)]
enum Method {
    Get,
    Put { bytes: usize, mark: ValueTag },
    Delete,
}

impl Connection {
    pub(super) fn new(index: usize, nodes: usize, mut random: Random) -> Connection {
        let lanes = (0..nodes).map(|_| None).collect();
        Connection { index, random: random.fork(), lanes, request: Vec::new(), key: Vec::new() }
    }

    /// Sends what is due until nothing is any more.
    pub(super) async fn run(mut self, shared: &StageState, supply: &Scheduler) -> Connection {
        while let Some(ticket) = supply.next().await {
            if ticket.waited == Waited::Connection {
                shared.tally.borrow_mut().late(ticket.due.elapsed());
            }
            let operation = shared.stage.mix.draw(&mut self.random);
            let key = self.choose(shared, operation, ticket);
            let outcome = self.perform(shared, operation, key).await;
            let failed = matches!(outcome, Outcome::Failed(_));
            shared.tally.borrow_mut().record(operation, ticket.due.elapsed(), outcome);
            if failed && self.lanes.iter().all(Option::is_none) {
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
        self
    }

    fn choose(&mut self, shared: &StageState, operation: Operation, ticket: Ticket) -> u64 {
        match (shared.stage.role, operation) {
            (StageRole::Prepare, _) => ticket.number,
            (_, Operation::Insert) => shared.keys.borrow_mut().insert(),
            _ => shared.keys.borrow().draw(&mut self.random),
        }
    }

    async fn perform(&mut self, shared: &StageState, operation: Operation, key: u64) -> Outcome {
        let began = Instant::now();
        match operation {
            Operation::Read => read_outcome(self.key_request(shared, key, Method::Get, None).await),
            Operation::Update | Operation::Insert => self.put(shared, key, None, began).await,
            Operation::Delete => self.delete(shared, key).await,
            Operation::Scan => self.scan(shared, key).await,
            Operation::ReadModifyWrite => match self.key_request(shared, key, Method::Get, None).await {
                Ok(Response { status: 200 | 404 | 409, context, .. }) => self.put(shared, key, context, began).await,
                other => read_outcome(other),
            },
        }
    }

    /// It supersedes what was acknowledged before `began`: with a context that is when the read began, and what came between the
    /// two stays as a sibling.
    async fn put(&mut self, shared: &StageState, key: u64, context: Option<String>, began: Instant) -> Outcome {
        let write = shared.begin(key, WriteKind::Value);
        let bytes = shared.values.draw_bytes(&mut self.random);
        let method = Method::Put { bytes, mark: ValueTag { write, key } };
        let answer = self.key_request(shared, key, method, context.as_deref()).await;
        write_outcome(shared, key, (write, began), answer)
    }

    async fn delete(&mut self, shared: &StageState, key: u64) -> Outcome {
        let (write, began) = (shared.begin(key, WriteKind::Delete), Instant::now());
        let answer = self.key_request(shared, key, Method::Delete, None).await;
        write_outcome(shared, key, (write, began), answer)
    }

    async fn scan(&mut self, shared: &StageState, key: u64) -> Outcome {
        let (start, limit) = (key_text(key), shared.load.scan_length);
        let node = self.index % self.lanes.len().max(1);
        self.request.clear();
        // Writing to memory cannot fail.
        let _ = write!(self.request, "GET /kv?start={start}&limit={limit} HTTP/1.1\r\n");
        self.write_common_headers(shared, node);
        self.request.extend(b"\r\n");
        match self.send(shared, node).await {
            Ok(Response { status: 200, .. }) => Outcome::Done,
            Ok(answer) => Outcome::Failed(answer.status.to_string()),
            Err(SendError::NotSent(why) | SendError::Unknown(why)) => Outcome::Failed(why),
        }
    }

    async fn key_request(
        &mut self,
        shared: &StageState,
        key: u64,
        method: Method,
        context: Option<&str>,
    ) -> Result<Response, SendError> {
        self.key.clear();
        put_key(&mut self.key, key);
        let node = shared.target.node_for(self.index, &self.key);
        self.request.clear();
        let verb = match method {
            Method::Get => "GET",
            Method::Put { .. } => "PUT",
            Method::Delete => "DELETE",
        };
        for piece in [verb.as_bytes(), b" /kv/", &self.key, shared.load.query.as_bytes(), b" HTTP/1.1\r\n"] {
            self.request.extend_from_slice(piece);
        }
        self.write_common_headers(shared, node);
        // Writing to memory cannot fail.
        if let Some(context) = context {
            let _ = write!(self.request, "Dunlin-Context: {context}\r\n");
        }
        if let Method::Put { bytes, mark } = method {
            let _ = write!(self.request, "Content-Length: {bytes}\r\n\r\n");
            shared.values.put(&mut self.request, bytes, mark, &mut self.random);
        } else {
            self.request.extend(b"\r\n");
        }
        self.send(shared, node).await
    }

    /// The lines that say who is asked, and by whom.
    fn write_common_headers(&mut self, shared: &StageState, node: usize) {
        let Some(node) = shared.target.nodes.get(node) else { return };
        // Writing to memory cannot fail.
        let _ = write!(self.request, "Host: {}\r\n", node.host);
        if let Some(authorization) = &node.authorization {
            self.request.extend(b"Authorization: ");
            self.request.extend(authorization.as_bytes());
            self.request.extend(b"\r\n");
        }
    }

    /// Sends the request that is ready, once. A connection that failed is made anew for the next one.
    async fn send(&mut self, shared: &StageState, node: usize) -> Result<Response, SendError> {
        let Some((slot, target)) = self.lanes.get_mut(node).zip(shared.target.nodes.get(node)) else {
            return Err(SendError::NotSent("no such node".into()));
        };
        let mut lane = match slot.take().filter(|lane| lane.is_open()) {
            Some(lane) => lane,
            None => {
                let connecting = tokio::time::timeout(shared.load.timeout, shared.target.lanes.open(&target.url));
                let connected = connecting.await.map_err(|_| SendError::NotSent("timeout of connecting".into()))?;
                Box::new(connected.map_err(|error| SendError::NotSent(format!("connecting: {}", cause(&error))))?)
            }
        };
        let answered = tokio::time::timeout(shared.load.timeout, lane.exchange(&self.request)).await;
        let answer = answered.map_err(|_| SendError::Unknown("timeout".into()))?;
        let answer = answer.map_err(|error| SendError::Unknown(format!("broken: {}", error.kind())))?;
        let status = answer.status;
        let context = shared.wants_context().then(|| answer.context.map(str::to_owned)).flatten();
        *slot = Some(lane);
        Ok(Response { status, context })
    }
}

/// The kind, which many failures share; where that says nothing the innermost cause, such as a certificate without trust.
fn cause(error: &io::Error) -> String {
    if error.kind() != ErrorKind::Other {
        return error.kind().to_string();
    }
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (**error).source());
    causes.last().map_or_else(String::new, ToString::to_string)
}

/// The key of a number: sixteen bytes.
pub(super) fn key_text(key: u64) -> String {
    let mut bytes = Vec::new();
    put_key(&mut bytes, key);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn put_key(out: &mut Vec<u8>, key: u64) {
    // Writing to memory cannot fail.
    let _ = write!(out, "key{key:013}");
}

fn read_outcome(answer: Result<Response, SendError>) -> Outcome {
    match answer {
        Ok(Response { status: 200, .. }) => Outcome::Done,
        Ok(Response { status: 404, .. }) => Outcome::Miss,
        Ok(Response { status: 409, .. }) => Outcome::Siblings,
        Ok(answer) => Outcome::Failed(answer.status.to_string()),
        Err(SendError::NotSent(why) | SendError::Unknown(why)) => Outcome::Failed(why),
    }
}

fn write_outcome(shared: &StageState, key: u64, write: (u64, Instant), answer: Result<Response, SendError>) -> Outcome {
    let (ending, outcome) = match answer {
        Ok(Response { status: 200 | 201 | 204, .. }) => (WriteOutcome::Acknowledged, Outcome::Done),
        // 504: in doubt. A server's other failures too, unless it says that nothing was written.
        Ok(answer @ Response { status: 500 | 502 | 504, .. }) => {
            (WriteOutcome::InDoubt, Outcome::Failed(answer.status.to_string()))
        }
        Ok(answer) => (WriteOutcome::Refused, Outcome::Failed(answer.status.to_string())),
        Err(SendError::NotSent(why)) => (WriteOutcome::Refused, Outcome::Failed(why)),
        Err(SendError::Unknown(why)) => (WriteOutcome::InDoubt, Outcome::Failed(why)),
    };
    shared.end(key, write, ending);
    outcome
}
