//! Node discovery, and the order in which a client tries the nodes.

use super::connection::{Client, ClientError};
use super::placement::Placement;
use super::proximity::{Proximity, measure};
use super::request::Request;
use super::security::Security;
use dunlin_api::{ClusterStatus, MemberState, MemberStatus};
use dunlin_model::base::NodeId;
use futures_util::future::{join_all, select_ok};
use hyper::Method;
use rand::seq::SliceRandom;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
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

/// How long a request that may take long waits before each probe of its node.
const WAITING_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of that probe. Together, both take as long as a GET at a frozen node.
const FROZEN_AFTER: Duration = Duration::from_secs(2);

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
    /// For each node, whether it has failed without a response.
    is_silent: Vec<AtomicBool>,
    proximity: Proximity,
    next: AtomicUsize,
}

/// A node's URL and description. The other fields are empty until the node has responded.
#[derive(Debug, Clone, Default)]
struct Node {
    url: String,
    name: String,
    id: Option<NodeId>,
    zone: Option<String>,
    /// The lowest round-trip time so far. Unlike an average, it does not depend on the load.
    round_trip: Option<Duration>,
    local_quorum_default: bool,
}

/// How an attempt on a node has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    ErrorResponse,
    NoResponse,
}

/// Marks a node as suspect if it is dropped with a `node`.
struct PendingAttempt<'a> {
    map: &'a ClusterMap,
    node: Option<usize>,
}

impl Drop for PendingAttempt<'_> {
    fn drop(&mut self) {
        if let Some(probe_at) = self.node.and_then(|node| self.map.probe_at.get(node)) {
            probe_at.fetch_min(self.map.age_ms(), Ordering::Relaxed);
        }
    }
}

impl ClusterMap {
    /// Discovers the cluster by querying the seeds and the nodes of the previous map, `before`.
    ///
    /// The result contains the seeds and every other node that responded. It reuses the connections of `before` if the
    /// nodes are unchanged. Fails if `before` is given and no node responds, so that the caller keeps the old map.
    pub(super) async fn discover(seed_client: &Client, before: Option<&ClusterMap>) -> Result<ClusterMap, ClientError> {
        seed_client.verify_urls().await?;
        let seeds = Vec::from_iter((0..seed_client.nodes()).map(|node| seed_client.url(node).to_owned()));
        // Any node may respond at the URL of a seed, so its identity is not kept.
        let seed = |url: &String| {
            let known = before.iter().flat_map(|map| &map.nodes).find(|node| node.url == *url);
            Node { url: url.clone(), name: String::new(), id: None, ..known.cloned().unwrap_or_default() }
        };
        let mut candidate: Vec<Node> = seeds.iter().map(seed).collect();
        candidate.extend(before.iter().flat_map(|map| &map.nodes).filter(|node| !seeds.contains(&node.url)).cloned());
        let mut nodes = Vec::new();
        let mut members = Vec::new();
        let pages = pages(&candidate, seed_client).await?;
        if before.is_some() && pages.iter().all(Option::is_none) {
            let url = seeds.first().cloned().unwrap_or_default();
            return Err(ClientError::Unreachable { url, reason: "no node responded to discovery".into() });
        }
        for (candidate, page) in candidate.into_iter().zip(pages) {
            let is_seed = seeds.contains(&candidate.url);
            match page.filter(|page| candidate.matches(page)) {
                Some(page) => {
                    nodes.push(candidate.described_by(&page));
                    members.extend(page.members);
                }
                None if is_seed => nodes.push(candidate),
                None => {}
            }
        }
        let others = others(members, &nodes, &seeds, seed_client.security());
        // A `Client` cannot be built from an empty list of URLs.
        let pages = if others.is_empty() { Vec::new() } else { self::pages(&others, seed_client).await? };
        for (other, page) in others.into_iter().zip(pages) {
            nodes.extend(page.filter(|page| other.matches(page)).map(|page| other.described_by(&page)));
        }
        Self::from_nodes(nodes, seed_client, before).await
    }

