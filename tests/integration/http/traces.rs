//! Checks the spans that an OTLP collector receives. Requires `--features otlp`.

use crate::support::dev_cluster::Cluster;
use dunlin_client::Request;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

/// Maximum time to wait for a batch of spans.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a fake collector. Returns its URL and a channel of the raw request bodies.
fn collector() -> (String, mpsc::Receiver<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (batches, received) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, batches) = (stream.unwrap(), batches.clone());
            std::thread::spawn(move || {
                let mut reader = BufReader::new(stream.try_clone().unwrap());
                while let Some(batch) = request(&mut reader) {
                    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
                    // The receiver is gone once the test has finished.
                    let _ = batches.send(batch);
                }
            });
        }
    });
    (url, received)
}

/// Reads the body of the next request. Returns `None` when the connection closes.
fn request(reader: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let line = line.ok()?.to_ascii_lowercase();
        if line.is_empty() {
            let mut body = vec![0; length];
            reader.read_exact(&mut body).ok()?;
            return Some(body);
        }
        length = line.strip_prefix("content-length: ").map_or(length, |text| text.parse().unwrap());
    }
    None
}

fn contains(batch: &[u8], what: &[u8]) -> bool {
    batch.windows(what.len()).any(|window| window == what)
}

#[test]
fn request_and_replica_spans_join_the_client_trace() {
    let (url, batches) = collector();
    let cluster = Cluster::start_with_strong_namespace(3, |dev| {
        dev.env("OTEL_EXPORTER_OTLP_ENDPOINT", url).env("OTEL_BSP_SCHEDULE_DELAY", "50");
    });
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let put = Request::put(b"k", "v").header("traceparent".parse().unwrap(), parent);
    let response = cluster.send(put);
    assert!(response.status.is_success() && response.header("dunlin-explain").is_none(), "{response:?}");
    let trace = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736_u128.to_be_bytes();
    let batch = std::iter::from_fn(|| batches.recv_timeout(TIMEOUT).ok()).find(|batch| contains(batch, &trace));
    let batch = batch.expect("the spans of the request were not exported");
    for name in ["put", "replica write", "node1", "dunlin.node", "http.response.status_code"] {
        assert!(contains(&batch, name.as_bytes()), "{name}");
    }
    assert!(!contains(&batch, b"unknown_service"));
    let response = cluster.send(Request::put(b"strong/k", "v").header("traceparent".parse().unwrap(), parent));
    assert!(response.status.is_success() && response.header("dunlin-explain").is_none(), "{response:?}");
    let mut later = std::iter::from_fn(|| batches.recv_timeout(TIMEOUT).ok());
    assert!(
        later.any(|batch| [&trace[..], b"replica accept", b"dunlin.round"].iter().all(|part| contains(&batch, part)))
    );
}
