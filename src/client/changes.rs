//! Reads the history of a namespace page by page, and continues at another node after a failure.

use super::cluster::Cluster;
use super::request::Request;
use super::request_error::{Problem, RequestError};
use super::retry::RetryPolicy;
use bytes::Bytes;
use dunlin_api::{Change, ChangeCursor, ChangePage, Timestamp};
use dunlin_model::base::WallTime;
use dunlin_model::base::limits::MAX_URL_CURSOR_BYTES;
use dunlin_model::ring::HistoryShard;
use hyper::Method;
use std::collections::VecDeque;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, sleep_until};

/// The time in which a node reads one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one request waits for a change. Each request reads all partitions.
const WAIT: Duration = Duration::from_secs(20);

/// The least time between two fruitless waits. A node that shuts down ends them at once.
const MIN_WAIT_INTERVAL: Duration = Duration::from_millis(100);

/// Selects the changes that [`Cluster::changes`] returns. By default, they start at the oldest one that is retained.
#[derive(Debug, Clone)]
pub struct ChangeQuery {
    request: Request,
    since: Option<Since>,
    cursor: Option<String>,
    page_size: Option<usize>,
    follows: bool,
}

/// The start of a [`ChangeQuery`] without a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// After all changes up to the first page.
    Now,
    /// At the first change from this time.
    Time(SystemTime),
}

/// A failure to read [`Changes`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// The history no longer has all changes after the cursor or the start time, so a retry cannot help.
    #[error("{0}")]
    Gone(Problem),
    /// Any other failure. The code `no_history` means that the keys are not within one namespace with a history.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Every committed write of some keys, exactly once. The changes of one key are in commit order.
///
/// ```no_run
/// # async fn example(cluster: dunlin_client::Cluster, stored: &str) -> Result<(), dunlin_client::ChangesError> {
/// use dunlin_client::ChangeQuery;
///
/// let mut changes = cluster.changes(ChangeQuery::prefix(b"orders/").resume(stored).follow());
/// while let Some(page) = changes.next_page().await? {
///     for change in page.changes {
///         println!("{:?} {:?} {:?}", change.kind, change.key, change.new.value);
///     }
///     println!("the cursor to store is {}", page.next);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Changes {
    cluster: Cluster,
    query: ChangeQuery,
    /// `more` of the last page. `None` before the first one.
    has_more: Option<bool>,
    /// `lag_ms` of the last page.
    lag_ms: u64,
    /// The changes of the last page that [`Changes::next`] has not returned yet.
    unread: VecDeque<Change>,
    /// The earliest start of the next request.
    due: Instant,
}

impl ChangeQuery {
    /// Selects the keys with a prefix, which must be within one namespace with a history.
    pub fn prefix(prefix: &[u8]) -> ChangeQuery {
        Self::new(Request::raw(Method::GET, "/changes").query_bytes("prefix", prefix).routed_by(prefix))
    }

    /// Selects one key.
    pub fn key(key: &[u8]) -> ChangeQuery {
        let request = Request::raw(Method::GET, "/changes").query_bytes("key", key);
        Self::new(Request { key: Some(Bytes::copy_from_slice(key)), ..request })
    }

    fn new(request: Request) -> ChangeQuery {
        ChangeQuery { request, since: None, cursor: None, page_size: None, follows: false }
    }

    /// Continues at the `next` of a page with the same keys and shard. It overrides [`Self::since`], unless it is empty.
    pub fn resume(self, cursor: &str) -> ChangeQuery {
        ChangeQuery { cursor: Some(cursor.to_owned()).filter(|cursor| !cursor.is_empty()), ..self }
    }

    /// Selects one part of the changes. Together the shards have each change once, and a key stays in one of them.
    pub fn shard(self, shard: HistoryShard) -> ChangeQuery {
        ChangeQuery { request: self.request.query("shard", &shard.to_string()), ..self }
    }

    /// Omits earlier changes.
    pub fn since(self, since: Since) -> ChangeQuery {
        ChangeQuery { since: Some(since), ..self }
    }

    /// Sets the maximum number of changes per page, from 1 to 1,000. The default is 100.
    pub fn page_size(self, changes: usize) -> ChangeQuery {
        ChangeQuery { page_size: Some(changes), ..self }
    }

