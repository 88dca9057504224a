//! The high-level client, with node discovery, routing by key and failover.

use super::changes::{ChangeQuery, Changes};
use super::cluster_map::{ClusterMap, Failure};
use super::combiner::Combiner;
use super::connection::{BODY_BYTES_PER_SECOND, Client, ClientError, ResponseBody};
use super::delete_prefix::delete_prefix;
use super::large::Upload;
use super::operation::{increment, only_result, sum, touch};
use super::query::{Found, Query, QueryPage};
use super::read_result::ReadResult;
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use super::request_limit::RequestLimit;
use super::retry::{AutomaticKeys, InDoubt, RetryState, Step};
use super::security::Security;
use super::strong_keys::StrongKeys;
use arc_swap::ArcSwap;
use bytes::Bytes;
use dunlin_api::{
    BatchOperation, Role, SIBLINGS_JSON, ScopedToken, ScopedTokenRequest, Siblings, TimeToLive, Txn, TxnResults,
};
use dunlin_model::base::ClusterId;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use hyper::header::ACCEPT;
use hyper::{Method, StatusCode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Backoff after every node has failed once. It doubles with each round. A longer `Retry-After` takes precedence.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Upper bound of the backoff, so that a restarted node gets traffic again soon.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A client for a whole cluster.
///
/// It discovers the nodes, sends each request to a replica of the key, and fails over to other nodes. A failed node is
/// tried last until it passes a background probe. Cloning is cheap, and clones share connections. Requires a Tokio runtime.
///
/// It runs at most 64 calls at a time, besides streams, long polls and locks. Further calls wait. Beyond 64 waiters for
/// locks, the others poll and have no place in the queue. Concurrent calls of `get`, `put` and `delete` share batches.
///
/// It prefers the nodes with the lowest round-trip time. Requests that may use `local_quorum` stay in one zone while that
/// zone can serve them: the nearest, or that of the first URL if several are equally near.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use dunlin_client::Cluster;
///
/// let cluster = Cluster::connect(["http://127.0.0.1:8101"]).await?;
/// cluster.put(b"greeting", "hello").await?;
/// assert_eq!(cluster.get(b"greeting").await?.value().unwrap(), "hello");
/// // Concurrent writes are kept as siblings. `update` replaces the siblings that it read with one merged value.
/// cluster.update(b"log", |siblings| siblings.iter().map(|sibling| &sibling.value[..]).collect::<Vec<_>>().concat()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Cluster {
    shared: Arc<Shared>,
    retry: RetryPolicy,
    /// The URL of a node that is tried first, even if it has failed.
    preferred: Option<Arc<str>>,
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
    seeds: Client,
    map: ArcSwap<ClusterMap>,
    /// True while a background task is refreshing `map`.
    is_refreshing: AtomicBool,
    automatic_keys: AutomaticKeys,
    strong_keys: StrongKeys,
    requests: RequestLimit,
    combiner: Arc<Combiner>,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        let attempt_timeout = Duration::from_secs(3);
        let retry_for = Duration::from_secs(10);
        RetryPolicy { attempt_timeout, retry_for, in_doubt: InDoubt::default() }
    }
}