    async fn from_nodes(
        mut nodes: Vec<Node>,
        seed_client: &Client,
        before: Option<&ClusterMap>,
    ) -> Result<ClusterMap, ClientError> {
        let urls = |nodes: &[Node]| Vec::from_iter(nodes.iter().map(|node| node.url.clone()));
        let client = match before.filter(|before| urls(&before.nodes) == urls(&nodes)) {
            Some(before) => Arc::clone(&before.client),
            None => Arc::new(seed_client.for_urls(urls(&nodes))?),
        };
        join_all(nodes.iter_mut().enumerate().map(|(index, node)| node.measure(&client, index))).await;
        let places = Vec::from_iter(nodes.iter().map(|node| (node.round_trip(), node.zone.as_ref())));
        let proximity = Proximity::new(&places, before.map(|before| &before.proximity));
        let names: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
        let nearest = (0..)
            .zip(&nodes)
            .filter(|(_, node)| node.id.is_some())
            .map(|(index, _)| index)
            .min_by_key(|index| proximity.distance_rank(*index));
        let placement = match nearest {
            Some(node) => {
                timeout(DISCOVERY_TIMEOUT, Placement::fetch(&client, node, &names)).await.ok().and_then(Result::ok)
            }
            None => None,
        };
        let failed_before = |node| Some(before?.has_failed(before?.index_of(client.url(node))?));
        let probe_at = (nodes.iter().enumerate())
            .map(|(index, node)| if node.id.is_none() || failed_before(index) == Some(true) { 0 } else { NEVER })
            .map(AtomicU64::new)
            .collect();
        let is_silent = nodes.iter().map(|node| AtomicBool::new(node.id.is_none())).collect();
        let next = AtomicUsize::new(rand::random::<u16>().into());
        Ok(ClusterMap { client, nodes, placement, discovered_at: Instant::now(), probe_at, is_silent, proximity, next })
    }

    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client)
    }

    pub(super) fn is_stale(&self) -> bool {
        // A client that started before the cluster knows no zones yet.
        let is_empty = self.nodes.iter().all(|node| node.id.is_none());
        self.discovered_at.elapsed() >= REFRESH_INTERVAL || (is_empty && self.age_ms() >= PROBE_INTERVAL_MS)
    }

    /// Returns all node indexes in the order to try: near nodes first, failed nodes last, and the key's primaries first
    /// among equals. A request that may use `local_quorum` tries all responding nodes of a zone before the next zone.
    ///
    /// A silent node comes after those that have responded with an error, which it may have caused.
    pub(super) fn attempt_order(&self, request: &Request) -> Vec<usize> {
        let mut primaries = Vec::new();
        if let Some(placement) = &self.placement {
            if let Some(key) = &request.key {
                primaries.extend(placement.primaries(key));
            } else if placement.is_in_one_partition(&request.prefix) {
                primaries.extend(placement.primaries(&request.prefix));
            }
        }
        // Any primary can serve a read, but the others forward conditional and strong writes to the first one.
        if request.is_read() {
            primaries.shuffle(&mut rand::rng());
        }
        let is_local = request.has_local_quorum() || self.nodes.iter().any(|node| node.local_quorum_default);
        let rank = |(node, is_silent): (usize, &AtomicBool)| {
            let has_failed = self.has_failed(node);
            let is_silent = has_failed && is_silent.load(Ordering::Relaxed);
            let zone = if is_local { self.proximity.zone_rank(node) } else { 0 };
            ((is_silent, zone, has_failed, self.proximity.distance_rank(node)), node)
        };
        let mut ranked: Vec<_> = self.is_silent.iter().enumerate().map(rank).collect();
        ranked.sort_unstable();
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        for equals in ranked.chunk_by_mut(|one, other| one.0 == other.0) {
            equals.rotate_left(turn % equals.len());
            equals.sort_by_key(|(_, node)| primaries.iter().position(|primary| primary == node).unwrap_or(usize::MAX));
        }
        ranked.into_iter().map(|(_, node)| node).collect()
    }

    pub(super) fn index_of(&self, url: &str) -> Option<usize> {
        (0..self.nodes.len()).find(|node| self.client.url(*node) == url)
    }

    /// Moves `node` to the end of the attempt order until a probe or a request succeeds there.
    pub(super) fn record_failure(&self, node: usize, failure: Failure) {
        if let Some((probe_at, is_silent)) = self.probe_at.get(node).zip(self.is_silent.get(node)) {
            is_silent.store(failure == Failure::NoResponse, Ordering::Relaxed);
            probe_at.store(self.age_ms() + PROBE_INTERVAL_MS, Ordering::Relaxed);
        }
    }

    /// Runs an attempt on `node`. If it is canceled, the node is tried last until it passes a probe, because a caller
    /// with a short deadline never sees a frozen node time out.
    pub(super) async fn suspect_if_canceled<T>(&self, node: usize, attempt: impl Future<Output = T>) -> T {
        let mut pending = PendingAttempt { map: self, node: Some(node) };
        let outcome = attempt.await;
        pending.node.take();
        outcome
    }

    /// Returns once `node` ignores a probe while another node responds. If none does, the client's link may be the cause.
    pub(super) async fn until_frozen(&self, node: usize) -> ClientError {
        let probe =
            |node| Box::pin(self.client.send_within(Request::raw(Method::GET, "/livez").at(node), FROZEN_AFTER));
        loop {
            tokio::time::sleep(WAITING_PROBE_INTERVAL).await;
            let others = (0..self.nodes.len()).filter(|other| *other != node);
            let started = Instant::now();
            // A node that shuts down refuses new connections at once, but finishes its requests.
            if self.nodes.len() > 1
                && probe(node).await.is_err()
                && started.elapsed() >= FROZEN_AFTER
                && select_ok(others.map(probe)).await.is_ok()
            {
                self.record_failure(node, Failure::NoResponse);
                return ClientError::TimedOut {
                    url: self.client.url(node).into(),
                    timeout_ms: FROZEN_AFTER.as_millis(),
                };
            }
        }
    }

    pub(super) fn record_success(&self, node: usize) {
        if let Some(probe_at) = self.probe_at.get(node)
            && self.has_failed(node)
        {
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
                let map = Arc::clone(self);
                let probe = Request::raw(Method::GET, "/readyz").at(node);
                tokio::spawn(async move {
                    let response = map.client.send_within(probe, DISCOVERY_TIMEOUT).await;
                    if response.is_ok_and(|response| !response.status.is_server_error()) {
                        map.record_success(node);
                    }
                });
            }
        }
    }

    pub(super) fn have_all_failed(&self) -> bool {
        (0..self.nodes.len()).all(|node| self.has_failed(node))
    }

    fn has_failed(&self, node: usize) -> bool {
        self.probe_at.get(node).is_some_and(|probe_at| probe_at.load(Ordering::Relaxed) != NEVER)
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.discovered_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Node {
    fn described_by(self, page: &ClusterStatus) -> Node {
        let zone = page.members.iter().find(|member| member.id == page.node.id).map(|member| member.zone.clone());
        let name = page.node.name.clone();
        let id = Some(page.node.id);
        Node { name, id, zone, local_quorum_default: page.local_quorum_default, ..self }
    }

    fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or(Duration::MAX)
    }

    async fn measure(&mut self, client: &Client, index: usize) {
        if self.id.is_some() {
            self.round_trip = Some(measure(client, index, self.round_trip(), DISCOVERY_TIMEOUT).await);
        }
    }

    /// Returns whether `page` came from this node. Another node may have taken over the address.
    fn matches(&self, page: &ClusterStatus) -> bool {
        self.id.is_none_or(|id| id == page.node.id)
    }
}

