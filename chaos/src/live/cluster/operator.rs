//! Runs the admin commands of the `dunlin` binary as child processes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::{Child, Command};

/// Runs `dunlin` commands for one cluster.
#[derive(Debug, Clone)]
pub(crate) struct Operator {
    binary: PathBuf,
    /// The directory created by `dunlin cluster init`.
    home: PathBuf,
    /// The `NAME:PASSWORD` of all commands.
    login: Option<&'static str>,
}

impl Operator {
    /// Creates a runner for `binary`. `home` contains the cluster's certificate authority.
    pub(crate) fn new(binary: &Path, home: PathBuf, login: Option<&'static str>) -> Operator {
        Operator { binary: binary.into(), home, login }
    }

    /// Returns a runner that uses another binary.
    pub(crate) fn with_binary(self, binary: &Path) -> Operator {
        Operator { binary: binary.into(), ..self }
    }

    /// Runs `dunlin <words> --url <url>`, and returns its output.
    pub(crate) async fn command(&self, url: &str, words: &[&str]) -> Result<String, String> {
        Ok(self.run(Command::new(&self.binary).args(words).args(["--url", url])).await?.trim().to_owned())
    }

    /// Starts `dunlin <words> --url <url>`, with its standard error in the file `log`. The process is killed on drop.
    pub(crate) fn spawn(&self, url: &str, words: &[&str], log: &Path) -> Result<Child, String> {
        let log = File::create(log).map_err(|error| format!("{}: {error}", log.display()))?;
        let mut command = Command::new(&self.binary);
        command.args(words).args(["--url", url]).stdout(Stdio::null()).stderr(log);
        self.prepare(&mut command).spawn().map_err(|error| format!("{}: {error}", self.binary.display()))
    }

    /// Issues an HTTPS certificate for 127.0.0.1. Returns the directory of `http.pem` and `http-key.pem`.
    pub(crate) async fn issue_http_certificate(&self, name: &str) -> Result<PathBuf, String> {
        let mut command = Command::new(&self.binary);
        command.args(["certs", "http", "--hosts", "127.0.0.1", "--node", name, "--dir"]).arg(&self.home);
        self.run(&mut command).await.map(|_| self.home.join(name))
    }

    /// Runs `dunlin cluster <words> --url <url>`.
    pub(crate) async fn cluster_command(&self, url: &str, words: &[&str]) -> Result<(), String> {
        self.run(Command::new(&self.binary).arg("cluster").args(words).args(["--url", url])).await.map(|_| ())
    }

    /// Makes `prefix` a strong namespace through the node at `url`, and returns once it is usable.
    pub(crate) async fn make_strong(&self, url: &str, prefix: &str) -> Result<(), String> {
        let mut command = Command::new(&self.binary);
        command.args(["namespace", "set", prefix, "--consistency", "strong", "--url", url]);
        self.run(&mut command).await.map(|_| ())
    }

    /// Makes `prefix` a namespace of convergent counters through the node at `url`.
    pub(crate) async fn make_counters(&self, url: &str, prefix: &str) -> Result<(), String> {
        let mut command = Command::new(&self.binary);
        command.args(["namespace", "set", prefix, "--type", "counter", "--url", url]);
        self.run(&mut command).await.map(|_| ())
    }

    /// Replaces the certificate of the node `name` with a new one.
    pub(crate) async fn renew_certificate(&self, name: &str) -> Result<(), String> {
        let mut command = Command::new(&self.binary);
        command.args(["certs", "issue", "--node", name, "--dir"]).arg(&self.home);
        self.run(&mut command).await.map(|_| ())
    }

    /// Returns a join ticket for a new node called `name`.
    pub(crate) async fn invite(&self, name: &str) -> Result<String, String> {
        let mut command = Command::new(&self.binary);
        command.args(["cluster", "invite", "--name", name, "--dir"]).arg(&self.home);
        Ok(self.run(&mut command).await?.trim().to_owned())
    }

    fn prepare<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        if let Some(login) = self.login {
            command.env("DUNLIN_USER", login);
        }
        command.stdin(Stdio::null()).kill_on_drop(true)
    }

    async fn run(&self, command: &mut Command) -> Result<String, String> {
        let output = self.prepare(command).output().await;
        let output = output.map_err(|error| format!("{}: {error}", self.binary.display()))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let words = command.as_std().get_args().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>();
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("dunlin {} ({}): {}", words.join(" "), output.status, stderr.trim()))
    }
}
