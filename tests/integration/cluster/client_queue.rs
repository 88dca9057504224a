//! How the concurrent calls of one Rust client wait for each other.

use crate::support::manual_cluster::{Node, make_strong, single_node};
use crate::support::process::runtime;
use dunlin_client::{Cluster, Request, RequestError, RetryPolicy, Sibling, Transaction, TransactionOptions};
use dunlin_model::base::Random;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a test watches for something that must not happen.
const QUIET: Duration = Duration::from_millis(400);
const LONG: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
enum Call {
    Get,
    Put(i64),
    Delete,
    Double,
    Increment,
}

/// A proxy that can hold back the requests for keys.
#[derive(Clone, Default)]
struct Proxy {
    is_closed: watch::Sender<bool>,
    requests: watch::Sender<usize>,
}

impl Proxy {
    async fn connect(&self, node: &Node) -> Cluster {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (proxy, node) = (self.clone(), node.url());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(proxy.clone().relay(client, node.clone()));
            }
        });
        let policy = RetryPolicy { attempt_timeout: LONG, ..RetryPolicy::default() };
        Cluster::connect([url]).await.unwrap().with_retry_policy(policy)
    }

    async fn relay(self, mut client: TcpStream, node: String) -> io::Result<()> {
        let mut node = TcpStream::connect(node.trim_start_matches("http://")).await?;
        loop {
            let (mut request, mut response) = (Vec::with_capacity(4096), Vec::new());
            let read = tokio::select! {
                read = client.read_buf(&mut request) => read?,
                read = node.read_buf(&mut response) => read?,
            };
            if read == 0 {
                return Ok(());
            }
            if [" /kv/", " /txn", " /batch"].iter().any(|path| String::from_utf8_lossy(&request).contains(path)) {
                self.requests.send_modify(|requests| *requests += 1);
                self.is_closed.subscribe().wait_for(|is_closed| !is_closed).await.unwrap();
            }
            node.write_all(&request).await?;
            client.write_all(&response).await?;
        }
    }

    fn close(&self) {
        self.is_closed.send_replace(true);
        self.requests.send_replace(0);
    }

    /// Polls `calls` until exactly this many requests are held back.
    async fn expect(&self, count: usize, calls: impl Future) {
        let held = async {
            timeout(LONG, self.requests.subscribe().wait_for(|requests| *requests >= count)).await.unwrap().unwrap();
            tokio::time::sleep(QUIET).await;
        };
        tokio::select! {
            _ = calls => panic!("the calls have ended"),
            () = held => assert_eq!(*self.requests.borrow(), count),
        }
    }

    /// Like [`Proxy::expect`], and then lets the calls complete.
    async fn open_after<T>(&self, count: usize, calls: impl Future<Output = T>) -> T {
        let mut calls = pin!(calls);
        self.expect(count, &mut calls).await;
        self.is_closed.send_replace(false);
        calls.await
    }
}

fn with_node(test: impl AsyncFnOnce(Node)) {
    let (_files, node) = single_node(&[]);
    assert!(make_strong(&node, "strong").status.is_success());
    runtime().block_on(test(node));
}

fn number(siblings: &[Sibling]) -> Option<i64> {
    assert!(siblings.len() < 2, "{siblings:?}");
    siblings.first().map(|only| serde_json::from_slice(&only.value).unwrap())
}

/// Returns the value that a get has read.
async fn execute(cluster: &Cluster, key: &[u8], call: Call) -> Result<Option<i64>, RequestError> {
    match call {
        Call::Get => return Ok(number(&cluster.get(key).await?.siblings)),
        Call::Put(value) if value % 2 == 0 => cluster.put(key, value.to_string()).await?,
        Call::Put(value) => _ = cluster.send(Request::put(key, value.to_string())).await?,
        Call::Delete => cluster.delete(key).await?,
        Call::Double => cluster.update(key, |siblings| (2 * number(siblings).unwrap_or(0)).to_string()).await?,
        Call::Increment => _ = cluster.increment(key, 1, None).await?,
    }
    Ok(None)
}

