//! A simulated client that sends one request at a time.

use super::lane::Lane;
use super::report::stats::Outcome;
use super::run::StageState;
use super::scheduler::{Scheduler, Ticket, Waited};
use super::workload::StageRole;
use super::workload::operation::Operation;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::time::Duration;

/// Delay after a failure that leaves no open connection. It avoids flooding a node that is restarting.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// One of the benchmark's `--connections`. It opens one socket to each node that it sends requests to.
pub(super) struct Connection {
    index: usize,
    random: SmallRng,
    /// Indexed by node. Boxed because a lane includes its TLS state and is moved for each request.
    lanes: Vec<Option<Box<Lane>>>,
    request: Vec<u8>,
    key: Vec<u8>,
}

struct Response {
    status: u16,
    context: Option<String>,
}

/// The reason why a request received no response.
enum SendError {
    /// The request was not sent.
    NotSent(String),
    /// The request was sent, and its outcome is unknown.
    Unknown(String),
}

#[derive(Debug, Clone, Copy)]
enum Method {
    Get,
    Put { bytes: usize },
    Delete,
}

impl Connection {
    pub(super) fn new(index: usize, nodes: usize, mut random: SmallRng) -> Connection {
        let lanes = (0..nodes).map(|_| None).collect();
        Connection { index, random: SmallRng::from_rng(&mut random), lanes, request: Vec::new(), key: Vec::new() }
    }

