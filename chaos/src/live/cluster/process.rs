//! Starts, signals and observes the process of one node.

use super::clock::WrongClock;
use super::memory::{MemoryMonitor, Usage};
use clap::ValueEnum;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Number of log lines shown when a node exits unexpectedly.
const LOG_TAIL_LINES: usize = 10;

/// The signal number of SIGKILL.
pub(crate) const SIGKILL: i32 = 9;

/// Exit status of a node that failed to make a write durable.
pub(crate) const STORE_POISONED: i32 = 10;

/// Time allowed for a node to exit. A graceful shutdown normally takes two to three seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const SHARDS: &str = "DUNLIN_NODE_SHARDS";
const DRAIN_PERIOD: &str = "DUNLIN_LIMITS_DRAIN_PERIOD";

/// A node's files and its current process, if any. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) name: String,
    pub(crate) http: SocketAddr,
    binary: PathBuf,
    directory: PathBuf,
    join_mode: JoinMode,
    /// Settings passed to the node as environment variables.
    environment: BTreeMap<&'static str, String>,
    /// The node's clock fault. `None` means the system clock.
    clock: Option<WrongClock>,
    child: Option<Child>,
    /// Length of the log in bytes when the node last started.
    log_offset: usize,
    memory: MemoryMonitor,
}

/// How the node becomes a member of the cluster.
#[derive(Debug)]
enum JoinMode {
    /// `dunlin cluster init` created its configuration.
    Configured,
    /// It joins with a ticket and listens on the address `peer`.
    Invited { ticket: String, peer: SocketAddr },
}

impl NodeProcess {
    /// Describes a node whose files are in `directory`, without starting it.
    pub(crate) fn new(name: &str, http: SocketAddr, binary: &Path, directory: PathBuf) -> NodeProcess {
        NodeProcess {
            name: name.into(),
            http,
            binary: binary.into(),
            directory,
            join_mode: JoinMode::Configured,
            environment: BTreeMap::from([
                // The default assumes that a node has the machine to itself.
                (SHARDS, std::env::var(SHARDS).unwrap_or_else(|_| "1".into())),
                // Most scenarios have no load balancer in front of the nodes.
                (DRAIN_PERIOD, "0".into()),
            ]),
            clock: None,
            child: None,
            log_offset: 0,
            memory: MemoryMonitor::default(),
        }
    }

    /// Makes the node join with `ticket` on its first start.
    pub(crate) fn invited(mut self, ticket: String, peer: SocketAddr) -> NodeProcess {
        self.join_mode = JoinMode::Invited { ticket, peer };
        self
    }

    /// Turns a node that has exited into a new one, which joins with `ticket` on its next start.
    pub(crate) fn reinstall(&mut self, name: &str, directory: PathBuf, ticket: String, peer: SocketAddr) {
        self.name = name.into();
        self.directory = directory;
        self.join_mode = JoinMode::Invited { ticket, peer };
    }

    /// Returns the value that [`NodeProcess::set`] has given to an environment variable.
    pub(crate) fn setting(&self, variable: &str) -> Option<&str> {
        self.environment.get(variable).map(String::as_str)
    }

    /// Sets an environment variable, effective from the next start.
    pub(crate) fn set(&mut self, variable: &'static str, value: &str) {
        self.environment.insert(variable, value.into());
    }

    /// Gives the node its default number of shards and drain period, effective from the next start.
    pub(crate) fn use_default_settings(&mut self) {
        self.environment.remove(SHARDS);
        self.environment.remove(DRAIN_PERIOD);
    }