    /// Waits for further changes instead of ending. After the first page, failed requests are retried without a limit.
    pub fn follow(self) -> ChangeQuery {
        ChangeQuery { follows: true, ..self }
    }

    fn request(&self, wait: Duration) -> Request {
        let mut request = self.request.clone().query("timeout", &format!("{}ms", PAGE_TIMEOUT.as_millis()));
        match (&self.cursor, self.since) {
            (Some(cursor), _) if cursor.len() > MAX_URL_CURSOR_BYTES => {
                request = request.json(&ChangeCursor { cursor: cursor.clone() }).read_only();
                request.method = Method::POST;
            }
            (Some(cursor), _) => request = request.query("cursor", cursor),
            (None, Some(Since::Now)) => request = request.query("since", "now"),
            (None, Some(Since::Time(time))) => {
                let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                let time = Timestamp(WallTime(millis.try_into().unwrap_or(u64::MAX)));
                request = request.query("since", &time.to_string());
            }
            (None, None) => {}
        }
        if let Some(changes) = self.page_size {
            request = request.query("limit", &changes.to_string());
        }
        if !wait.is_zero() {
            request = request.query("wait", &format!("{}ms", wait.as_millis()));
        }
        request
    }
}

impl Changes {
    pub(super) fn new(cluster: Cluster, query: ChangeQuery) -> Changes {
        Changes { cluster, query, has_more: None, lag_ms: 0, unread: VecDeque::new(), due: Instant::now() }
    }

    /// Returns the next change, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Change>, ChangesError> {
        while self.unread.is_empty() {
            let Some(page) = self.next_page().await? else { break };
            self.unread = page.changes.into();
        }
        Ok(self.unread.pop_front())
    }

    /// Returns the next changes with the cursor that follows them, or `None` at the end. Cancel-safe.
    ///
    /// The first page never waits. Any page can be empty, and its cursor should be stored too, because cursors expire.
    pub async fn next_page(&mut self) -> Result<Option<ChangePage>, ChangesError> {
        if !self.unread.is_empty() {
            let changes = std::mem::take(&mut self.unread).into();
            let next = self.query.cursor.clone().unwrap_or_default();
            return Ok(Some(ChangePage { changes, next, more: self.has_more == Some(true), lag_ms: self.lag_ms }));
        }
        // A wait needs a cursor. If it were repeated with `since=now` at another node, it would skip changes.
        let wait = match self.has_more {
            None | Some(true) => Duration::ZERO,
            Some(false) if self.query.follows => WAIT,
            Some(false) => return Ok(None),
        };
        let retries_forever = self.query.follows && self.has_more.is_some();
        loop {
            sleep_until(self.due).await;
            let due = Instant::now() + MIN_WAIT_INTERVAL;
            match self.read(wait).await {
                Ok(page) => {
                    if page.changes.is_empty() && !wait.is_zero() {
                        self.due = due;
                    }
                    self.query.cursor = Some(page.next.clone());
                    self.has_more = Some(page.more);
                    self.lag_ms = page.lag_ms;
                    return Ok(Some(page));
                }
                Err(RequestError::Unavailable(_) | RequestError::OutcomeUnknown(_)) if retries_forever => {
                    self.due = due
                }
                Err(RequestError::Refused(problem)) if problem.code == "history_gone" => {
                    return Err(ChangesError::Gone(problem));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn read(&self, wait: Duration) -> Result<ChangePage, RequestError> {
        // The client must not give up before the node does, and needs time for another node after that.
        let policy = self.cluster.retry_policy();
        let attempt_timeout = policy.attempt_timeout.saturating_add(PAGE_TIMEOUT + wait);
        let retry_for =
            if policy.retry_for.is_zero() { Duration::ZERO } else { policy.retry_for.saturating_add(PAGE_TIMEOUT) };
        let cluster = self.cluster.with_retry_policy(RetryPolicy { attempt_timeout, retry_for, ..policy });
        let response = cluster.send(self.query.request(wait)).await?;
        if !response.status.is_success() {
            return Err(RequestError::Refused(Problem::parse(&response)));
        }
        Ok(response.parse()?)
    }
}
