//! Why a request has no answer, after all attempts.

use super::request::Response;
use hyper::StatusCode;

/// What a caller has to know: is it written, and is it worth trying again?
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Nothing was written, and no node took it as long as was tried. Try later.
    #[error("nothing was written: {0}")]
    Unavailable(String),
    /// A write may have happened, or not: read before writing again, or write the same again. Of a read: too few answers.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(String),
    /// The request is wrong, not allowed, or its condition does not hold. Nothing was written.
    #[error("{0}")]
    Refused(Problem),
}

/// What a node said (RFC 9457).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail} ({code})")]
pub struct Problem {
    /// The status.
    pub status: StatusCode,
    /// The name of the error, as docs/http-api.md has it; empty if something else than a node has answered.
    pub code: String,
    /// What happened, for people.
    pub detail: String,
}

impl Problem {
    /// Reads one; the body as it stands if it is none.
    pub(super) fn parse(answer: &Response) -> Problem {
        let members = answer.json();
        let member = |name| members.as_ref().and_then(|members| members.get(name)?.as_str().map(str::to_owned));
        let detail = member("detail").unwrap_or_else(|| String::from_utf8_lossy(&answer.body).into_owned());
        Problem { status: answer.status, code: member("code").unwrap_or_default(), detail }
    }
}
