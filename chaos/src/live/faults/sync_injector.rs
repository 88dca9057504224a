//! strace, attached to a node that runs: its syncs take long, or fail.

use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// How long strace may take to have all threads of a process.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// What becomes of syncs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncFault {
    /// Each takes so much longer.
    Delay(Duration),
    /// Each fails with EIO, and does nothing.
    Error,
}

/// An attached strace. Dropped, it lets go.
#[derive(Debug)]
pub(crate) struct SyncInjector {
    strace: Child,
}

impl SyncInjector {
    /// Attaches to a process. An error says why that cannot be done here: there is no strace, or this user may not trace.
    pub(crate) async fn attach(process: Pid, fault: SyncFault) -> Result<SyncInjector, String> {
        require_strace()?;
        let told = |error: std::io::Error| format!("strace: {error}");
        let mut command = std::process::Command::new("strace");
        command
            .args(["-f", "-o", "/dev/null", "--trace=fdatasync,fsync"])
            .arg(fault.injection())
            .args(["-p", &process.as_raw_nonzero().to_string()])
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            // Ctrl-C in a terminal is for the harness alone.
            .process_group(0);
        let mut meddler = SyncInjector { strace: Command::from(command).spawn().map_err(told)? };
        let said = meddler.strace.stderr.take().ok_or("strace has no standard error")?;
        let mut said = BufReader::new(said).lines();
        let first = tokio::time::timeout(ATTACH_TIMEOUT, said.next_line()).await;
        let first = first.map_err(|_| "strace does not attach".to_owned())?.map_err(told)?.unwrap_or_default();
        // Read on, or it would wait for a reader.
        tokio::spawn(async move { while let Ok(Some(_)) = said.next_line().await {} });
        if first.contains("attached") { Ok(meddler) } else { Err(format!("may this user trace? {first}")) }
    }

    /// Lets go, and returns when the process is on its own.
    pub(crate) async fn detach(mut self) -> Result<(), String> {
        self.signal();
        self.strace.wait().await.map(drop).map_err(|error| format!("strace: {error}"))
    }

    fn signal(&self) {
        if let Some(pid) = self.strace.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // It may have ended with the process.
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

impl Drop for SyncInjector {
    fn drop(&mut self) {
        self.signal();
    }
}

impl SyncFault {
    fn injection(self) -> String {
        match self {
            SyncFault::Delay(by) => format!("--inject=fdatasync,fsync:delay_exit={}", by.as_micros()),
            SyncFault::Error => "--inject=fdatasync,fsync:error=EIO".into(),
        }
    }
}

/// Is there a strace? If not, what to do.
pub(crate) fn require_strace() -> Result<(), String> {
    let version = std::process::Command::new("strace").arg("--version").stdin(Stdio::null()).output();
    match version {
        Ok(output) if output.status.success() => Ok(()),
        _ => Err("system calls are injected by strace, which is not there; install it: apt-get install strace".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strace_is_told_what_to_do_to_syncs() {
        assert!(SyncFault::Delay(Duration::from_millis(50)).injection().ends_with(":delay_exit=50000"));
        assert!(SyncFault::Error.injection().ends_with(":error=EIO"));
    }
}
