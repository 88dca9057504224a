//! Slow-client attacks against a real node under load. Each stalled connection must be closed in time while other
//! clients are served.

use crate::support::dev_cluster::Cluster;
use crate::support::process::runtime;
use crate::support::single_connection::SingleConnection;
use dunlin_client::Method;
use dunlin_host::process::open_files::OpenFiles;
use futures_util::future::join_all;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Number of concurrent stalled connections.
const STALLED: usize = 2_000;

/// Upper bound on the connections that never read. Each of them holds kernel socket memory, which the whole machine
/// shares.
const NON_READING: usize = 200;

/// Delay between the bytes of a slow sender.
const PAUSE: Duration = Duration::from_millis(500);

/// Connections are opened in groups of this size with this delay, to stay within the listen backlog.
const CONNECT_BURST: (usize, Duration) = (128, Duration::from_millis(20));

/// The key that the non-reading clients request.
const LARGE: &[u8] = b"large";

/// A way to hold a connection for as long as the node allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attack {
    /// Sends nothing.
    Silence,
    /// Sends the headers one byte at a time.
    SlowHead,
    /// Sends this many bytes of a body at once, and the rest one byte at a time.
    SlowBody(usize),
    /// Sends requests without reading the responses.
    NoReading,
}

impl Attack {
    /// Holds one connection until the node closes it, and returns the node's response.
    async fn hang(self, address: SocketAddr) -> String {
        let first = match self {
            Attack::NoReading => return request_without_reading(address).await,
            Attack::Silence => Vec::new(),
            Attack::SlowHead => b"GET /kv/k HTTP/1.1\r\nHost: localhost\r\nA: ".to_vec(),
            Attack::SlowBody(bytes) => {
                let head = b"PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n";
                [&head[..], &vec![b'a'; bytes]].concat()
            }
        };
        let socket = TcpSocket::new_v4().unwrap();
        let (mut reader, mut writer) = socket.connect(address).await.unwrap().into_split();
        let sending = async {
            // After a write error, the reader also sees that the connection has closed.
            let mut sent = writer.write_all(&first).await;
            while sent.is_ok() && self != Attack::Silence {
                sleep(PAUSE).await;
                sent = writer.write_all(b"a").await;
            }
            std::future::pending::<()>().await;
        };
        let mut response = Vec::new();
        tokio::select! {
            // A reset counts as a close.
            _ = reader.read_to_end(&mut response) => {}
            () = sending => {}
        }
        String::from_utf8_lossy(&response).into_owned()
    }
}

async fn request_without_reading(address: SocketAddr) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    // Small client-side buffers make the node's writes block sooner.
    socket.set_recv_buffer_size(16 << 10).unwrap();
    socket.set_send_buffer_size(16 << 10).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    while stream.write_all(b"GET /kv/large HTTP/1.1\r\nHost: localhost\r\n\r\n").await.is_ok() {}
    String::new()
}

/// A connection that the node has closed.
struct Disconnect {
    number: usize,
    attack: Attack,
    lasted: Duration,
    response: String,
}

impl Disconnect {
    /// Returns whether the connection lasted until `deadline` or was evicted from the body budget.
    fn is_fair(&self, deadline: Duration) -> bool {
        let evicted =
            matches!(self.attack, Attack::SlowBody(_)) && self.response.contains("aborted this stalled upload");
        evicted || self.lasted >= deadline
    }
}

/// A set of attackers, each of which reconnects as soon as it is disconnected.
struct Attackers {
    _attackers: JoinSet<()>,
    disconnects: UnboundedReceiver<Disconnect>,
}

impl Attackers {
    async fn begin(address: SocketAddr, attacks: impl Iterator<Item = Attack>) -> Attackers {
        let (disconnect, disconnects) = unbounded_channel();
        let mut attackers = JoinSet::new();
        for (number, attack) in attacks.enumerate() {
            let disconnect = disconnect.clone();
            attackers.spawn(async move {
                loop {
                    let started = Instant::now();
                    let response = attack.hang(address).await;
                    // The receiver is gone once the test has finished.
                    let _ = disconnect.send(Disconnect { number, attack, lasted: started.elapsed(), response });
                }
            });
            if number % CONNECT_BURST.0 == 0 {
                sleep(CONNECT_BURST.1).await;
            }
        }
        Attackers { _attackers: attackers, disconnects }
    }
}

