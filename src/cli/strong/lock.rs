//! `dunlin lock`: runs a command while it holds a lock.

use super::connection::ConnectionArgs;
use crate::process::block_on::{block_on, cannot_start};
use crate::process::shutdown::Signals;
use anyhow::{Result, anyhow, bail};
use dunlin_client::Lock;
use dunlin_host::settings::parse_duration;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitCode;
use std::time::Duration;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

/// The shortest TTL. A shorter lease would not survive one slow request.
const MIN_TTL: Duration = Duration::from_secs(1);

/// The longest TTL. A crashed holder blocks all others for that long.
const MAX_TTL: Duration = Duration::from_secs(24 * 3600);

/// Run a command while holding a lock
///
/// Waits until KEY, which must be in a strong namespace, has no value. Then holds and renews it until the command exits.
/// If the lock is lost, the command gets SIGTERM, and SIGKILL after a fifth of the TTL.
///
/// The variable DUNLIN_LOCK_REVISION holds a fencing token that is higher than that of every earlier holder.
///
/// The exit status is that of the command, or 1 if the lock was not acquired or was lost.
#[derive(clap::Args)]
pub(crate) struct LockCommand {
    /// The key of the lock
    key: OsString,
    /// How long the lock outlives this process, from 1s to 1d
    #[arg(long, default_value = "10s", value_parser = ttl)]
    ttl: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl LockCommand {
    /// Returns the exit status of the command.
    pub(crate) fn run(self) -> Result<ExitCode> {
        block_on(self.hold()).map_err(|error| cannot_start(&error))?
    }

    async fn hold(&self) -> Result<ExitCode> {
        let mut signals = Signals::new().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
        let cluster = self.connection.connect().await?;
        let lock = tokio::select! {
            lock = Lock::acquire(&cluster, self.key.as_bytes(), self.ttl) => lock,
            () = signals.next() => bail!("interrupted while waiting for the lock"),
        };
        let lock = lock.map_err(|error| anyhow!("cannot acquire the lock: {error}"))?;
        let result = self.supervise(&lock, &mut signals).await;
        let result = result.map_err(|error| anyhow!("cannot run the command: {error}"));
        if !matches!(result, Ok(None))
            && let Err(error) = lock.release().await
        {
            eprintln!("dunlin: cannot release the lock, so it will expire: {error}");
        }
        result?.ok_or_else(|| anyhow!("the lock was lost, so the command was terminated"))
    }

    /// Runs the command to its end. Returns `None` if the lock was lost.
    async fn supervise(&self, lock: &Lock, signals: &mut Signals) -> io::Result<Option<ExitCode>> {
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).env("DUNLIN_LOCK_REVISION", lock.revision().to_string());
        // In its own process group the command can be stopped with all its children, but cannot read from a terminal.
        let has_own_group = !io::stdin().is_terminal();
        if has_own_group {
            command.process_group(0);
        }
        let mut child = command.spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)).ok_or(io::ErrorKind::NotFound)?;
        // Installed after the spawn, so that the command still ignores SIGHUP under `nohup`.
        let (mut hangup, mut quit) = (signal(SignalKind::hangup())?, signal(SignalKind::quit())?);
        // This fails only if the command has already exited.
        let send = |signal| _ = if has_own_group { kill_process_group(pid, signal) } else { kill_process(pid, signal) };
        loop {
            tokio::select! {
                biased;
                () = lock.lost() => break,
                status = child.wait() => {
                    let status = status?;
                    let code = status.code().or(status.signal().map(|signal| 128 + signal));
                    return Ok(Some(ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))));
                }
                () = signals.next() => send(Signal::TERM),
                _ = hangup.recv() => send(Signal::HUP),
                _ = quit.recv() => send(Signal::QUIT),
            }
        }
        send(Signal::TERM);
        let has_exited = tokio::time::timeout(lock.grace_period(), child.wait()).await.is_ok();
        if has_own_group || !has_exited {
            send(Signal::KILL);
        }
        child.wait().await.map(|_| None)
    }
}

fn ttl(text: &str) -> Result<Duration> {
    let ttl = text.parse().map(Duration::from_secs).ok().or_else(|| parse_duration(text));
    ttl.filter(|ttl| (MIN_TTL..=MAX_TTL).contains(ttl))
        .ok_or_else(|| anyhow!("expected a duration from 1s to 1d, such as 10s"))
}
