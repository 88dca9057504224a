//! Clusters set up with `cluster init`, `serve` and `cluster invite`, for tests that start and stop individual nodes.

use super::process::{BlockingClient, Process, dunlin, status_and_last_line, wait_for};
use super::requests::set_namespace;
use dunlin_client::{Method, Request, Response};
use serde_json::{Value, json};
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

/// Reserves two consecutive loopback ports until the test binary exits, and returns the first.
///
/// Both are free for UDP, and the second is also free for TCP. They lie below the kernel's ephemeral range, so no other
/// socket takes them while a node is down. A TCP listener on the first port locks the pair against other tests.
pub(crate) fn free_port_pair() -> u16 {
    static LOCKS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());
    wait_for("two free ports", || {
        let port = 2 * rand::random_range(10_000..16_000_u16);
        let lock = TcpListener::bind(("127.0.0.1", port)).ok()?;
        let is_free = TcpListener::bind(("127.0.0.1", port + 1)).is_ok()
            && [port, port + 1].iter().all(|port| UdpSocket::bind(("127.0.0.1", *port)).is_ok());
        is_free.then(|| LOCKS.lock().unwrap().push(lock))?;
        Some(port)
    })
}

/// Starts a cluster whose only node, `a`, has the extra flags `more`, and waits until it is ready.
pub(crate) fn single_node(more: &[&str]) -> (Cluster, Node) {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let node = cluster.serve("a", more);
    node.wait_ready();
    (cluster, node)
}