fn address_of(cluster: &Cluster) -> SocketAddr {
    cluster.urls[0].strip_prefix("http://").unwrap().parse().unwrap()
}

/// Writes and reads a key until `over` is set. Every request must succeed.
async fn work(cluster: &Cluster, number: usize, over: &Cell<bool>) {
    /// Large enough that stalled bodies must be evicted to make room.
    const VALUE_BYTES: usize = 32 << 10;
    let mut connection = SingleConnection::open(address_of(cluster)).await;
    let path = format!("/kv/{number}?timeout=60s");
    for round in 0_u64.. {
        let value = vec![round as u8; VALUE_BYTES];
        let put = connection.send(Method::PUT, &path, value.clone()).await;
        assert!(matches!(put.status.as_u16(), 201 | 204), "{}", String::from_utf8_lossy(&put.body));
        let got = connection.send(Method::GET, &path, "").await;
        assert!(got.status == 200 && got.body == value, "{}", got.status);
        if over.get() {
            return;
        }
    }
}

/// Waits until the node has at least `count` open connections.
async fn wait_for_connections(cluster: &Cluster, count: usize) {
    let mut connection = SingleConnection::open(address_of(cluster)).await;
    let mut connections = async || {
        let metrics = connection.send(Method::GET, "/metrics", "").await;
        let text = String::from_utf8_lossy(&metrics.body);
        let line = text.lines().find_map(|line| line.strip_prefix("dunlin_http_connections "));
        line.unwrap().parse::<usize>().unwrap()
    };
    while connections().await < count {
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn stalled_clients_are_disconnected_while_others_are_served() {
    const DEADLINE: Duration = Duration::from_secs(3);
    const OTHERS: usize = 8;
    /// Reached only if the node fails to close a connection.
    const TIMEOUT: Duration = Duration::from_secs(120);
    // Every fourth attacker sends a partial body. Together they fill the body budget, which is at least 16 MiB so that
    // one batch fits.
    let part = (16 << 20) / (STALLED / 4);
    let attacks = (0..STALLED).map(|number| match number % 4 {
        0 => Attack::SlowBody(part),
        1 => Attack::SlowHead,
        2 if number < NON_READING => Attack::NoReading,
        _ => Attack::Silence,
    });
    OpenFiles::raise();
    let cluster = Cluster::start(1, |dev| {
        for phase in ["HEADER", "BODY", "WRITE"] {
            dev.env(format!("DUNLIN_LIMITS_{phase}_TIMEOUT"), DEADLINE.as_millis().to_string());
        }
        dev.env("DUNLIN_LIMITS_MAX_BUFFERED_BODY_BYTES", "1MiB");
        // Leaves few spare connections: one per regular client, and some for those still open from startup.
        dev.env("DUNLIN_LIMITS_MAX_CONNECTIONS", (STALLED + 2 * (OTHERS + 1)).to_string());
    });
    cluster.put(LARGE, &vec![b'x'; 64 << 10]);
    runtime().block_on(async {
        let over = Cell::new(false);
        let others = join_all((0..OTHERS).map(|number| work(&cluster, number, &over)));
        let attack_load = async {
            let mut attack_load = Attackers::begin(address_of(&cluster), attacks).await;
            wait_for_connections(&cluster, STALLED).await;
            let mut remaining: BTreeSet<usize> = (0..STALLED).collect();
            while !remaining.is_empty() {
                let disconnect = attack_load.disconnects.recv().await.unwrap();
                assert!(
                    disconnect.is_fair(DEADLINE),
                    "{:?} after {:?}: {}",
                    disconnect.attack,
                    disconnect.lasted,
                    disconnect.response
                );
                remaining.remove(&disconnect.number);
            }
            over.set(true);
        };
        tokio::time::timeout(TIMEOUT, async { tokio::join!(others, attack_load) }).await.unwrap();
    });
}
