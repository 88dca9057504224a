//! Runs the `dunlin` binary and waits for conditions. All tests that start nodes build on this module.

use dunlin_client::{Client, Request, Response};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

/// Upper bound on any wait. It is generous, so that only a bug exceeds it, even on a slow or busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Polling slows down during a long wait, because it takes CPU time from the nodes.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of requests that [`BlockingClient::send_all`] has in flight.
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// Number of log lines printed per process when a test fails.
const LOG_TAIL_LINES: usize = 8;

/// Returns a command that runs the `dunlin` binary.
pub(crate) fn dunlin() -> Command {
    dunlin_at(Path::new(env!("CARGO_BIN_EXE_dunlin")))
}

/// Returns a command that runs the copy of the `dunlin` binary at `path`.
pub(crate) fn dunlin_at(path: &Path) -> Command {
    let mut command = Command::new(path);
    command.env_remove("DUNLIN_JOIN").env_remove("DUNLIN_URL").env_remove("DUNLIN_CLUSTER_ID").stdin(Stdio::null());
    command.env("XDG_STATE_HOME", env!("CARGO_TARGET_TMPDIR"));
    // The default depends on the machine.
    command.env("DUNLIN_NODE_SHARDS", "1");
    command.env("DUNLIN_LIMITS_DRAIN_PERIOD", "0").env("DUNLIN_LIMITS_SHUTDOWN_TIMEOUT", "5s");
    command
}

/// Returns the exit status and the last line of standard error.
pub(crate) fn status_and_last_line(output: Output) -> (Option<i32>, String) {
    let stderr = String::from_utf8(output.stderr).unwrap();
    (output.status.code(), stderr.lines().last().unwrap_or_default().to_owned())
}

/// Polls until `condition` returns a value. Panics after [`TIMEOUT`], naming `what`.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep((started.elapsed() / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

/// Returns a single-threaded runtime with I/O and timers.
pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// A [`Client`] with its own runtime, for synchronous tests.
pub(crate) struct BlockingClient {
    client: Client,
    runtime: tokio::runtime::Runtime,
}

impl BlockingClient {
    /// Creates a client that sends requests round-robin to `urls`.
    pub(crate) fn new(urls: impl IntoIterator<Item = impl Into<String>>) -> BlockingClient {
        BlockingClient::of(Client::new(urls).unwrap())
    }

    /// Wraps a client that is already configured.
    pub(crate) fn of(client: Client) -> BlockingClient {
        BlockingClient { client, runtime: runtime() }
    }

    /// Sends a request. Panics if no response arrives.
    #[track_caller]
    pub(crate) fn send(&self, request: Request) -> Response {
        self.runtime.block_on(self.client.send(request)).unwrap()
    }

    /// Sends independent requests concurrently, so that the nodes share packets and syncs among them. Returns the
    /// responses in the order of the requests. Panics if one does not arrive.
    #[track_caller]
    pub(crate) fn send_all(&self, requests: impl IntoIterator<Item = Request>) -> Vec<Response> {
        let responses = stream::iter(requests).map(|request| self.client.send(request));
        self.runtime.block_on(responses.buffered(MAX_CONCURRENT_REQUESTS).try_collect()).unwrap()
    }
}

/// A background process whose output goes to a temporary log file. It is killed on drop.
pub(crate) struct Process {
    child: Child,
    log: NamedTempFile,
}

impl Process {
    pub(crate) fn start(mut command: Command) -> Process {
        let log = NamedTempFile::new().unwrap();
        let output = || log.as_file().try_clone().unwrap();
        Process { child: command.stdout(output()).stderr(output()).spawn().unwrap(), log }
    }

    /// Returns the complete lines that the process has written so far.
    pub(crate) fn log(&self) -> String {
        let mut log = String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned();
        log.truncate(log.rfind('\n').map_or(0, |end| end + 1));
        log
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends SIGTERM, unless the process has already exited, and waits for the exit.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        if self.exit_status().is_none() {
            self.signal(Signal::TERM);
        }
        self.child.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().skip(log.lines().count().saturating_sub(LOG_TAIL_LINES)).collect();
            eprintln!("process {} (exit status {:?}):\n{}", self.child.id(), self.child.try_wait(), tail.join("\n"));
        }
        // This fails if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Opens a pseudoterminal. Returns the side of the user and the side of the program.
pub(crate) fn open_terminal() -> (File, OwnedFd) {
    let keyboard = File::from(pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY).unwrap());
    // If the program inherited this descriptor, it would outlive a failed test.
    rustix::io::fcntl_setfd(&keyboard, rustix::io::FdFlags::CLOEXEC).unwrap();
    pty::grantpt(&keyboard).and_then(|()| pty::unlockpt(&keyboard)).unwrap();
    let name = pty::ptsname(&keyboard, Vec::new()).unwrap();
    let terminal = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap();
    (keyboard, terminal)
}
