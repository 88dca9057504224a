//! Commands and the Rust client with another cluster, another server or a faulty proxy at one of their URLs.

use crate::support::commands::{fails, path, run, send, succeeds};
use crate::support::manual_cluster::single_node;
use crate::support::process::runtime;
use dunlin_client::{
    Client, Cluster, InDoubt, Method, Request, RequestError, RetryPolicy, Transaction, TransactionOptions,
};
use futures_util::FutureExt;
use rustix::fs::{FlockOperation, flock};
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::runtime::Runtime;

const NODE: &str = "dunlin-cluster: 77777777777777777777777777777777\r\n";
const KEY: &str = "dunlin-cluster: 77777777777777777777777777777777\r\ndunlin-context: token\r\n";

/// A server that maps each request line to a response. It stops on drop.
struct FakeServer {
    url: String,
    _stop: tokio::sync::oneshot::Sender<()>,
}

impl FakeServer {
    fn start(respond: impl Fn(&str) -> String + Clone + Send + 'static) -> FakeServer {
        let runtime = runtime();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let respond = respond.clone();
                tokio::spawn(async move {
                    let mut stream = BufReader::new(stream);
                    let mut line = String::new();
                    stream.read_line(&mut line).await?;
                    let response = respond(&line);
                    stream.write_all(response.as_bytes()).await?;
                    stream.shutdown().await?;
                    // Closing a socket with unread bytes would reset the connection.
                    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
                });
            }
        });
        let (stop, stopped) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        FakeServer { url, _stop: stop }
    }
}

fn response(status: u16, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} \r\n{headers}connection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn connect(runtime: &Runtime, urls: &str) -> Cluster {
    let policy = RetryPolicy { in_doubt: InDoubt::Retry, ..RetryPolicy::default() };
    runtime.block_on(Cluster::connect(urls.split(','))).unwrap().with_retry_policy(policy)
}

#[test]
fn node_of_another_cluster_gets_no_write_and_replaces_no_backup() {
    let [(files, right), (_files, wrong)] = [(); 2].map(|()| single_node(&[]));
    let id = right.cluster_id();
    let tie = format!("{},{}", wrong.url(), right.url());
    let majority = format!("{tie},{}", right.url().replace("127.0.0.1", "localhost"));
    assert!(succeeds(&["put", "k", "v", "--url", &majority]).contains("is in the wrong cluster"));
    assert!(succeeds(&["cluster", "status", "--url", &majority]).contains(&format!("cluster id: {id}")));
    assert!(succeeds(&["get", "k", "--url", &tie, "--cluster-id", &id]).starts_with('v'));
    assert_eq!(run(&["put", "k", "v", "--url", &wrong.url(), "--cluster-id", &id]).0, Some(3));
    for line in ["get k", "put k v", "export", "increment k", "watch", "shell", "namespace list", "bench"] {
        let output = fails(&Vec::from_iter(line.split(' ').chain(["--url", &tie])), "different clusters");
        assert!(output.contains(&id) && output.contains("--cluster-id"), "{output}");
    }
    let runtime = runtime();
    let cluster = connect(&runtime, &majority);
    for _ in 0..3 {
        runtime.block_on(cluster.put(b"k", "v")).unwrap();
    }
    assert_eq!(succeeds(&["list", "--url", &wrong.url()]), "");

    let file = path(&files, "backup");
    let key = path(&files, "key");
    fs::write(&key, "7".repeat(64)).unwrap();
    fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let is_kept = |reason: &str| {
        let before = fs::read(&file).unwrap();
        fails(&["backup", "--force", "--to", &file, "--url", &wrong.url()], reason);
        assert_eq!(fs::read(&file).unwrap(), before);
    };
    succeeds(&["backup", "--to", &file, "--url", &majority, "--encryption-key-file", &key]);
    is_kept("may be of another cluster");
    succeeds(&["backup", "--force", "--to", &file, "--url", &majority, "--encryption-key-file", &key]);
    fs::remove_file(&file).unwrap();
    succeeds(&["backup", "--to", &file, "--url", &majority]);
    is_kept(&format!("backup of cluster {id}"));
    fails(&["backup", "--force", "--to", &file, "--url", &majority, "--prefix", "none/"], "outside this prefix");

    // A backup of cluster version 2 has no cluster id.
    fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v2/backup"), &file).unwrap();
    is_kept("records no cluster id");
}

