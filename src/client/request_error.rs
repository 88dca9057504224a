//! Errors returned by [`Cluster`](super::Cluster) once it has stopped retrying.

use super::request::{InvalidResponse, Response};
use dunlin_api::ProblemDetails;
use hyper::StatusCode;

/// A failed request, classified by whether a write may have been applied and whether a retry can help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// No node accepted the request within the retry time. Nothing was written, so it is safe to retry later.
    #[error("cluster unavailable, safe to retry later: {0}")]
    Unavailable(String),
    /// A write may or may not have been applied: read the key first, or repeat the same write. For a read, this means
    /// that too few replicas responded.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
    /// The request is invalid or unauthorized, exceeds a quota, or its precondition failed. Nothing was written.
    #[error("{0}")]
    Refused(Problem),
}

/// An error response in the problem details format (RFC 9457).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail} ({code})")]
pub struct Problem {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The error code (see docs/reference/http-api.md). Empty if the response did not come from a Dunlin node.
    pub code: String,
    /// A human-readable description.
    pub detail: String,
}

impl RequestError {
    pub(super) fn refused(status: StatusCode, code: &str, detail: impl Into<String>) -> RequestError {
        RequestError::Refused(Problem { status, code: code.into(), detail: detail.into() })
    }

    /// Refuses an argument that the client itself uses.
    pub(super) fn invalid_argument(detail: &str) -> RequestError {
        RequestError::refused(StatusCode::BAD_REQUEST, "parameter_invalid", detail)
    }
}

impl Problem {
    /// Parses an error response. If the body has no `detail` field, the whole body is used instead.
    pub(super) fn parse(response: &Response) -> Problem {
        let ProblemDetails { code, detail, .. } = response.problem().unwrap_or_default();
        let detail = if detail.is_empty() { String::from_utf8_lossy(&response.body).into_owned() } else { detail };
        Problem { status: response.status, code: code.into_owned(), detail }
    }
}

impl From<InvalidResponse> for RequestError {
    fn from(error: InvalidResponse) -> RequestError {
        RequestError::OutcomeUnknown(format!("invalid response: {error}"))
    }
}
