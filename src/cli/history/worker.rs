//! The command of `--exec`.

use crate::process::escape::Escaped;
use anyhow::{Result, anyhow, ensure};
use rustix::io::ioctl_fionread;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::process::{Command, ExitStatus};
use std::str::FromStr;
use std::thread;
use std::time::Duration;

/// `/bin/sh` can be dash, which has no `pipefail` and so hides a failure in any but the last part of a pipe.
const SHELL: &str = "/bin/bash";

/// Apart from `pipefail`, these make Bash behave like `/bin/sh`.
const SHELL_OPTIONS: [&str; 6] = ["--posix", "-O", "xpg_echo", "-o", "pipefail", "-c"];

/// Time between two checks whether the command has emptied its pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A shell command that handles one page of changes per run.
#[derive(Clone)]
pub(super) struct Worker(String);

/// How much of its page a command has read.
#[derive(PartialEq, Eq)]
pub(super) enum Input {
    Read,
    Unread,
}

impl Worker {
    /// Runs the command with `page` as its input. Fails unless it exits with status 0, as do all parts of its pipe.
    pub(super) fn handle(&self, page: &str) -> Result<Input> {
        let (status, input) =
            self.run(page).map_err(|error| anyhow!("cannot run the command of --exec with {SHELL}: {error}"))?;
        ensure!(status.success(), "the command of --exec failed ({status}), so the cursor stays before its page");
        Ok(input)
    }

    fn run(&self, page: &str) -> io::Result<(ExitStatus, Input)> {
        // A write succeeds once it fits the buffer, so only the reading end can tell what the command has left.
        let (reader, writer) = io::pipe()?;
        let mut child = Command::new(SHELL).args(SHELL_OPTIONS).arg(&self.0).stdin(reader.try_clone()?).spawn()?;
        thread::scope(|scope| {
            let feeder = thread::Builder::new().spawn_scoped(scope, || feed(page, writer, &reader))?;
            let status = child.wait();
            let unread_bytes = io::copy(&mut &reader, &mut io::sink())?;
            feeder.join().unwrap_or_else(|_| Err(io::Error::other("the writing thread panicked")))?;
            Ok((status?, if unread_bytes == 0 { Input::Read } else { Input::Unread }))
        })
    }
}

/// Writes the last line only when the others have been read. Otherwise a command that stops early, such as `head`, could
/// take the whole page into its buffer.
fn feed(page: &str, writer: PipeWriter, reader: &PipeReader) -> io::Result<()> {
    let (earlier, last) = page.split_at(page.trim_end().rfind('\n').map_or(0, |line_break| line_break + 1));
    let mut writer = Escaped(writer);
    writer.write_all(earlier.as_bytes())?;
    while ioctl_fionread(reader)? > 0 {
        thread::sleep(POLL_INTERVAL);
    }
    writer.write_all(last.as_bytes())
}

impl FromStr for Worker {
    type Err = &'static str;

    /// Refuses an empty command, as from an unset variable, because it would succeed for every page.
    fn from_str(command: &str) -> Result<Worker, Self::Err> {
        if command.trim().is_empty() { Err("the command is empty") } else { Ok(Worker(command.to_owned())) }
    }
}
