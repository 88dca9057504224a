//! One node's process.

use super::clock::WrongClock;
use super::memory::{MemoryMonitor, Usage};
use clap::ValueEnum;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Lines of a node's log that are shown when it ends by itself.
const LOG_TAIL_LINES: usize = 10;

/// SIGKILL's number: a process that ended by it while we meant to kill it was killed by us.
const SIGKILL: i32 = 9;

/// How long a node may take to end when it is asked to: it says two to three seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Between two looks whether it has.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node: its files, and its process while there is one.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) name: String,
    pub(crate) http: SocketAddr,
    binary: PathBuf,
    directory: PathBuf,
    join_mode: JoinMode,
    /// Settings of this run, as variables.
    environment: Vec<(&'static str, String)>,
    /// What it takes for the time; none: the machine's.
    clock: Option<WrongClock>,
    child: Option<Child>,
    memory: MemoryMonitor,
}

/// How it comes to be one of the cluster.
#[derive(Debug)]
enum JoinMode {
    /// `cluster init` made its files.
    Configured,
    /// With a ticket, at this peer address.
    Invited { ticket: String, peer: SocketAddr },
}

impl NodeProcess {
    /// A node whose files are in `directory`; not started yet.
    pub(crate) fn new(name: &str, http: SocketAddr, binary: &Path, directory: PathBuf) -> NodeProcess {
        NodeProcess {
            name: name.into(),
            http,
            binary: binary.into(),
            directory,
            join_mode: JoinMode::Configured,
            environment: Vec::new(),
            clock: None,
            child: None,
            memory: MemoryMonitor::default(),
        }
    }

    /// A node with an empty directory that joins with this ticket.
    pub(crate) fn invited(mut self, ticket: String, peer: SocketAddr) -> NodeProcess {
        self.join_mode = JoinMode::Invited { ticket, peer };
        self
    }

    /// Sets a setting by its variable, from the next start on.
    pub(crate) fn set(&mut self, variable: &'static str, value: &str) {
        self.environment.push((variable, value.into()));
    }

    /// Has it go by a wrong clock from the next start on.
    pub(crate) fn set_clock(&mut self, clock: WrongClock) {
        self.clock = Some(clock);
    }

    /// Its memory so far.
    pub(crate) fn memory(&self) -> Usage {
        self.memory.usage()
    }

    /// Its process, if there is one.
    pub(crate) fn pid(&self) -> Result<Pid, String> {
        let pid = self.child.as_ref().and_then(|child| Pid::from_raw(child.id().cast_signed()));
        pid.ok_or_else(|| format!("{} is not running", self.name))
    }

    /// Where its data are.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Starts it. It ends when this process does, however that comes about: it watches its standard input.
    pub(crate) fn start(&mut self) -> Result<(), String> {
        let log = self.log();
        let told = |error: std::io::Error| format!("cannot start {}: {error}", self.name);
        let log = OpenOptions::new().create(true).append(true).open(log).map_err(told)?;
        let child = self
            .program()
            .map_err(told)?
            .args(["serve", "--exit-with-parent", "--node-http-address", &self.http.to_string()])
            .args(self.join_arguments())
            .envs(self.environment.iter().map(|(variable, value)| (variable, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C in a terminal is for the harness alone.
            .process_group(0)
            .spawn()
            .map_err(told)?;
        self.memory.follow(child.id());
        self.child = Some(child);
        Ok(())
    }

    /// The program under test, or this one in its place if the clock is to be wrong.
    fn program(&self) -> std::io::Result<Command> {
        let Some(clock) = self.clock.as_ref().and_then(ValueEnum::to_possible_value) else {
            return Ok(Command::new(&self.binary));
        };
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", "--clock", clock.get_name()]);
        Ok(command)
    }

    /// Starts it again if it is not running.
    pub(crate) fn start_if_stopped(&mut self) -> Result<(), String> {
        if self.child.is_some() { Ok(()) } else { self.start() }
    }

    /// Sends SIGKILL, without waiting for the end: several can be killed at once.
    pub(crate) fn kill(&mut self) -> Result<(), String> {
        let Some(child) = &mut self.child else { return Ok(()) };
        child.kill().map_err(|error| format!("cannot kill {}: {error}", self.name))
    }

    /// Waits for the end of a process that was killed. An error if it had ended otherwise before.
    pub(crate) fn reap(&mut self) -> Result<(), String> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let status = child.wait().map_err(|error| format!("{}: {error}", self.name))?;
        if status.signal() == Some(SIGKILL) { Ok(()) } else { Err(self.exit_message(&status.to_string())) }
    }

    /// Is there a process, paused or not?
    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Stops the process in its tracks (SIGSTOP).
    pub(crate) fn pause(&self) -> Result<(), String> {
        self.signal(Signal::STOP)
    }

    /// Lets it go on (SIGCONT).
    pub(crate) fn resume(&self) -> Result<(), String> {
        self.signal(Signal::CONT)
    }

    /// Asks it to end (SIGTERM), and waits until it has. An error if it does not end well.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        self.signal(Signal::TERM)?;
        self.wait_for_exit(0).await
    }

    /// Waits until it has ended, which it is about to do by itself. An error if it does not, or ends with another status.
    pub(crate) async fn wait_for_exit(&mut self, expected: i32) -> Result<(), String> {
        let begun = Instant::now();
        while begun.elapsed() < STOP_TIMEOUT {
            let Some(child) = &mut self.child else { break };
            if let Some(status) = child.try_wait().map_err(|error| format!("{}: {error}", self.name))? {
                self.child = None;
                let is_right = status.code() == Some(expected);
                return if is_right { Ok(()) } else { Err(self.exit_message(&status.to_string())) };
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("{} did not end within {} s", self.name, STOP_TIMEOUT.as_secs()))
    }

    fn signal(&self, signal: Signal) -> Result<(), String> {
        let pid = self.pid()?;
        kill_process(pid, signal).map_err(|error| format!("cannot signal {}: {error}", self.name))
    }

    /// Says how the process ended, if it did although nobody killed it.
    pub(crate) fn unexpected_exit(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok().flatten()?;
        self.child = None;
        Some(self.exit_message(&status.to_string()))
    }

    /// What its log says of panics.
    pub(crate) fn panics(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let panics = log.lines().filter(|line| line.contains("panicked at"));
        panics.map(|line| format!("{}: {line}", self.name)).collect()
    }

    /// Where clients reach it.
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

    fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    fn exit_message(&self, status: &str) -> String {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("{} ended by itself ({status}); its last words:\n{last}", self.name)
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have ended this instant, and nobody is left to hear of a failure.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
