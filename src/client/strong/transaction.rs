//! Interactive transactions on strong keys.

use crate::operation::{self, base64, only_result};
use crate::{Cluster, Found, InDoubt, Problem, Query, ReadResult, Request, RequestError, Response, RetryPolicy};
use bytes::Bytes;
use dunlin_api::{
    BatchOperation, BatchResult, BatchResults, BeginRequest, Begun, Depth, PrefetchKey, TimeToLive, bytes_of, header,
};
use dunlin_model::base::limits::MAX_TRANSACTION_KEYS;
use hyper::{Method, StatusCode};
use serde_json::json;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// The longest pause before a transaction runs again. It starts at the minimum and doubles with each run.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The minimum timeout for beginning an exclusive transaction. It exceeds the server's default of 10 s.
const EXCLUSIVE_TIMEOUT: Duration = Duration::from_secs(11);

/// The error codes of a transaction that cannot commit.
const CONFLICT: &str = "transaction_conflict";
const NOT_FOUND: &str = "transaction_not_found";

/// The settings of a [`Transaction`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionOptions {
    /// How long the transaction survives without a request. The default is 30 s.
    pub ttl: Option<Duration>,
    /// A key prefix that is read-only for all other clients until the transaction ends.
    pub exclusive: Option<Vec<u8>>,
}

/// An open transaction. If it is dropped without [`commit`](Self::commit) or [`abort`](Self::abort), it expires.
/// Its calls on one key are ordered among themselves, like those of a [`Cluster`].
///
/// ```no_run
/// # async fn example(cluster: dunlin_client::Cluster) -> Result<(), dunlin_client::RequestError> {
/// use dunlin_client::{Transaction, TransactionOptions};
///
/// // Moves a value to another key. After a conflict, the closure runs again.
/// Transaction::run(&cluster, &TransactionOptions::default(), async |transaction| {
///     let Some(value) = transaction.get(b"strong/from").await?.value().cloned() else { return Ok(()) };
///     transaction.delete(b"strong/from").await?;
///     transaction.put(b"strong/to", value).await
/// })
/// .await
/// # }
/// ```
#[derive(Debug)]
pub struct Transaction {
    cluster: Cluster,
    /// Prefers the node that began the transaction.
    coordinator: Cluster,
    id: String,
    reads: ReadKeys,
    has_writes: AtomicBool,
    /// The first failure after which the transaction is lost, or its writes or depth are unknown. It cannot commit then.
    failure: OnceLock<RequestError>,
    /// The number of writes and steps without a result. At the commit, their futures have been dropped.
    unfinished: AtomicUsize,
}

/// The keys that the runs of a transaction have read most recently. Clones share them.
#[derive(Debug, Clone, Default)]
struct ReadKeys(Arc<Mutex<VecDeque<Bytes>>>);

impl ReadKeys {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, key: Bytes) {
        let mut keys = self.lock();
        keys.retain(|other| *other != key);
        keys.push_front(key);
        keys.truncate(MAX_TRANSACTION_KEYS);
    }

    fn add_batch(&self, batch: &BatchResults) {
        let reads =
            batch.results.iter().filter(|result| matches!(result.status, 200 | 404) && result.context.is_some());
        let keys = reads.filter_map(|read| bytes_of(read.key.as_deref(), read.key_b64.as_deref()));
        for key in keys {
            self.add(key.into());
        }
    }
}

impl Transaction {
    /// Begins a transaction.
    pub async fn begin(cluster: &Cluster, options: &TransactionOptions) -> Result<Transaction, RequestError> {
        Self::begin_with_prefetch(cluster, options, ReadKeys::default()).await
    }