#[test]
fn response_of_another_server_or_endpoint_is_no_result() {
    let (files, node) = single_node(&[]);
    send(&node, Request::put(b"k", "v"));
    let same_cluster = format!("dunlin-cluster: {}\r\n", node.cluster_id());
    for (status, headers) in [(200, ""), (204, ""), (404, ""), (503, ""), (404, &same_cluster)] {
        let headers = headers.to_owned();
        let server = FakeServer::start(move |_| response(status, &headers, ""));
        for line in ["get k", "put k v", "delete k"] {
            let (exit, output) = run(&Vec::from_iter(line.split(' ').chain(["--url", &server.url])));
            assert!(exit == Some(3) && output.contains("may or may not"), "{status}, {line}: {output}");
        }
        assert_eq!(succeeds(&["get", "k", "--url", &format!("{},{}", server.url, node.url())]), "v");
    }
    let no_endpoint = FakeServer::start(|_| response(404, NODE, r#"{"code": "not_found"}"#));
    assert_eq!(run(&["touch", "k", "--ttl", "1m", "--url", &no_endpoint.url]).0, Some(3));

    let partial = fs::File::create(files.path("value.partial")).unwrap();
    flock(&partial, FlockOperation::LockExclusive).unwrap();
    fails(&["get", "k", "--output", &path(&files, "value"), "--url", &node.url()], "another command");
}

#[test]
fn truncated_value_is_an_error_and_replaces_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("value");
    fs::write(&file, "good").unwrap();
    for framing in ["", "content-length: 9\r\n", "transfer-encoding: chunked\r\n"] {
        let server =
            FakeServer::start(move |_| format!("HTTP/1.1 200 \r\n{KEY}etag: \"a\"\r\n{framing}\r\n1\r\na\r\n"));
        for output in ["-", file.to_str().unwrap()] {
            assert_eq!(run(&["get", "k", "--output", output, "--url", &server.url]).0, Some(3), "{framing}");
        }
        assert_eq!(fs::read(&file).unwrap(), b"good");
    }
    let server = FakeServer::start(|_| format!("HTTP/1.1 200 \r\n{KEY}content-length: 9\r\n\r\n"));
    runtime().block_on(async {
        let (_, mut body) = Client::new([&server.url]).unwrap().open(Request::get(b"k")).await.unwrap();
        assert!(body.next().await.is_err());
        assert!(body.next().await.is_err(), "the failure must not be followed by a regular end");
    });
}

#[test]
fn response_to_a_canceled_request_reaches_no_other_request() {
    runtime().block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([format!("http://{}", listener.local_addr().unwrap())]).unwrap();
        let receive = async || {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            stream.read_line(&mut String::new()).await.unwrap();
            stream
        };
        let request = Request::raw(Method::GET, "/");
        let mut first = tokio::select! {
            stream = receive() => stream,
            result = client.send(request.clone()) => panic!("{result:?}"),
        };
        first.write_all(format!("HTTP/1.1 200 \r\n{NODE}content-length: 3\r\n\r\nold").as_bytes()).await.unwrap();
        let respond = async {
            let mut second = tokio::select! {
                stream = receive() => stream,
                // The client may reuse the connection once it has discarded the first response.
                Ok(_) = first.get_mut().read_u8() => first,
            };
            second.write_all(response(200, NODE, "new").as_bytes()).await.unwrap();
            second
        };
        assert_eq!(tokio::join!(client.send(request), respond).0.unwrap().body, "new");
    });
}

#[test]
fn change_with_an_unknown_outcome_is_not_applied_again() {
    static COMMITS: AtomicUsize = AtomicUsize::new(0);
    static WRITES: AtomicUsize = AtomicUsize::new(0);
    let server = FakeServer::start(|line| {
        if line.starts_with("PUT") {
            match WRITES.fetch_add(1, Ordering::Relaxed) {
                0 => response(400, NODE, r#"{"code": "parameter_invalid", "parameter": "Idempotency-Key"}"#),
                _ => response(502, "", ""),
            }
        } else if !line.contains("/commit") {
            response(200, KEY, r#"{"id": "t", "depth": 1}"#)
        } else {
            match COMMITS.fetch_add(1, Ordering::Relaxed) {
                0 => response(400, NODE, r#"{"code": "parameter_invalid", "parameter": "Idempotency-Key"}"#),
                1 => response(504, NODE, r#"{"code": "outcome_unknown"}"#),
                _ => response(404, NODE, r#"{"code": "transaction_not_found"}"#),
            }
        }
    });
    let runtime = runtime();
    let cluster = connect(&runtime, &server.url);
    runtime.block_on(async {
        assert!(matches!(cluster.update(b"k", |_| "v").await, Err(RequestError::OutcomeUnknown(_))));
        assert_eq!(WRITES.load(Ordering::Relaxed), 2, "one refusal, and one write without the key");

        let options = TransactionOptions::default();
        let result = Transaction::run(&cluster, &options, async |transaction| transaction.delete(b"k").await).await;
        assert!(matches!(result, Err(RequestError::OutcomeUnknown(_))), "{result:?}");

        let transaction = Transaction::begin(&cluster, &options).await.unwrap();
        assert!(transaction.put(b"k", "canceled").now_or_never().is_none());
        assert!(matches!(transaction.commit().await, Err(RequestError::Unavailable(_))));
        assert_eq!(COMMITS.load(Ordering::Relaxed), 3);
    });
}
