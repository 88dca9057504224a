//! The nodes under test, and the choice of a node for each request.

use super::error::BenchError;
use super::protocol::socket::Connector;
use super::protocol::{Endpoint, Protocol, Request};
use super::workload::operation::Operation;
use super::workload::{COUNTER_PREFIX, Load, Plan, Route};
use dunlin_api::{ClusterStatus, KeyPlacement, MemberState, header};
use dunlin_client::{self as client, Client, ClusterId, FetchError, Placement, Security, Uri};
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

/// The number of keys whose partitions are compared. It makes a match by chance unlikely.
const COMPARED_KEYS: u64 = 8;

/// The cluster under test.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) nodes: Vec<Node>,
    pub(super) connector: Connector,
    /// HTTP `host:port` of each live member, or `None` if `/cluster` could not be read (for example without
    /// permission).
    pub(super) living_addresses: Option<Vec<String>>,
    placement: Option<Placement>,
}

/// A node that receives requests.
#[derive(Debug)]
pub(super) struct Node {
    /// The URL to connect to. Its scheme is `https` for TLS, and otherwise `http` for every protocol.
    pub(super) url: Uri,
    /// All addresses of the host name. The node may listen on only one of them.
    addresses: Vec<SocketAddr>,
    pub(super) endpoint: Endpoint,
}

impl Target {
    /// Resolves `urls` and checks that at least one node is reachable.
    pub(super) async fn find(
        urls: &[String],
        plan: &Plan,
        security: &Security,
        cluster: Option<ClusterId>,
    ) -> Result<Target, BenchError> {
        let nodes = urls.iter().map(|url| Node::at(url)).collect::<Result<Vec<_>, _>>()?;
        let connector = Connector::new(urls, security)?;
        check_reachable(&nodes).await?;
        let mut target = Target { nodes, connector, living_addresses: None, placement: None };
        let protocol = target.nodes.first().map(|node| node.endpoint.protocol).filter(|first| target.uses(*first));
        let unsupported: &[Operation] = match protocol.ok_or(BenchError::MixedProtocols)? {
            Protocol::Dunlin => {
                target.discover(&Client::for_cluster(urls, security.clone(), cluster)?, plan).await?;
                &[]
            }
            Protocol::Etcd => &[Operation::Increment, Operation::Create],
            Protocol::EtcdJson => &[
                Operation::ReadModifyWrite,
                Operation::Scan,
                Operation::Delete,
                Operation::Increment,
                Operation::Create,
            ],
            Protocol::Redis | Protocol::Valkey => {
                &[Operation::Scan, Operation::Transaction, Operation::Increment, Operation::Create]
            }
        };
        if plan.load.batch > 1 && (target.uses(Protocol::Etcd) || target.uses(Protocol::EtcdJson)) {
            return Err(BenchError::Unsupported("batch".into()));
        }
        match unsupported.iter().find(|operation| plan.stages.iter().any(|stage| stage.mix.has(**operation))) {
            Some(operation) => Err(BenchError::Unsupported(operation.name())),
            None => Ok(target),
        }
    }

    fn uses(&self, protocol: Protocol) -> bool {
        self.nodes.iter().all(|node| node.endpoint.protocol == protocol)
    }

    /// Reads the members and the placement of a Dunlin cluster, and completes its endpoints.
    async fn discover(&mut self, client: &Client, plan: &Plan) -> Result<(), BenchError> {
        client.identify().await?;
        self.living_addresses = fetch_cluster(client, CLUSTER_TIMEOUT).await.map(living);
        if plan.route == Route::Placement {
            self.placement = Some(placement(client).await.map_err(BenchError::Placement)?);
        }
        for Node { endpoint, .. } in &mut self.nodes {
            endpoint.query.clone_from(&plan.load.query);
            endpoint.is_idempotent = plan.load.is_idempotent;
            if let Some(id) = client.cluster_id() {
                endpoint.headers.extend(format!("Dunlin-Cluster: {id}\r\n").bytes());
            }
            if let Some(credentials) = client.security().authorization() {
                endpoint.headers.extend([b"Authorization: ", credentials.as_bytes(), b"\r\n"].concat());
            }
        }
        check_partition_key(client, &plan.load).await?;
        check_counters(client, plan).await?;
        check_strong(client, &plan.load).await
    }

    /// Returns the index of the node that receives this connection's request.
    pub(super) fn node_for(&self, connection: usize, request: Request<'_>) -> usize {
        let placed = match (&self.placement, request) {
            (
                Some(placement),
                Request::Get { key }
                | Request::Put { key, .. }
                | Request::Create { key, .. }
                | Request::Delete { key }
                | Request::Increment { key },
            ) => placement.primaries(key.as_bytes()).next(),
            _ => None,
        };
        placed.unwrap_or(connection % self.nodes.len().max(1))
    }

