//! Writing command results to standard output.

use anyhow::{Result, anyhow};
use serde::Serialize;
use std::io::{self, ErrorKind, Write};
use std::ops::ControlFlow;

use super::escape::Escaped;

/// The `--json` option.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct OutputFormat {
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl OutputFormat {
    /// Prints the result as JSON if `--json` was given, and `text` otherwise.
    pub(crate) fn print(self, response: &impl Serialize, text: &str) -> Result<()> {
        if !self.json {
            return print(text);
        }
        let json = serde_json::to_string(response)?;
        print(&format!("{json}\n"))
    }

    /// Prints the result on standard error, for a command that writes its data to standard output.
    pub(crate) fn print_to_stderr(self, response: &serde_json::Value, line: &str) {
        if self.json {
            eprintln!("{response}");
        } else {
            eprintln!("{line}");
        }
    }
}

/// Writes to standard output. A closed pipe (`| head`) is not an error.
pub(crate) fn print(text: &str) -> Result<()> {
    print_or_break(text).map(drop)
}

/// Prints and flushes `text`. Breaks if the pipe is closed, as by `| head`.
pub(crate) fn print_or_break(text: &str) -> Result<ControlFlow<()>> {
    let mut stdout = Escaped(io::stdout().lock());
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(anyhow!("cannot write to standard output: {error}")),
    }
}
