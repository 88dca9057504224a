//! A cluster, as a program uses it.

use super::cluster_map::ClusterMap;
use super::connection::ClientError;
use super::delivery::{InDoubt, RetryState, Step};
use super::reading::ReadResult;
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use super::security::Security;
use arc_swap::ArcSwap;
use bytes::Bytes;
use hyper::StatusCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Pause once every node has failed, unless one asks for a longer one; it doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Where it stops to double: a node that comes back should not wait for its clients.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A cluster: knows its nodes, sends each request to one that has the key, and to another if that one fails. Cheap to clone;
/// clones share connections. Needs a tokio runtime.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use dunlin::client::Cluster;
///
/// let cluster = Cluster::connect(["http://127.0.0.1:8101"]).await?;
/// cluster.put(b"greeting", "hello").await?;
/// assert_eq!(cluster.get(b"greeting").await?.value().unwrap(), "hello");
/// // Two who write at once both keep their value; this settles it, and loses nothing unseen.
/// cluster.update(b"cart", |siblings| siblings.iter().map(|sibling| &sibling.value[..]).collect::<Vec<_>>().concat()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
    retry: RetryPolicy,
}

/// How long a request is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// How long one node may take. Longer than the requests' own `timeout`, which is 2 s unless they say otherwise: its word is
    /// better than silence.
    pub attempt_timeout: Duration,
    /// After so long no new attempt is made.
    pub retry_for: Duration,
    /// What becomes of a write that may have happened.
    pub in_doubt: InDoubt,
}

#[derive(Debug)]
struct Shared {
    seeds: Vec<String>,
    security: Security,
    map: ArcSwap<ClusterMap>,
    /// Is somebody looking the nodes up?
    is_refreshing: AtomicBool,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        let (patience, retry_for) = (Duration::from_secs(3), Duration::from_secs(10));
        RetryPolicy { attempt_timeout: patience, retry_for, in_doubt: InDoubt::default() }
    }
}

impl Cluster {
    /// The cluster of the nodes at these URLs (`http://HOST:PORT`). One is enough: it tells of the others.
    pub async fn connect(urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Cluster, ClientError> {
        Self::connect_with_security(urls, Security::default()).await
    }

    /// The same, saying who it is, and believing whom it is told to.
    pub async fn connect_with_security(
        urls: impl IntoIterator<Item = impl Into<String>>,
        security: Security,
    ) -> Result<Cluster, ClientError> {
        let seeds: Vec<String> = urls.into_iter().map(Into::into).collect();
        let map = ArcSwap::from_pointee(ClusterMap::discover(&seeds, &security, None).await?);
        let shared = Arc::new(Shared { seeds, security, map, is_refreshing: AtomicBool::new(false) });
        Ok(Cluster { shared, retry: RetryPolicy::default() })
    }

    /// The same cluster, by the same connections, tried for longer or shorter.
    pub fn with_retry_policy(&self, persistence: RetryPolicy) -> Cluster {
        Cluster { shared: Arc::clone(&self.shared), retry: persistence }
    }

    /// Reads a key.
    pub async fn get(&self, key: &[u8]) -> Result<ReadResult, RequestError> {
        let answer = self.send(Request::get(key)).await?;
        ReadResult::parse(&answer).map_err(|why| RequestError::OutcomeUnknown(format!("not a node's answer: {why}")))
    }

    /// Writes a key over whatever is there.
    pub async fn put(&self, key: &[u8], value: impl Into<Bytes>) -> Result<(), RequestError> {
        self.send(Request::put(key, value)).await.map(drop)
    }

    /// Deletes whatever is there.
    pub async fn delete(&self, key: &[u8]) -> Result<(), RequestError> {
        self.send(Request::delete(key)).await.map(drop)
    }

    /// Reads a key, and writes what `change` makes of its values over exactly those. What others have written meanwhile stays
    /// beside it. Refused if not all values could be read together.
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: &[u8],
        change: impl FnOnce(&[super::Sibling]) -> V,
    ) -> Result<(), RequestError> {
        let reading = self.get(key).await?;
        if reading.omitted > 0 {
            let detail = format!("{} of the key's values are too long to be read together", reading.omitted);
            return Err(RequestError::Refused(Problem {
                status: StatusCode::CONFLICT,
                code: "siblings".into(),
                detail,
            }));
        }
        let request = Request::put(key, change(&reading.siblings)).context(&reading.context);
        self.send(request).await.map(drop)
    }

    /// Sends any request, until a node answers it: to those that have its key first. A key without a value (404) or with several
    /// (409) is an answer to a read. A write that may have happened is not sent again, unless [`InDoubt::Repeated`].
    pub async fn send(&self, request: Request) -> Result<Response, RequestError> {
        let begun = Instant::now();
        let mut delivery = RetryState::new(&request, self.retry.in_doubt);
        let mut pause = INITIAL_BACKOFF;
        loop {
            let map = self.shared.map();
            let mut last = None;
            for node in map.attempt_order(request.key.as_deref()) {
                let sent = map.client().send_within(request.clone().at(node), self.retry.attempt_timeout);
                let step = delivery.on_attempt(sent.await);
                if !matches!(step, Step::Done(_) | Step::Fail(RequestError::Refused(_))) {
                    map.record_failure(node);
                }
                match step {
                    Step::Done(answer) => return Ok(answer),
                    Step::Fail(error) => return Err(error),
                    Step::TryNextNode(error) if begun.elapsed() >= self.retry.retry_for => return Err(error),
                    Step::TryNextNode(error) => last = Some(error),
                }
            }
            // Spread, so that clients that failed together do not come back together.
            let spread = pause.max(std::mem::take(&mut delivery.retry_after)).mul_f64(rand::random_range(1.0..1.5));
            if begun.elapsed() + spread >= self.retry.retry_for
                && let Some(error) = last
            {
                return Err(error);
            }
            tokio::time::sleep(spread).await;
            pause = (2 * pause).min(MAX_BACKOFF);
        }
    }
}

impl Shared {
    /// As it is known now; looked up again beside the request if that is old.
    fn map(self: &Arc<Self>) -> Arc<ClusterMap> {
        let map = self.map.load_full();
        if map.is_stale() && !self.is_refreshing.swap(true, Ordering::AcqRel) {
            let (shared, before) = (Arc::clone(self), Arc::clone(&map));
            tokio::spawn(async move {
                // The URLs and certificates were good enough for the first one.
                if let Ok(map) = ClusterMap::discover(&shared.seeds, &shared.security, Some(&before)).await {
                    shared.map.store(Arc::new(map));
                }
                shared.is_refreshing.store(false, Ordering::Release);
            });
        }
        map
    }
}
