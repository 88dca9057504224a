//! The high-level client, with node discovery, routing by key and failover.

use super::cluster_map::ClusterMap;
use super::connection::{Client, ClientError, ResponseBody};
use super::query::{Found, Query, QueryPage};
use super::read_result::ReadResult;
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use super::retry::{InDoubt, RetryState, Step};
use super::security::Security;
use arc_swap::ArcSwap;
use bytes::Bytes;
use hyper::StatusCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Backoff after every node has failed once. It doubles with each round. A longer `Retry-After` takes precedence.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Upper bound of the backoff, so that a restarted node gets traffic again soon.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A client for a whole cluster.
///
/// It discovers the nodes, sends each request to a replica of the key, and fails over to other nodes. Cloning is cheap,
/// and clones share connections. Requires a Tokio runtime.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use dunlin_client::Cluster;
///
/// let cluster = Cluster::connect(["http://127.0.0.1:8101"]).await?;
/// cluster.put(b"greeting", "hello").await?;
/// assert_eq!(cluster.get(b"greeting").await?.value().unwrap(), "hello");
/// // Concurrent writes are kept as siblings. `update` replaces the siblings that it read with one merged value.
/// cluster.update(b"cart", |siblings| siblings.iter().map(|sibling| &sibling.value[..]).collect::<Vec<_>>().concat()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
    retry: RetryPolicy,
}

/// Timeouts and retry behavior of a [`Cluster`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Timeout for one attempt on one node (default 3 s). It should exceed the request's server-side `timeout` (default
    /// 2 s), so that the client receives the node's more precise error.
    pub attempt_timeout: Duration,
    /// No new attempt starts once this much time has passed since the first (default 10 s).
    pub retry_for: Duration,
    /// How to handle a write whose outcome is unknown.
    pub in_doubt: InDoubt,
}

#[derive(Debug)]
struct Shared {
    seeds: Vec<String>,
    security: Security,
    map: ArcSwap<ClusterMap>,
    /// True while a background task is refreshing `map`.
    is_refreshing: AtomicBool,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        let (attempt_timeout, retry_for) = (Duration::from_secs(3), Duration::from_secs(10));
        RetryPolicy { attempt_timeout, retry_for, in_doubt: InDoubt::default() }
    }
}

impl Cluster {
    /// Connects to a cluster through seed URLs (`http://HOST:PORT`). One seed is enough to discover the other nodes.
    pub async fn connect(urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Cluster, ClientError> {
        Self::connect_with_security(urls, Security::default()).await
    }

    /// Like [`Cluster::connect`], with credentials and TLS settings.
    pub async fn connect_with_security(
        urls: impl IntoIterator<Item = impl Into<String>>,
        security: Security,
    ) -> Result<Cluster, ClientError> {
        let seeds: Vec<String> = urls.into_iter().map(Into::into).collect();
        let map = ArcSwap::from_pointee(ClusterMap::discover(&seeds, &security, None).await?);
        let shared = Arc::new(Shared { seeds, security, map, is_refreshing: AtomicBool::new(false) });
        Ok(Cluster { shared, retry: RetryPolicy::default() })
    }

    /// Returns a client that shares this client's connections but uses a different retry policy.
    pub fn with_retry_policy(&self, retry: RetryPolicy) -> Cluster {
        Cluster { shared: Arc::clone(&self.shared), retry }
    }

    /// Returns the retry policy.
    pub fn retry_policy(&self) -> RetryPolicy {
        self.retry
    }

    /// Reads all values of a key into memory. For a value above 64 MiB, use [`Download`](super::Download).
    pub async fn get(&self, key: &[u8]) -> Result<ReadResult, RequestError> {
        let response = self.send(Request::get(key)).await?;
        Ok(ReadResult::parse(&response)?)
    }

    /// Writes a value, replacing the key's current values.
    pub async fn put(&self, key: &[u8], value: impl Into<Bytes>) -> Result<(), RequestError> {
        self.send(Request::put(key, value)).await.map(drop)
    }

    /// Deletes the key's current values.
    pub async fn delete(&self, key: &[u8]) -> Result<(), RequestError> {
        self.send(Request::delete(key)).await.map(drop)
    }

    /// Returns all keys that match a query, in byte order. The result is not a snapshot.
    pub async fn find(&self, query: &Query) -> Result<Vec<Found>, RequestError> {
        query.all(|request| self.send(request)).await
    }

    /// Returns the first page of [`Cluster::find`], for a result that may not fit in memory.
    pub async fn find_page(&self, query: &Query) -> Result<QueryPage, RequestError> {
        query.page(&self.send(query.request()).await?)
    }

    /// Reads a key, calls `change` on its siblings, and replaces exactly those siblings with the result.
    ///
    /// Concurrent writes survive as new siblings. Fails with [`RequestError::Refused`] if the siblings are too large to
    /// be returned in one response.
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: &[u8],
        change: impl FnOnce(&[super::Sibling]) -> V,
    ) -> Result<(), RequestError> {
        let read = self.get(key).await?;
        if !read.omitted.is_empty() {
            let detail = format!("the siblings are too large for one response ({} omitted)", read.omitted.len());
            return Err(RequestError::Refused(Problem {
                status: StatusCode::CONFLICT,
                code: "siblings".into(),
                detail,
            }));
        }
        let request = Request::put(key, change(&read.siblings)).context(&read.context);
        self.send(request).await.map(drop)
    }

