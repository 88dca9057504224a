//! Clusters started by `dunlin dev`, for tests that do not control individual nodes.

use super::process::{BlockingClient, Process, dunlin, wait_for};
use dunlin_client::{Request, Response};
use std::process::Command;

/// A running cluster. It shuts down gracefully on drop.
pub(crate) struct Cluster {
    /// The nodes' HTTP URLs, in node order.
    pub(crate) urls: Vec<String>,
    /// Dropped before the nodes stop, because they would wait for its idle connections.
    client: BlockingClient,
    _dev: DevProcess,
}

struct DevProcess(Process);

impl Cluster {
    /// Starts `nodes` nodes with 32 partitions and waits until all are ready. `configure` can add arguments and environment variables.
    /// All keys are eventual.
    pub(crate) fn start(nodes: usize, configure: impl FnOnce(&mut Command)) -> Cluster {
        Cluster::start_with_strong_namespace(nodes, |dev| configure(dev.args(["--consistency", "eventual"])))
    }

    /// Like [`Cluster::start`], but with the default of `dunlin dev`: the keys under `strong/` are strong.
    pub(crate) fn start_with_strong_namespace(nodes: usize, configure: impl FnOnce(&mut Command)) -> Cluster {
        let cluster =
            Cluster::start_with(|dev| configure(dev.args(["--partitions", "32", "--nodes", &nodes.to_string()])));
        assert_eq!(cluster.urls.len(), nodes);
        cluster
    }

    /// Starts `dunlin dev` on free ports, with the arguments that `configure` adds.
    pub(crate) fn start_with(configure: impl FnOnce(&mut Command)) -> Cluster {
        let mut command = dunlin();
        command.args(["dev", "--http-port", "0"]);
        configure(&mut command);
        let mut dev = Process::start(command);
        let urls: Vec<String> = wait_for("dunlin dev to become ready", || {
            assert_eq!(dev.exit_status(), None, "{}", dev.log());
            dev.log()
                .lines()
                .find_map(|line| Some(line.strip_prefix("ready ")?.split(' ').map(str::to_owned).collect()))
        });
        Cluster { client: BlockingClient::new(&urls), urls, _dev: DevProcess(dev) }
    }

    /// Sends a request to the next node in round-robin order.
    pub(crate) fn send(&self, request: Request) -> Response {
        self.client.send(request)
    }

    /// See [`BlockingClient::send_all`].
    pub(crate) fn send_all(&self, requests: impl IntoIterator<Item = Request>) -> Vec<Response> {
        self.client.send_all(requests)
    }

    /// Sends independent writes concurrently, and asserts that all succeeded.
    pub(crate) fn write_all(&self, requests: impl IntoIterator<Item = Request>) {
        for response in self.send_all(requests) {
            assert!(response.status.is_success(), "{response:?}");
        }
    }

    /// Writes a value and asserts that the write succeeded.
    pub(crate) fn put(&self, key: &[u8], value: &[u8]) {
        let response = self.send(Request::put(key, value.to_vec()));
        assert!(response.status.is_success(), "{response:?}");
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        // On SIGTERM, `dev` waits for its nodes to exit and removes their temporary directory.
        self.0.terminate();
    }
}
