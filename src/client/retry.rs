//! Decides whether a failed attempt may be retried. This module performs no I/O.

use super::connection::ClientError;
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use bytes::Bytes;
use dunlin_api::header;
use hyper::StatusCode;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// Upper bound on the `Retry-After` value that the client honors.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// How long the client relies on an idempotency key. The cluster remembers it for at least twice as long.
const MAX_REPEAT_TIME: Duration = Duration::from_secs(300);

/// How long the refusal of an idempotency key is remembered. A change of the namespace can end it.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// The number of keys whose refusal is remembered.
const MAX_REFUSALS: usize = 1024;

/// Timeouts and retry behavior of a [`Cluster`](super::Cluster).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Timeout for one attempt on one node (default 3 s). It should exceed the request's server-side `timeout` (default
    /// 2 s), so that the client receives the node's more precise error. An admin change gets at least 65 s,
    /// because it can wait for other nodes.
    pub attempt_timeout: Duration,
    /// No new attempt starts once this much time has passed since the first (default 10 s).
    pub retry_for: Duration,
    /// How to handle a write whose outcome is unknown.
    pub in_doubt: InDoubt,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        let attempt_timeout = Duration::from_secs(3);
        let retry_for = Duration::from_secs(10);
        RetryPolicy { attempt_timeout, retry_for, in_doubt: InDoubt::default() }
    }
}

/// How to handle a write whose outcome is unknown, for example after a timeout. A write with an
/// [idempotency key](Request::idempotency_key) is always repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InDoubt {
    /// Return [`RequestError::OutcomeUnknown`] to the caller.
    #[default]
    Report,
    /// Send the write again. It may then be applied twice, and overwrite a write made between the two attempts.
    /// This does not apply to [`Request::post`], which would generate a second key, or to [`Request::patch`] and
    /// [`Cluster::increment`](super::Cluster::increment), which are not idempotent.
    Retry,
}

/// The state of one request across its attempts.
#[derive(Debug)]
pub(super) struct RetryState {
    is_write: bool,
    is_in_transaction: bool,
    fails_fast: bool,
    /// When the idempotency key was first sent. Unlike `Instant`, this clock advances while the machine is suspended.
    key_sent_at: Option<SystemTime>,
    in_doubt: InDoubt,
    /// True if an earlier attempt of this write may have been applied.
    may_have_applied: bool,
    /// The longest `Retry-After` received so far.
    pub(super) retry_after: Duration,
}

/// The action to take after a failed attempt.
#[derive(Debug)]
pub(super) enum Step {
    /// Return this error, because retrying is pointless or unsafe.
    Fail(RequestError),
    /// Try another node, or return this error if the retry time is used up.
    TryNextNode(RequestError),
}

impl RetryState {
    pub(super) fn new(request: &Request, in_doubt: InDoubt) -> RetryState {
        let in_doubt = if request.generates_key() || request.patches_key() { InDoubt::Report } else { in_doubt };
        RetryState {
            is_write: !request.is_read(),
            is_in_transaction: request.is_in_transaction(),
            fails_fast: request.fails_fast,
            key_sent_at: request.has_idempotency_key().then(SystemTime::now),
            in_doubt,
            may_have_applied: false,
            retry_after: Duration::ZERO,
        }
    }

    /// Returns whether the response is a result for the caller. For reads this includes 304, 404 and 409.
    pub(super) fn is_result(&self, response: &Response) -> bool {
        let read_results = [StatusCode::NOT_MODIFIED, StatusCode::NOT_FOUND, StatusCode::CONFLICT];
        response.status.is_success() || (!self.is_write && read_results.contains(&response.status))
    }

    pub(super) fn may_have_applied(&self) -> bool {
        self.may_have_applied
    }