    /// Returns the addresses of the nodes whose resource usage should be measured. This includes nodes that receive no
    /// client requests, because they still work as replicas.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        // The usage would omit that of the Redis servers behind Dynomite, or of Valkey's replicas.
        if self.uses(Protocol::Redis) || self.uses(Protocol::Valkey) {
            return Vec::new();
        }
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

/// Returns the HTTP addresses of the members that are up.
fn living(status: ClusterStatus) -> Vec<String> {
    let living =
        status.members.into_iter().filter(|member| matches!(member.state, MemberState::Alive | MemberState::Suspect));
    living.map(|member| member.addresses.http).collect()
}

impl Node {
    fn at(url: &str) -> Result<Node, BenchError> {
        let url = url.trim_end_matches('/');
        let invalid = || BenchError::Url(url.to_owned());
        let (scheme, host) = url.split_once("://").filter(|(_, host)| !host.contains('/')).ok_or_else(invalid)?;
        let (protocol, transport, port) = match scheme {
            "http" => (Protocol::Dunlin, "http", 80),
            "https" => (Protocol::Dunlin, "https", 443),
            "etcd" => (Protocol::Etcd, "http", 2379),
            "etcd-json" => (Protocol::EtcdJson, "http", 2379),
            "redis" => (Protocol::Redis, "http", 6379),
            "valkey" => (Protocol::Valkey, "http", 6379),
            _ => return Err(invalid()),
        };
        let has_port = url.parse::<Uri>().map_err(|_| invalid())?.port().is_some();
        let named = if has_port { host.to_owned() } else { format!("{host}:{port}") };
        let addresses = named.to_socket_addrs().map_err(|error| BenchError::Resolve(url.to_owned(), error))?.collect();
        let endpoint = Endpoint {
            protocol,
            headers: format!("Host: {host}\r\n").into_bytes(),
            query: String::new(),
            is_idempotent: false,
        };
        Ok(Node { url: format!("{transport}://{named}").parse().map_err(|_| invalid())?, addresses, endpoint })
    }
}

/// Fails if the keys should share a partition, but do not.
async fn check_partition_key(client: &Client, load: &Load) -> Result<(), BenchError> {
    if !load.namespace.has_partition_key {
        return Ok(());
    }
    let mut first = None;
    for number in 0..COMPARED_KEYS {
        let path = format!("/cluster/ring/{}", load.key(number));
        let KeyPlacement { partition, .. } = client.fetch(0, &path).await.map_err(BenchError::Placement)?;
        if *first.get_or_insert(partition) != partition {
            return Err(BenchError::NoPartitionKey(load.namespace.command()));
        }
    }
    Ok(())
}

/// Fails if the run increments keys that are not counters.
async fn check_counters(client: &Client, plan: &Plan) -> Result<(), BenchError> {
    if !plan.has_counters() {
        return Ok(());
    }
    let response = client.send(client::Request::get(plan.load.counter_key(0).as_bytes())).await?;
    match response.status.as_u16() {
        200 | 404 if response.header(header::TYPE) == Some("counter") => Ok(()),
        200 | 404 | 409 => Err(BenchError::NoCounters),
        status => Err(BenchError::Unreadable(COUNTER_PREFIX, status)),
    }
}

/// Fails if the load needs strong keys and they are not strong. The run would silently measure eventual keys.
async fn check_strong(client: &Client, load: &Load) -> Result<(), BenchError> {
    if !load.namespace.is_strong {
        return Ok(());
    }
    let mut failure = BenchError::NotStrong(load.namespace.command());
    for node in 0..client.nodes() {
        failure = match client.send(client::Request::get(load.key(0).as_bytes()).at(node)).await {
            Ok(response) if response.header(header::CONSISTENCY) == Some("strong") => return Ok(()),
            Ok(response) => match response.status.as_u16() {
                200 | 404 | 409 => return Err(BenchError::NotStrong(load.namespace.command())),
                status => BenchError::Unreadable(load.namespace.prefix(), status),
            },
            Err(error) => error.into(),
        };
    }
    Err(failure)
}

/// Fetches `/cluster` from the first node that responds in time. A hung node may still accept connections.
async fn fetch_cluster(client: &Client, limit: Duration) -> Option<ClusterStatus> {
    for node in 0..client.nodes() {
        if let Ok(Ok(cluster)) = timeout(limit, client.fetch(node, "/cluster")).await {
            return Some(cluster);
        }
    }
    None
}

/// Fails unless at least one node accepts a TCP connection.
async fn check_reachable(nodes: &[Node]) -> Result<(), BenchError> {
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
    Err(BenchError::Unreachable(failed))
}

async fn placement(client: &Client) -> Result<Placement, FetchError> {
    let mut names = Vec::with_capacity(client.nodes());
    for node in 0..client.nodes() {
        names.push(client.fetch::<ClusterStatus>(node, "/cluster").await?.node.name);
    }
    Placement::fetch(client, 0, &names).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn url_is_parsed_into_host_and_port() {
        let node = Node::at("http://127.0.0.1:8101/").unwrap();
        assert_eq!(node.addresses[0], "127.0.0.1:8101".parse().unwrap());
        assert_eq!(node.endpoint.headers, b"Host: 127.0.0.1:8101\r\n");
        assert_eq!(Node::at("http://[::1]:9").unwrap().addresses[0], "[::1]:9".parse().unwrap());
        assert_eq!(
            ["http", "https", "etcd", "redis"]
                .map(|by| Node::at(&format!("{by}://127.0.0.1")).unwrap().addresses[0].port()),
            [80, 443, 2379, 6379]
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
        check_reachable(&nodes).await.unwrap();
        let error = check_reachable(&nodes[..1]).await.unwrap_err().to_string();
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
        assert_eq!([2, 3].map(|at| target.node_for(at, Request::Get { key: "a" })), [0, 1]);
    }

    #[test]
    fn other_members_are_measured_only_in_a_local_cluster() {
        let member = |state, http| {
            serde_json::from_value(
                serde_json::json!({"id": "0000000000000001", "name": "a", "state": state, "incarnation": 0,
                "zone": "", "capacity": 1, "version": "", "addresses": {"http": http, "peer": "", "membership": ""}}),
            )
            .unwrap()
        };
        let members = [member("suspect", "127.0.0.1:2"), member("down", "127.0.0.1:3"), member("alive", "far:4")];
        let living = living(ClusterStatus { members: members.into(), ..ClusterStatus::default() });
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
        Target {
            nodes,
            connector: Connector::new(&[], &Security::default()).unwrap(),
            living_addresses,
            placement: None,
        }
    }
}
