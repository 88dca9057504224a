//! The error of a run that ends without a verdict.

use std::process::ExitCode;

/// Exit status of a skipped run, as in Automake. It is nonzero so that a skipped run is not mistaken for a pass.
const SKIPPED: u8 = 77;

/// The reason why a run produced no verdict.
#[derive(Debug)]
pub(crate) enum RunError {
    /// The machine lacks a prerequisite, or the run was too short to be meaningful.
    Skipped(String),
    /// The run failed with this error.
    Failed(String),
}

impl From<String> for RunError {
    fn from(error: String) -> RunError {
        RunError::Failed(error)
    }
}

impl RunError {
    /// Prints the error and returns the exit status for it.
    pub(crate) fn report(&self) -> ExitCode {
        match self {
            RunError::Failed(error) => {
                eprintln!("chaos: {error}");
                ExitCode::FAILURE
            }
            RunError::Skipped(why) => {
                eprintln!("chaos: skipped: {why}");
                ExitCode::from(SKIPPED)
            }
        }
    }
}
