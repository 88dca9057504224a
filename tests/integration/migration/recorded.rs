//! A copy of a recorded cluster, and its nodes on new ports.

use super::expected::Expected;
use crate::support::manual_cluster::{Node, free_port_pair};
use crate::support::process::{BlockingClient, Process, dunlin, wait_for};
use crate::support::requests::{expect, with_header};
use dunlin_client::{Method, Request, Response};
use dunlin_model::base::VersionRange;
use dunlin_model::policy::parse_namespaces;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use std::{fs, thread};

/// The modification time of each file and folder, and the contents of each file.
pub(super) type Files = BTreeMap<PathBuf, (SystemTime, Vec<u8>)>;

pub(super) fn clusters() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/clusters")
}

/// Nodes are numbered from 0.
pub(super) struct Recorded {
    directory: tempfile::TempDir,
    expected: Expected,
    peer_ports: Vec<u16>,
}

impl Recorded {
    pub(super) fn unpack(name: &str) -> Recorded {
        let source = clusters().join(name);
        let directory = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(source.join("nodes.tar.gz")).arg("-C").arg(directory.path());
        assert!(tar.status().unwrap().success(), "{tar:?}");
        let expected: Expected = serde_json::from_slice(&fs::read(source.join("expected.json")).unwrap()).unwrap();
        let peer_ports = expected.nodes.iter().map(|_| free_port_pair()).collect();
        Recorded { directory, expected, peer_ports }
    }

    pub(super) fn expected(&self) -> &Expected {
        &self.expected
    }

    /// Returns the options that locate a node's directory.
    pub(super) fn options(&self, node: usize) -> [String; 2] {
        let (option, path) = &self.expected.nodes[node].options;
        [option.clone(), self.directory.path().join(path).to_str().unwrap().to_owned()]
    }

    /// Returns `dunlin serve` or `dunlin migrate` for a node. All nodes move at once, so they need each other as seeds.
    pub(super) fn command(&self, subcommand: &str, node: usize) -> Command {
        let address = |port: u16| format!("127.0.0.1:{port}");
        let port = self.peer_ports[node];
        let others = self.peer_ports.iter().filter(|other| **other != port);
        let mut command = dunlin();
        command.arg(subcommand).args(self.options(node));
        command.env("DUNLIN_NODE_HTTP_ADDRESS", address(0));
        command.env("DUNLIN_NODE_PEER_ADDRESS", address(port));
        command.env("DUNLIN_NODE_ADVERTISE_ADDRESS", address(port));
        command.env("DUNLIN_MEMBERSHIP_ADDRESS", address(port + 1));
        command.env("DUNLIN_NODE_SEEDS", others.map(|other| address(other + 1)).collect::<Vec<_>>().join(","));
        command
    }

    /// Runs a node that is expected to fail. Returns its exit status and its output.
    pub(super) fn serve_until_exit(&self, node: usize) -> (Option<i32>, String) {
        let mut process = Process::start(self.command("serve", node));
        let status = wait_for("the node to exit", || {
            assert!(!process.log().contains("http="), "the node has started");
            process.exit_status()
        });
        (status.code(), process.log())
    }

    /// Starts all nodes, and waits until they are ready and see each other.
    pub(super) fn start(&self) -> Running {
        let start = |node| Node::start(self.command("serve", node));
        let mut nodes: Vec<Node> = (0..self.peer_ports.len()).map(start).collect();
        for node in &mut nodes {
            wait_for("the node to serve HTTP", || {
                assert_eq!(node.exit_status(), None, "{}", node.log());
                node.log().contains("http=").then_some(())
            });
        }
        let clients = nodes.iter().map(|node| BlockingClient::new([node.wait_ready().url()])).collect();
        let cluster = Running { nodes, clients, admin: format!("Bearer {}", self.expected.tokens.admin) };
        for node in cluster.nodes() {
            wait_for("all members to be alive", || {
                let status = cluster.get_json(node, "/cluster");
                let members = status["members"].as_array().unwrap();
                let is_alive = |name: &str| members.iter().any(|one| one["name"] == name && one["state"] == "alive");
                self.expected.nodes.iter().all(|member| is_alive(&member.name)).then_some(())
            });
        }
        cluster
    }

