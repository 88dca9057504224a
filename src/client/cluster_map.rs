//! Node discovery, and the order in which a client tries the nodes.

use super::connection::{Client, ClientError};
use super::placement::Placement;
use super::request::Request;
use super::security::Security;
use dunlin_api::{ClusterStatus, MemberState, MemberStatus};
use dunlin_model::base::NodeId;
use futures_util::future::join_all;
use hyper::Method;
use rand::seq::SliceRandom;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Age at which the map is refreshed, to pick up nodes that have joined or moved.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The time between the probes of a failed node. This is roughly the time that a restart or failure detection takes.
const PROBE_INTERVAL_MS: u64 = 2000;

/// The probe time of a node that has not failed.
const NEVER: u64 = u64::MAX;

/// Timeout for each discovery request and probe. A node that misses it is not used for routing by key.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A snapshot of the cluster's nodes, with their recent failures.
#[derive(Debug)]
pub(super) struct ClusterMap {
    client: Arc<Client>,
    nodes: Vec<Node>,
    /// `None` if the ring could not be fetched. Requests are then distributed round-robin.
    placement: Option<Placement>,
    discovered_at: Instant,
    /// For each node, the time of its next probe, in milliseconds since `discovered_at`.
    probe_at: Vec<AtomicU64>,
    next: AtomicUsize,
}

/// A node's URL and identity. `name` and `id` are empty until the node has responded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Node {
    url: String,
    name: String,
    id: Option<NodeId>,
}

impl ClusterMap {
    /// Discovers the cluster by querying the seeds and the nodes of the previous map, `before`.
    ///
    /// The result contains the seeds and every other node that responded. It reuses the connections of `before` if the
    /// nodes are unchanged. Fails if `before` is given and no node responds, so that the caller keeps the old map.
    pub(super) async fn discover(
        seeds: &[String],
        security: &Security,
        before: Option<&ClusterMap>,
    ) -> Result<ClusterMap, ClientError> {
        let mut candidate: Vec<Node> = seeds.iter().map(|url| Node { url: url.clone(), ..Node::default() }).collect();
        candidate.extend(before.iter().flat_map(|map| &map.nodes).filter(|node| !seeds.contains(&node.url)).cloned());
        let (mut nodes, mut members) = (Vec::new(), Vec::new());
        let pages = pages(&candidate, security).await?;
        if before.is_some() && pages.iter().all(Option::is_none) {
            let url = seeds.first().cloned().unwrap_or_default();
            return Err(ClientError::Unreachable { url, reason: "no node responded to discovery".into() });
        }
        for (candidate, page) in candidate.into_iter().zip(pages) {
            let is_seed = seeds.contains(&candidate.url);
            match page.filter(|page| candidate.matches(page)) {
                Some(page) => {
                    nodes.push(Node { url: candidate.url, name: page.node.name, id: Some(page.node.id) });
                    members.extend(page.members);
                }
                None if is_seed => nodes.push(candidate),
                None => {}
            }
        }
        let others = others(members, &nodes, seeds, security);
        // A `Client` cannot be built from an empty list of URLs.
        let pages = if others.is_empty() { Vec::new() } else { self::pages(&others, security).await? };
        let confirmed =
            others.into_iter().zip(pages).filter(|(other, page)| page.as_ref().is_some_and(|page| other.matches(page)));
        nodes.extend(confirmed.map(|(other, _)| other));
        Self::from_nodes(nodes, security, before).await
    }

