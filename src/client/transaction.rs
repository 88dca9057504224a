//! Interactive transactions on strong keys.

use super::cluster::{Cluster, RetryPolicy};
use super::query::{Found, Query};
use super::read_result::ReadResult;
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use super::retry::InDoubt;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_api::{BeginRequest, Begun, Depth, header};
use hyper::{Method, StatusCode};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The longest pause before a transaction runs again. It starts at the minimum and doubles with each run.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Pause before a commit with an unknown outcome is repeated.
const COMMIT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The minimum timeout for beginning an exclusive transaction. It exceeds the server's default of 10 s.
const EXCLUSIVE_TIMEOUT: Duration = Duration::from_secs(11);

/// The settings of a [`Transaction`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionOptions {
    /// How long the transaction survives without a request. The default is 30 s.
    pub ttl: Option<Duration>,
    /// A key prefix that is read-only for all other clients until the transaction ends.
    pub exclusive: Option<Vec<u8>>,
}

/// An open transaction. If it is dropped without [`commit`](Self::commit) or [`abort`](Self::abort), it expires.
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
    id: String,
    /// The first failure after which the transaction is lost, or its writes or depth are unknown. It cannot commit then.
    failure: OnceLock<RequestError>,
}

impl Transaction {
    /// Begins a transaction.
    pub async fn begin(cluster: &Cluster, options: &TransactionOptions) -> Result<Transaction, RequestError> {
        let policy = cluster.retry_policy();
        let settings = BeginRequest {
            ttl: options.ttl.map(|ttl| format!("{}ms", ttl.as_millis()).into()),
            exclusive: None,
            exclusive_b64: options.exclusive.as_ref().map(|prefix| STANDARD.encode(prefix)),
        };
        let attempt_timeout =
            policy.attempt_timeout.max(options.exclusive.as_ref().map_or(Duration::ZERO, |_| EXCLUSIVE_TIMEOUT));
        // A transaction whose id was not received just expires.
        let beginning = cluster.with_retry_policy(RetryPolicy { attempt_timeout, in_doubt: InDoubt::Retry, ..policy });
        let begun = beginning.send(Request::raw(Method::POST, "/transactions").json(&settings)).await?;
        let Begun { id, .. } = begun.parse()?;
        let cluster = cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Report, ..policy });
        Ok(Transaction { cluster, id, failure: OnceLock::new() })
    }

    /// Calls `body` in a transaction, and commits if it succeeds. After a conflict or the loss of the transaction, calls
    /// it again in a new one, until the cluster's [`RetryPolicy::retry_for`] has passed.
    ///
    /// The transaction takes effect at most once. Fails with [`RequestError::OutcomeUnknown`] if it may have committed.
    pub async fn run<T, E: From<RequestError>>(
        cluster: &Cluster,
        options: &TransactionOptions,
        mut body: impl AsyncFnMut(&Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let (started, mut backoff) = (Instant::now(), MIN_BACKOFF);
        loop {
            let error = match Transaction::begin(cluster, options).await {
                Ok(transaction) => match (body(&transaction).await, transaction.failure.get()) {
                    (Ok(value), _) => match transaction.commit().await {
                        Ok(()) => return Ok(value),
                        Err(error) => error,
                    },
                    (Err(_), Some(_)) => transaction.give_up().await,
                    (Err(error), None) => {
                        // If the abort fails, the transaction expires.
                        let _ = transaction.abort().await;
                        return Err(error);
                    }
                },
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

    /// Deletes a key at the commit.
    pub async fn delete(&self, key: &[u8]) -> Result<(), RequestError> {
        self.send(Request::delete(key)).await.map(drop)
    }

    /// Like [`Cluster::find`], including the writes of this transaction. The query's prefix must be within the
    /// exclusive prefix.
    pub async fn find(&self, query: &Query) -> Result<Vec<Found>, RequestError> {
        query.all(|request| self.send(request)).await
    }

    /// Like [`Cluster::send`], for a key, batch or listing request that is part of this transaction.
    pub async fn send(&self, request: Request) -> Result<Response, RequestError> {
        let result = match self.cluster.send(request.header(header::TRANSACTION, &self.id)).await {
            // The 404 of a key without a value has a context.
            Ok(response) if response.status == StatusCode::NOT_FOUND && response.context().is_none() => {
                Err(RequestError::Refused(Problem::parse(&response)))
            }
            result => result,
        };
        let is_fatal = |error: &&RequestError| match error {
            RequestError::Refused(problem) => problem.status == StatusCode::NOT_FOUND,
            RequestError::OutcomeUnknown(_) => true,
            RequestError::Unavailable(_) => false,
        };
        if let Some(error) = result.as_ref().err().filter(is_fatal) {
            self.failure.get_or_init(|| error.clone());
        }
        result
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
    pub async fn commit(self) -> Result<(), RequestError> {
        if self.failure.get().is_some() {
            return Err(self.give_up().await);
        }
        let (started, mut unknown) = (Instant::now(), None);
        loop {
            match self.cluster.send(self.step("commit")).await {
                Ok(_) => return Ok(()),
                // A repeated commit returns the first outcome, and never writes twice.
                Err(error @ RequestError::OutcomeUnknown(_))
                    if started.elapsed() < self.cluster.retry_policy().retry_for =>
                {
                    unknown = Some(error);
                }
                Err(RequestError::Refused(problem)) if matches!(problem.status.as_u16(), 404 | 409) => {
                    return Err(RequestError::Refused(problem));
                }
                Err(error) => {
                    // If the abort fails, the transaction has ended or expires.
                    let _ = self.abort().await;
                    return Err(unknown.unwrap_or(error));
                }
            }
            tokio::time::sleep(COMMIT_RETRY_DELAY).await;
        }
    }

    /// Discards all levels.
    pub async fn abort(self) -> Result<(), RequestError> {
        self.cluster.send(Request::raw(Method::DELETE, format!("/transactions/{}", self.id))).await.map(drop)
    }

    /// Aborts a transaction that cannot commit, and returns the reason as an error that means "nothing was written".
    async fn give_up(self) -> RequestError {
        let reason = match self.failure.get() {
            Some(RequestError::Refused(problem)) => return RequestError::Refused(problem.clone()),
            failure => failure.map(ToString::to_string).unwrap_or_default(),
        };
        // If the abort fails, the transaction expires.
        let _ = self.abort().await;
        RequestError::Unavailable(format!("the transaction was aborted, because one of its requests failed: {reason}"))
    }

    fn step(&self, name: &str) -> Request {
        Request::raw(Method::POST, format!("/transactions/{}/{name}", self.id))
    }
}

/// Returns whether nothing was written, and a new transaction can succeed.
fn can_run_again(error: &RequestError) -> bool {
    match error {
        RequestError::Refused(problem) => {
            matches!(problem.code.as_str(), "transaction_conflict" | "transaction_not_found" | "locked")
        }
        RequestError::Unavailable(_) => true,
        RequestError::OutcomeUnknown(_) => false,
    }
}
