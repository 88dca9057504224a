//! Nodes restarted one after the other under load: a client that does what it is told has no failed request.

use crate::support::join_cluster::{Cluster, Node, dunlin, free_port_pair, wait_for};
use dunlin::client::{Client, ClientError, Request, Response, StatusCode};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// With one more than there are copies, so that requests are passed on, too.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// How many are restarted.
const RESTARTED: usize = 3;

/// Each sends one request after the other.
const CLIENTS: usize = 12;

/// Of each client.
const KEYS: usize = 40;

/// Between two requests of one: this is about restarts, not about speed.
const PAUSE: Duration = Duration::from_millis(2);

/// A request that no node has taken by then has failed.
const PATIENCE: Duration = Duration::from_secs(5);

/// A port below those that the system gives to connections: free also while its node is away.
fn lasting_port() -> u16 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    wait_for("a port that stays free", || {
        let port = 20_000 + (u64::from(std::process::id()) * 16 + NEXT.fetch_add(1, Ordering::Relaxed)) % 12_000;
        TcpListener::bind(("127.0.0.1", port as u16)).ok().map(|_| port as u16)
    })
}

fn serve(cluster: &Cluster, name: &str, http_port: u16, start: usize) -> Node {
    let mut command = dunlin();
    command.args(["serve", "--node-http-address", &format!("127.0.0.1:{http_port}"), "--config"]);
    command.arg(cluster.home().join(name).join("node.toml"));
    Node::start(command, cluster.path(&format!("{name}-{start}.log")))
}

/// Only so is a client sure to read what it has written (docs/replication.md).
fn strict(request: Request) -> Request {
    request.query("sloppy", "false")
}

/// What all clients have in common.
struct Load {
    urls: Vec<String>,
    over: AtomicBool,
    answered: AtomicU64,
    sent_elsewhere: AtomicU64,
}

impl Load {
    /// Sends a request until a node takes it: 503, or no connection, is no failure but a way to another one.
    async fn send(&self, client: &Client, node: &mut usize, request: &Request) -> Result<Response, String> {
        let begun = Instant::now();
        loop {
            let refused = match client.send(request.clone().at(*node)).await {
                Ok(answer) if answer.status != StatusCode::SERVICE_UNAVAILABLE => {
                    self.answered.fetch_add(1, Ordering::Relaxed);
                    return Ok(answer);
                }
                Ok(answer) => String::from_utf8_lossy(&answer.body).into_owned(),
                Err(error @ ClientError::Unreachable { .. }) => error.to_string(),
                Err(error) => return Err(format!("node {node}: {error}")),
            };
            if begun.elapsed() > PATIENCE {
                return Err(format!("taken by nobody; node {node}: {refused}"));
            }
            self.sent_elsewhere.fetch_add(1, Ordering::Relaxed);
            *node = (*node + 1) % self.urls.len();
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Writes its own keys until the load is over, reads each right after and again before it is overwritten, and all of them in
    /// the end.
    async fn run(&self, number: usize) -> Result<(), String> {
        let client = Client::new(self.urls.clone()).unwrap();
        let mut node = number;
        let mut written: Vec<Option<String>> = vec![None; KEYS];
        for count in 0.. {
            if self.over.load(Ordering::Relaxed) {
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
            let value = value.as_ref().ok_or("the load was over before every key was written")?;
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
        Err(format!("node {node}: GET {key}, which is {value}: {read:?}"))
    }
}

#[test]
fn a_rolling_restart_fails_no_request() {
    let nodes = NAMES.map(|name| (name, free_port_pair()));
    let (cluster, ports) = (Cluster::init(&nodes), NAMES.map(|_| lasting_port()));
    let mut running: Vec<Node> = (0..NAMES.len()).map(|at| serve(&cluster, NAMES[at], ports[at], 0)).collect();
    running.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let load = Load {
        urls: ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect(),
        over: AtomicBool::new(false),
        answered: AtomicU64::new(0),
        sent_elsewhere: AtomicU64::new(0),
    };
    let results = std::thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(futures_of(&load))
        });
        for at in 0..RESTARTED {
            let before = load.answered.load(Ordering::Relaxed);
            wait_for("clients are at work", || {
                let many = load.answered.load(Ordering::Relaxed) > before + 500 || clients.is_finished();
                many.then_some(())
            });
            running.remove(at).stop();
            running.insert(at, serve(&cluster, NAMES[at], ports[at], 1));
            running.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
        }
        load.over.store(true, Ordering::Relaxed);
        clients.join().unwrap()
    });
    let failed: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    let logs: String = running.iter().map(|node| format!("\n{}", node.log())).collect();
    assert!(failed.is_empty(), "{} of {} clients had a failed request: {failed:#?}{logs}", failed.len(), CLIENTS);
    assert!(load.sent_elsewhere.load(Ordering::Relaxed) > 0, "nobody has noticed");
}

/// All clients at once.
async fn futures_of(load: &Load) -> Vec<Result<(), String>> {
    let clients = (0..CLIENTS).map(|number| load.run(number));
    futures_util::future::join_all(clients).await
}