impl Cluster {
    /// Connects to a cluster through seed URLs (`http://HOST:PORT`). One seed is enough to discover the other nodes.
    ///
    /// Fails if a URL is invalid, or if the seeds belong to different clusters of which none has a majority of them.
    pub async fn connect(urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Cluster, ClientError> {
        Self::connect_with_security(urls, Security::default()).await
    }

    /// Like [`Cluster::connect`], with credentials and TLS settings.
    pub async fn connect_with_security(
        urls: impl IntoIterator<Item = impl Into<String>>,
        security: Security,
    ) -> Result<Cluster, ClientError> {
        Self::connect_through(Client::with_security(urls, security)?).await
    }

    /// Like [`Cluster::connect`], with the URLs, the credentials and the cluster of `seeds`. To require a cluster id,
    /// create that client with [`Client::for_cluster`].
    pub async fn connect_through(seeds: Client) -> Result<Cluster, ClientError> {
        let map = ArcSwap::from_pointee(ClusterMap::discover(&seeds, None).await?);
        let shared = Arc::new(Shared {
            seeds,
            map,
            is_refreshing: AtomicBool::new(false),
            automatic_keys: AutomaticKeys::default(),
            strong_keys: StrongKeys::default(),
            requests: RequestLimit::new(),
            combiner: Combiner::new(),
        });
        Ok(Cluster { shared, retry: RetryPolicy::default(), preferred: None })
    }

    /// Returns the URLs of the nodes that this client has discovered.
    pub fn urls(&self) -> Vec<String> {
        let client = self.shared.map().client();
        (0..client.nodes()).map(|node| client.url(node).to_owned()).collect()
    }

    /// Returns a client that shares this client's connections but uses a different retry policy.
    pub fn with_retry_policy(&self, retry: RetryPolicy) -> Cluster {
        Cluster { retry, ..self.clone() }
    }

    /// Returns a client that makes one attempt for each request.
    pub(super) fn without_retries(&self) -> Cluster {
        self.with_retry_policy(RetryPolicy { retry_for: Duration::ZERO, ..self.retry })
    }

    /// Returns a client that first tries the node with this index, modulo the number of nodes.
    pub(super) fn preferring(&self, node: usize) -> Cluster {
        Cluster { preferred: Some(self.shared.map().client().url(node).into()), ..self.clone() }
    }

    /// Returns the id of the cluster, or `None` if it was not given and no node has reported it yet.
    pub fn id(&self) -> Option<ClusterId> {
        self.shared.seeds.cluster_id()
    }

    /// Returns the retry policy.
    pub fn retry_policy(&self) -> RetryPolicy {
        self.retry
    }

    /// Reads all values of a key into memory. For a value above 64 MiB, use [`Download`](super::Download).
    pub async fn get(&self, key: &[u8]) -> Result<ReadResult, RequestError> {
        let response = self.send(Request::get(key).combinable()).await?;
        Ok(ReadResult::parse(&response)?)
    }

    /// Writes a value, replacing the key's current values.
    pub async fn put(&self, key: &[u8], value: impl Into<Bytes>) -> Result<(), RequestError> {
        let request = Request::put(key, value).combinable();
        // The value is too large for an idempotency key, but an upload applies once too.
        if request.body.len() > MAX_INLINE_VALUE_BYTES && self.shared.strong_keys.includes(self, key).await? {
            return Box::pin(Upload::put(self, key, request.body)).await;
        }
        self.send(request).await.map(drop)
    }

    /// Writes a value under `prefix` and a UUIDv7, which sorts by time, and returns the key. A write with an unknown
    /// outcome is never repeated, because that would generate a second key.
    pub async fn post(&self, prefix: &[u8], value: impl Into<Bytes>) -> Result<Bytes, RequestError> {
        Ok(self.send(Request::post(prefix, value)).await?.generated_key()?)
    }

    /// Changes a JSON value of up to 1 MiB, and returns the new value. See [`Request::patch`] for the formats. The value
    /// keeps its attributes and its expiry. A patch is never applied twice.
    ///
    /// Fails with the code `not_found`, `siblings`, `patch_failed` or `test_failed` if the patch does not apply.
    pub async fn patch(&self, key: &[u8], patch: impl Into<Bytes>) -> Result<Bytes, RequestError> {
        Ok(self.send(Request::patch(key, patch)).await?.body)
    }

    /// Deletes the key's current values.
    pub async fn delete(&self, key: &[u8]) -> Result<(), RequestError> {
        self.send(Request::delete(key).combinable()).await.map(drop)
    }

    /// Deletes all keys with a prefix, and returns the number that it has found. An empty prefix is refused.
    ///
    /// The deletion is not atomic, and a key that is written meanwhile may remain. After any error, some keys may have
    /// been deleted, and another call deletes the rest.
    pub async fn delete_prefix(&self, prefix: &[u8]) -> Result<u64, RequestError> {
        self.delete_prefix_with(prefix, &[], |_| {}).await
    }

    /// Like [`Cluster::delete_prefix`], with any of the query parameters `r`, `w`, `sloppy` and `timeout`. Strong
    /// keys are always deleted by a majority. Calls `progress` after each batch with the number of keys deleted so far.
    pub async fn delete_prefix_with(
        &self,
        prefix: &[u8],
        parameters: &[(&str, &str)],
        progress: impl FnMut(u64),
    ) -> Result<u64, RequestError> {
        delete_prefix(self, prefix, parameters, progress).await
    }

    /// Adds `by` to the decimal value of a strong key or a convergent counter, and returns the sum. The sum of a
    /// convergent counter may lack concurrent increments. An absent key counts as 0, and is created with `ttl`. An
    /// existing key keeps its expiry.
    ///
    /// The increment of a strong key has an [idempotency key](Request::idempotency_key). That of a convergent counter
    /// is never repeated after an unknown outcome, even under [`InDoubt::Retry`]. Fails with the code
    /// `not_incrementable` if the value or the sum is not a signed 64-bit integer. If concurrent increments have left
    /// that range, one that does not bring the sum back into it can be applied but reported as an unknown outcome.
    pub async fn increment(&self, key: &[u8], by: i64, ttl: Option<Duration>) -> Result<i64, RequestError> {
        self.increment_with(key, by, ttl.map(TimeToLive::from), &[]).await
    }

    /// Like [`Cluster::increment`], with any of the query parameters `r`, `w`, `sloppy` and `timeout`. A strong key
    /// accepts only `timeout`.
    pub async fn increment_with(
        &self,
        key: &[u8],
        by: i64,
        ttl: Option<TimeToLive>,
        parameters: &[(&str, &str)],
    ) -> Result<i64, RequestError> {
        self.increment_once(key, by, ttl, parameters, None).await
    }

    /// Like [`Cluster::increment_with`], with the caller's [idempotency key](Request::idempotency_key) if one is given.
    pub async fn increment_once(
        &self,
        key: &[u8],
        by: i64,
        ttl: Option<TimeToLive>,
        parameters: &[(&str, &str)],
        idempotency_key: Option<&str>,
    ) -> Result<i64, RequestError> {
        self.increment_at(key, None, by, ttl, parameters, idempotency_key).await
    }

    /// Like [`Cluster::increment`], for the integer at a JSON Pointer such as `/left`. The rest of the value stays as it
    /// is. An absent field counts as 0.
    pub async fn increment_field(&self, key: &[u8], field: &str, by: i64) -> Result<i64, RequestError> {
        self.increment_at(key, Some(field), by, None, &[], None).await
    }

    /// Like [`Cluster::increment_once`], for a [`field`](Cluster::increment_field) if one is given.
    pub async fn increment_at(
        &self,
        key: &[u8],
        field: Option<&str>,
        by: i64,
        ttl: Option<TimeToLive>,
        parameters: &[(&str, &str)],
        idempotency_key: Option<&str>,
    ) -> Result<i64, RequestError> {
        let request = self.request_for(key, increment(key, field, by, ttl), idempotency_key);
        let request = request.queries(parameters.iter().copied());
        let once = self.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..self.retry });
        sum(only_result(once.send_txn(request).await?.results)?)
    }

    /// Makes a strong key expire `ttl` from now, and keeps its value and revision. Fails with the code `not_found` if the
    /// key has no value. `ttl` is a [`Duration`], or a `String` such as `10m` or `none`.
    pub async fn touch(&self, key: &[u8], ttl: impl Into<TimeToLive>) -> Result<(), RequestError> {
        self.touch_once(key, ttl, None).await
    }

    /// Like [`Cluster::touch`], with the caller's [idempotency key](Request::idempotency_key) if one is given.
    pub async fn touch_once(
        &self,
        key: &[u8],
        ttl: impl Into<TimeToLive>,
        idempotency_key: Option<&str>,
    ) -> Result<(), RequestError> {
        let request = self.request_for(key, touch(key, ttl), idempotency_key);
        only_result(self.send_txn(request).await?.results).map(drop)
    }

    /// Returns a scoped token, which has `role` (read or write) for 1 to 64 `prefixes`. It ends after `ttl` (at most 30
    /// days), or with the credential of this client. Fails with the code `forbidden` if this client lacks the role.
    pub async fn create_scoped_token(
        &self,
        prefixes: &[&[u8]],
        role: Role,
        ttl: Duration,
    ) -> Result<ScopedToken, RequestError> {
        self.request_scoped_token(&ScopedTokenRequest::new(prefixes, role, ttl)).await
    }

    /// Like [`Self::create_scoped_token`], for exactly one key.
    pub async fn create_scoped_token_for_key(
        &self,
        key: &[u8],
        role: Role,
        ttl: Duration,
    ) -> Result<ScopedToken, RequestError> {
        self.request_scoped_token(&ScopedTokenRequest::for_key(key, role, ttl)).await
    }

    /// Like [`Self::create_scoped_token`], for a request that may have a `subject` or `history`.
    pub async fn request_scoped_token(&self, body: &ScopedTokenRequest) -> Result<ScopedToken, RequestError> {
        // The request stores nothing, so it is safe to repeat.
        let cluster = self.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Retry, ..self.retry_policy() });
        Ok(cluster.send(Request::raw(Method::POST, "/auth/scoped-tokens").json(body)).await?.parse()?)
    }

    /// Returns a one-shot transaction with one write of `key`.
    fn request_for(&self, key: &[u8], operation: BatchOperation, idempotency_key: Option<&str>) -> Request {
        let request = Request::raw(Method::POST, "/txn").json(&Txn { then: vec![operation], ..Txn::default() });
        let request = Request { key: Some(Bytes::copy_from_slice(key)), ..request };
        match idempotency_key {
            Some(idempotency_key) => request.idempotency_key(idempotency_key),
            None => self.shared.automatic_keys.add_to(request),
        }
    }

    /// Runs a transaction that is repeated only with an automatic idempotency key.
    pub(super) async fn execute_once(&self, txn: &Txn) -> Result<TxnResults, RequestError> {
        let request = self.shared.automatic_keys.add_to(Request::raw(Method::POST, "/txn").json(txn));
        self.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..self.retry }).send_txn(request).await
    }

    async fn send_txn(&self, request: Request) -> Result<TxnResults, RequestError> {
        match self.send_unchanged(request).await {
            // The endpoint is missing. Callers would read its error code as the absence of a key.
            Err(RequestError::Refused(problem)) if problem.status == StatusCode::NOT_FOUND => {
                Err(RequestError::Unavailable(problem.to_string()))
            }
            sent => Ok(sent?.parse()?),
        }
    }

    /// Returns all keys that match a query, up to its limit. The result is not a snapshot. Logs a warning if the query has
    /// [skipped](QueryPage::skipped) values.
    pub async fn find(&self, query: &Query) -> Result<Vec<Found>, RequestError> {
        Ok(query.all(|request| self.send(request)).await?.items)
    }

    /// Returns the number of results that [`Cluster::find`] would have, without transferring them.
    pub async fn count(&self, query: &Query) -> Result<usize, RequestError> {
        Ok(query.clone().count_only().all(|request| self.send(request)).await?.count)
    }

    /// Returns the first page of [`Cluster::find`], for a result that may not fit in memory.
    pub async fn find_page(&self, query: &Query) -> Result<QueryPage, RequestError> {
        query.page(&self.send(query.request()).await?)
    }

    /// Returns a reader of the history of a namespace. It sends no request until it is read.
    pub fn changes(&self, query: ChangeQuery) -> Changes {
        Changes::new(self.clone(), query)
    }

    /// Reads a key, calls `change` on its siblings, and replaces them with the result unless the key has changed. If it
    /// has, starts again until [`RetryPolicy::retry_for`] has passed, and then fails with status 412. The new value has
    /// the latest expiry of the siblings, and the content type, metadata and stored headers of the newest.
    ///
    /// The change is applied at most once: its write is repeated only with an idempotency key. Fails with the code
    /// `siblings` if the key's siblings exceed one response.
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: &[u8],
        mut change: impl FnMut(&[super::Sibling]) -> V,
    ) -> Result<(), RequestError> {
        let cluster = self.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..self.retry });
        let started = Instant::now();
        let mut backoff = INITIAL_BACKOFF;
        loop {
            match cluster.update_once(key, &mut change).await {
                Err(RequestError::Refused(Problem { status: StatusCode::PRECONDITION_FAILED, .. }))
                    if started.elapsed() < self.retry.retry_for => {}
                result => return result,
            }
            tokio::time::sleep(backoff.mul_f64(rand::random())).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }

    async fn update_once<V: Into<Bytes>>(
        &self,
        key: &[u8],
        change: impl FnOnce(&[super::Sibling]) -> V,
    ) -> Result<(), RequestError> {
        let response = self.send(Request::get(key)).await?;
        let mut read = ReadResult::parse(&response)?;
        if !read.omitted.is_empty() {
            let detail = format!("the siblings are too large for one response ({} omitted)", read.omitted.len());
            return Err(RequestError::refused(StatusCode::CONFLICT, "siblings", detail));
        }
        if let [only] = read.siblings.as_mut_slice()
            && !only.headers.is_empty()
        {
            // If the key has changed since the first read, the condition of the write fails.
            only.headers = self.stored_headers(key).await?;
        }
        let write = read.replacement(key, change(&read.siblings).into())?;
        let write = if read.siblings.is_empty() { write } else { write.keep_ttl() };
        self.send(write).await.map(drop)
    }

    /// Reads the stored headers of the newest value as JSON, because nodes and proxies add to the headers of a response.
    async fn stored_headers(&self, key: &[u8]) -> Result<BTreeMap<String, String>, RequestError> {
        let response = self.send(Request::get(key).query("resolve", "newest").header(ACCEPT, SIBLINGS_JSON)).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(BTreeMap::new());
        }
        let Siblings { siblings, .. } = response.parse()?;
        Ok(siblings.into_iter().next().and_then(|newest| newest.headers).unwrap_or_default())
    }

    /// Sends a request, trying near nodes first, and among those the key's primaries. A write tries the primaries in
    /// preference order, and a read in random order.
    ///
    /// For reads, 304, 404 (no value) and 409 (siblings) are returned as responses, not as errors. A write whose
    /// outcome is unknown is retried only under [`InDoubt::Retry`], or if it has an
    /// [idempotency key](Request::idempotency_key). Where the cluster accepts it, one is added to a `POST /txn` that writes,
    /// to a patch, and under [`InDoubt::Report`] to a put or delete that has a condition or a strong key.
    pub async fn send(&self, request: Request) -> Result<Response, RequestError> {
        // A plain write of an eventual key gets no key, which would make it need a majority and a consensus round.
        let needs_key = request.can_have_automatic_key()
            && (self.retry.in_doubt == InDoubt::Report || request.patches_key())
            && match &request.key {
                Some(key) => request.is_conditional() || self.shared.strong_keys.includes(self, key).await?,
                None => false,
            };
        let request = if needs_key { request.with_automatic_key() } else { self.automatic_keys().add_to(request) };
        self.send_unchanged(request).await
    }

    pub(super) fn request_limit(&self) -> &RequestLimit {
        &self.shared.requests
    }

    pub(super) fn automatic_keys(&self) -> &AutomaticKeys {
        &self.shared.automatic_keys
    }

    pub(super) async fn send_unchanged(&self, request: Request) -> Result<Response, RequestError> {
        let attempt = |client: Arc<Client>, request: Request, timeout| async move {
            // A batch has only one idempotency key, so a write with its own could not be repeated without the others.
            let response =
                if request.is_combinable && !request.has_idempotency_key() && self.shared.requests.is_shared() {
                    Box::pin(self.shared.combiner.send(&client, request, timeout)).await?
                } else {
                    client.send_within(request, timeout).await?
                };
            Ok((response, ()))
        };
        let patience = self.retry.retry_for.max(self.retry.attempt_timeout);
        // A request that waits must not delay the one that ends its wait, and a late renewal would lose a lock.
        let _permit = if request.is_of_waiter() { None } else { Some(self.shared.requests.admit(patience).await?) };
        self.fail_over(request, attempt).await.map(|(response, ())| response)
    }

    /// Like [`Cluster::send`], but leaves the body of a 2xx response unread, as [`Client::open`] does.
    pub async fn open(&self, request: Request) -> Result<(Response, ResponseBody), RequestError> {
        let attempt = |client: Arc<Client>, request, timeout| async move { client.open_within(request, timeout).await };
        self.fail_over(request, attempt).await
    }

    /// Like [`Cluster::send`], and also returns a client that first tries the node that has responded.
    pub(super) async fn send_and_prefer(&self, request: Request) -> Result<(Response, Cluster), RequestError> {
        let attempt = |client: Arc<Client>, request: Request, timeout| async move {
            let url = request.node.map(|node| client.url(node).into());
            client.send_within(request, timeout).await.map(|response| (response, url))
        };
        let (response, preferred) = self.fail_over(request, attempt).await?;
        Ok((response, Cluster { preferred, ..self.clone() }))
    }

    /// Returns whether the timeout of an attempt would hide a frozen node for longer than that of a usual GET.
    fn may_take_long(&self, request: &Request) -> bool {
        let is_large = request.body.len() as u64 >= BODY_BYTES_PER_SECOND;
        !self.retry.retry_for.is_zero()
            && (is_large || self.retry.attempt_timeout > RetryPolicy::default().attempt_timeout)
    }

    /// Returns when the node at `url` has frozen.
    pub(super) async fn until_frozen(&self, url: &str) {
        let map = self.shared.map();
        let Some(node) = map.index_of(url) else { return std::future::pending().await };
        map.until_frozen(node).await;
    }

    /// Calls `attempt` for one node after another. It returns a response, and a body of type `B` that is still unread.
    pub(super) async fn fail_over<B, F: Future<Output = Result<(Response, B), ClientError>>>(
        &self,
        mut request: Request,
        attempt: impl Fn(Arc<Client>, Request, Duration) -> F,
    ) -> Result<(Response, B), RequestError> {
        let started = Instant::now();
        let mut state = RetryState::new(&request, self.retry.in_doubt);
        let mut backoff = INITIAL_BACKOFF;
        'rounds: loop {
            let map = self.shared.map();
            let mut last = None;
            let preferred =
                self.preferred.as_deref().filter(|_| !state.may_have_applied()).and_then(|url| map.index_of(url));
            let others = map.attempt_order(&request).into_iter().filter(|node| Some(*node) != preferred);
            for node in preferred.into_iter().chain(others) {
                let sent = attempt(map.client(), request.clone().at(node), self.retry.attempt_timeout);
                let is_probed = state.is_repeatable() && self.may_take_long(&request);
                let sent = async {
                    tokio::select! {
                        biased;
                        outcome = sent => outcome,
                        error = map.until_frozen(node), if is_probed => Err(error),
                    }
                };
                let failed = match map.suspect_if_canceled(node, sent).await {
                    Ok((response, body)) if state.is_result(&response) => {
                        map.record_success(node);
                        self.shared.requests.record_response();
                        self.shared.strong_keys.observe(&request, &response);
                        return Ok((response, body));
                    }
                    failed => failed.map(|(response, _)| response),
                };
                request.is_combinable = false;
                if let Ok(response) = &failed
                    && state.remove_refused_key(&mut request, response)
                {
                    self.shared.automatic_keys.record_refusal(&request);
                    continue 'rounds;
                }
                // A healthy node responds with an error if the node of the transaction has failed.
                let is_forwarded = failed.is_ok() && request.is_in_transaction() && Some(node) != preferred;
                let failure = if failed.is_ok() { Failure::ErrorResponse } else { Failure::NoResponse };
                let step = state.on_failure(failed);
                if !is_forwarded && !matches!(step, Step::Fail(RequestError::Refused(_))) {
                    map.record_failure(node, failure);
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
    /// Returns the current map. Also starts the probes and the refresh that are due, in the background.
    fn map(self: &Arc<Self>) -> Arc<ClusterMap> {
        let map = self.map.load_full();
        map.probe_failed_nodes();
        if map.is_stale() && !self.is_refreshing.swap(true, Ordering::AcqRel) {
            let shared = Arc::clone(self);
            let before = Arc::clone(&map);
            tokio::spawn(async move {
                // If the refresh fails, the old map stays in use and a later request tries again.
                if let Ok(map) = ClusterMap::discover(&shared.seeds, Some(&before)).await {
                    shared.map.store(Arc::new(map));
                }
                shared.is_refreshing.store(false, Ordering::Release);
            });
        }
        map
    }
}