/// Runs the command `serve` with `--init`.
#[track_caller]
pub(crate) fn create_cluster(mut serve: Command) {
    let output = serve.arg("--init").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Makes `prefix` strong, retrying while the nodes are still connecting.
pub(crate) fn make_strong(node: &Node, prefix: &str) -> Response {
    let request = set_namespace(prefix, &json!({"consistency": "strong"}));
    wait_for("the nodes to connect", || Some(node.send(request.clone())).filter(|response| response.status != 503))
}

/// The files created by `cluster init`, in a temporary directory.
pub(crate) struct Cluster {
    directory: tempfile::TempDir,
}

impl Cluster {
    /// Initializes a cluster with 8 partitions from (name, peer port) pairs. No node is started.
    pub(crate) fn init(nodes: &[(&str, u16)]) -> Cluster {
        Cluster::init_partitions(nodes, 8)
    }

    /// Like [`Cluster::init`], with the given number of partitions.
    pub(crate) fn init_partitions(nodes: &[(&str, u16)], partitions: usize) -> Cluster {
        let named: Vec<String> = nodes.iter().map(|(name, port)| format!("{name}=localhost:{port}")).collect();
        Cluster::init_at(&named, partitions)
    }

    /// Initializes a cluster from `NAME=HOST:PORT` entries.
    pub(crate) fn init_at(nodes: &[String], partitions: usize) -> Cluster {
        Cluster::init_with_replicas(nodes, partitions, nodes.len().min(3))
    }

    /// Like [`Cluster::init_at`], with the given replication factor.
    pub(crate) fn init_with_replicas(nodes: &[String], partitions: usize, replicas: usize) -> Cluster {
        Cluster::init_with_flags(nodes, partitions, &["--replicas", &replicas.to_string()])
    }

    /// Like [`Cluster::init_at`], with further flags of `dunlin cluster init`.
    pub(crate) fn init_with_flags(nodes: &[String], partitions: usize, flags: &[&str]) -> Cluster {
        let directory = tempfile::tempdir().unwrap();
        let mut init = dunlin();
        init.args(["cluster", "init", "--partitions", &partitions.to_string(), "--nodes", &nodes.join(",")]);
        init.args(flags).arg("--dir").arg(directory.path().join("cluster"));
        let output = init.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Cluster { directory }
    }

    /// Returns the directory written by `cluster init`.
    pub(crate) fn home(&self) -> PathBuf {
        self.directory.path().join("cluster")
    }

    /// Returns a path next to the cluster directory, for a joining node's data.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the command that runs one of the founding nodes.
    pub(crate) fn command(&self, name: &str) -> Command {
        let mut command = dunlin();
        command.args(["serve", "--config"]).arg(self.home().join(name).join("node.toml"));
        command
    }

    /// Starts one of the founding nodes on a free HTTP port, with the extra flags `more`.
    pub(crate) fn serve(&self, name: &str, more: &[&str]) -> Node {
        let mut command = self.command(name);
        command.args(["--node-http-address", "127.0.0.1:0"]).args(more);
        Node::start(command)
    }

    /// Starts a node without a configuration file, with the data directory `directory` and the peer port `port`.
    pub(crate) fn serve_in(&self, directory: &Path, port: u16, more: &[&str]) -> Node {
        Node::start(self.command_in(directory, port, more))
    }

    /// Like [`Cluster::serve_in`], but first creates a new one-node cluster there.
    pub(crate) fn found_in(&self, directory: &Path, port: u16, more: &[&str]) -> Node {
        create_cluster(self.command_in(directory, port, more));
        self.serve_in(directory, port, more)
    }

    fn command_in(&self, directory: &Path, port: u16, more: &[&str]) -> Command {
        let mut command = dunlin();
        command.args(["serve", "--node-http-address", "127.0.0.1:0", "--node-data-dir"]).arg(directory);
        command.args(["--node-peer-address", &format!("127.0.0.1:{port}")]).args(more);
        command
    }

    /// Runs `cluster invite` with the extra flags `more` and returns the ticket.
    pub(crate) fn invite(&self, more: &[&str]) -> String {
        let output = dunlin().args(["cluster", "invite", "--dir"]).arg(self.home()).args(more).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(text.lines().count(), 1, "{text}");
        text.trim().to_owned()
    }

    /// Runs a node in `self.path(name)` that is expected to fail. Returns its exit status and error message.
    pub(crate) fn serve_until_exit(&self, name: &str, more: &[&str]) -> (Option<i32>, String) {
        status_and_last_line(self.command_in(&self.path(name), free_port_pair(), more).output().unwrap())
    }
}

/// A running `dunlin serve` process. It is killed on drop, like in a crash.
pub(crate) struct Node(Process);

impl Node {
    pub(crate) fn start(command: Command) -> Node {
        Node(Process::start(command))
    }

    pub(crate) fn log(&self) -> String {
        self.0.log()
    }

    /// Waits for a log line that contains `text`, and returns the line.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, text: &str) -> String {
        wait_for(text, || self.log().lines().find(|line| line.contains(text)).map(str::to_owned))
    }

    /// Waits until the node serves HTTP, and returns its URL.
    #[track_caller]
    pub(crate) fn url(&self) -> String {
        let line = wait_for("the node to serve HTTP", || {
            let log = self.log();
            let line = log.lines().find(|line| line.contains(" serving ") || line.ends_with(" serving"))?;
            line.split("http=").nth(1).map(str::to_owned)
        });
        format!("http://{}", line.split_whitespace().next().unwrap())
    }

    pub(crate) fn send(&self, request: Request) -> Response {
        BlockingClient::new([self.url()]).send(request)
    }

    /// Returns the JSON body of the response to `GET path`.
    #[track_caller]
    pub(crate) fn get_json(&self, path: &str) -> Value {
        self.send(Request::raw(Method::GET, path)).json().unwrap()
    }

    /// Waits until `/readyz` succeeds.
    #[track_caller]
    pub(crate) fn wait_ready(&self) -> &Node {
        wait_for("the node to become ready", || {
            (self.send(Request::raw(Method::GET, "/readyz")).status == 200).then_some(())
        });
        self
    }

    /// Returns the (name, id, state) of each member, as reported by this node.
    pub(crate) fn members(&self) -> Vec<(String, String, String)> {
        let status = self.get_json("/cluster");
        let text = |member: &Value, field: &str| member[field].as_str().unwrap().to_owned();
        let members = status["members"].as_array().unwrap().iter();
        members.map(|member| (text(member, "name"), text(member, "id"), text(member, "state"))).collect()
    }

    /// Waits until the node reports exactly `names`, which must be sorted, as alive.
    #[track_caller]
    pub(crate) fn wait_for_members(&self, names: &[&str]) {
        let alive = || {
            let mut names: Vec<String> =
                self.members().into_iter().filter(|member| member.2 == "alive").map(|member| member.0).collect();
            names.sort();
            names
        };
        wait_for(&format!("{names:?} to be alive"), || (alive() == names).then_some(()));
    }

    pub(crate) fn cluster_id(&self) -> String {
        self.send(Request::raw(Method::GET, "/livez")).header("dunlin-cluster").unwrap().to_owned()
    }

    /// Returns the id of the member called `name`.
    pub(crate) fn id_of(&self, name: &str) -> String {
        self.members().into_iter().find(|member| member.0 == name).unwrap().1
    }

    /// Shuts the node down gracefully and asserts that it exits successfully.
    pub(crate) fn stop(mut self) {
        assert!(self.0.terminate().success(), "{}", self.log());
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        self.0.signal(signal);
    }

    /// Returns the exit code if the node has exited. The code is `None` if a signal killed the node.
    pub(crate) fn exit_status(&mut self) -> Option<Option<i32>> {
        self.0.exit_status().map(|status| status.code())
    }
}
