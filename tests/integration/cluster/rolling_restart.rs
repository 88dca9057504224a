//! A rolling restart under load. A client that fails over on 503 and on refused connections must see no errors.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{TIMEOUT, runtime, wait_for};
use dunlin_client::{Client, ClientError, Request, Response, StatusCode};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// One more node than the replication factor, so that some requests are forwarded.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Number of nodes that are restarted.
const RESTARTED: usize = 3;

/// Number of concurrent clients, each with one request in flight.
const CLIENTS: usize = 12;

/// Number of keys per client.
const KEYS: usize = 40;

/// Delay between a client's requests. The test needs steady load, not peak load.
const PAUSE: Duration = Duration::from_millis(2);

/// Starts a node on a fixed HTTP port, so that clients find it again after a restart.
fn serve(cluster: &Cluster, name: &str, http_port: u16) -> Node {
    let mut command = cluster.command(name);
    command.args(["--node-http-address", &format!("127.0.0.1:{http_port}")]);
    Node::start(command)
}

/// Disables sloppy quorums, because only strict quorums guarantee read-your-writes.
fn strict(request: Request) -> Request {
    request.query("sloppy", "false")
}

/// State shared by all clients.
struct Load {
    urls: Vec<String>,
    over: AtomicBool,
    completed: AtomicU64,
    failovers: AtomicU64,
}

impl Load {
    /// Sends a request, moving to the next node after a 503 or a refused connection.
    async fn send(&self, client: &Client, node: &mut usize, request: &Request) -> Result<Response, String> {
        let begun = Instant::now();
        loop {
            let refused = match client.send(request.clone().at(*node)).await {
                Ok(response) if response.status != StatusCode::SERVICE_UNAVAILABLE => {
                    self.completed.fetch_add(1, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(response) => String::from_utf8_lossy(&response.body).into_owned(),
                Err(error @ ClientError::Unreachable { .. }) => error.to_string(),
                Err(error) => return Err(format!("node {node}: {error}")),
            };
            if begun.elapsed() > TIMEOUT {
                return Err(format!("no node accepted the request; the last was node {node}: {refused}"));
            }
            self.failovers.fetch_add(1, Ordering::Relaxed);
            *node = (*node + 1) % self.urls.len();
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Runs one client. It reads each of its keys before and after writing it, and all of them again at the end.
    async fn run(&self, number: usize) -> Result<(), String> {
        let client = Client::new(self.urls.clone()).unwrap();
        let mut node = number;
        let mut written: Vec<Option<String>> = vec![None; KEYS];
        for count in 0.. {
            if count >= KEYS && self.over.load(Ordering::Relaxed) {
                break;
            }
            let (key, value) = (format!("{number}/{}", count % KEYS), count.to_string());
            if let Some(before) = &written[count % KEYS] {
                self.read(&client, &mut node, &key, before).await?;
            }
            let put = self.send(&client, &mut node, &strict(Request::put(key.as_bytes(), value.clone()))).await?;
            if !put.status.is_success() {
                return Err(format!("node {node}: PUT {key} {value}: {put:?}"));
            }
            tokio::time::sleep(PAUSE).await;
            self.read(&client, &mut node, &key, &value).await?;
            written[count % KEYS] = Some(value);
        }
        for (at, value) in written.iter().enumerate() {
            let value = value.as_ref().expect("every key was written");
            self.read(&client, &mut node, &format!("{number}/{at}"), value).await?;
        }
        Ok(())
    }

    async fn read(&self, client: &Client, node: &mut usize, key: &str, value: &str) -> Result<(), String> {
        let read = self.send(client, node, &strict(Request::get(key.as_bytes()))).await?;
        tokio::time::sleep(PAUSE).await;
        if (read.status, &read.body[..]) == (StatusCode::OK, value.as_bytes()) {
            return Ok(());
        }
        Err(format!("node {node}: GET {key} should return {value}: {read:?}"))
    }
}

#[test]
#[ignore = "slow tier"]
fn rolling_restart_fails_no_request() {
    let nodes = NAMES.map(|name| (name, free_port_pair()));
    let (cluster, ports) = (Cluster::init(&nodes), nodes.map(|(_, port)| port + 1));
    let mut running: Vec<Node> = (0..NAMES.len()).map(|at| serve(&cluster, NAMES[at], ports[at])).collect();
    running.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let load = Load {
        urls: ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect(),
        over: AtomicBool::new(false),
        completed: AtomicU64::new(0),
        failovers: AtomicU64::new(0),
    };
    let results = std::thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let runtime = runtime();
            runtime.block_on(run_clients(&load))
        });
        for at in 0..RESTARTED {
            let before = load.completed.load(Ordering::Relaxed);
            wait_for("the clients to make progress", || {
                let many = load.completed.load(Ordering::Relaxed) > before + 500 || clients.is_finished();
                many.then_some(())
            });
            running.remove(at).stop();
            running.insert(at, serve(&cluster, NAMES[at], ports[at]));
            running.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
        }
        load.over.store(true, Ordering::Relaxed);
        clients.join().unwrap()
    });
    let failed: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    let logs: String = running.iter().map(|node| format!("\n{}", node.log())).collect();
    assert!(failed.is_empty(), "{} of {} clients had a failed request: {failed:#?}{logs}", failed.len(), CLIENTS);
    assert!(load.failovers.load(Ordering::Relaxed) > 0, "no client failed over, so the restarts were not exercised");
}

/// Runs all clients concurrently.
async fn run_clients(load: &Load) -> Vec<Result<(), String>> {
    let clients = (0..CLIENTS).map(|number| load.run(number));
    futures_util::future::join_all(clients).await
}