async fn pages(nodes: &[Node], seed_client: &Client) -> Result<Vec<Option<ClusterStatus>>, ClientError> {
    let client = seed_client.for_urls(nodes.iter().map(|node| node.url.clone()))?;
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
    for MemberStatus { id, state, addresses, .. } in members {
        let is_known = nodes.iter().chain(&others).any(|node| node.id == Some(id));
        if state == MemberState::Alive && !addresses.http.is_empty() && !is_known {
            others.push(Node { url: format!("{scheme}://{}", addresses.http), id: Some(id), ..Node::default() });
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

    /// Starts a fake node that responds to `times` requests with `page` and then exits. `/livez` does not count.
    fn node(listener: TcpListener, page: Value, mut times: usize) -> std::thread::JoinHandle<()> {
        std::thread::spawn(move || {
            while times > 0 {
                let (mut stream, _) = listener.accept().unwrap();
                let mut head = BufReader::new(stream.try_clone().unwrap()).lines();
                times -= usize::from(!head.next().unwrap().unwrap().contains("/livez"));
                head.take_while(|line| line.as_ref().is_ok_and(|line| !line.is_empty())).for_each(drop);
                let page = page.to_string();
                let length = page.len();
                let headers = format!("dunlin-cluster: {:032x}\r\nconnection: close", 1);
                write!(stream, "HTTP/1.1 200 OK\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{page}").unwrap();
            }
        })
    }

    #[test]
    fn requests_spread_over_near_nodes_and_local_quorums_stay_in_one_zone() {
        let node = |(ms, zone): (u64, &str)| Node {
            url: "http://node".into(),
            zone: Some(zone.into()),
            round_trip: Some(Duration::from_millis(ms)),
            ..Node::default()
        };
        let nodes = [(60, "far"), (2, "east"), (1, "east"), (0, "west")].map(node).into();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut map =
            runtime.block_on(ClusterMap::from_nodes(nodes, &Client::new(["http://node"]).unwrap(), None)).unwrap();
        (0..4).for_each(|node| map.record_success(node));
        let shares = |map: &ClusterMap, r| {
            let mut shares = [0; 4];
            (0..6).for_each(|_| shares[map.attempt_order(&Request::get(b"k").query("r", r))[0]] += 1);
            shares
        };
        assert_eq!([shares(&map, "1"), shares(&map, "local_quorum")], [[0, 2, 2, 2], [0, 3, 3, 0]]);
        map.nodes[0].local_quorum_default = true;
        (1..3).for_each(|node| map.record_failure(node, Failure::ErrorResponse));
        assert_eq!(shares(&map, "1"), [0, 3, 3, 0]);
        (1..3).for_each(|node| map.record_failure(node, Failure::NoResponse));
        assert_eq!(shares(&map, "1"), [0, 0, 0, 6]);
    }

    #[test]
    fn discovered_nodes_are_kept_while_the_only_seed_is_down() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
        let urls = addresses.each_ref().map(|address| format!("http://{address}"));
        let identity = |at: usize| NodeStatus { id: NodeId(at as u64), name: at.to_string() };
        let member = |at: usize| MemberStatus {
            cluster_versions: None,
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
            let seeds = Client::new([&urls[0]]).unwrap();
            let known = |map: &ClusterMap| map.nodes.iter().map(|node| node.url.clone()).collect::<Vec<_>>();
            let first = ClusterMap::discover(&seeds, None).await.unwrap();
            assert_eq!(known(&first), urls);
            seed.join().unwrap();
            let second = ClusterMap::discover(&seeds, Some(&first)).await.unwrap();
            assert_eq!(known(&second), urls);
            other.join().unwrap();
            assert!(
                ClusterMap::discover(&seeds, Some(&second)).await.is_err(),
                "discovery must fail so that the old map is kept"
            );
            assert!(ClusterMap::discover(&seeds, None).await.is_ok_and(|map| map.nodes.len() == 1));
        });
    }
}