    async fn begin_with_prefetch(
        cluster: &Cluster,
        options: &TransactionOptions,
        reads: ReadKeys,
    ) -> Result<Transaction, RequestError> {
        let policy = RetryPolicy { in_doubt: InDoubt::Report, ..cluster.retry_policy() };
        let settings = BeginRequest {
            ttl: options.ttl.map(TimeToLive::from),
            exclusive_b64: options.exclusive.as_deref().and_then(base64),
            prefetch: reads.lock().iter().map(|key| PrefetchKey { key: None, key_b64: base64(key) }).collect(),
            ..BeginRequest::default()
        };
        let attempt_timeout =
            policy.attempt_timeout.max(options.exclusive.as_ref().map_or(Duration::ZERO, |_| EXCLUSIVE_TIMEOUT));
        // A transaction whose id was not received just expires.
        let beginning = cluster.with_retry_policy(RetryPolicy { attempt_timeout, in_doubt: InDoubt::Retry, ..policy });
        let (begun, coordinator) =
            beginning.send_and_prefer(Request::raw(Method::POST, "/transactions").json(&settings)).await?;
        let Begun { id, .. } = begun.parse()?;
        let cluster = cluster.with_retry_policy(policy);
        // A call outside the transaction may be waiting for its end.
        let coordinator = coordinator.with_retry_policy(policy).with_own_order();
        Ok(Transaction {
            cluster,
            coordinator,
            id,
            reads,
            has_writes: AtomicBool::new(false),
            failure: OnceLock::new(),
            unfinished: AtomicUsize::new(0),
        })
    }

