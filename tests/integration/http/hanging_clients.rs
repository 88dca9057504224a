//! Clients that hang on purpose, against a real node under load: each is cut off in time, and everybody else is served.
//! How much longer others wait meanwhile is measured, not tested: docs/benchmarks.md has the command and its figures.

use crate::support::dev_cluster::Cluster;
use crate::support::single_connection::SingleConnection;
use dunlin::client::Method;
use dunlin::runtime::process::open_files::OpenFiles;
use futures_util::future::join_all;
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// How many hang at the same time.
const HANGING: usize = 2_000;

/// For one that reads nothing the system keeps 2.6 MB of answers, in memory that all connections of the machine share.
const DEAF: usize = 200;

/// Between two bytes of those who send them one by one.
const PAUSE: Duration = Duration::from_millis(500);

/// So many connect at once, and the next ones later: a system lets only so many wait.
const TOGETHER: (usize, Duration) = (128, Duration::from_millis(20));

/// What those who read nothing ask for.
const LARGE: &[u8] = b"large";

/// How to keep a connection for as long as the node allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attack {
    /// Says nothing.
    Silence,
    /// Sends a head byte by byte.
    SlowHead,
    /// Sends so many bytes of a body, and further ones byte by byte.
    SlowBody(usize),
    /// Asks again and again, and reads no answer.
    Deafness,
}

impl Attack {
    /// Keeps one connection until the node ends it, and returns what the node has said.
    async fn hang(self, address: SocketAddr) -> String {
        let first = match self {
            Attack::Deafness => return ask_and_never_read(address).await,
            Attack::Silence => Vec::new(),
            Attack::SlowHead => b"GET /kv/k HTTP/1.1\r\nHost: a\r\nA: ".to_vec(),
            Attack::SlowBody(bytes) => {
                let head = b"PUT /kv/k HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n";
                [&head[..], &vec![b'a'; bytes]].concat()
            }
        };
        let socket = TcpSocket::new_v4().unwrap();
        let (mut reader, mut writer) = socket.connect(address).await.unwrap().into_split();
        let sending = async {
            // That nothing can be sent any more the reader sees as well.
            let mut sent = writer.write_all(&first).await;
            while sent.is_ok() && self != Attack::Silence {
                sleep(PAUSE).await;
                sent = writer.write_all(b"a").await;
            }
            std::future::pending::<()>().await;
        };
        let mut answer = Vec::new();
        tokio::select! {
            // A connection that is reset has ended, too.
            _ = reader.read_to_end(&mut answer) => {}
            () = sending => {}
        }
        String::from_utf8_lossy(&answer).into_owned()
    }
}

async fn ask_and_never_read(address: SocketAddr) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    // What this side would hold is no burden of the node's.
    socket.set_recv_buffer_size(16 << 10).unwrap();
    socket.set_send_buffer_size(16 << 10).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    while stream.write_all(b"GET /kv/large HTTP/1.1\r\nHost: a\r\n\r\n").await.is_ok() {}
    String::new()
}

/// A connection that the node has ended.
struct Cut {
    number: usize,
    attack: Attack,
    lasted: Duration,
    answer: String,
}

impl Cut {
    /// Was it let for so long, or was its room needed by others?
    fn is_fair(&self, deadline: Duration) -> bool {
        let gave_way = matches!(self.attack, Attack::SlowBody(_)) && self.answer.contains("more slowly than others");
        gave_way || self.lasted >= deadline
    }
}

/// Connections that hang, each followed by another one as soon as it is cut off.
struct Siege {
    _attackers: JoinSet<()>,
    cuts: UnboundedReceiver<Cut>,
}

