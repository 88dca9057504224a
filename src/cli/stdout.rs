//! What was asked for.

use super::exit::Failure;
use serde::Serialize;
use std::io::{self, ErrorKind, Write};

/// The form of what a command gives back.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(in crate::cli) struct OutputFormat {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl OutputFormat {
    /// What a program reads: JSON if that is wanted, else a text.
    pub(in crate::cli) fn print(self, answer: &impl Serialize, text: &str) -> Result<(), Failure> {
        if !self.json {
            return print(text);
        }
        let json = serde_json::to_string(answer).map_err(|error| Failure::new(error.to_string()))?;
        print(&format!("{json}\n"))
    }
}

/// Writes to standard output. Whoever reads only the first lines (`| head`) has what it wanted.
pub(in crate::cli) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Failure::new(format!("standard output: {error}"))),
        _ => Ok(()),
    }
}
