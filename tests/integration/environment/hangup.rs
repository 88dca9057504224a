//! `dunlin dev` when its terminal is closed.

use crate::support::process::{BlockingClient, Process, wait_for};
use crate::support::requests::expect;
use dunlin_client::Request;
use rustix::process::Signal;
use std::path::Path;
use std::process::{Command, Stdio};
use tokio::signal::unix::{SignalKind, signal};

/// Starts `dunlin dev` through the program `launcher`, and sends it SIGHUP once it is ready. Also returns its URL.
fn hang_up(launcher: &str, temporary: &Path) -> (Process, String) {
    let mut command = Command::new(launcher);
    command.args([
        env!("CARGO_BIN_EXE_dunlin"),
        "dev",
        "--nodes",
        "1",
        "--http-port",
        "0",
        "--consistency",
        "eventual",
    ]);
    command.env("TMPDIR", temporary).stdin(Stdio::null());
    let dev = Process::start(command);
    let url =
        wait_for("the cluster", || dev.log().lines().find_map(|line| Some(line.strip_prefix("ready ")?.to_owned())));
    assert_eq!(temporary.read_dir().unwrap().count(), 1);
    dev.signal(Signal::HUP);
    (dev, url)
}

#[tokio::test]
async fn hangup_stops_dev_and_removes_its_files() {
    // The tests may run under `nohup`. A child inherits an ignored signal, but gets the default action for a handled one.
    let _handled = signal(SignalKind::hangup()).unwrap();
    let temporary = tempfile::tempdir().unwrap();
    let (mut dev, _) = hang_up("env", temporary.path());
    assert!(wait_for("dunlin dev to exit", || dev.exit_status()).success());
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
}

#[test]
fn dev_keeps_running_under_nohup() {
    let temporary = tempfile::tempdir().unwrap();
    let (mut dev, url) = hang_up("nohup", temporary.path());
    expect(201, BlockingClient::new([url]).send(Request::put(b"k", "v")));
    assert!(!dev.log().contains("stopping"), "{}", dev.log());
    assert!(dev.terminate().success());
}
