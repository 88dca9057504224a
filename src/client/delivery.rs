//! What follows from how an attempt went. No sockets here, no waiting.

use super::connection::ClientError;
use super::request::{Request, Response};
use super::request_error::{Problem, RequestError};
use hyper::{Method, StatusCode};
use std::time::Duration;

/// Beyond it whoever asks for a pause means "not today".
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// A write that may have happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InDoubt {
    /// Whoever asked is told, and decides.
    #[default]
    Report,
    /// It is sent again. It may then happen twice, and undo a write between the two.
    Retry,
}

/// One request on its way from node to node.
#[derive(Debug)]
pub(super) struct RetryState {
    is_write: bool,
    in_doubt: InDoubt,
    /// An attempt may have been carried out.
    may_have_applied: bool,
    /// The longest pause that a node has asked for.
    pub(super) retry_after: Duration,
}

/// What to do next.
#[derive(Debug)]
pub(super) enum Step {
    /// This is the answer.
    Done(Response),
    /// No node would say anything else.
    Fail(RequestError),
    /// Another node may take it. If there is no more time, this is how it ends.
    TryNextNode(RequestError),
}

impl RetryState {
    pub(super) fn new(request: &Request, in_doubt: InDoubt) -> RetryState {
        let writes = request.method != Method::GET && request.method != Method::HEAD;
        RetryState { is_write: writes, in_doubt, may_have_applied: false, retry_after: Duration::ZERO }
    }

    /// An attempt has ended.
    pub(super) fn on_attempt(&mut self, outcome: Result<Response, ClientError>) -> Step {
        let error = match outcome {
            Ok(answer) if is_result(&answer, self.is_write) => return Step::Done(answer),
            Ok(answer) => {
                self.retry_after = self.retry_after.max(retry_after(&answer));
                status_error(&answer)
            }
            Err(error) => transport_error(&error),
        };
        let is_unknown = matches!(error, RequestError::OutcomeUnknown(_));
        let goes_on = match &error {
            RequestError::Unavailable(_) => true,
            RequestError::OutcomeUnknown(_) => !self.is_write || self.in_doubt == InDoubt::Retry,
            RequestError::Refused(_) => false,
        };
        self.may_have_applied |= self.is_write && is_unknown;
        let error = self.account_for_earlier_attempts(error);
        if goes_on { Step::TryNextNode(error) } else { Step::Fail(error) }
    }

    /// The last attempt may have changed nothing, or found its condition broken, because an earlier one succeeded.
    fn account_for_earlier_attempts(&self, error: RequestError) -> RequestError {
        if !self.may_have_applied || matches!(error, RequestError::OutcomeUnknown(_)) {
            return error;
        }
        RequestError::OutcomeUnknown(format!("an earlier attempt was not answered; the last one: {error}"))
    }
}

/// A key without a value, or with several, is an answer to a read.
fn is_result(answer: &Response, writes: bool) -> bool {
    let of_reads = [StatusCode::NOT_MODIFIED, StatusCode::NOT_FOUND, StatusCode::CONFLICT];
    answer.status.is_success() || (!writes && of_reads.contains(&answer.status))
}

fn status_error(answer: &Response) -> RequestError {
    let problem = Problem::parse(answer);
    match answer.status {
        // A proxy that has lost a node knows no more than that, whatever it says.
        status if status.is_server_error() && problem.code.is_empty() => {
            RequestError::OutcomeUnknown(problem.to_string())
        }
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS | StatusCode::INSUFFICIENT_STORAGE => {
            RequestError::Unavailable(problem.to_string())
        }
        StatusCode::GATEWAY_TIMEOUT => RequestError::OutcomeUnknown(problem.to_string()),
        _ => RequestError::Refused(problem),
    }
}

fn transport_error(error: &ClientError) -> RequestError {
    match error {
        ClientError::Unreachable { .. } => RequestError::Unavailable(error.to_string()),
        ClientError::Broken { .. } | ClientError::TimedOut { .. } => RequestError::OutcomeUnknown(error.to_string()),
        ClientError::Url(_) | ClientError::Security(_) | ClientError::Request(_) => {
            let (status, code) = (StatusCode::BAD_REQUEST, String::new());
            RequestError::Refused(Problem { status, code, detail: error.to_string() })
        }
    }
}

fn retry_after(answer: &Response) -> Duration {
    let seconds: Option<u64> = answer.header("retry-after").and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or_default()).min(MAX_RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use hyper::HeaderMap;

    fn answer(status: u16) -> Result<Response, ClientError> {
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
        let mut delivery = RetryState::new(request, in_doubt);
        let mut name = |outcome| match delivery.on_attempt(outcome) {
            Step::Done(_) => "answered",
            Step::Fail(RequestError::Refused(_)) => "refused",
            Step::Fail(RequestError::OutcomeUnknown(_)) => "unknown",
            Step::Fail(RequestError::Unavailable(_)) => "unavailable",
            Step::TryNextNode(RequestError::OutcomeUnknown(_)) => "elsewhere?",
            Step::TryNextNode(_) => "elsewhere",
        };
        outcomes.into_iter().map(&mut name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_write_is_repeated_only_if_nothing_can_have_happened() {
        let put = Request::put(b"k", "v");
        let told = |outcomes| steps(&put, InDoubt::Report, outcomes);
        assert_eq!(
            told(vec![answer(503), answer(429), answer(507), answer(204)]),
            "elsewhere elsewhere elsewhere answered"
        );
        assert_eq!(told(vec![broken()]), "unknown");
        assert_eq!(told(vec![answer(504)]), "unknown");
        assert_eq!(told(vec![answer(412)]), "refused");
        assert_eq!(told(vec![answer(409)]), "refused", "too many siblings");
        assert_eq!(told(vec![answer(301)]), "refused", "by a proxy that wants HTTPS");
        let lost = Response { status: StatusCode::SERVICE_UNAVAILABLE, headers: HeaderMap::new(), body: Bytes::new() };
        assert_eq!(told(vec![Ok(lost)]), "unknown", "of a proxy: no node says that nothing was written");
        let repeated = |outcomes| steps(&put, InDoubt::Retry, outcomes);
        assert_eq!(repeated(vec![broken(), answer(503), answer(412)]), "elsewhere? elsewhere? unknown");
        assert_eq!(repeated(vec![broken(), answer(204)]), "elsewhere? answered");
    }

    #[test]
    fn a_read_goes_on_until_somebody_answers_it() {
        let get = Request::get(b"k");
        let told = |outcomes| steps(&get, InDoubt::Report, outcomes);
        assert_eq!(
            told(vec![broken(), answer(504), answer(503), answer(404)]),
            "elsewhere? elsewhere? elsewhere answered"
        );
        assert_eq!(told(vec![answer(409)]), "answered", "siblings");
        assert_eq!(told(vec![answer(401)]), "refused");
    }
}
