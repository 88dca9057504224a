//! The nodes under test, and the choice of a node for each request.

use super::lane::Lanes;
use super::workload::Route;
use crate::client::{Client, Placement, Uri};
use hyper::header::HeaderValue;
use serde::Deserialize;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout for the connectivity check before the run.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for fetching the member list from one node. It is long enough for a busy node, but limits how long a hung
/// node delays the run.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster under test.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) nodes: Vec<Node>,
    pub(super) lanes: Lanes,
    /// HTTP `host:port` of each live member, or `None` if `/cluster` could not be read (for example without
    /// permission).
    pub(super) living_addresses: Option<Vec<String>>,
    placement: Option<Placement>,
}

/// A node that receives requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) url: Uri,
    /// All addresses of the host name. The node may listen on only one of them.
    pub(super) addresses: Vec<SocketAddr>,
    /// Value of the `Host` header.
    pub(super) host: String,
    /// Value of the `Authorization` header.
    pub(super) authorization: Option<HeaderValue>,
}

/// The fields of `GET /cluster` that the benchmark needs.
#[derive(Deserialize)]
struct Cluster {
    node: NodeName,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct NodeName {
    name: String,
}

#[derive(Deserialize)]
struct Member {
    state: String,
    addresses: Addresses,
}

#[derive(Deserialize)]
struct Addresses {
    http: String,
}

impl Target {
    /// Resolves `urls` and checks that at least one node is reachable. `client` must use the same URLs.
    pub(super) async fn find(urls: &[String], route: Route, client: &Client) -> Result<Target, String> {
        let mut nodes = urls.iter().map(|url| Node::at(url)).collect::<Result<Vec<Node>, String>>()?;
        check_reachable(&nodes).await?;
        let living_addresses = fetch_cluster(client, CLUSTER_TIMEOUT).await.map(Cluster::living);
        nodes.iter_mut().for_each(|node| node.authorization = client.security().authorization().cloned());
        let lanes = Lanes::new(urls, client.security()).map_err(|error| error.to_string())?;
        let placement = match route {
            Route::Any => None,
            Route::Placement => Some(placement(client).await?),
        };
        Ok(Target { nodes, lanes, living_addresses, placement })
    }

    /// Returns the index of the node that receives this connection's request for `key`.
    pub(super) fn node_for(&self, connection: usize, key: &[u8]) -> usize {
        let placed = self.placement.as_ref().and_then(|placement| placement.primaries(key).next());
        placed.unwrap_or(connection % self.nodes.len().max(1))
    }

    /// Returns the addresses of the nodes whose resource usage should be measured. This includes nodes that receive no
    /// client requests, because they still work as replicas.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        let named: Vec<SocketAddr> = self.nodes.iter().flat_map(|node| node.addresses.iter().copied()).collect();
        let living = self.living_addresses.iter().flatten().filter_map(|address| address.parse().ok());
        let living: Vec<SocketAddr> = living.collect();
        // The loopback addresses of a remote cluster do not refer to this machine, even if a local tunnel leads there.
        let is_member = |port| living.iter().any(|member| member.port() == port);
        let is_here = named.iter().all(|address| address.ip().is_loopback())
            && named.iter().any(|address| is_member(address.port()));
        if is_here { [named, living].concat() } else { named }
    }
}

impl Cluster {
    fn living(self) -> Vec<String> {
        let living = self.members.into_iter().filter(|member| matches!(member.state.as_str(), "alive" | "suspect"));
        living.map(|member| member.addresses.http).collect()
    }
}

impl Node {
    fn at(url: &str) -> Result<Node, String> {
        let url = url.trim_end_matches('/');
        let expected = || format!("invalid node URL {url:?}: expected http://HOST:PORT or https://HOST:PORT");
        let (host, port) = match url.split_once("://") {
            Some(("http", host)) => (host, 80),
            Some(("https", host)) => (host, 443),
            _ => return Err(expected()),
        };
        let parsed = url.parse::<Uri>().ok().filter(|_| !host.contains('/')).ok_or_else(expected)?;
        let named = if parsed.port().is_some() { host.to_owned() } else { format!("{host}:{port}") };
        let addresses = named.to_socket_addrs().map_err(|error| format!("{url}: {error}"))?.collect();
        Ok(Node { url: parsed, addresses, host: host.to_owned(), authorization: None })
    }
}

/// Fetches `/cluster` from the first node that responds in time. A hung node may still accept connections.
async fn fetch_cluster(client: &Client, limit: Duration) -> Option<Cluster> {
    for node in 0..client.nodes() {
        if let Ok(Ok(cluster)) = timeout(limit, client.fetch(node, "/cluster")).await {
            return Some(cluster);
        }
    }
    None
}