    pub(super) fn files(&self) -> Files {
        let mut files = Files::new();
        let mut pending = vec![self.directory.path().to_owned()];
        while let Some(path) = pending.pop() {
            let mut contents = Vec::new();
            if path.is_dir() {
                pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                contents = fs::read(&path).unwrap();
            }
            let modified = fs::metadata(&path).unwrap().modified().unwrap();
            files.insert(path, (modified, contents));
        }
        files
    }

    /// Returns whether any node has saved a namespace that inherits nothing.
    pub(super) fn has_unconverted_namespaces(&self) -> bool {
        self.expected.nodes.iter().any(|node| {
            let (option, path) = &node.options;
            let mut directory = self.directory.path().join(path);
            if option == "--config" {
                directory.set_file_name("data");
            }
            let policies = serde_json::from_slice(&fs::read(directory.join("policies.json")).unwrap()).unwrap();
            !parse_namespaces(&policies, |name, error| panic!("{name}: {error}")).unconverted().is_empty()
        })
    }

    #[track_caller]
    pub(super) fn assert_unchanged(&self, before: &Files, by: &str) {
        let after = self.files();
        let changed = before.keys().chain(after.keys()).rfind(|path| before.get(*path) != after.get(*path));
        assert_eq!(changed, None, "{by} has changed a file");
    }
}

/// The running nodes. Requests carry the recorded admin token unless the method says otherwise.
pub(super) struct Running {
    nodes: Vec<Node>,
    clients: Vec<BlockingClient>,
    admin: String,
}

impl Running {
    pub(super) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    #[track_caller]
    pub(super) fn send(&self, node: usize, request: Request) -> Response {
        self.send_as(node, &self.admin, request)
    }

    /// Sends a request with this `Authorization` header. Repeats it after a 503, and a read also after a timeout.
    #[track_caller]
    pub(super) fn send_as(&self, node: usize, authorization: &str, request: Request) -> Response {
        let request = with_header(request, "authorization", authorization);
        let is_final = |response: &Response| response.status != 503 && !(response.status == 504 && request.is_read());
        wait_for("an answer other than 503", || Some(self.clients[node].send(request.clone())).filter(is_final))
    }

    /// Sends a request without credentials.
    pub(super) fn send_anonymously(&self, node: usize, request: Request) -> Response {
        self.clients[node].send(request)
    }

    #[track_caller]
    pub(super) fn get_json(&self, node: usize, path: &str) -> Value {
        expect(200, self.send(node, Request::raw(Method::GET, path))).json().unwrap()
    }

    /// Waits until no node has hints, and the replicas of each partition are equal. It reads no key, so read repair
    /// cannot hide a missing record.
    pub(super) fn wait_for_handoff(&self) {
        for node in self.nodes() {
            wait_for("hinted handoff", || {
                self.get_json(node, "/cluster")["hints"].as_array()?.is_empty().then_some(())
            });
        }
        wait_for("the replicas to become equal", || {
            let mut hashes = BTreeMap::new();
            for node in self.nodes() {
                for replica in self.get_json(node, "/cluster/partitions")["partitions"].as_array().unwrap() {
                    let first = hashes.entry(replica["partition"].as_u64()).or_insert_with(|| replica["data"].clone());
                    if *first != replica["data"] || replica["complete"] != true {
                        return None;
                    }
                }
            }
            Some(())
        });
    }

    /// Raises the cluster version to the newest one of this binary.
    pub(super) fn upgrade(&self) {
        expect(200, self.send(0, Request::raw(Method::POST, "/admin/upgrade")));
        for node in self.nodes() {
            let is_newest = || self.get_json(node, "/cluster")["cluster_version"] == VersionRange::SUPPORTED.newest.0;
            wait_for("the newest cluster version", || is_newest().then_some(()));
        }
    }

    /// A node repairs or replaces what it cannot read, which only its log shows.
    pub(super) fn check_logs(&self) {
        for log in self.nodes.iter().map(Node::log) {
            let problems = ["corrupt", "damaged", "cannot read", "cannot load"];
            assert!(!problems.iter().any(|problem| log.contains(problem)), "{log}");
        }
    }

    /// Stops all nodes cleanly, and at the same time because each takes seconds.
    pub(super) fn stop(self) {
        thread::scope(|scope| {
            for node in self.nodes {
                scope.spawn(|| node.stop());
            }
        });
    }
}
