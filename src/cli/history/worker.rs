//! The command of `--exec`.

use crate::process::escape::Escaped;
use anyhow::{Result, anyhow, ensure};
use std::io::{self, ErrorKind, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::str::FromStr;

/// A shell command that handles one page of changes per run.
#[derive(Clone)]
pub(super) struct Worker(String);

impl Worker {
    /// Runs the command with `page` as its input. Fails unless it exits with status 0.
    pub(super) fn handle(&self, page: &str) -> Result<()> {
        let status = self.run(page).map_err(|error| anyhow!("cannot run the command of --exec: {error}"))?;
        ensure!(status.success(), "the command of --exec failed ({status}), so the cursor stays before its page");
        Ok(())
    }

    fn run(&self, page: &str) -> io::Result<ExitStatus> {
        let mut child = Command::new("/bin/sh").args(["-c", &self.0]).stdin(Stdio::piped()).spawn()?;
        let input = child.stdin.take().ok_or(ErrorKind::NotConnected)?;
        let written = Escaped(input).write_all(page.as_bytes());
        let status = child.wait()?;
        match written {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
            // A command need not read all of its input.
            _ => Ok(status),
        }
    }
}

impl FromStr for Worker {
    type Err = &'static str;

    /// Refuses an empty command, as from an unset variable, because it would succeed for every page.
    fn from_str(command: &str) -> Result<Worker, Self::Err> {
        if command.trim().is_empty() { Err("the command is empty") } else { Ok(Worker(command.to_owned())) }
    }
}