impl Siege {
    async fn begin(address: SocketAddr, attacks: impl Iterator<Item = Attack>) -> Siege {
        let (cut, cuts) = unbounded_channel();
        let mut attackers = JoinSet::new();
        for (number, attack) in attacks.enumerate() {
            let cut = cut.clone();
            attackers.spawn(async move {
                loop {
                    let begun = Instant::now();
                    let answer = attack.hang(address).await;
                    // Nobody listens where only the others count.
                    let _ = cut.send(Cut { number, attack, lasted: begun.elapsed(), answer });
                }
            });
            if number % TOGETHER.0 == 0 {
                sleep(TOGETHER.1).await;
            }
        }
        Siege { _attackers: attackers, cuts }
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn address_of(cluster: &Cluster) -> SocketAddr {
    cluster.urls[0].strip_prefix("http://").unwrap().parse().unwrap()
}

/// Writes and reads until it is over; every request must succeed.
async fn work(cluster: &Cluster, number: usize, over: &Cell<bool>) {
    /// Long enough to need room that bodies have which do not come.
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

/// Waits until the node has so many connections at once.
async fn besieged(cluster: &Cluster, by: usize) {
    let mut connection = SingleConnection::open(address_of(cluster)).await;
    let mut connections = async || {
        let metrics = connection.send(Method::GET, "/metrics", "").await;
        let text = String::from_utf8_lossy(&metrics.body);
        let line = text.lines().find_map(|line| line.strip_prefix("dunlin_http_connections "));
        line.unwrap().parse::<usize>().unwrap()
    };
    while connections().await < by {
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn clients_that_hang_are_cut_off_and_all_others_served() {
    const DEADLINE: Duration = Duration::from_secs(3);
    const OTHERS: usize = 8;
    /// Only a broken node comes to this.
    const PATIENCE: Duration = Duration::from_secs(120);
    // Of four in turn one has a part of a body. Together they fill all the room for bodies: the least that can be set, since a
    // batch always fits.
    let part = (16 << 20) / (HANGING / 4);
    let attacks = (0..HANGING).map(|number| match number % 4 {
        0 => Attack::SlowBody(part),
        1 => Attack::SlowHead,
        2 if number < DEAF => Attack::Deafness,
        _ => Attack::Silence,
    });
    OpenFiles::raise();
    let cluster = Cluster::start(1, |dev| {
        for phase in ["HEADER", "BODY", "WRITE"] {
            dev.env(format!("DUNLIN_LIMITS_{phase}_TIMEOUT"), DEADLINE.as_millis().to_string());
        }
        dev.env("DUNLIN_LIMITS_MAX_HELD_BODY_BYTES", "1MiB");
        // Hardly any place is left: the others have one each, and a few are still open from the start.
        dev.env("DUNLIN_LIMITS_MAX_CONNECTIONS", (HANGING + 2 * (OTHERS + 1)).to_string());
    });
    cluster.put(LARGE, &vec![b'x'; 64 << 10]);
    runtime().block_on(async {
        let over = Cell::new(false);
        let others = join_all((0..OTHERS).map(|number| work(&cluster, number, &over)));
        let siege = async {
            let mut siege = Siege::begin(address_of(&cluster), attacks).await;
            besieged(&cluster, HANGING).await;
            let mut hanging: BTreeSet<usize> = (0..HANGING).collect();
            while !hanging.is_empty() {
                let cut = siege.cuts.recv().await.unwrap();
                assert!(cut.is_fair(DEADLINE), "{:?} after {:?}: {}", cut.attack, cut.lasted, cut.answer);
                hanging.remove(&cut.number);
            }
            over.set(true);
        };
        tokio::time::timeout(PATIENCE, async { tokio::join!(others, siege) }).await.unwrap();
    });
}

/// What `dunlin bench` says of reads and writes at a steady rate: percentiles in milliseconds.
fn measured(url: &str, more: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("result.json");
    let mut bench = Command::new(env!("CARGO_BIN_EXE_dunlin"));
    bench.args(["bench", "--url", url, "--workload", "a", "--rate", "1000", "--keys", "10000"]);
    let output = bench.args(more).arg("--json").arg(&json).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let result: Value = serde_json::from_slice(&std::fs::read(&json).unwrap()).unwrap();
    let stage = &result["stages"][0];
    let ms = |operation: &str, percentile: &str| {
        format!("{:.2}", stage["operations"][operation][percentile].as_f64().unwrap() / 1_000.0)
    };
    let columns = ["read", "update"].map(|operation| {
        format!("{} | {} | {}", ms(operation, "p50_us"), ms(operation, "p99_us"), ms(operation, "p99_9_us"))
    });
    format!("{} | {} | {}", columns[0], columns[1], stage["failed"])
}

#[test]
#[ignore = "measures, five minutes; run in release"]
fn how_long_others_wait() {
    /// Longer than the node lets anybody hang: that they are cut off and come again is in it.
    const STAGE: &[&str] = &["--no-prepare", "--duration", "35"];
    OpenFiles::raise();
    let cluster = Cluster::start(1, |_| {});
    cluster.put(LARGE, &vec![b'x'; 64 << 10]);
    let measured = async |more: &'static [&str]| {
        let url = cluster.urls[0].clone();
        tokio::task::spawn_blocking(move || measured(&url, more)).await.unwrap()
    };
    println!("| | GET p50 | p99 | p99.9 | PUT p50 | p99 | p99.9 | failed |\n|---|---|---|---|---|---|---|---|");
    runtime().block_on(async {
        measured(&["--duration", "1"]).await;
        for (attack, count) in [
            (Attack::Silence, HANGING),
            (Attack::SlowHead, HANGING),
            (Attack::SlowBody(100), HANGING),
            // All the room for bodies, as it is by default.
            (Attack::SlowBody((256 << 20) / HANGING), HANGING),
            (Attack::Deafness, DEAF),
        ] {
            println!("| quiet | {} |", measured(STAGE).await);
            let siege = Siege::begin(address_of(&cluster), std::iter::repeat_n(attack, count)).await;
            println!("| {count} x {attack:?} | {} |", measured(STAGE).await);
            drop(siege);
        }
    });
}
