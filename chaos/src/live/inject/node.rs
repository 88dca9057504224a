//! A single-node cluster whose process may run under strace.

use crate::live::cluster::local::{free_tcp, free_udp_pairs, init_cluster};
use dunlin::client::{Client, Method, Request};
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Time allowed for the node to start or exit. It is generous because strace and parallel jobs slow the node down.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const NAME: &str = "node1";

/// A node's files and its current process, if any.
#[derive(Debug)]
pub(super) struct Node {
    binary: PathBuf,
    home: PathBuf,
    http: SocketAddr,
    flags: Vec<String>,
    child: Option<Child>,
    starts: u32,
}

/// The result of starting the node.
#[derive(Debug)]
pub(super) enum Started {
    /// The node is ready.
    Ready,
    /// The node exited before it became ready.
    Exited(ExitStatus),
}

impl Node {
    /// Creates a single-node cluster in `home`, which must not exist yet. It uses the smallest allowed segment size.
    pub(super) fn create(binary: &Path, home: &Path, flags: &[&str]) -> Result<Node, String> {
        init_cluster(binary, home, &[NAME.to_owned()], &free_udp_pairs(1)?, 1, None)?;
        let http = free_tcp(1)?.pop().ok_or("no free port")?;
        let flags = ["--storage-segment-bytes", "1MiB"].iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        Ok(Node { binary: binary.into(), home: home.into(), http, flags, child: None, starts: 0 })
    }

    /// Starts the node under the command `tracer`, which may be empty, and waits until it is ready or has exited.
    pub(super) async fn start(&mut self, tracer: &[String]) -> Result<Started, String> {
        self.starts += 1;
        let to_message = |error: std::io::Error| format!("cannot start the node: {error}");
        let log = OpenOptions::new().create(true).append(true).open(self.log()).map_err(to_message)?;
        let words: Vec<String> = tracer.iter().cloned().chain([self.binary.display().to_string()]).collect();
        let (program, before) = words.split_first().ok_or("the command is empty")?;
        let child = Command::new(program)
            .args(before)
            .args(["serve", "--exit-with-parent", "--node-http-address", &self.http.to_string()])
            .arg("--node-pid-file")
            .arg(self.pid_file())
            .args(&self.flags)
            .arg("--config")
            .arg(self.home.join(NAME).join("node.toml"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(to_message)?;
        self.child = Some(child);
        let client = self.client()?;
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            if let Some(status) = self.exit_status()? {
                return Ok(Started::Exited(status));
            }
            let ready = client.send(Request::raw(Method::GET, "/readyz")).await;
            if ready.is_ok_and(|response| response.status == 200) {
                return Ok(Started::Ready);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("the node was not ready within {TIMEOUT:?}; its log ends with:\n{}", self.log_tail()))
    }

    /// Returns the exit status if the process has exited since the last call.
    pub(super) fn exit_status(&mut self) -> Result<Option<ExitStatus>, String> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait().map_err(|error| format!("cannot wait for the node: {error}"))?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Sends SIGKILL to the node itself, not to strace, and waits for it to exit.
    pub(super) async fn kill(&mut self) -> Result<(), String> {
        let begun = Instant::now();
        while self.child.is_some() && self.exit_status()?.is_none() {
            if begun.elapsed() > TIMEOUT {
                return Err("the node did not exit after SIGKILL".into());
            }
            self.signal();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn signal(&self) {
        let pid = std::fs::read_to_string(self.pid_file()).unwrap_or_default();
        // A node without a pid file is still starting. It exits anyway when its standard input closes.
        if pid.trim().parse::<u32>().is_ok() {
            let _ = Command::new("kill").args(["-KILL", pid.trim()]).stderr(Stdio::null()).status();
        }
    }

    /// Returns a client for the node.
    pub(super) fn client(&self) -> Result<Client, String> {
        let client = Client::new([format!("http://{}", self.http)]).map_err(|error| error.to_string())?;
        Ok(client.with_timeout(Duration::from_secs(10)))
    }

    /// Returns the node's log since its last start.
    pub(super) fn log_text(&self) -> String {
        std::fs::read_to_string(self.log()).unwrap_or_default()
    }

    fn log_tail(&self) -> String {
        let words = self.log_text();
        let lines: Vec<&str> = words.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    fn log(&self) -> PathBuf {
        self.home.join(format!("log{}", self.starts))
    }

    fn pid_file(&self) -> PathBuf {
        self.home.join(format!("pid{}", self.starts))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            self.signal();
            // The node exits when its standard input closes, and strace exits with it.
            drop(child.stdin.take());
            let _ = child.wait();
        }
    }
}
