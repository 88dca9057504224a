//! HAProxy with the shipped configuration, which serves HTTPS in front of a local cluster.

use super::local::Cluster;
use dunlin_client::{Client, Security};
use dunlin_host::process::reserved_port::ReservedPort;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const CONFIGURATION: &str = include_str!("../../../../configs/haproxy.cfg");

/// Runs a program until standard input closes, so that it never outlives the harness.
const SUPERVISOR: &str = r#""$@" & read -r line; kill $!; wait"#;

/// A running HAProxy. Dropping it ends the process.
#[derive(Debug)]
pub(crate) struct Haproxy {
    address: SocketAddr,
    /// Trusts the CA of the proxy's certificate.
    security: Security,
    supervisor: Child,
}

impl Haproxy {
    /// Returns the path of the program. Debian installs it outside the `PATH` of ordinary users.
    pub(crate) fn find() -> Result<PathBuf, String> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
        let found = directories.map(|directory| directory.join("haproxy")).find(|program| program.is_file());
        found.ok_or_else(|| "this scenario needs HAProxy; install it".into())
    }

    /// Starts the proxy, without waiting until it listens.
    pub(crate) async fn start(cluster: &Cluster) -> Result<Haproxy, String> {
        let failed = |error: std::io::Error| format!("cannot start HAProxy: {error}");
        let directory = cluster.operator().issue_http_certificate("proxy").await?;
        fs::rename(directory.join("http.pem"), directory.join("proxy.pem")).map_err(failed)?;
        fs::rename(directory.join("http-key.pem"), directory.join("proxy.pem.key")).map_err(failed)?;
        let authority = fs::read(cluster.home().join("ca.pem")).map_err(failed)?;
        let security = Security::default().authorities(&authority).map_err(|error| error.to_string())?;
        let address = ReservedPort::at(0).map_err(failed)?.address();
        let file = directory.join("haproxy.cfg");
        fs::write(&file, configuration(cluster, address, &directory)).map_err(failed)?;
        let supervisor = Command::new("sh")
            .args(["-c", SUPERVISOR, "sh"])
            .arg(Haproxy::find()?)
            .arg("-f")
            .arg(file)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(fs::File::create(directory.join("log")).map_err(failed)?)
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        Ok(Haproxy { address, security, supervisor })
    }

    /// Returns a client that sends its requests through the proxy, with a bearer token.
    pub(crate) fn client(&self, token: &str) -> Result<Client, String> {
        let security = self.security.clone().token(token).map_err(|error| error.to_string())?;
        Client::with_security([format!("https://{}", self.address)], security).map_err(|error| error.to_string())
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        // Waiting closes standard input first.
        let _ = self.supervisor.wait();
    }
}

/// Returns the shipped configuration with the addresses and files of this run, for the current user.
fn configuration(cluster: &Cluster, address: SocketAddr, directory: &Path) -> String {
    let mut text = String::new();
    for line in CONFIGURATION.lines() {
        if !["user haproxy", "group haproxy", " 10.0.0."].iter().any(|part| line.contains(part)) {
            text += &format!("{line}\n");
        }
    }
    for node in &cluster.nodes {
        text += &format!("    server {} {}\n", node.name, node.http);
    }
    text.replace("bind :8100", &format!("bind {address}"))
        .replace("abns@dunlin", &format!("abns@dunlin-{}", address.port()))
        .replace("/etc/ssl/dunlin", &directory.display().to_string())
}
