//! Detection of shutdown requests: signals, or the exit of the parent process.

use std::io::{self, Read};
use std::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

/// Exit status after a signal has cut a shutdown short. Shells use 130 for "interrupted".
const INTERRUPTED: i32 = 130;

/// Whether the process exits together with its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parent {
    /// Keep running after the parent exits.
    Ignore,
    /// Exit when standard input is closed. The parent holds the other end of the pipe.
    ExitWith,
}

/// A stream of SIGTERM and SIGINT signals, and optionally of SIGHUP.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the signal handlers. Requires a Tokio runtime.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: None,
        })
    }

    /// Like [`Self::new`], for a command that must also clean up when its terminal is closed. Under `nohup`, SIGHUP
    /// stays ignored.
    pub(crate) fn with_hangups() -> io::Result<Self> {
        let mut signals = Self::new()?;
        if !is_hangup_ignored() {
            signals.hangup = Some(signal(SignalKind::hangup())?);
        }
        Ok(signals)
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
    }
}

/// Returns whether this process ignores SIGHUP. `sigaction` has no safe wrapper, so this tests a child process, which
/// inherits ignored signals.
fn is_hangup_ignored() -> bool {
    Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).output().is_ok_and(|output| output.status.success())
}

/// Keeps SIGHUP from terminating the process. Requires a Tokio runtime.
///
/// Tools send it to request a reload, often to all nodes at once, and systemd does not restart a process that it has
/// terminated. Treating it as a shutdown request would also override `nohup`.
pub(crate) fn ignore_hangups() -> io::Result<()> {
    // Tokio keeps the handler installed after the stream is dropped.
    signal(SignalKind::hangup()).map(drop)
}

/// Returns the shutdown requests for [`dunlin_server::run`]. The first signal sends a message. The second one, or the exit
/// of the parent, closes the channel. A further signal terminates the process immediately.
pub(crate) fn requests(mut signals: Signals, parent: Parent) -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let two_signals = async {
            signals.next().await;
            // This fails if the node is already stopping.
            let _ = sender.send(()).await;
            signals.next().await;
        };
        tokio::select! {
            () = two_signals => {}
            () = end_of_input(parent) => {}
        }
        drop(sender);
        signals.next().await;
        std::process::exit(INTERRUPTED);
    });
    receiver
}

/// Waits until standard input is closed. Never returns with [`Parent::Ignore`].
pub(crate) async fn end_of_input(parent: Parent) {
    if parent == Parent::Ignore {
        return std::future::pending().await;
    }
    let (ended, end) = oneshot::channel();
    // Use a plain thread, because a pending read on Tokio's stdin would block the runtime's shutdown.
    std::thread::spawn(move || {
        let mut byte = [0];
        while io::stdin().read(&mut byte).is_ok_and(|length| length > 0) {}
        let _ = ended.send(());
    });
    let _ = end.await;
}

#[cfg(test)]
mod tests {
    use super::ignore_hangups;
    use rustix::process::{Signal, getpid, kill_process};

    #[tokio::test]
    async fn process_survives_a_hangup() {
        ignore_hangups().unwrap();
        kill_process(getpid(), Signal::HUP).unwrap();
    }
}