/// Fails unless at least one node accepts a TCP connection.
async fn check_reachable(nodes: &[Node]) -> Result<(), String> {
    let mut attempts = JoinSet::new();
    for address in nodes.iter().flat_map(|node| node.addresses.iter().copied()) {
        attempts.spawn(async move { (address, timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await) });
    }
    let mut failed = Vec::new();
    while let Some(Ok((address, response))) = attempts.join_next().await {
        match response {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => failed.push(format!("{address}: {error}")),
            Err(_) => failed.push(format!("{address}: connect timed out after {} s", CONNECT_TIMEOUT.as_secs())),
        }
    }
    let failed = failed.join("; ");
    Err(format!("cannot connect to any node: {failed}. Start a cluster with `dunlin dev`, or pass --local"))
}

async fn placement(client: &Client) -> Result<Placement, String> {
    let mut names = Vec::with_capacity(client.nodes());
    for node in 0..client.nodes() {
        names.push(client.fetch::<Cluster>(node, "/cluster").await.map_err(|error| error.to_string())?.node.name);
    }
    Placement::fetch(client, 0, &names).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Security;
    use std::net::TcpListener;

    #[test]
    fn url_is_parsed_into_host_and_port() {
        let node = Node::at("http://127.0.0.1:8101/").unwrap();
        assert_eq!((node.addresses[0], node.host.as_str()), ("127.0.0.1:8101".parse().unwrap(), "127.0.0.1:8101"));
        assert_eq!(Node::at("http://[::1]:9").unwrap().addresses[0], "[::1]:9".parse().unwrap());
        assert_eq!(
            ["http", "https"].map(|by| Node::at(&format!("{by}://127.0.0.1")).unwrap().addresses[0].port()),
            [80, 443]
        );
        for url in ["", "127.0.0.1:1", "ftp://127.0.0.1:1", "http://127.0.0.1:1/kv", "http://"] {
            assert!(Node::at(url).is_err(), "{url}");
        }
    }

    #[tokio::test]
    async fn at_least_one_node_must_be_reachable() {
        let (closed, open) = (tokio::net::TcpSocket::new_v4().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let nodes = [closed.local_addr().unwrap(), open.local_addr().unwrap()]
            .map(|at| Node::at(&format!("http://{at}")).unwrap());
        assert_eq!(check_reachable(&nodes).await, Ok(()));
        let error = check_reachable(&nodes[..1]).await.unwrap_err();
        assert!(error.starts_with("cannot connect to any node: 127.0.0.1:"), "{error}");
    }

    #[tokio::test]
    async fn fetching_members_times_out_on_hung_nodes() {
        let frozen = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let urls = frozen.each_ref().map(|listener| format!("http://{}", listener.local_addr().unwrap()));
        let client = Client::new(&urls).unwrap().with_timeout(Duration::from_secs(3_600));
        let result = timeout(Duration::from_secs(60), fetch_cluster(&client, Duration::from_millis(10))).await;
        assert!(result.expect("the per-node timeout was not applied").is_none());
    }

    #[test]
    fn route_any_pins_each_connection_to_a_node() {
        let target = target(&["http://127.0.0.1:1", "http://127.0.0.1:2"], None);
        assert_eq!([2, 3].map(|at| target.node_for(at, b"a")), [0, 1]);
    }

    #[test]
    fn other_members_are_measured_only_in_a_local_cluster() {
        let member = |state, http| serde_json::json!({"state": state, "addresses": {"http": http}});
        let members = [member("suspect", "127.0.0.1:2"), member("down", "127.0.0.1:3"), member("alive", "far:4")];
        let cluster = serde_json::json!({"node": {"name": "a"}, "members": members});
        let living = serde_json::from_value::<Cluster>(cluster).unwrap().living();
        assert_eq!(living, ["127.0.0.1:2", "far:4"]);
        let ports = |url: &str, living: &[&str]| {
            let target = target(&[url], Some(living.iter().map(|address| (*address).into()).collect()));
            Vec::from_iter(target.addresses().iter().map(SocketAddr::port).collect::<std::collections::BTreeSet<_>>())
        };
        let living = ["127.0.0.1:1", "127.0.0.1:2", "far:4"];
        assert_eq!(ports("http://127.0.0.1:1", &living), [1, 2]);
        assert_eq!(ports("http://192.0.2.1:1", &living), [1], "another machine");
        assert_eq!(ports("http://127.0.0.1:9", &living), [9], "a tunnel");
    }

    fn target(urls: &[&str], living_addresses: Option<Vec<String>>) -> Target {
        let nodes = urls.iter().map(|url| Node::at(url).unwrap()).collect();
        Target { nodes, lanes: Lanes::new(&[], &Security::default()).unwrap(), living_addresses, placement: None }
    }
}
