//! Sends concurrent gets, or concurrent puts and deletes, to their node as one batch.

use super::connection::{Client, ClientError};
use super::operation;
use super::request::{Request, Response};
use dunlin_api::{BatchOperation, BatchResult, BatchResults, bytes_of, header};
use futures_util::future::join_all;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::{self, Handle};
use tokio::sync::{Semaphore, oneshot};

/// A node runs this many operations of a batch at a time, so each starts at once and has its whole timeout.
const MAX_OPERATIONS: usize = 32;

/// A longer value would delay the other writes of its batch.
const MAX_VALUE_BYTES: usize = 8 << 10;

/// While this many batches are in flight, further calls wait for one of them, and so for each other.
const MAX_IN_FLIGHT: usize = 4;

/// The longest such wait.
const MAX_WAIT: Duration = Duration::from_millis(2);

/// A batch that takes this long may have a slow key or large values, so calls are then sent alone for [`PAUSE`]. Its own
/// calls are not repeated, because that would add load to a node that is only busy.
const SLOW: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(10);

/// `None` if the call must be sent alone.
type Reply = Option<Result<Response, ClientError>>;

/// The calls that can share a request have the same URL and timeout, and all read or all write. They also have the
/// same runtime, because that of another call could end before it has sent the batch.
type Lane = (String, Duration, bool, runtime::Id);

/// The client's limit on concurrent calls also bounds those that wait here.
#[derive(Debug)]
pub(super) struct Combiner {
    state: Mutex<State>,
    in_flight: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    waiting: HashMap<Lane, Vec<(Request, oneshot::Sender<Reply>)>>,
    slow_at: Option<Instant>,
}

impl Combiner {
    pub(super) fn new() -> Arc<Combiner> {
        Arc::new(Combiner { state: Mutex::default(), in_flight: Semaphore::new(MAX_IN_FLIGHT) })
    }

    /// Makes an attempt of a GET, PUT or DELETE without headers and parameters.
    pub(super) async fn send(
        self: &Arc<Self>,
        client: &Arc<Client>,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, ClientError> {
        if let Some(reply) = self.join(client, &request, timeout) {
            let reply = reply.await;
            let url = || client.url(request.node.unwrap_or_default()).to_owned();
            if let Some(outcome) = reply.map_err(|_| ClientError::Broken { url: url(), reason: "shutdown".into() })? {
                return outcome;
            }
        }
        client.send_within(request, timeout).await
    }

    fn join(
        self: &Arc<Self>,
        client: &Arc<Client>,
        request: &Request,
        timeout: Duration,
    ) -> Option<oneshot::Receiver<Reply>> {
        let node = request.node.filter(|_| request.body.len() <= MAX_VALUE_BYTES)?;
        let mut state = self.state();
        if state.slow_at.is_some_and(|time| time.elapsed() < PAUSE) {
            return None;
        }
        let lane = (client.url(node).to_owned(), timeout, request.is_read(), Handle::current().id());
        state.waiting.retain(|_, calls| calls.iter().any(|(_, sender)| !sender.is_closed()));
        let waiting = state.waiting.entry(lane.clone()).or_default();
        waiting.retain(|(_, sender)| !sender.is_closed());
        if waiting.is_empty() {
            tokio::spawn(Arc::clone(self).flush(Arc::clone(client), node, lane));
        }
        let (sender, receiver) = oneshot::channel();
        waiting.push((request.clone(), sender));
        Some(receiver)
    }

    async fn flush(self: Arc<Self>, client: Arc<Client>, node: usize, lane: Lane) {
        tokio::task::yield_now().await;
        let _permit = tokio::time::timeout(MAX_WAIT, self.in_flight.acquire()).await;
        let calls = self.state().waiting.remove(&lane).unwrap_or_default();
        let (requests, senders): (Vec<_>, Vec<_>) = calls.into_iter().filter(|(_, to)| !to.is_closed()).unzip();
        let (_, timeout, ..) = lane;
        let started = Instant::now();
        let replies = join_all(requests.chunks(MAX_OPERATIONS).map(|part| batch(&client, node, part, timeout))).await;
        if started.elapsed() > SLOW {
            self.state().slow_at = Some(Instant::now());
        }
        for (sender, reply) in senders.into_iter().zip(replies.into_iter().flatten()) {
            // The call may have been canceled.
            let _ = sender.send(reply);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns one reply for each request. If the batch is refused as a whole, as by a proxy, they may succeed alone.
async fn batch(client: &Client, node: usize, requests: &[Request], timeout: Duration) -> Vec<Reply> {
    let ops = Vec::from_iter(requests.iter().map(operation_of));
    let request = Request::raw(Method::POST, "/batch").json(&BTreeMap::from([("ops", ops)])).at(node);
    let shared = match client.send_within(request, timeout).await {
        Ok(response) if response.status.is_success() => match response.parse::<BatchResults>() {
            Ok(BatchResults { results }) if results.len() == requests.len() => {
                return results.into_iter().zip(requests).map(|(result, to)| response_of(result, to).map(Ok)).collect();
            }
            _ => Some(Err(ClientError::Broken { url: client.url(node).into(), reason: "invalid results".into() })),
        },
        Ok(response) if response.status.is_client_error() => None,
        Err(ClientError::ForeignResponse { status, .. }) if matches!(status.as_u16(), 403 | 405 | 413) => None,
        failure => Some(failure),
    };
    vec![shared; requests.len()]
}

fn operation_of(request: &Request) -> BatchOperation {
    let key = request.key.as_deref().unwrap_or_default();
    match request.method {
        Method::PUT => operation::put(key, &request.body),
        Method::DELETE => operation::delete(key),
        _ => BatchOperation::Get { key: None, key_b64: operation::base64(key) },
    }
}

/// Returns `None` for a read that gets more alone: its whole error, its siblings, or a large value.
fn response_of(result: BatchResult, request: &Request) -> Option<Response> {
    if request.is_read() && (!matches!(result.status, 200 | 404) || result.truncated.is_some()) {
        return None;
    }
    let fields = [
        (header::CONTEXT, result.context),
        (header::CONSISTENCY, result.revision.map(|_| "strong".into())),
        (header::EXPIRES_AT, result.expires_at.map(|time| time.to_string())),
        (CONTENT_TYPE, result.content_type),
    ];
    let metadata = result.metadata.into_iter().flatten();
    let named = metadata.map(|(name, text)| (format!("{}{name}", header::META_PREFIX), text));
    let stored = named.chain(result.headers.into_iter().flatten());
    let headers: HeaderMap = (fields.into_iter().filter_map(|(name, text)| Some((name, text?))))
        .chain(stored.filter_map(|(name, text)| Some((HeaderName::try_from(name).ok()?, text))))
        .filter_map(|(name, text)| Some((name, HeaderValue::try_from(text).ok()?)))
        .collect();
    let body = match result.problem {
        Some(problem) => serde_json::to_vec(&problem).ok(),
        None => bytes_of(result.value.as_deref(), result.value_b64.as_deref()),
    };
    let status = StatusCode::from_u16(result.status).unwrap_or(StatusCode::GATEWAY_TIMEOUT);
    Some(Response { status, headers, body: body.unwrap_or_default().into() })
}