#[test]
fn concurrent_calls_have_the_results_of_sequential_ones() {
    with_node(async |node| {
        let cluster = Cluster::connect([node.url()]).await.unwrap();
        let mut model: BTreeMap<&str, Option<i64>> = BTreeMap::new();
        for seed in 0..4 {
            let mut random = Random::from_seed(seed);
            let mut program = Vec::new();
            for step in 0..60 {
                let key = ["a", "b", "strong/a", "strong/b"][random.u64() as usize % 4];
                let calls = [Call::Get, Call::Get, Call::Put(step), Call::Delete, Call::Double, Call::Increment];
                let kinds = if key.starts_with("strong") { calls.len() } else { calls.len() - 1 };
                program.push((key, calls[random.u64() as usize % kinds]));
            }
            let results = join_all(program.iter().map(|(key, call)| execute(&cluster, key.as_bytes(), *call))).await;
            for (step, ((key, call), result)) in program.into_iter().zip(results).enumerate() {
                let value = model.entry(key).or_default();
                let result = result.unwrap();
                match call {
                    Call::Get => assert_eq!(result, *value, "seed {seed}, step {step}"),
                    Call::Put(new) => *value = Some(new),
                    Call::Delete => *value = None,
                    Call::Double => *value = Some(2 * value.unwrap_or(0)),
                    Call::Increment => *value = Some(value.unwrap_or(0) + 1),
                }
            }
        }

        let txn = Transaction::begin(&cluster, &TransactionOptions::default()).await.unwrap();
        let key = b"strong/a";
        let (_, sum, _, read) =
            tokio::join!(txn.put(key, "1"), txn.increment(key, 1, None), txn.delete(key), txn.get(key));
        assert_eq!((sum, read.unwrap().siblings), (Ok(2), Vec::new()));

        let key = b"strong/large";
        let (written, deleted) = tokio::join!(cluster.put(key, vec![0; 1_100_000]), cluster.delete(key));
        assert_eq!((written, deleted, cluster.get(key).await.unwrap().siblings), (Ok(()), Ok(()), Vec::new()));
    });
}

#[test]
fn reads_overlap_without_repeats_and_so_do_increments() {
    with_node(async |node| {
        let proxy = Proxy::default();
        let cluster = proxy.connect(&node).await;
        let key = b"strong/a";
        proxy.close();
        let increments = join_all((0..5).map(|_| cluster.increment(key, 1, None)));
        let (_, read) = proxy.open_after(5, async { tokio::join!(increments, cluster.get(key)) }).await;
        assert_eq!(number(&read.unwrap().siblings), Some(5));

        proxy.close();
        proxy.open_after(5, join_all((0..5).map(|_| cluster.send(Request::get(key))))).await;

        // While this call is in flight, all the gets share a batch.
        proxy.close();
        let mut other = pin!(cluster.send(Request::get(b"other")));
        proxy.expect(1, &mut other).await;
        proxy.open_after(2, join_all((0..20).map(|_| cluster.get(key)))).await;
    });
}

#[test]
fn dropped_and_idle_futures_neither_block_nor_reorder_calls() {
    with_node(async |node| {
        let proxy = Proxy::default();
        let cluster = proxy.connect(&node).await;
        proxy.close();
        // The first write is dropped in flight, and the second while it waits.
        proxy.expect(1, async { tokio::join!(cluster.put(b"k", "1"), cluster.put(b"k", "2")) }).await;
        assert_eq!(number(&proxy.open_after(1, cluster.get(b"k")).await.unwrap().siblings), Some(1));

        let mut idle = pin!(cluster.put(b"k", "3"));
        assert!((&mut idle).now_or_never().is_none());
        let read = timeout(LONG, cluster.get(b"k")).await.unwrap().unwrap();
        assert_eq!(number(&read.siblings), Some(3));

        let long_poll = Request::get(b"k").query("wait", "50s");
        let etag = cluster.send(Request::get(b"k")).await.unwrap().header("etag").unwrap().to_owned();
        let long_poll = long_poll.header("if-none-match".parse().unwrap(), &etag);
        assert_eq!(tokio::join!(cluster.send(long_poll), cluster.put(b"k", "4")).0.unwrap().body, "4");
    });
}

#[test]
fn waiting_calls_fail_only_if_the_cluster_is_unavailable() {
    with_node(async |node| {
        let proxy = Proxy::default();
        let cluster = proxy.connect(&node).await;
        let impatient = RetryPolicy { attempt_timeout: QUIET / 10, retry_for: QUIET / 10, ..RetryPolicy::default() };
        let waiter = cluster.with_retry_policy(impatient);
        proxy.close();
        let mut slow = pin!(join_all((0..64).map(|key| cluster.send(Request::put(&[key], "v")))));
        proxy.expect(64, &mut slow).await;
        proxy.expect(64, waiter.get(&[0])).await;
        proxy.expect(64, waiter.get(b"another key")).await;

        let policy = RetryPolicy { attempt_timeout: QUIET, retry_for: QUIET, ..impatient };
        let direct = Cluster::connect([node.url()]).await.unwrap().with_retry_policy(policy);
        drop(node);
        // If each call used its own retry time, they would take minutes.
        let results = timeout(LONG, join_all((0..1000).map(|_| direct.put(b"k", "v")))).await.unwrap();
        assert!(results.iter().all(|result| matches!(result, Err(RequestError::Unavailable(_)))), "{results:?}");
    });
}
