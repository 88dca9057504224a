//! Real nodes with few file descriptors.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use dunlin_client::{Method, Request};
use std::net::TcpStream;
use std::process::Command;

const NAMESPACE: &str = "/admin/namespaces/logs";
const POLICY: &str = r#"{"ttl_ms": 60000}"#;

/// Starts a one-node cluster with small segments under a hard limit of `descriptors`.
fn serve_with_limit(cluster: &Cluster, descriptors: usize) -> Node {
    let serve = cluster.command("a");
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -n {descriptors}; exec \"$0\" \"$@\"")]);
    command.arg(serve.get_program()).args(serve.get_args());
    command.args(["--node-http-address", "127.0.0.1:0", "--storage-segment-bytes", "1MiB"]);
    let node = Node::start(command);
    node.wait_ready();
    node
}

#[test]
fn idle_connections_do_not_stop_writes_or_namespace_changes() {
    const LIMIT: usize = 100;
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let node = serve_with_limit(&cluster, LIMIT);
    let address = node.url().replace("http://", "");
    let _idle: Vec<TcpStream> = (0..LIMIT + 20).map(|_| TcpStream::connect(&address).unwrap()).collect();
    // The values fill several segments, each of which needs new files.
    for number in 0..12_u8 {
        let response = node.send(Request::put(&[b'k', number], vec![number; 512 << 10]).query("timeout", "60s"));
        assert_eq!(response.status, 201, "{response:?}");
    }
    assert!(node.send(Request::raw(Method::PUT, NAMESPACE).body(POLICY)).status.is_success());
    assert_eq!(node.send(Request::raw(Method::GET, "/readyz")).status, 200);
    node.wait_for_log("too many client connections");
    assert!(!node.log().contains("Too many open files"), "{}", node.log());
    node.stop();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn node_outlasts_a_period_without_descriptors() {
    use crate::support::single_connection::SingleConnection;
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let node = std::thread::scope(|scope| scope.spawn(|| serve_with_limit(&cluster, 256)).join().unwrap());
    let pid = std::fs::read_to_string(cluster.home().join("a/pid")).unwrap();
    let pid = Pid::from_raw(pid.trim().parse().unwrap());
    let set_limit = |soft| prlimit(pid, Resource::Nofile, Rlimit { current: Some(soft), maximum: Some(256) }).unwrap();
    let mut connection = SingleConnection::open(node.url().replace("http://", "").parse().unwrap()).await;
    assert_eq!(connection.send(Method::GET, "/livez", "").await.status, 200);

    set_limit(0);
    let restore = async {
        while !node.log().contains("cannot save a change to users, tokens or namespaces") {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        set_limit(256);
    };
    let both = async { tokio::join!(connection.send(Method::PUT, NAMESPACE, POLICY), restore) };
    let (changed, ()) = tokio::time::timeout(crate::support::process::TIMEOUT, both).await.unwrap();
    assert!(changed.status.is_success(), "{changed:?}");
    assert_eq!(connection.send(Method::PUT, "/kv/k?timeout=60s", "v").await.status, 201);
    node.stop();
}
