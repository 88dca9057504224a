//! Commits whose request or response is lost.

use super::fixture::*;
use crate::support::manual_cluster::{Cluster as Nodes, free_port_pair};
use crate::support::process::runtime;
use dunlin_client::{Client, Cluster, Transaction, TransactionOptions};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Passes requests on until a commit, and returns the path of that commit with the client's connection. Drops aborts, so
/// that only the marker can stop a commit.
async fn relay_until_commit(mut client: TcpStream, node: &str) -> io::Result<(String, TcpStream)> {
    let mut node = TcpStream::connect(node.trim_start_matches("http://")).await?;
    loop {
        let (mut request, mut response) = (Vec::with_capacity(4096), Vec::new());
        let read = tokio::select! {
            read = client.read_buf(&mut request) => read?,
            read = node.read_buf(&mut response) => read?,
        };
        if read == 0 || request.starts_with(b"DELETE") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(path) = String::from_utf8_lossy(&request).split(' ').nth(1).filter(|path| path.ends_with("/commit"))
        {
            return Ok((path.into(), client));
        }
        node.write_all(&request).await?;
        client.write_all(&response).await?;
    }
}

/// Responds to no commit. The first one reaches the node only just before the second.
async fn run_proxy(listener: TcpListener, node: String, statuses: Arc<Mutex<Vec<u16>>>) {
    let delayed = Arc::new(Mutex::new(None));
    while let Ok((client, _)) = listener.accept().await {
        let (node, delayed, statuses) = (node.clone(), Arc::clone(&delayed), Arc::clone(&statuses));
        tokio::spawn(async move {
            let Ok((path, _connection)) = relay_until_commit(client, &node).await else { return };
            let Some(earlier) = delayed.lock().unwrap().replace(path.clone()) else { return };
            for path in [earlier, path] {
                let response = Client::new([&node]).unwrap().send(post(&path, &().into())).await.unwrap();
                statuses.lock().unwrap().push(response.status.as_u16());
            }
        });
    }
}

#[test]
fn marker_stops_a_delayed_commit_and_confirms_one_without_a_response() {
    let nodes = Nodes::init(&[("a", free_port_pair())]);
    let node = nodes.serve("a", &["--consistency", "strong"]);
    node.wait_ready();
    runtime().block_on(async {
        let (listener, statuses) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::default());
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(run_proxy(listener, node.url(), Arc::clone(&statuses)));
        let cluster = Cluster::connect([url]).await.unwrap();
        let options = TransactionOptions { marker_prefix: Some("markers/".into()), ..TransactionOptions::default() };
        let count = async |transaction: &Transaction| transaction.increment(b"count", 1, None).await;
        assert_eq!(Transaction::run(&cluster, &options, count).await, Ok(1));
        assert_eq!(*statuses.lock().unwrap(), [409, 200]);
    });
    assert_eq!(value(node.send(get("count"))), "1");
}