    /// Calls `body` in a transaction, and commits if it succeeds. After a conflict or the loss of the transaction, calls
    /// it again in a new one, until the cluster's [`RetryPolicy::retry_for`] has passed.
    ///
    /// An error of `body` reaches the caller only if the values that it has read are consistent. A rerun reads
    /// the keys of the earlier runs at one instant, so a `body` that only reads the same keys does not conflict again.
    ///
    /// The transaction takes effect at most once. Fails with [`RequestError::OutcomeUnknown`] if it may have committed.
    /// The failure of a minority of the nodes does not cause that error.
    pub async fn run<T, E: From<RequestError>>(
        cluster: &Cluster,
        options: &TransactionOptions,
        mut body: impl AsyncFnMut(&Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let started = Instant::now();
        let mut backoff = MIN_BACKOFF;
        let reads = ReadKeys::default();
        loop {
            let error = match Transaction::begin_with_prefetch(cluster, options, reads.clone()).await {
                Ok(mut transaction) => {
                    // A rerun on another node is faster than waiting for this one.
                    transaction.coordinator = transaction.coordinator.without_retries();
                    let result = body(&transaction).await;
                    let ended = match result {
                        Ok(_) => transaction.commit().await,
                        Err(_) => transaction.validate_and_abort().await,
                    };
                    match ended {
                        Ok(()) => return result,
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if !can_run_again(&error) || started.elapsed() >= cluster.retry_policy().retry_for {
                return Err(error.into());
            }
            tokio::time::sleep(backoff.mul_f64(rand::random())).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }

    /// Reads a key, including the writes of this transaction.
    pub async fn get(&self, key: &[u8]) -> Result<ReadResult, RequestError> {
        Ok(ReadResult::parse(&self.send(Request::get(key)).await?)?)
    }

    /// Writes a value at the commit.
    pub async fn put(&self, key: &[u8], value: impl Into<Bytes>) -> Result<(), RequestError> {
        self.send(Request::put(key, value)).await.map(drop)
    }

    /// Like [`Cluster::post`], at the commit. The key has the time of this call.
    pub async fn post(&self, prefix: &[u8], value: impl Into<Bytes>) -> Result<Bytes, RequestError> {
        Ok(self.send(Request::post(prefix, value)).await?.generated_key()?)
    }

    /// Like [`Cluster::patch`], at the commit. It counts as a read of the key.
    pub async fn patch(&self, key: &[u8], patch: impl Into<Bytes>) -> Result<Bytes, RequestError> {
        Ok(self.send(Request::patch(key, patch)).await?.body)
    }

    /// Deletes a key at the commit.
    pub async fn delete(&self, key: &[u8]) -> Result<(), RequestError> {
        self.send(Request::delete(key)).await.map(drop)
    }

    /// Like [`Cluster::increment`], at the commit. It counts as a read of the key.
    pub async fn increment(&self, key: &[u8], by: i64, ttl: Option<Duration>) -> Result<i64, RequestError> {
        self.increment_with(key, by, ttl.map(TimeToLive::from)).await
    }

    /// Like [`Transaction::increment`], with any time to live of the HTTP API, such as `none`.
    pub async fn increment_with(&self, key: &[u8], by: i64, ttl: Option<TimeToLive>) -> Result<i64, RequestError> {
        operation::sum(self.apply(key, operation::increment(key, None, by, ttl)).await?)
    }

    /// Like [`Cluster::increment_field`], at the commit. It counts as a read of the key.
    pub async fn increment_field(&self, key: &[u8], field: &str, by: i64) -> Result<i64, RequestError> {
        operation::sum(self.apply(key, operation::increment(key, Some(field), by, None)).await?)
    }

    /// Like [`Cluster::touch`], at the commit. It counts as a read of the key.
    pub async fn touch(&self, key: &[u8], ttl: impl Into<TimeToLive>) -> Result<(), RequestError> {
        self.apply(key, operation::touch(key, ttl)).await.map(drop)
    }

    /// Like [`Cluster::find`], including the writes of this transaction. The query's prefix must be within the
    /// exclusive prefix.
    pub async fn find(&self, query: &Query) -> Result<Vec<Found>, RequestError> {
        Ok(query.all(|request| self.send(request)).await?.items)
    }

    /// Returns the number of results that [`Transaction::find`] would have.
    pub async fn count(&self, query: &Query) -> Result<usize, RequestError> {
        Ok(query.clone().count_only().all(|request| self.send(request)).await?.count)
    }

    /// Like [`Cluster::send`], for a key, batch or listing request that is part of this transaction.
    pub async fn send(&self, request: Request) -> Result<Response, RequestError> {
        let read_key = if request.method.is_safe() { request.key.clone() } else { None };
        let is_batch = request.path.starts_with("/batch");
        let writes = usize::from(!request.is_read());
        if !request.is_read() && !request.path.starts_with("/transactions/") {
            self.has_writes.store(true, Ordering::Relaxed);
        }
        self.unfinished.fetch_add(writes, Ordering::Relaxed);
        let sent = self.coordinator.send(request.header(header::TRANSACTION, &self.id)).await;
        self.unfinished.fetch_sub(writes, Ordering::Relaxed);
        let response = sent.and_then(reject_ended).inspect_err(|error| self.record_failure(error))?;
        if let Some(key) = read_key {
            self.reads.add(key);
        } else if is_batch {
            self.reads.add_batch(&response.parse()?);
        }
        Ok(response)
    }

    /// Opens a nested transaction, and returns the new depth. At most 64 levels can be open.
    pub async fn begin_nested(&self) -> Result<u64, RequestError> {
        Ok(self.send(self.step("begin")).await?.parse::<Depth>()?.depth as u64)
    }

    /// Discards the innermost transaction, and returns the new depth. At depth 0 the transaction has ended.
    pub async fn rollback(&self) -> Result<u64, RequestError> {
        Ok(self.send(self.step("rollback")).await?.parse::<Depth>()?.depth as u64)
    }

    /// Commits all levels. Only [`RequestError::OutcomeUnknown`] means that the writes may have taken effect. A conflict
    /// is [`RequestError::Refused`] with the code `transaction_conflict`.
    ///
    /// Aborts instead if the future of a write was dropped, because the transaction may or may not contain that write.
    pub async fn commit(self) -> Result<(), RequestError> {
        if self.unfinished.load(Ordering::Relaxed) > 0 {
            self.failure.get_or_init(|| RequestError::OutcomeUnknown("a write was canceled".into()));
        }
        if self.failure.get().is_some() {
            return Err(self.give_up().await);
        }
        let mut commit = Request { fails_fast: self.has_reruns(), ..self.step("commit") };
        if self.has_writes.load(Ordering::Relaxed) {
            commit = commit.with_automatic_key();
        } else if self.has_reruns() {
            // Without writes, a rerun is safe after any failure.
            let Err(error) = self.coordinator.send(commit).await else { return Ok(()) };
            self.failure.get_or_init(|| error);
            return Err(self.give_up().await);
        }
        // A repeated commit never writes twice. With an idempotency key, its outcome also survives its node.
        let policy = RetryPolicy { in_doubt: InDoubt::Retry, ..self.cluster.retry_policy() };
        let Err(error) = self.coordinator.with_retry_policy(policy).send(commit).await else { return Ok(()) };
        if !matches!(&error, RequestError::Refused(problem) if problem.code == CONFLICT) {
            // An exclusive transaction would otherwise keep its prefix from the next run.
            self.try_abort().await;
        }
        Err(error)
    }

    /// Makes one attempt to restart the transaction's TTL. A failure does not prevent the commit.
    pub async fn renew(&self) -> Result<(), RequestError> {
        self.coordinator.without_retries().send(self.step("validate")).await.map(drop)
    }

    /// Discards all levels.
    pub async fn abort(self) -> Result<(), RequestError> {
        self.cluster.send(Request::raw(Method::DELETE, format!("/transactions/{}", self.id))).await.map(drop)
    }

    async fn apply(&self, key: &[u8], operation: BatchOperation) -> Result<BatchResult, RequestError> {
        let request = Request::raw(Method::POST, "/batch").for_operation(&operation, key);
        let response = self.send(request.json(&json!({"ops": [operation]}))).await?;
        only_result(response.parse::<BatchResults>()?.results).inspect_err(|error| self.record_failure(error))
    }

    /// Returns whether a rerun of the transaction replaces the retries of its requests.
    fn has_reruns(&self) -> bool {
        self.coordinator.retry_policy() != self.cluster.retry_policy()
    }

    /// Prevents the commit if the transaction cannot continue after `error`.
    fn record_failure(&self, error: &RequestError) {
        let is_fatal = match error {
            RequestError::Refused(problem) => matches!(problem.code.as_str(), CONFLICT | NOT_FOUND),
            RequestError::OutcomeUnknown(_) => true,
            RequestError::Unavailable(_) => self.has_reruns(),
        };
        if is_fatal {
            self.failure.get_or_init(|| error.clone());
        }
    }

    /// Aborts the transaction. Fails unless its reads are known to be consistent.
    async fn validate_and_abort(self) -> Result<(), RequestError> {
        if self.failure.get().is_none() {
            // A failure that requires a rerun is recorded.
            let _ = self.send(self.step("validate")).await;
        }
        if self.failure.get().is_some() {
            return Err(self.give_up().await);
        }
        self.try_abort().await;
        Ok(())
    }

    /// Makes one attempt to abort. If that fails, the transaction has ended or expires.
    async fn try_abort(self) {
        let _ = Transaction { cluster: self.cluster.without_retries(), ..self }.abort().await;
    }

    /// Aborts a transaction that cannot commit, and returns the reason as an error that means "nothing was written".
    async fn give_up(self) -> RequestError {
        let failure = self.failure.get().cloned();
        self.try_abort().await;
        let reason = match failure {
            Some(refused @ RequestError::Refused(_)) => return refused,
            failure => failure.as_ref().map(ToString::to_string).unwrap_or_default(),
        };
        RequestError::Unavailable(format!("the transaction was aborted, because one of its requests failed: {reason}"))
    }

    fn step(&self, name: &str) -> Request {
        Request::raw(Method::POST, format!("/transactions/{}/{name}", self.id))
    }
}

/// Fails if the response to a read means that the transaction has ended. The response to a HEAD has no error code.
fn reject_ended(response: Response) -> Result<Response, RequestError> {
    let code = match response.status {
        // The 404 of a key without a value has a context, and strong keys have no siblings.
        StatusCode::NOT_FOUND if response.context().is_none() => NOT_FOUND,
        StatusCode::CONFLICT => CONFLICT,
        _ => return Ok(response),
    };
    Err(RequestError::Refused(Problem { code: code.into(), ..Problem::parse(&response) }))
}

/// Returns whether nothing was written, and a new transaction can succeed.
fn can_run_again(error: &RequestError) -> bool {
    match error {
        RequestError::Refused(problem) => {
            matches!(problem.code.as_str(), CONFLICT | NOT_FOUND | "locked")
        }
        RequestError::Unavailable(_) => true,
        RequestError::OutcomeUnknown(_) => false,
    }
}
