//! Exit statuses and command failures.
//!
//! Only the outermost message of an error is printed, because Dunlin's errors include their causes in their messages.

use dunlin_host::process::error::ServeError;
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

    /// Returns the status for a failed command.
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        match error.downcast_ref() {
            Some(ServeError::Refused(_)) => Self::USAGE,
            Some(ServeError::StorePoisoned(_)) => Self::STORE_POISONED,
            Some(ServeError::IdentityTaken(_)) => Self::IDENTITY_TAKEN,
            None if error.is::<UsageError>() => Self::USAGE,
            Some(ServeError::Exhausted(_) | ServeError::Failed(_)) | None => Self::FAILED,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UsageError(String);

/// Returns an error for invalid arguments or settings, which has the status [`ExitStatus::USAGE`].
pub(crate) fn usage(message: impl fmt::Display) -> anyhow::Error {
    UsageError(message.to_string()).into()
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
        let status = |error: ServeError| ExitStatus::of(&error.into()).0;
        assert_eq!(status(ServeError::Failed("x".into())), 1);
        assert_eq!(status(ServeError::Refused("x".into())), 2);
        assert_eq!(status(ServeError::StorePoisoned("x".into())), 10);
        assert_eq!(status(ServeError::IdentityTaken("x".into())), 11);
    }
}
