//! Why there is no verdict.

use std::process::ExitCode;

/// Exit status of a run that could not be made here: it proves nothing, and must not pass for one that held.
const SKIPPED: u8 = 77;

/// Why a run gives no answer.
#[derive(Debug)]
pub(crate) enum RunError {
    /// It cannot be done on this machine.
    Skipped(String),
    /// It went wrong.
    Failed(String),
}

impl From<String> for RunError {
    fn from(error: String) -> RunError {
        RunError::Failed(error)
    }
}

impl RunError {
    /// Says why, and how the program ends.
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
