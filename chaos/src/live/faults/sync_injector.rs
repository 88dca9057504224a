//! Delays or fails the fsync calls of a running node by attaching strace to it.

use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Time allowed for strace to attach to all threads of a process.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// A fault injected into every `fsync` and `fdatasync` call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncFault {
    /// The call returns this much later.
    Delay(Duration),
    /// The call fails with EIO without syncing.
    Error,
}

/// An attached strace process. Dropping it detaches strace.
#[derive(Debug)]
pub(crate) struct SyncInjector {
    strace: Child,
}

impl SyncInjector {
    /// Attaches strace to a process. Fails if strace is not installed or the user lacks ptrace permission.
    pub(crate) async fn attach(process: Pid, fault: SyncFault) -> Result<SyncInjector, String> {
        require_strace()?;
        let to_message = |error: std::io::Error| format!("strace: {error}");
        let mut command = std::process::Command::new("strace");
        command
            .args(["-f", "-o", "/dev/null", "--trace=fdatasync,fsync"])
            .arg(fault.injection())
            .args(["-p", &process.as_raw_nonzero().to_string()])
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            // A separate process group keeps Ctrl-C in the terminal from reaching strace.
            .process_group(0);
        let mut injector = SyncInjector { strace: Command::from(command).spawn().map_err(to_message)? };
        let stderr = injector.strace.stderr.take().ok_or("cannot read the standard error of strace")?;
        let mut stderr = BufReader::new(stderr).lines();
        let first = tokio::time::timeout(ATTACH_TIMEOUT, stderr.next_line()).await;
        let first = first
            .map_err(|_| "timed out waiting for strace to attach".to_owned())?
            .map_err(to_message)?
            .unwrap_or_default();
        // Drain the pipe so that strace does not block on it.
        tokio::spawn(async move { while let Ok(Some(_)) = stderr.next_line().await {} });
        if first.contains("attached") {
            Ok(injector)
        } else {
            Err(format!("strace cannot attach (check the ptrace permission): {first}"))
        }
    }

    /// Detaches strace and waits for it to exit.
    pub(crate) async fn detach(mut self) -> Result<(), String> {
        self.signal();
        self.strace.wait().await.map(drop).map_err(|error| format!("strace: {error}"))
    }

    fn signal(&self) {
        if let Some(pid) = self.strace.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // strace may already have exited together with the traced process.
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

/// Checks that strace is installed.
pub(crate) fn require_strace() -> Result<(), String> {
    let version = std::process::Command::new("strace").arg("--version").stdin(Stdio::null()).output();
    match version {
        Ok(output) if output.status.success() => Ok(()),
        _ => Err("fault injection needs strace; install it with: apt-get install strace".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_faults_map_to_strace_arguments() {
        assert!(SyncFault::Delay(Duration::from_millis(50)).injection().ends_with(":delay_exit=50000"));
        assert!(SyncFault::Error.injection().ends_with(":error=EIO"));
    }
}
