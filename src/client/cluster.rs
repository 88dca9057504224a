//! The high-level client, with node discovery, routing by key and failover.

use super::changes::{ChangeQuery, Changes};
use super::cluster_map::{ClusterMap, Failure};
use super::combiner::Combiner;
use super::connection::{BODY_BYTES_PER_SECOND, Client, ClientError, RESPONSE_TIMEOUT, ResponseBody};
use super::delete_prefix::delete_prefix;
use super::held_locks::HeldLocks;
use super::key_order::{Access, KeyOrder, Turn};
use super::large::Upload;
use super::operation::{increment, only_result, sum, touch};
use super::query::{Found, Query, QueryPage};
use super::read_result::ReadResult;
use super::request::{Request, Response};
use super::request_error::RequestError;
use super::request_limit::{Admission, CallKind, RequestLimit};
use super::retry::{AutomaticKeys, InDoubt, RetryPolicy, RetryState, Step};
use super::security::Security;
use super::strong_keys::StrongKeys;
use super::task;
use super::update::update;
use arc_swap::ArcSwap;
use bytes::Bytes;
use dunlin_api::{Role, ScopedToken, ScopedTokenRequest, TimeToLive, Txn, TxnResults};
use dunlin_model::base::ClusterId;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use hyper::{Method, StatusCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Backoff after every node has failed once. It doubles with each round. A longer `Retry-After` takes precedence.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Upper bound of the backoff, so that a restarted node gets traffic again soon.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A client for a whole cluster.
///
/// It discovers the nodes, sends each request to a replica of the key, and fails over to other nodes. A failed node is
/// tried last until it passes a background probe. Cloning is cheap, and clones share connections. Requires a Tokio runtime
/// that keeps running between calls.
///
/// The calls of a client and its clones on one key take effect in the order in which their futures are first polled.
/// Consecutive reads overlap, and so do consecutive increments. If the future of a write is dropped after its request was
/// sent, the next call waits for the end of that attempt. Only a write with an unknown outcome can take effect after later
/// calls. Batches, queries, transactions and locks are outside this order.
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
    order: Arc<KeyOrder>,
    /// Is set in the client that sends the requests of one running call. They do not wait again.
    admission: Option<Arc<Admission>>,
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
    held_locks: HeldLocks,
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
            held_locks: HeldLocks::default(),
        });
        Ok(Cluster { shared, retry: RetryPolicy::default(), preferred: None, order: Arc::default(), admission: None })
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

    /// Returns a client whose calls are ordered only among themselves.
    pub(super) fn with_own_order(self) -> Cluster {
        Cluster { order: Arc::default(), ..self }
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
        let put = |cluster: Cluster, request: Request| async move {
            let key = request.key.clone().unwrap_or_default();
            // The value is too large for an idempotency key, but an upload applies once too.
            if request.body.len() > MAX_INLINE_VALUE_BYTES
                && cluster.shared.strong_keys.includes(&cluster, &key).await?
            {
                return Box::pin(Upload::put(&cluster, &key, request.body)).await;
            }
            cluster.send_admitted(request).await.map(drop)
        };
        self.call(Request::put(key, value).combinable(), CallKind::Limited, put).await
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
        let request = Request::txn(increment(key, field, by, ttl), key, idempotency_key);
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
        let request = Request::txn(touch(key, ttl), key, idempotency_key);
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

    /// Runs a transaction that is repeated only with an automatic idempotency key.
    pub(super) async fn execute_once(&self, txn: &Txn) -> Result<TxnResults, RequestError> {
        let request = Request::raw(Method::POST, "/txn").json(txn);
        self.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..self.retry }).send_txn(request).await
    }

    async fn send_txn(&self, request: Request) -> Result<TxnResults, RequestError> {
        match self.send(request).await {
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
    ///
    /// `change` runs in the caller's task, so later calls on the key wait until this future has completed or is dropped.
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: &[u8],
        change: impl FnMut(&[super::Sibling]) -> V,
    ) -> Result<(), RequestError> {
        let cluster = self.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..self.retry });
        let turn = self.order.push(Bytes::copy_from_slice(key), Access::Write);
        update(&cluster.admitted(Some(turn), CallKind::Limited).await?, key, change).await
    }

    /// Sends a request, trying near nodes first, and among those the key's primaries. A write tries the primaries in
    /// preference order, and a read in random order.
    ///
    /// For reads, 304, 404 (no value) and 409 (siblings) are returned as responses, not as errors. A write whose
    /// outcome is unknown is retried only under [`InDoubt::Retry`], or if it has an
    /// [idempotency key](Request::idempotency_key). Where the cluster accepts it, one is added to a `POST /txn` that writes,
    /// to a patch, and under [`InDoubt::Report`] to a put or delete that has a condition or a strong key.
    pub async fn send(&self, request: Request) -> Result<Response, RequestError> {
        let kind = if request.is_of_waiter() { CallKind::Waiter } else { CallKind::Limited };
        self.call(request, kind, Cluster::send_admitted).await
    }

    /// Like [`Cluster::send`], but leaves the body of a 2xx response unread, as [`Client::open`] does.
    pub async fn open(&self, request: Request) -> Result<(Response, ResponseBody), RequestError> {
        let kind = if request.is_of_waiter() { CallKind::Waiter } else { CallKind::Stream };
        let attempt = |client: Arc<Client>, request, timeout| async move { client.open_within(request, timeout).await };
        self.call(request, kind, move |cluster, request| async move { cluster.fail_over(request, attempt).await }).await
    }

    /// Queues a call, and runs it with an [admitted](Self::admitted) client.
    async fn call<T: Send + 'static, F: Future<Output = Result<T, RequestError>> + Send>(
        &self,
        request: Request,
        kind: CallKind,
        run: impl FnOnce(Cluster, Request) -> F + Send + 'static,
    ) -> Result<T, RequestError> {
        let key = request.key.clone().filter(|_| self.admission.is_none());
        let turn = key.map(|key| self.order.push(key, request.access()));
        let cluster = self.clone();
        // The caller may await a later call without polling this one, as the consumer of a buffered stream does.
        task::join_or_abort(tokio::spawn(async move { run(cluster.admitted(turn, kind).await?, request).await }))
            .await?
    }

    /// Waits until a call may run, and returns the client for its requests. Each of them chooses its node only then.
    pub(super) async fn admitted(self, turn: Option<Turn>, kind: CallKind) -> Result<Cluster, RequestError> {
        if self.admission.is_some() {
            return Ok(self);
        }
        let patience = self.retry.retry_for.max(self.retry.attempt_timeout);
        let admission =
            self.shared.requests.admit(turn, kind, patience, || self.shared.map().have_all_failed()).await?;
        Ok(Cluster { admission: Some(Arc::new(admission)), ..self })
    }

    async fn send_admitted(self, request: Request) -> Result<Response, RequestError> {
        // A plain write of an eventual key gets no key, which would make it need a majority and a consensus round.
        let needs_key = request.can_have_automatic_key()
            && (self.retry.in_doubt == InDoubt::Report || request.patches_key())
            && match &request.key {
                Some(key) => request.is_conditional() || self.shared.strong_keys.includes(&self, key).await?,
                None => false,
            };
        let request = if needs_key { request.with_automatic_key() } else { self.shared.automatic_keys.add_to(request) };
        let attempt = |client: Arc<Client>, request: Request, timeout| {
            let shared = Arc::clone(&self.shared);
            async move {
                // A batch has only one idempotency key, so a write with its own could not be repeated without the others.
                let response = if request.is_combinable && !request.has_idempotency_key() && shared.requests.is_shared()
                {
                    Box::pin(shared.combiner.send(&client, request, timeout)).await?
                } else {
                    client.send_within(request, timeout).await?
                };
                Ok((response, ()))
            }
        };
        self.fail_over(request, attempt).await.map(|(response, ())| response)
    }

    pub(super) fn request_limit(&self) -> &RequestLimit {
        &self.shared.requests
    }

    pub(super) fn held_locks(&self) -> &HeldLocks {
        &self.shared.held_locks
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

    fn attempt_timeout(&self, request: &Request) -> Duration {
        let is_admin_change = request.path.starts_with("/admin/") && !request.is_read();
        if is_admin_change { self.retry.attempt_timeout.max(RESPONSE_TIMEOUT) } else { self.retry.attempt_timeout }
    }

    /// Returns whether the timeout of an attempt would hide a frozen node for longer than that of a usual GET.
    fn may_take_long(&self, request: &Request) -> bool {
        let is_large = request.body.len() as u64 >= BODY_BYTES_PER_SECOND;
        !self.retry.retry_for.is_zero()
            && (is_large || self.attempt_timeout(request) > RetryPolicy::default().attempt_timeout)
    }

    /// Returns when the node at `url` has frozen.
    pub(super) async fn until_frozen(&self, url: &str) {
        let map = self.shared.map();
        let Some(node) = map.index_of(url) else { return std::future::pending().await };
        map.until_frozen(node).await;
    }

    /// Runs an attempt of `request`. If the call is canceled, a write of a key still keeps the later calls on that key
    /// waiting until the attempt ends, because closing the connection would not stop the node from applying it.
    async fn run_attempt<T: Send + 'static>(
        &self,
        request: &Request,
        attempt: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, RequestError> {
        if request.key.is_none() || request.is_read() {
            return Ok(attempt.await);
        }
        let admission = self.admission.clone();
        task::join(tokio::spawn(async move {
            let _admission = admission;
            attempt.await
        }))
        .await
    }

    /// Calls `attempt` for one node after another. It returns a response, and a body of type `B` that is still unread.
    pub(super) async fn fail_over<
        B: Send + 'static,
        F: Future<Output = Result<(Response, B), ClientError>> + Send + 'static,
    >(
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
                let sent = attempt(map.client(), request.clone().at(node), self.attempt_timeout(&request));
                let is_probed = state.is_repeatable() && self.may_take_long(&request);
                let probed = Arc::clone(&map);
                let sent = async move {
                    tokio::select! {
                        biased;
                        outcome = sent => outcome,
                        error = probed.until_frozen(node), if is_probed => Err(error),
                    }
                };
                let failed = match map.suspect_if_canceled(node, self.run_attempt(&request, sent)).await? {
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
                if matches!(step, Step::Fail(RequestError::Refused(_))) {
                    self.shared.requests.record_response();
                } else if !is_forwarded {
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
