//! Errors in the settings, with the location of each.

use std::fmt;
use std::path::PathBuf;

/// The reason that the settings cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The configuration file cannot be read.
    #[error("cannot read {file}: {detail}", file = file.display())]
    Unreadable {
        /// The file's path.
        file: PathBuf,
        /// The operating system's error message.
        detail: String,
    },
    /// All problems found in the file, flags and environment variables.
    #[error("{}", .0.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n"))]
    Refused(Vec<Problem>),
}

/// One invalid setting. Displayed as `file:line:column: message`, or prefixed with the flag or variable name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub(super) origin: Origin,
    pub(super) text: String,
}

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// A position in a file.
    File {
        /// The file's path.
        file: PathBuf,
        /// The line, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
    },
    /// An environment variable.
    Variable(String),
    /// A flag, without leading dashes.
    Flag(String),
    /// The default value.
    Default,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { origin, text } = self;
        match origin {
            Origin::File { file, line, column } => write!(f, "{}:{line}:{column}: {text}", file.display()),
            Origin::Variable(name) => write!(f, "environment variable {name}: {text}"),
            Origin::Flag(name) => write!(f, "flag --{name}: {text}"),
            Origin::Default => f.write_str(text),
        }
    }
}
