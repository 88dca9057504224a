//! The nodes that requests go to.

use crate::client::{Client, Lanes, Placement, Uri};
use hyper::header::HeaderValue;
use serde::Deserialize;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a node may take to take a connection, before anything is measured.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to name the members: a busy one does, and one that stands still does not hold up the run for long.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Which node a request is sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Route {
    /// Each connection stays with one node, whatever the key: most requests cost a hop between nodes.
    Any,
    /// Each request goes to the first primary of its key, as a client that knows the placement does.
    Placement,
}

/// Where everything is.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) nodes: Vec<Node>,
    pub(super) lanes: Lanes,
    /// `host:port` of each living member of their cluster; none if it did not tell, as it does not to every token.
    pub(super) living_addresses: Option<Vec<String>>,
    placement: Option<Placement>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) url: Uri,
    pub(super) address: SocketAddr,
    /// What the `Host` header says.
    pub(super) host: String,
    /// What the `Authorization` header says, if there is one.
    pub(super) authorization: Option<HeaderValue>,
}

/// What matters here of `GET /cluster`.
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
    /// Looks the nodes up. `client` is one of the same nodes.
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

    /// The node that a connection's request for a key goes to.
    pub(super) fn node_for(&self, connection: usize, key: &[u8]) -> usize {
        let placed = self.placement.as_ref().and_then(|placement| placement.primaries(key).next());
        placed.unwrap_or(connection % self.nodes.len().max(1))
    }

    /// Where the nodes listen, also those that get no requests: as replicas they work for each.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        let named: Vec<SocketAddr> = self.nodes.iter().map(|node| node.address).collect();
        let living = self.living_addresses.iter().flatten().filter_map(|address| address.parse().ok());
        let living: Vec<SocketAddr> = living.collect();
        // What a node elsewhere calls loopback is not this machine, be it reached by a tunnel that begins here.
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
        let expected = || format!("{url:?} is not a node's URL: http://HOST:PORT or https://HOST:PORT is expected");
        let (host, port) = match url.split_once("://") {
            Some(("http", host)) => (host, 80),
            Some(("https", host)) => (host, 443),
            _ => return Err(expected()),
        };
        let parsed = url.parse::<Uri>().ok().filter(|_| !host.contains('/')).ok_or_else(expected)?;
        let named = if parsed.port().is_some() { host.to_owned() } else { format!("{host}:{port}") };
        let mut addresses = named.to_socket_addrs().map_err(|error| format!("{url}: {error}"))?;
        let address = addresses.next().ok_or_else(|| format!("{url}: no address"))?;
        Ok(Node { url: parsed, address, host: host.to_owned(), authorization: None })
    }
}

/// What the first node that answers in time says. One that stands still takes connections all the same.
async fn fetch_cluster(client: &Client, patience: Duration) -> Option<Cluster> {
    for node in 0..client.nodes() {
        if let Ok(Ok(cluster)) = timeout(patience, client.fetch(node, "/cluster")).await {
            return Some(cluster);
        }
    }
    None
}

/// One node must take connections: a run in which every request fails measures nothing.
async fn check_reachable(nodes: &[Node]) -> Result<(), String> {
    let mut asked = JoinSet::new();
    for address in nodes.iter().map(|node| node.address) {
        asked.spawn(async move { (address, timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await) });
    }
    let mut failed = Vec::new();
    while let Some(Ok((address, answer))) = asked.join_next().await {
        match answer {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => failed.push(format!("{address}: {error}")),
            Err(_) => failed.push(format!("{address}: no answer within {} s", CONNECT_TIMEOUT.as_secs())),
        }
    }
    let failed = failed.join("; ");
    Err(format!("no node takes connections: {failed}. `dunlin dev` starts three; --local measures some of its own"))
}

async fn placement(client: &Client) -> Result<Placement, String> {
    let mut names = Vec::with_capacity(client.nodes());
    for node in 0..client.nodes() {
        names.push(client.fetch::<Cluster>(node, "/cluster").await?.node.name);
    }
    Placement::fetch(client, 0, &names).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Security;
    use crate::runtime::process::reserved_port::ReservedPort;
    use std::net::TcpListener;

    #[test]
    fn a_url_says_host_and_port() {
        let node = Node::at("http://127.0.0.1:8101/").unwrap();
        assert_eq!((node.address, node.host.as_str()), ("127.0.0.1:8101".parse().unwrap(), "127.0.0.1:8101"));
        assert_eq!(Node::at("http://[::1]:9").unwrap().address, "[::1]:9".parse().unwrap());
        assert_eq!(
            ["http", "https"].map(|by| Node::at(&format!("{by}://127.0.0.1")).unwrap().address.port()),
            [80, 443]
        );
        for url in ["", "127.0.0.1:1", "ftp://127.0.0.1:1", "http://127.0.0.1:1/kv", "http://"] {
            assert!(Node::at(url).is_err(), "{url}");
        }
    }

    #[tokio::test]
    async fn one_node_that_takes_connections_is_enough_and_none_is_told() {
        let (closed, open) = (ReservedPort::at(0).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let nodes = [closed.address(), open.local_addr().unwrap()].map(|at| Node::at(&format!("http://{at}")).unwrap());
        assert_eq!(check_reachable(&nodes).await, Ok(()));
        let error = check_reachable(&nodes[..1]).await.unwrap_err();
        assert!(error.starts_with("no node takes connections: 127.0.0.1:"), "{error}");
    }

    #[tokio::test]
    async fn nodes_that_stand_still_are_given_up() {
        let frozen = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let urls = frozen.each_ref().map(|listener| format!("http://{}", listener.local_addr().unwrap()));
        let client = Client::new(&urls).unwrap().with_timeout(Duration::from_secs(3_600));
        let told = timeout(Duration::from_secs(60), fetch_cluster(&client, Duration::from_millis(10))).await;
        assert!(told.expect("waits as long as the client does").is_none());
    }

    #[test]
    fn a_connection_stays_with_its_node_if_the_placement_does_not_count() {
        let target = target(&["http://127.0.0.1:1", "http://127.0.0.1:2"], None);
        assert_eq!([2, 3].map(|at| target.node_for(at, b"a")), [0, 1]);
    }

    #[test]
    fn living_members_are_looked_for_only_where_the_cluster_is_on_this_machine() {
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
