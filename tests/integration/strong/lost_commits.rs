//! Commits whose response is lost.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster as Nodes, free_port_pair};
use crate::support::process::runtime;
use dunlin_client::{Cluster, Transaction, TransactionOptions};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Passes requests on, and loses every other response to a request with an idempotency key.
async fn relay(mut client: TcpStream, node: String, keyed: Arc<AtomicUsize>) -> io::Result<()> {
    let mut node = TcpStream::connect(node.trim_start_matches("http://")).await?;
    let mut loses_response = false;
    loop {
        let (mut request, mut response) = (Vec::with_capacity(4096), Vec::new());
        let read = tokio::select! {
            read = client.read_buf(&mut request) => read?,
            read = node.read_buf(&mut response) => read?,
        };
        if read == 0 || (loses_response && !response.is_empty()) {
            return Ok(());
        }
        if String::from_utf8_lossy(&request).contains("idempotency-key") {
            loses_response = keyed.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        }
        node.write_all(&request).await?;
        client.write_all(&response).await?;
    }
}

async fn run_proxy(listener: TcpListener, node: String, keyed: Arc<AtomicUsize>) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(relay(client, node.clone(), Arc::clone(&keyed)));
    }
}

#[test]
fn transaction_without_a_response_is_repeated_and_applies_once() {
    let nodes = Nodes::init(&[("a", free_port_pair())]);
    let node = nodes.serve("a", &["--consistency", "strong"]);
    node.wait_ready();
    runtime().block_on(async {
        let (listener, keyed) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicUsize::new(0)));
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(run_proxy(listener, node.url(), Arc::clone(&keyed)));
        let cluster = Cluster::connect([url]).await.unwrap();
        let options = TransactionOptions::default();
        let count = async |transaction: &Transaction| transaction.increment(b"count", 1, None).await;
        assert_eq!(Transaction::run(&cluster, &options, count).await, Ok(1));
        assert_eq!(cluster.increment(b"count", 1, None).await, Ok(2));
        assert_eq!(keyed.load(Ordering::Relaxed), 4);
    });
    assert_eq!(value(node.send(get("count"))), "2");
}