    /// Removes an automatic idempotency key that `response` refuses. Returns whether to send the request again.
    pub(super) fn remove_refused_key(&mut self, request: &mut Request, response: &Response) -> bool {
        if !request.has_automatic_key || !response.refuses_idempotency_key() {
            return false;
        }
        request.headers.remove(header::IDEMPOTENCY_KEY);
        request.has_automatic_key = false;
        self.key_sent_at = None;
        // During an upgrade, another node may have accepted the key.
        !self.may_have_applied || self.in_doubt == InDoubt::Retry
    }

    /// Classifies an attempt that has no result.
    pub(super) fn on_failure(&mut self, outcome: Result<Response, ClientError>) -> Step {
        let error = match outcome {
            Ok(response) => {
                self.retry_after = self.retry_after.max(retry_after(&response));
                classify(Problem::parse(&response))
            }
            Err(error) => transport_error(&error),
        };
        let is_unknown = matches!(error, RequestError::OutcomeUnknown(_));
        self.may_have_applied |= self.is_write && is_unknown;
        let can_retry = match &error {
            RequestError::Refused(problem) if self.is_outcome_of_all_attempts(problem) => return Step::Fail(error),
            RequestError::Refused(_) => false,
            _ if self.may_have_applied => self.is_repeatable(),
            _ => !self.fails_fast,
        };
        let error = self.account_for_earlier_attempts(error);
        if can_retry { Step::TryNextNode(error) } else { Step::Fail(error) }
    }

    /// Returns whether an attempt without a response is followed by another.
    pub(super) fn is_repeatable(&self) -> bool {
        !self.is_write || self.in_doubt == InDoubt::Retry || self.applies_once()
    }

    /// Returns whether a repeat writes nothing and returns the first outcome.
    fn applies_once(&self) -> bool {
        self.key_sent_at.is_some_and(|time| time.elapsed().unwrap_or_else(|error| error.duration()) < MAX_REPEAT_TIME)
    }

    fn is_outcome_of_all_attempts(&self, problem: &Problem) -> bool {
        (self.is_in_transaction && problem.code == "transaction_conflict")
            || (self.applies_once() && matches!(problem.status.as_u16(), 404 | 409 | 412 | 422))
    }

    /// Reports `error` as an unknown outcome if an earlier attempt may have been applied. That attempt could itself be
    /// the reason why a precondition has now failed.
    fn account_for_earlier_attempts(&self, error: RequestError) -> RequestError {
        if !self.may_have_applied || matches!(error, RequestError::OutcomeUnknown(_)) {
            return error;
        }
        RequestError::OutcomeUnknown(format!(
            "an earlier attempt may have been applied; the last attempt failed: {error}"
        ))
    }
}

/// Adds idempotency keys to requests. It remembers refusals, so that a busy convergent counter needs only one request.
#[derive(Debug, Default)]
pub(super) struct AutomaticKeys {
    refused_at: Mutex<BTreeMap<Bytes, Instant>>,
}

impl AutomaticKeys {
    /// Adds an idempotency key to a one-shot transaction that writes and has none.
    pub(super) fn add_to(&self, request: Request) -> Request {
        if !request.is_writing_txn() || request.has_idempotency_key() {
            return request;
        }
        let refused_at = request.key.as_ref().and_then(|key| self.lock().get(key).copied());
        if refused_at.is_some_and(|time| time.elapsed() < REFUSAL_TIME) {
            return request;
        }
        request.with_automatic_key()
    }

