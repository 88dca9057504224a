//! The errors of single requests.

use std::error::Error;
use std::io;

/// The reason why one request failed. The report counts failures by their message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("connect timeout")]
    ConnectTimeout,
    #[error("connect error: {}", cause(.0))]
    Connect(io::Error),
    #[error("timeout")]
    Timeout,
    #[error("connection error: {}", .0.kind())]
    Connection(#[from] io::Error),
    #[error("invalid response")]
    InvalidResponse,
    #[error("unsupported operation")]
    Unsupported,
    #[error("{0}")]
    Status(u16),
    /// etcd or Redis responded with an error.
    #[error("error response")]
    ErrorResponse,
    #[error("comparison")]
    Comparison,
    #[error("too few keys")]
    TooFewKeys,
}

impl RequestError {
    /// Returns whether a complete response was read, so that the socket can carry another request.
    pub(crate) fn is_response(&self) -> bool {
        matches!(
            self,
            RequestError::Status(_) | RequestError::ErrorResponse | RequestError::Comparison | RequestError::TooFewKeys
        )
    }
}

/// Returns the error kind or, for `Other`, the innermost cause (such as a TLS error).
fn cause(error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::Other {
        return error.kind().to_string();
    }
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (**error).source());
    causes.last().map_or_else(String::new, ToString::to_string)
}
