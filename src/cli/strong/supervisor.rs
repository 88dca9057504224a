//! The process between `dunlin lock` and its command. It ends the command's process tree before the lock can expire,
//! even if `dunlin lock` is killed or stopped.
//!
//! `dunlin lock` writes each deadline of the lock to a pipe, as a `u64` from [`monotonic_ms`]. The lock is lost when
//! the last deadline passes or the pipe is closed.

use super::process_tree::{ProcessTree, reap_children};
use crate::process::shutdown::Signals;
use anyhow::{Result, anyhow};
use dunlin_host::platform::platform;
use dunlin_runtime::executor::block_on;
use rustix::process::{Pid, Signal, setpgid};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

/// Run the command of `dunlin lock` (internal)
#[derive(clap::Args)]
pub(crate) struct Supervisor {
    /// The pipe with the deadlines of the lock
    deadlines: PathBuf,
    /// Milliseconds between SIGTERM and SIGKILL
    grace_ms: u64,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Supervisor {
    /// Returns the exit status of the command, or 1 if the lock was lost.
    pub(crate) fn run(self) -> Result<ExitCode> {
        block_on(self.supervise()).and_then(|status| status).map_err(|error| anyhow!("cannot run the command: {error}"))
    }

    async fn supervise(&self) -> io::Result<ExitCode> {
        platform().adopt_orphans()?;
        let mut signals = Signals::new()?;
        let mut exits = signal(SignalKind::child())?;
        let mut deadlines = pipe::OpenOptions::new().open_receiver(&self.deadlines)?;
        let mut deadline = deadlines.read_u64().await?;
        if deadline <= monotonic_ms() {
            return Ok(ExitCode::FAILURE);
        }
        let (command, tree) = self.spawn()?;
        let lost = async {
            let remaining = |deadline: u64| Duration::from_millis(deadline.saturating_sub(monotonic_ms()));
            while let Ok(Ok(later)) = timeout(remaining(deadline), deadlines.read_u64()).await {
                deadline = later;
            }
        };
        let mut status = None;
        let mut has_sent_term = false;
        let exited = async {
            while status.is_none() {
                exits.recv().await;
                reap_children(|pid, code| {
                    if pid == command && status.is_none() {
                        status = Some(code);
                    }
                });
            }
        };
        let forward = |signal| {
            has_sent_term |= signal == Signal::TERM;
            tree.signal(signal);
        };
        let result = tokio::select! {
            () = lost => Ok(()),
            () = exited => Ok(()),
            result = forward_signals(&mut signals, forward) => result,
        };
        // Many programs skip their cleanup after a second SIGTERM.
        if !has_sent_term {
            tree.signal(Signal::TERM);
        }
        tree.end(Duration::from_millis(self.grace_ms)).await;
        result.map(|()| status.map_or(ExitCode::FAILURE, ExitCode::from))
    }

    fn spawn(&self) -> io::Result<(Pid, ProcessTree)> {
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        // A command in its own process group cannot read from the terminal.
        let has_own_group = !io::stdin().is_terminal();
        if has_own_group {
            command.process_group(0);
        }
        let pid = Pid::from_child(&command.args(arguments).spawn()?);
        // Signals to the group of `dunlin lock` must not stop or kill this process. Only a session leader gets an error.
        let _ = setpgid(None, None);
        Ok((pid, ProcessTree { group: has_own_group.then_some(pid) }))
    }
}

/// Calls `forward` for each signal that the command should get. Returns only if a handler cannot be installed.
///
/// Call it after spawning the child, so that the child still ignores SIGHUP under `nohup`.
pub(super) async fn forward_signals(signals: &mut Signals, mut forward: impl FnMut(Signal)) -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    loop {
        forward(tokio::select! {
            () = signals.next() => Signal::TERM,
            _ = hangup.recv() => Signal::HUP,
            _ = quit.recv() => Signal::QUIT,
        });
    }
}

/// Returns the milliseconds on a monotonic clock that all processes share.
pub(super) fn monotonic_ms() -> u64 {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default().as_millis() as u64
}