    /// Records that the cluster has refused the header in `request`.
    pub(super) fn record_refusal(&self, request: &Request) {
        let Some(key) = request.key.clone() else { return };
        let mut refused_at = self.lock();
        if refused_at.len() >= MAX_REFUSALS {
            refused_at.clear();
        }
        refused_at.insert(key, Instant::now());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Instant>> {
        self.refused_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Converts an error response, or the error of one operation in a batch.
pub(super) fn classify(problem: Problem) -> RequestError {
    match problem.status {
        // A 5xx without a Dunlin error code comes from a proxy, which cannot tell whether the write was applied.
        status if status.is_server_error() && problem.code.is_empty() => {
            RequestError::OutcomeUnknown(problem.to_string())
        }
        // Unlike a full disk, a quota applies at every node.
        StatusCode::INSUFFICIENT_STORAGE if problem.code == "quota_exceeded" => RequestError::Refused(problem),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS | StatusCode::INSUFFICIENT_STORAGE => {
            RequestError::Unavailable(problem.to_string())
        }
        StatusCode::GATEWAY_TIMEOUT => RequestError::OutcomeUnknown(problem.to_string()),
        _ => RequestError::Refused(problem),
    }
}

fn transport_error(error: &ClientError) -> RequestError {
    match error {
        ClientError::Unreachable { .. }
        | ClientError::WrongCluster(_)
        | ClientError::ForeignResponse { status: StatusCode::TOO_MANY_REQUESTS, .. } => {
            RequestError::Unavailable(error.to_string())
        }
        // A proxy, or the HTTP parser of a node, refuses an oversized request without passing it on.
        ClientError::ForeignResponse { url, status } if matches!(status.as_u16(), 413 | 414 | 431) => {
            RequestError::refused(*status, "", format!("{url} sent {status}"))
        }
        ClientError::DifferentClusters(_) => {
            RequestError::refused(StatusCode::MISDIRECTED_REQUEST, "wrong_cluster", error.to_string())
        }
        ClientError::ForeignResponse { .. } | ClientError::Broken { .. } | ClientError::TimedOut { .. } => {
            RequestError::OutcomeUnknown(error.to_string())
        }
        ClientError::Url(_) | ClientError::Security(_) | ClientError::Request(_) => {
            RequestError::refused(StatusCode::BAD_REQUEST, "", error.to_string())
        }
    }
}

fn retry_after(response: &Response) -> Duration {
    let seconds: Option<u64> = response.header("retry-after").and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or_default()).min(MAX_RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::{HeaderMap, Method};

    fn response(status: u16) -> Result<Response, ClientError> {
        let status = StatusCode::from_u16(status).unwrap();
        Ok(Response {
            status,
            headers: HeaderMap::new(),
            body: Bytes::from_static(b"{\"code\":\"c\",\"detail\":\"d\"}"),
        })
    }

    fn broken() -> Result<Response, ClientError> {
        Err(ClientError::Broken { url: String::new(), reason: String::new() })
    }

    fn steps(request: &Request, in_doubt: InDoubt, outcomes: Vec<Result<Response, ClientError>>) -> String {
        let mut state = RetryState::new(request, in_doubt);
        let mut name = |outcome: Result<Response, ClientError>| {
            if outcome.as_ref().is_ok_and(|response| state.is_result(response)) {
                return "done";
            }
            match state.on_failure(outcome) {
                Step::Fail(RequestError::Refused(_)) => "refused",
                Step::Fail(RequestError::OutcomeUnknown(_)) => "unknown",
                Step::Fail(RequestError::Unavailable(_)) => "unavailable",
                Step::TryNextNode(RequestError::OutcomeUnknown(_)) => "retry?",
                Step::TryNextNode(_) => "retry",
            }
        };
        outcomes.into_iter().map(&mut name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn write_is_retried_only_if_it_cannot_have_been_applied() {
        let put = Request::put(b"k", "v");
        let report = |outcomes| steps(&put, InDoubt::Report, outcomes);
        assert_eq!(report(vec![response(503), response(429), response(507), response(204)]), "retry retry retry done");
        assert_eq!(report(vec![broken()]), "unknown");
        assert_eq!(report(vec![response(504)]), "unknown");
        assert_eq!(report(vec![response(412)]), "refused");
        assert_eq!(report(vec![response(409)]), "refused", "too many siblings");
        assert_eq!(report(vec![response(301)]), "refused", "redirect from a proxy");
        let lost = Response { status: StatusCode::SERVICE_UNAVAILABLE, headers: HeaderMap::new(), body: Bytes::new() };
        assert_eq!(report(vec![Ok(lost)]), "unknown", "a 503 from a proxy does not prove that nothing was written");
        let body = Bytes::from_static(br#"{"code": "quota_exceeded"}"#);
        assert_eq!(report(vec![response(507).map(|full| Response { body, ..full })]), "refused");
        let retry = |outcomes| steps(&put, InDoubt::Retry, outcomes);
        assert_eq!(retry(vec![broken(), response(503), response(412)]), "retry? retry? unknown");
        assert_eq!(retry(vec![broken(), response(204)]), "retry? done");
    }

    #[test]
    fn post_and_patch_are_never_repeated_after_an_unknown_outcome() {
        assert_eq!(steps(&Request::patch(b"k", "{}"), InDoubt::Retry, vec![response(503), broken()]), "retry unknown");
        assert_eq!(steps(&Request::post(b"a/", "v"), InDoubt::Retry, vec![response(503), broken()]), "retry unknown");
    }

    #[test]
    fn write_with_an_idempotency_key_is_repeated_until_it_has_an_outcome() {
        let patch = Request::patch(b"k", "{}").idempotency_key("a");
        let report = |outcomes| steps(&patch, InDoubt::Report, outcomes);
        assert_eq!(report(vec![broken(), response(504), response(503), response(200)]), "retry? retry? retry? done");
        assert_eq!(report(vec![broken(), response(412)]), "retry? refused");
        assert_eq!(report(vec![broken(), response(403)]), "retry? unknown");

        let mut state = RetryState::new(&patch, InDoubt::Report);
        state.key_sent_at = Some(SystemTime::now() - 2 * MAX_REPEAT_TIME);
        assert!(matches!(state.on_failure(broken()), Step::Fail(RequestError::OutcomeUnknown(_))));
    }

    #[test]
    fn refused_key_is_omitted_only_if_it_is_automatic_and_nothing_was_written() {
        let body = Bytes::from_static(br#"{"code": "parameter_invalid", "parameter": "Idempotency-Key"}"#);
        let refusal = Response { body, ..response(400).unwrap() };
        let falls_back = |mut request: Request, first_status| {
            let mut state = RetryState::new(&request, InDoubt::Report);
            state.on_failure(response(first_status));
            state.remove_refused_key(&mut request, &refusal) && !request.has_idempotency_key() && !state.applies_once()
        };
        assert!(falls_back(Request::delete(b"k").with_automatic_key(), 503));
        assert!(!falls_back(Request::delete(b"k").with_automatic_key(), 504));
        assert!(!falls_back(Request::delete(b"k").idempotency_key("a"), 503));
    }

    #[test]
    fn read_is_retried_until_a_node_returns_a_result() {
        let get = Request::get(b"k");
        let report = |outcomes| steps(&get, InDoubt::Report, outcomes);
        assert_eq!(report(vec![broken(), response(504), response(503), response(404)]), "retry? retry? retry done");
        assert_eq!(report(vec![response(409)]), "done", "siblings");
        assert_eq!(report(vec![response(401)]), "refused");
    }

    #[test]
    fn only_a_transaction_that_writes_gets_an_automatic_key() {
        let keys = AutomaticKeys::default();
        let txn = |body: &'static str| Request::raw(Method::POST, "/txn?timeout=1s").body(body);
        let write = txn(r#"{"else": [{"op": "delete", "key": "k"}]}"#);
        assert!(keys.add_to(write.clone()).has_automatic_key);
        assert!(!keys.add_to(write.idempotency_key("own")).has_automatic_key);
        assert!(!keys.add_to(txn(r#"{"then": [{"op": "get", "key": "k"}]}"#)).has_idempotency_key());
        assert!(!keys.add_to(Request::put(b"k", "v")).has_idempotency_key());
    }
}