    /// Sends a request, trying the key's primaries first and then the other nodes. A write tries the primaries in
    /// preference order, and a read in random order.
    ///
    /// For reads, 304, 404 (no value) and 409 (siblings) are returned as responses, not as errors. A write whose
    /// outcome is unknown is retried only under [`InDoubt::Retry`].
    pub async fn send(&self, request: Request) -> Result<Response, RequestError> {
        let attempt = |client: Arc<Client>, request, timeout| async move {
            client.send_within(request, timeout).await.map(|response| (response, ()))
        };
        self.fail_over(request, attempt).await.map(|(response, ())| response)
    }

    /// Like [`Cluster::send`], but leaves the body of a 2xx response unread, as [`Client::open`] does.
    pub async fn open(&self, request: Request) -> Result<(Response, ResponseBody), RequestError> {
        let attempt = |client: Arc<Client>, request, timeout| async move { client.open_within(request, timeout).await };
        self.fail_over(request, attempt).await
    }

    /// Calls `attempt` for one node after another. It returns a response, and a body of type `B` that is still unread.
    async fn fail_over<B, F: Future<Output = Result<(Response, B), ClientError>>>(
        &self,
        request: Request,
        attempt: impl Fn(Arc<Client>, Request, Duration) -> F,
    ) -> Result<(Response, B), RequestError> {
        let started = Instant::now();
        let mut state = RetryState::new(&request, self.retry.in_doubt);
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let map = self.shared.map();
            let mut last = None;
            for node in map.attempt_order(&request) {
                let sent = attempt(map.client(), request.clone().at(node), self.retry.attempt_timeout);
                let step = match sent.await {
                    Ok((response, body)) if state.is_result(&response) => return Ok((response, body)),
                    failed => state.on_failure(failed.map(|(response, _)| response)),
                };
                if !matches!(step, Step::Fail(RequestError::Refused(_))) {
                    map.record_failure(node);
                }
                match step {
                    Step::Fail(error) => return Err(error),
                    Step::TryNextNode(error) if started.elapsed() >= self.retry.retry_for => return Err(error),
                    Step::TryNextNode(error) => last = Some(error),
                }
            }
            // Jitter keeps clients that failed at the same time from retrying at the same time.
            let delay = backoff.max(std::mem::take(&mut state.retry_after)).mul_f64(rand::random_range(1.0..1.5));
            if started.elapsed() + delay >= self.retry.retry_for
                && let Some(error) = last
            {
                return Err(error);
            }
            tokio::time::sleep(delay).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }
}

impl Shared {
    /// Returns the current map. If it is stale, also starts a refresh in the background.
    fn map(self: &Arc<Self>) -> Arc<ClusterMap> {
        let map = self.map.load_full();
        if map.is_stale() && !self.is_refreshing.swap(true, Ordering::AcqRel) {
            let (shared, before) = (Arc::clone(self), Arc::clone(&map));
            tokio::spawn(async move {
                // If the refresh fails, the old map stays in use and a later request tries again.
                if let Ok(map) = ClusterMap::discover(&shared.seeds, &shared.security, Some(&before)).await {
                    shared.map.store(Arc::new(map));
                }
                shared.is_refreshing.store(false, Ordering::Release);
            });
        }
        map
    }
}