    /// Sends requests until the stage ends.
    pub(super) async fn run(mut self, state: &StageState, scheduler: &Scheduler) -> Connection {
        while let Some(ticket) = scheduler.next().await {
            if ticket.waited == Waited::Connection {
                state.stats.borrow_mut().late(ticket.due.elapsed());
            }
            let operation = state.stage.mix.draw(&mut self.random);
            let key = self.choose(state, operation, ticket);
            let outcome = self.perform(state, operation, key).await;
            let failed = matches!(outcome, Outcome::Failed(_));
            state.stats.borrow_mut().record(operation, ticket.due.elapsed(), outcome);
            if failed && self.lanes.iter().all(Option::is_none) {
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
        self
    }

    fn choose(&mut self, state: &StageState, operation: Operation, ticket: Ticket) -> u64 {
        match (state.stage.role, operation) {
            (StageRole::Prepare, _) => ticket.number,
            (_, Operation::Insert) => state.keys.borrow_mut().insert(),
            _ => state.keys.borrow().draw(&mut self.random),
        }
    }

    async fn perform(&mut self, state: &StageState, operation: Operation, key: u64) -> Outcome {
        match operation {
            Operation::Read => read_outcome(self.key_request(state, key, Method::Get, None).await),
            Operation::Update | Operation::Insert => self.put(state, key, None).await,
            Operation::Delete => self.delete(state, key).await,
            Operation::Transaction => self.transaction(state, key).await,
            Operation::Scan => self.scan(state, key).await,
            Operation::ReadModifyWrite => match self.key_request(state, key, Method::Get, None).await {
                Ok(Response { status: 200 | 404 | 409, context, .. }) => self.put(state, key, context).await,
                other => read_outcome(other),
            },
        }
    }

    async fn put(&mut self, state: &StageState, key: u64, context: Option<String>) -> Outcome {
        let bytes = state.values.draw_bytes(&mut self.random);
        let method = Method::Put { bytes };
        let response = self.key_request(state, key, method, context.as_deref()).await;
        write_outcome(response)
    }

    async fn delete(&mut self, state: &StageState, key: u64) -> Outcome {
        let response = self.key_request(state, key, Method::Delete, None).await;
        write_outcome(response)
    }

    /// Writes `key` and a second key, which is drawn independently, in one transaction.
    async fn transaction(&mut self, state: &StageState, key: u64) -> Outcome {
        let keys = [key, state.keys.borrow().draw(&mut self.random)];
        let [first, second] = keys.map(|key| {
            let (mut value, bytes) = (Vec::new(), state.values.draw_bytes(&mut self.random));
            state.values.put(&mut value, bytes, &mut self.random);
            let (key, value) = (key_text(state.load.prefix(), key), STANDARD.encode(value));
            format!(r#"{{"op":"put","key":"{key}","value_b64":"{value}"}}"#)
        });
        let (body, node) = (format!(r#"{{"then":[{first},{second}]}}"#), self.index % self.lanes.len().max(1));
        self.request.clear();
        self.request.extend(b"POST /txn HTTP/1.1\r\n");
        self.write_common_headers(state, node);
        let _ = write!(self.request, "Content-Length: {}\r\n\r\n{body}", body.len());
        write_outcome(self.send(state, node).await)
    }

    async fn scan(&mut self, state: &StageState, key: u64) -> Outcome {
        let (start, limit) = (key_text(state.load.prefix(), key), state.load.scan_length);
        let node = self.index % self.lanes.len().max(1);
        self.request.clear();
        let _ = write!(self.request, "GET /kv?start={start}&limit={limit} HTTP/1.1\r\n");
        self.write_common_headers(state, node);
        self.request.extend(b"\r\n");
        match self.send(state, node).await {
            Ok(Response { status: 200, .. }) => Outcome::Done,
            Ok(response) => Outcome::Failed(response.status.to_string()),
            Err(SendError::NotSent(why) | SendError::Unknown(why)) => Outcome::Failed(why),
        }
    }

    async fn key_request(
        &mut self,
        state: &StageState,
        key: u64,
        method: Method,
        context: Option<&str>,
    ) -> Result<Response, SendError> {
        self.key.clear();
        put_key(&mut self.key, state.load.prefix(), key);
        let node = state.target.node_for(self.index, &self.key);
        self.request.clear();
        let verb = match method {
            Method::Get => "GET",
            Method::Put { .. } => "PUT",
            Method::Delete => "DELETE",
        };
        for piece in [verb.as_bytes(), b" /kv/", &self.key, state.load.query.as_bytes(), b" HTTP/1.1\r\n"] {
            self.request.extend_from_slice(piece);
        }
        self.write_common_headers(state, node);
        if let Some(context) = context {
            let _ = write!(self.request, "Dunlin-Context: {context}\r\n");
        }
        if let Method::Put { bytes } = method {
            let _ = write!(self.request, "Content-Length: {bytes}\r\n\r\n");
            state.values.put(&mut self.request, bytes, &mut self.random);
        } else {
            self.request.extend(b"\r\n");
        }
        self.send(state, node).await
    }

    /// Appends the `Host` and `Authorization` headers.
    fn write_common_headers(&mut self, state: &StageState, node: usize) {
        let Some(node) = state.target.nodes.get(node) else { return };
        let _ = write!(self.request, "Host: {}\r\n", node.host);
        if let Some(authorization) = &node.authorization {
            self.request.extend(b"Authorization: ");
            self.request.extend(authorization.as_bytes());
            self.request.extend(b"\r\n");
        }
    }

    /// Sends the request in `self.request` once. After a failure, the next request reconnects.
    async fn send(&mut self, state: &StageState, node: usize) -> Result<Response, SendError> {
        let Some((slot, target)) = self.lanes.get_mut(node).zip(state.target.nodes.get(node)) else {
            return Err(SendError::NotSent("node index out of range".into()));
        };
        let mut lane = match slot.take().filter(|lane| lane.is_open()) {
            Some(lane) => lane,
            None => {
                let connecting = tokio::time::timeout(state.load.timeout, state.target.lanes.open(&target.url));
                let connected = connecting.await.map_err(|_| SendError::NotSent("connect timeout".into()))?;
                Box::new(connected.map_err(|error| SendError::NotSent(format!("connect error: {}", cause(&error))))?)
            }
        };
        let responded = tokio::time::timeout(state.load.timeout, lane.send(&self.request)).await;
        let response = responded.map_err(|_| SendError::Unknown("timeout".into()))?;
        let response = response.map_err(|error| SendError::Unknown(format!("connection error: {}", error.kind())))?;
        let status = response.status;
        let context = state.wants_context().then(|| response.context.map(str::to_owned)).flatten();
        *slot = Some(lane);
        Ok(Response { status, context })
    }
}

/// Returns a label to group failures by: the error kind or, for `Other`, the innermost cause (such as a TLS error).
fn cause(error: &io::Error) -> String {
    if error.kind() != ErrorKind::Other {
        return error.kind().to_string();
    }
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (**error).source());
    causes.last().map_or_else(String::new, ToString::to_string)
}

/// Returns the key for a key number: `prefix` and 16 more bytes.
pub(super) fn key_text(prefix: &str, key: u64) -> String {
    let mut bytes = Vec::new();
    put_key(&mut bytes, prefix, key);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn put_key(out: &mut Vec<u8>, prefix: &str, key: u64) {
    let _ = write!(out, "{prefix}key{key:013}");
}

fn read_outcome(response: Result<Response, SendError>) -> Outcome {
    match response {
        Ok(Response { status: 200, .. }) => Outcome::Done,
        Ok(Response { status: 404, .. }) => Outcome::Miss,
        Ok(Response { status: 409, .. }) => Outcome::Siblings,
        Ok(response) => Outcome::Failed(response.status.to_string()),
        Err(SendError::NotSent(why) | SendError::Unknown(why)) => Outcome::Failed(why),
    }
}

fn write_outcome(response: Result<Response, SendError>) -> Outcome {
    match response {
        Ok(Response { status: 200 | 201 | 204, .. }) => Outcome::Done,
        Ok(response) => Outcome::Failed(response.status.to_string()),
        Err(SendError::NotSent(why) | SendError::Unknown(why)) => Outcome::Failed(why),
    }
}