    async fn from_nodes(
        nodes: Vec<Node>,
        security: &Security,
        before: Option<&ClusterMap>,
    ) -> Result<ClusterMap, ClientError> {
        let client = match before.filter(|before| before.nodes == nodes) {
            Some(before) => Arc::clone(&before.client),
            None => Arc::new(Client::with_security(nodes.iter().map(|node| node.url.clone()), security.clone())?),
        };
        let names: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
        let placement = match names.iter().position(|name| !name.is_empty()) {
            Some(node) => {
                timeout(DISCOVERY_TIMEOUT, Placement::fetch(&client, node, &names)).await.ok().and_then(Result::ok)
            }
            None => None,
        };
        let failed_before = |node| Some(before?.has_failed(before?.index_of(client.url(node))?));
        let probe_at = (nodes.iter().enumerate())
            .map(|(index, node)| if failed_before(index).unwrap_or(node.id.is_none()) { 0 } else { NEVER })
            .map(AtomicU64::new)
            .collect();
        let next = AtomicUsize::new(rand::random::<u16>().into());
        Ok(ClusterMap { client, nodes, placement, discovered_at: Instant::now(), probe_at, next })
    }

    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client)
    }

    pub(super) fn is_stale(&self) -> bool {
        self.discovered_at.elapsed() >= REFRESH_INTERVAL
    }

    /// Returns all node indexes in the order to try: the key's primaries first, failed nodes last.
    pub(super) fn attempt_order(&self, request: &Request) -> Vec<usize> {
        let routed = self.placement.as_ref().zip(request.key.as_deref());
        let mut order: Vec<usize> = routed.into_iter().flat_map(|(placement, key)| placement.primaries(key)).collect();
        // Any primary can serve a read, but the others forward conditional and strong writes to the first one.
        if request.method.is_safe() {
            order.shuffle(&mut rand::rng());
        }
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        for turn in 0..self.nodes.len() {
            let node = (first.wrapping_add(turn)) % self.nodes.len();
            if !order.contains(&node) {
                order.push(node);
            }
        }
        order.sort_by_key(|node| self.has_failed(*node));
        order
    }

    pub(super) fn index_of(&self, url: &str) -> Option<usize> {
        (0..self.nodes.len()).find(|node| self.client.url(*node) == url)
    }

    /// Moves `node` to the end of the attempt order until a probe or a request succeeds there.
    pub(super) fn record_failure(&self, node: usize) {
        if let Some(probe_at) = self.probe_at.get(node) {
            probe_at.store(self.age_ms() + PROBE_INTERVAL_MS, Ordering::Relaxed);
        }
    }

    pub(super) fn record_success(&self, node: usize) {
        if let Some(probe_at) = self.probe_at.get(node).filter(|_| self.has_failed(node)) {
            probe_at.store(NEVER, Ordering::Relaxed);
        }
    }

    /// Starts the probes that are due. A node that is cut off from its peers responds, but is not ready.
    pub(super) fn probe_failed_nodes(self: &Arc<Self>) {
        let now = self.age_ms();
        for (node, probe_at) in self.probe_at.iter().enumerate() {
            if probe_at.load(Ordering::Relaxed) <= now
                && probe_at.swap(now + PROBE_INTERVAL_MS, Ordering::Relaxed) <= now
            {
                let (map, probe) = (Arc::clone(self), Request::raw(Method::GET, "/readyz").at(node));
                tokio::spawn(async move {
                    let response = map.client.send_within(probe, DISCOVERY_TIMEOUT).await;
                    if response.is_ok_and(|response| !response.status.is_server_error()) {
                        map.record_success(node);
                    }
                });
            }
        }
    }

    fn has_failed(&self, node: usize) -> bool {
        self.probe_at.get(node).is_some_and(|probe_at| probe_at.load(Ordering::Relaxed) != NEVER)
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.discovered_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Node {
    /// Returns whether `page` came from this node. A node of another cluster may have taken over the address.
    fn matches(&self, page: &ClusterStatus) -> bool {
        self.id.is_none_or(|id| id == page.node.id)
    }
}

async fn pages(nodes: &[Node], security: &Security) -> Result<Vec<Option<ClusterStatus>>, ClientError> {
    let client = Client::with_security(nodes.iter().map(|node| node.url.clone()), security.clone())?;
    let client = client.with_timeout(DISCOVERY_TIMEOUT);
    Ok(join_all((0..client.nodes()).map(async |node| client.fetch(node, "/cluster").await.ok())).await)
}

/// Returns the live members that have not been queried yet. Returns none if credentials would be sent over plain HTTP,
/// because the user has only approved sending them to the seeds.
fn others(members: Vec<MemberStatus>, nodes: &[Node], seeds: &[String], security: &Security) -> Vec<Node> {
    let is_safe = seeds.iter().all(|url| url.starts_with("https:"));
    if !is_safe && security.authorization().is_some() {
        return Vec::new();
    }
    // All nodes of a cluster use the same scheme.
    let scheme = if is_safe { "https" } else { "http" };
    let mut others: Vec<Node> = Vec::new();
    for MemberStatus { id, name, state, addresses, .. } in members {
        let is_known = nodes.iter().chain(&others).any(|node| node.id == Some(id));
        if state == MemberState::Alive && !addresses.http.is_empty() && !is_known {
            others.push(Node { url: format!("{scheme}://{}", addresses.http), name, id: Some(id) });
        }
    }
    others
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_api::{MemberAddresses, NodeStatus};
    use serde_json::{Value, json};
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// Starts a fake node that responds to `times` requests with `page` and then exits.
    fn node(listener: TcpListener, page: Value, times: usize) -> std::thread::JoinHandle<()> {
        std::thread::spawn(move || {
            for stream in listener.incoming().take(times) {
                let mut stream = stream.unwrap();
                let head = BufReader::new(stream.try_clone().unwrap()).lines();
                head.take_while(|line| line.as_ref().is_ok_and(|line| !line.is_empty())).for_each(drop);
                let page = page.to_string();
                let length = page.len();
                write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{page}")
                    .unwrap();
            }
        })
    }

    #[test]
    fn discovered_nodes_are_kept_while_the_only_seed_is_down() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
        let urls = addresses.each_ref().map(|address| format!("http://{address}"));
        let identity = |at: usize| NodeStatus { id: NodeId(at as u64), name: at.to_string() };
        let member = |at: usize| MemberStatus {
            id: identity(at).id,
            name: identity(at).name,
            state: MemberState::Alive,
            addresses: MemberAddresses { http: addresses[at].clone(), ..MemberAddresses::default() },
            incarnation: 0,
            zone: String::new(),
            capacity: 1,
            version: String::new(),
            clock_skew_ms: None,
        };
        let page =
            |at| json!(ClusterStatus { node: identity(at), members: vec![member(0), member(1)], ..Default::default() });
        let [seed, other] = listeners;
        // Each discovery ends with one extra request, for the ring. The fake nodes do not return a valid ring.
        let (seed, other) = (node(seed, page(0), 2), node(other, page(1), 3));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (seeds, security) = ([urls[0].clone()], Security::default());
            let known = |map: &ClusterMap| map.nodes.iter().map(|node| node.url.clone()).collect::<Vec<_>>();
            let first = ClusterMap::discover(&seeds, &security, None).await.unwrap();
            assert_eq!(known(&first), urls);
            seed.join().unwrap();
            let second = ClusterMap::discover(&seeds, &security, Some(&first)).await.unwrap();
            assert_eq!(known(&second), urls);
            other.join().unwrap();
            assert!(
                ClusterMap::discover(&seeds, &security, Some(&second)).await.is_err(),
                "discovery must fail so that the old map is kept"
            );
            assert!(ClusterMap::discover(&seeds, &security, None).await.is_ok_and(|map| map.nodes.len() == 1));
        });
    }
}
