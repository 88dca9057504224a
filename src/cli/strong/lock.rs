//! `dunlin lock`: runs a command while it holds a lock.

use super::process_tree::ProcessTree;
use super::supervisor::{forward_signals, monotonic_ms};
use crate::process::block_on::block_on;
use crate::process::shutdown::Signals;
use crate::remote::connection::ConnectionArgs;
use anyhow::{Result, anyhow, bail};
use dunlin_client::{Cluster, Lock, Query};
use dunlin_host::platform::platform;
use dunlin_host::settings::parse_duration;
use rustix::process::{Pid, kill_process};
use std::ffi::OsString;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::Instant;

/// The shortest TTL.
const MIN_TTL: Duration = Duration::from_secs(1);

/// The longest TTL. A crashed holder blocks all others for that long.
const MAX_TTL: Duration = Duration::from_secs(24 * 3600);

/// The holders of the locks under which a command runs, separated by spaces.
const HOLDERS_VARIABLE: &str = "DUNLIN_LOCK_HOLDERS";

/// Run a command while holding a lock
///
/// Waits until KEY, which must be in a strong namespace, has no value. Then holds and renews it until the command exits.
/// Waiters get the lock in the order of their arrival. A key that has data cannot be locked. A command that runs
/// under the lock fails at once if it takes KEY again.
///
/// When the command exits, the lock is lost or this process is killed, all remaining processes of the command get SIGTERM,
/// and SIGKILL after a tenth of the TTL.
///
/// The variable DUNLIN_LOCK_REVISION holds a fencing token that is higher than that of every earlier holder.
///
/// The exit status is that of the command, or 1 if the lock was not acquired or was lost.
#[derive(clap::Args)]
pub(crate) struct LockCommand {
    /// The key of the lock
    key: OsString,
    /// How long the lock outlives this process, from 1s to 1d; a value below 5s is extended to outlast a node failure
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
        block_on(self.hold())?
    }

    async fn hold(&self) -> Result<ExitCode> {
        let mut signals = Signals::new().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
        let cluster = self.connection.connect().await?;
        // The path is unavailable after an upgrade has replaced the file, which can happen during a long wait.
        let dunlin = std::env::current_exe().map_err(|error| anyhow!("cannot find the dunlin binary: {error}"))?;
        let interrupted = async {
            signals.next().await;
            anyhow!("interrupted while waiting for the lock")
        };
        let lock =
            self.acquire(&cluster, interrupted).await.map_err(|error| anyhow!("cannot acquire the lock: {error}"))?;
        let result = self.run_supervisor(&dunlin, &lock, &mut signals).await;
        let result = result.map_err(|error| anyhow!("cannot run the command: {error}"));
        if !matches!(result, Ok(None))
            && let Err(error) = lock.release().await
        {
            eprintln!("dunlin: cannot release the lock, so it will expire: {error}");
        }
        result?.ok_or_else(|| anyhow!("the lock was lost, so the command was terminated"))
    }

    async fn acquire(&self, cluster: &Cluster, interrupted: impl Future<Output = anyhow::Error>) -> Result<Lock> {
        let key = self.key.as_bytes();
        // Only the cluster can tell whether such a lock is still held, and whether it is one of its own.
        if let Ok(holders) = std::env::var(HOLDERS_VARIABLE) {
            let first = cluster.find(&Query::default().prefix(key).limit(1).with_values()).await?;
            let mut values = first.iter().filter(|found| found.key == key).flat_map(|found| &found.values);
            if values.any(|value| holders.split_whitespace().any(|holder| value == holder)) {
                bail!("this command runs under a `dunlin lock` that already holds it, so it would wait forever");
            }
        }
        Lock::acquire_until(cluster, key, self.ttl, interrupted).await
    }

    /// Runs the command until all its processes have ended. Returns `None` if the lock was lost.
    async fn run_supervisor(&self, dunlin: &Path, lock: &Lock, signals: &mut Signals) -> io::Result<Option<ExitCode>> {
        platform().adopt_orphans()?;
        let (sender, receiver) = pipe::pipe()?;
        // Unlike the original, the duplicate is inherited.
        let receiver = rustix::io::dup(receiver)?;
        // The other half is left for SIGKILL to take effect.
        let grace_ms = (lock.grace_period() / 2).as_millis().to_string();
        let outer_holders = std::env::var(HOLDERS_VARIABLE).unwrap_or_default();
        let mut child = Command::new(dunlin)
            .args(["supervise", &format!("/dev/fd/{}", receiver.as_raw_fd()), &grace_ms, "--"])
            .args(&self.command)
            .env("DUNLIN_LOCK_REVISION", lock.revision().to_string())
            .env(HOLDERS_VARIABLE, format!("{} {outer_holders}", lock.holder()))
            .spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or(io::ErrorKind::NotFound)?;
        // This fails only if the supervisor has already exited.
        let forward = |signal| _ = kill_process(pid, signal);
        // Each branch closes the pipe, after which the supervisor ends the command.
        let result = tokio::select! {
            result = send_deadlines(lock, sender) => result,
            result = forward_signals(signals, forward) => result,
            status = child.wait() => status.map(drop),
        };
        let Some(code) = child.wait().await?.code().and_then(|code| u8::try_from(code).ok()) else {
            ProcessTree { group: None }.end(Duration::ZERO).await;
            return Err(io::Error::other("its supervisor process was killed"));
        };
        let deadline = lock.deadline();
        let is_held = deadline.has_changed().is_ok() && Instant::now() < *deadline.borrow();
        result.map(|()| is_held.then_some(code.into()))
    }
}

/// Sends each deadline of the lock to the supervisor, until the lock is lost.
async fn send_deadlines(lock: &Lock, mut pipe: pipe::Sender) -> io::Result<()> {
    let mut deadline = lock.deadline();
    deadline.mark_changed();
    while deadline.changed().await.is_ok() {
        let now_ms = monotonic_ms();
        let remaining = deadline.borrow().saturating_duration_since(Instant::now());
        pipe.write_u64(now_ms + remaining.as_millis() as u64).await?;
    }
    Ok(())
}

fn ttl(text: &str) -> Result<Duration> {
    text.parse()
        .map(Duration::from_secs)
        .ok()
        .or_else(|| parse_duration(text))
        .filter(|ttl| (MIN_TTL..=MAX_TTL).contains(ttl))
        .ok_or_else(|| anyhow!("expected a duration from 1s to 1d, such as 10s"))
}
