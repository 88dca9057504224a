//! Detection of shutdown requests: signals, or the exit of the parent process.

use std::io::{self, Read};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

/// Exit status after a second signal. Shells use 130 for "interrupted".
const INTERRUPTED: i32 = 130;

/// Whether the process exits together with its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parent {
    /// Keep running after the parent exits.
    Ignore,
    /// Exit when standard input is closed. The parent holds the other end of the pipe.
    ExitWith,
}

/// A stream of SIGTERM and SIGINT signals.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the signal handlers. Requires a Tokio runtime.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Waits for a shutdown request. After it returns, a further signal terminates the process immediately.
pub(crate) async fn requested(mut signals: Signals, parent: Parent) {
    tokio::select! {
        () = signals.next() => {}
        () = end_of_input(parent) => {}
    }
    tokio::spawn(async move {
        signals.next().await;
        std::process::exit(INTERRUPTED);
    });
}

async fn end_of_input(parent: Parent) {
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