    /// Replaces the binary, effective from the next start.
    pub(crate) fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.into();
    }

    /// Gives the node a faulty wall clock, effective from the next start.
    pub(crate) fn set_clock(&mut self, clock: WrongClock) {
        self.clock = Some(clock);
    }

    /// Returns the memory usage observed so far.
    pub(crate) fn memory(&self) -> Usage {
        self.memory.usage()
    }

    /// Returns the process id. Fails if the node is not running.
    pub(crate) fn pid(&self) -> Result<Pid, String> {
        let pid = self.child.as_ref().and_then(|child| Pid::from_raw(child.id().cast_signed()));
        pid.ok_or_else(|| format!("{} is not running", self.name))
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Starts the node. It exits when its standard input closes, so it never outlives the harness.
    pub(crate) fn start(&mut self) -> Result<(), String> {
        self.spawn(self.program().map_err(|error| format!("cannot locate this executable: {error}"))?)
    }

    /// Starts the node under strace with these arguments.
    pub(crate) fn start_traced(&mut self, arguments: &[String]) -> Result<(), String> {
        let mut strace = Command::new("strace");
        // With -D, the node is the child of this process and strace runs beside it.
        strace.arg("-D").args(arguments).arg(&self.binary);
        self.spawn(strace)
    }

    fn spawn(&mut self, mut program: Command) -> Result<(), String> {
        let log = self.log();
        let to_message = |error: std::io::Error| format!("cannot start {}: {error}", self.name);
        let log = OpenOptions::new().create(true).append(true).open(log).map_err(to_message)?;
        self.log_offset = log.metadata().map_err(to_message)?.len() as usize;
        let child = program
            .args(["serve", "--exit-with-parent", "--node-http-address", &self.http.to_string()])
            .args(self.join_arguments())
            .envs(&self.environment)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // A separate process group keeps Ctrl-C in the terminal from reaching the node.
            .process_group(0)
            .spawn()
            .map_err(to_message)?;
        self.memory.follow(child.id());
        self.child = Some(child);
        Ok(())
    }

    /// Returns the command for the binary under test, or for this executable if the node has a clock fault.
    fn program(&self) -> std::io::Result<Command> {
        let Some(clock) = self.clock.as_ref().and_then(ValueEnum::to_possible_value) else {
            return Ok(Command::new(&self.binary));
        };
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", "--clock", clock.get_name()]);
        Ok(command)
    }

    /// Starts the node unless it is running.
    pub(crate) fn start_if_stopped(&mut self) -> Result<(), String> {
        if self.child.is_some() { Ok(()) } else { self.start() }
    }

    /// Sends SIGKILL without waiting, so that several nodes can be killed at the same moment.
    pub(crate) fn kill(&mut self) -> Result<(), String> {
        let Some(child) = &mut self.child else { return Ok(()) };
        child.kill().map_err(|error| format!("cannot kill {}: {error}", self.name))
    }

    /// Waits for a killed process to exit. Fails if it had already exited for another reason.
    pub(crate) fn reap(&mut self) -> Result<(), String> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let status = child.wait().map_err(|error| format!("{}: {error}", self.name))?;
        if status.signal() == Some(SIGKILL) { Ok(()) } else { Err(self.exit_message(status)) }
    }

    /// Returns whether the node has a process, running or paused.
    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Pauses the process with SIGSTOP.
    pub(crate) fn pause(&self) -> Result<(), String> {
        self.signal(Signal::STOP)
    }

    /// Resumes the process with SIGCONT.
    pub(crate) fn resume(&self) -> Result<(), String> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM and waits for the process to exit. Fails unless the exit status is 0.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        self.signal(Signal::TERM)?;
        self.wait_for_exit(0).await
    }

    /// Waits for the process to exit. Fails on timeout or if the exit status is not `expected`.
    pub(crate) async fn wait_for_exit(&mut self, expected: i32) -> Result<(), String> {
        let begun = Instant::now();
        while begun.elapsed() < STOP_TIMEOUT {
            let Some(child) = &mut self.child else { break };
            if let Some(status) = child.try_wait().map_err(|error| format!("{}: {error}", self.name))? {
                self.child = None;
                let is_right = status.code() == Some(expected);
                return if is_right { Ok(()) } else { Err(self.exit_message(status)) };
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("{} did not exit within {} s", self.name, STOP_TIMEOUT.as_secs()))
    }

    fn signal(&self, signal: Signal) -> Result<(), String> {
        let pid = self.pid()?;
        kill_process(pid, signal).map_err(|error| format!("cannot signal {}: {error}", self.name))
    }

    /// Returns the exit status and the end of the log if the process has exited unexpectedly.
    pub(crate) fn unexpected_exit(&mut self) -> Option<String> {
        self.exit_status().map(|status| self.exit_message(status))
    }

    /// Returns the exit status if the process has exited since the last call.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok().flatten()?;
        self.child = None;
        Some(status)
    }

    /// Returns the panic messages in the node's log.
    pub(crate) fn panics(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let panics = log.lines().filter(|line| line.contains("panicked at"));
        panics.map(|line| format!("{}: {line}", self.name)).collect()
    }

    /// Returns the base URL of the node's HTTP API.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.http)
    }

    fn join_arguments(&self) -> Vec<OsString> {
        match &self.join_mode {
            JoinMode::Configured => vec!["--config".into(), self.directory.join("node.toml").into()],
            JoinMode::Invited { ticket, peer } => {
                let mut arguments: Vec<OsString> = vec!["--node-data-dir".into(), self.data_dir().into()];
                arguments.extend(["--node-peer-address".into(), peer.to_string().into()]);
                if !self.data_dir().exists() {
                    arguments.extend(["--join", ticket, "--node-name", &self.name].map(OsString::from));
                }
                arguments
            }
        }
    }

    /// Returns the output of the node since its last start.
    pub(crate) fn log_since_start(&self) -> String {
        let log = std::fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(log.get(self.log_offset..).unwrap_or_default()).into_owned()
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    pub(crate) fn exit_message(&self, status: ExitStatus) -> String {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("{} exited unexpectedly ({status}); its log ends with:\n{last}", self.name)
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Errors are ignored because the process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
