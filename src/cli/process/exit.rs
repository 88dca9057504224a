//! Exit statuses and command failures.

use crate::runtime::server::ServeError;
use std::fmt;
use std::process::ExitCode;

/// A process exit status. Scripts and service managers depend on these values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExitStatus(u8);

impl ExitStatus {
    pub(crate) const OK: Self = Self(0);
    /// A failure without a more specific status. A restart may help.
    pub(crate) const FAILED: Self = Self(1);
    /// Invalid arguments or settings. A restart does not help.
    pub(crate) const USAGE: Self = Self(2);
    /// A data command failed for a reason other than "not found" (1) or "siblings" (2).
    pub(crate) const CLIENT_FAILED: Self = Self(3);
    /// The node stopped because the store could not make a write durable. The disk needs attention.
    pub(crate) const STORE_POISONED: Self = Self(10);
    /// Another running process has this node's identity. A restart does not help.
    pub(crate) const IDENTITY_TAKEN: Self = Self(11);
}

/// A failed command: an error message and an exit status.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: ExitStatus,
    message: String,
}

impl Failure {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { status: ExitStatus::FAILED, message: message.into() }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { status: ExitStatus::USAGE, message: message.into() }
    }
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Self {
        let status = match error {
            ServeError::Refused(_) => ExitStatus::USAGE,
            ServeError::StorePoisoned(_) => ExitStatus::STORE_POISONED,
            ServeError::IdentityTaken(_) => ExitStatus::IDENTITY_TAKEN,
            ServeError::Exhausted(_) | ServeError::Failed(_) => ExitStatus::FAILED,
        };
        Self { status, message: error.to_string() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> ExitCode {
        ExitCode::from(status.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serve_errors_map_to_distinct_exit_statuses() {
        let status = |error: ServeError| Failure::from(error).status.0;
        assert_eq!(status(ServeError::Failed("x".into())), 1);
        assert_eq!(status(ServeError::Refused("x".into())), 2);
        assert_eq!(status(ServeError::StorePoisoned("x".into())), 10);
        assert_eq!(status(ServeError::IdentityTaken("x".into())), 11);
    }
}
