//! The network between nodes, as a program: whatever a [`Link`] can do to datagrams, without root.
//!
//! ```text
//! node i, 127.0.0.1:p <--> front of node j, 127.0.1.j:q <--link i to j, j to i--> back <--> node j, 127.0.0.1:q
//! ```
//!
//! Each node listens on 127.0.0.1 and tells the others to reach it at its front, for data and for membership. Who sends
//! to a front is known by its address, since a node dials from where it listens.

use super::link::{Arrivals, Link, LinkState};
use dunlin::base::Random;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, oneshot};

/// Longest datagram there is.
const MAX_DATAGRAM_BYTES: usize = 65_536;

/// Datagrams under way on links that delay, of all nodes: some seconds of heavy traffic. Further ones are lost.
const MAX_IN_FLIGHT: usize = 65_536;

/// The links between all nodes. The thread that carries their datagrams ends with this value.
#[derive(Debug)]
pub(crate) struct Network {
    links: Arc<Links>,
    fronts: Vec<SocketAddr>,
    _shutdown: oneshot::Sender<()>,
}

#[derive(Debug)]
struct Links {
    nodes: usize,
    state: Mutex<(Vec<LinkState>, Random)>,
    in_flight: Arc<Semaphore>,
}

impl Network {
    /// Sound links between nodes that listen at these addresses for data, and at the next port for membership. On a
    /// thread of its own: whatever else this program does must not look like a slow network.
    pub(crate) fn start(nodes: &[SocketAddr], random: Random) -> Result<Network, String> {
        let state = Mutex::new((vec![LinkState::new(Link::HEALTHY); nodes.len() * nodes.len()], random));
        let links = Arc::new(Links { nodes: nodes.len(), state, in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)) });
        let front = |(number, node): (usize, &SocketAddr)| {
            let last = u8::try_from(number + 1).map_err(|_| "more nodes than addresses".to_owned())?;
            Ok(SocketAddr::from((Ipv4Addr::new(127, 0, 1, last), node.port())))
        };
        let fronts = nodes.iter().enumerate().map(front).collect::<Result<Vec<_>, String>>()?;
        let failed = |error: io::Error| format!("cannot make a network: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let bound = {
            let _entered = runtime.enter();
            bind(nodes, &fronts).map_err(failed)?
        };
        let senders: Arc<BTreeMap<SocketAddr, usize>> =
            Arc::new(nodes.iter().enumerate().flat_map(|(node, at)| [(*at, node), (next_port(*at), node)]).collect());
        let (ends, ended) = oneshot::channel::<()>();
        let carried = Arc::clone(&links);
        let run = move || {
            runtime.block_on(async {
                for front in bound {
                    tokio::spawn(front.serve(Arc::clone(&senders), Arc::clone(&carried)));
                }
                // Ends when the sender is dropped.
                let _ = ended.await;
            });
        };
        std::thread::Builder::new().name("network".into()).spawn(run).map_err(failed)?;
        Ok(Network { links, fronts, _shutdown: ends })
    }

    /// Where the others reach each node.
    pub(crate) fn fronts(&self) -> &[SocketAddr] {
        &self.fronts
    }

    /// Changes the links from the one node to the other and back.
    pub(crate) fn set(&self, one: usize, other: usize, link: Link) {
        self.set_one_way(one, other, link);
        self.set_one_way(other, one, link);
    }

    /// Changes the link from the one node to the other, not the one back.
    pub(crate) fn set_one_way(&self, from: usize, to: usize, link: Link) {
        let (roads, _) = &mut *self.links.state.lock().unwrap_or_else(PoisonError::into_inner);
        roads[from * self.links.nodes + to] = LinkState::new(link);
    }
}

impl Links {
    /// What becomes of a datagram of so many bytes.
    fn send(&self, from: usize, to: usize, bytes: usize) -> Arrivals {
        let (roads, random) = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        roads[from * self.nodes + to].send(bytes, Instant::now(), random)
    }
}

/// One of a node's two addresses, as the others know it.
struct Proxy {
    node: usize,
    socket: Arc<UdpSocket>,
    /// Where the node listens.
    node_address: SocketAddr,
}

impl Proxy {
    /// Passes on what comes, for each sender by a socket of its own, so that the node can answer it.
    async fn serve(self, senders: Arc<BTreeMap<SocketAddr, usize>>, links: Arc<Links>) {
        let mut backs: BTreeMap<SocketAddr, Route> = BTreeMap::new();
        let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            // An error is about a datagram sent before: its receiver is not there.
            let Ok((length, from)) = self.socket.recv_from(&mut datagram).await else { continue };
            let Some(sender) = senders.get(&from).copied() else { continue };
            let way = match backs.entry(from) {
                Entry::Occupied(way) => way.into_mut(),
                Entry::Vacant(place) => {
                    let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map(Arc::new) else { continue };
                    let back = Arc::clone(&socket);
                    let way =
                        |from, to, socket, address| Route { from, to, socket, address, links: Arc::clone(&links) };
                    tokio::spawn(way(self.node, sender, Arc::clone(&self.socket), from).relay_responses(back));
                    place.insert(way(sender, self.node, socket, self.node_address))
                }
            };
            way.relay(&datagram[..length]).await;
        }
    }
}

/// The way from one node's endpoint to another's.
struct Route {
    from: usize,
    to: usize,
    socket: Arc<UdpSocket>,
    address: SocketAddr,
    links: Arc<Links>,
}

impl Route {
    /// Carries what the node sends to this socket.
    async fn relay_responses(self, back: Arc<UdpSocket>) {
        let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            if let Ok((length, _)) = back.recv_from(&mut datagram).await {
                self.relay(&datagram[..length]).await;
            }
        }
    }

    /// What cannot be sent is lost, as in any network.
    async fn relay(&self, datagram: &[u8]) {
        for delay in self.links.send(self.from, self.to, datagram.len()).into_iter().flatten() {
            self.deliver(datagram, delay).await;
        }
    }

    async fn deliver(&self, datagram: &[u8], delay: Duration) {
        if delay.is_zero() {
            let _ = self.socket.send_to(datagram, self.address).await;
            return;
        }
        let Ok(place) = Arc::clone(&self.links.in_flight).try_acquire_owned() else { return };
        let (socket, address, datagram) = (Arc::clone(&self.socket), self.address, datagram.to_vec());
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let _ = socket.send_to(&datagram, address).await;
            drop(place);
        });
    }
}

/// Both fronts of every node.
fn bind(nodes: &[SocketAddr], fronts: &[SocketAddr]) -> io::Result<Vec<Proxy>> {
    let mut bound = Vec::new();
    for (node, (listens, front)) in nodes.iter().zip(fronts).enumerate() {
        for (listens, front) in [(*listens, *front), (next_port(*listens), next_port(*front))] {
            let socket = std::net::UdpSocket::bind(front)?;
            socket.set_nonblocking(true)?;
            bound.push(Proxy { node, socket: Arc::new(UdpSocket::from_std(socket)?), node_address: listens });
        }
    }
    Ok(bound)
}

/// Where membership is, beside the data.
pub(crate) fn next_port(mut address: SocketAddr) -> SocketAddr {
    address.set_port(address.port() + 1);
    address
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    const PATIENCE: Duration = Duration::from_secs(10);

    fn heard(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut bytes = [0; 100];
        let (length, from) = socket.recv_from(&mut bytes).unwrap();
        (bytes[..length].to_vec(), from)
    }

    /// One test for all: two networks at once might want the same port.
    #[test]
    fn links_carry_both_ways_until_they_are_cut_slow_or_double() {
        let [one, two] = [0, 1].map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        [&one, &two].iter().for_each(|socket| socket.set_read_timeout(Some(PATIENCE)).unwrap());
        let nodes = [&one, &two].map(|socket| socket.local_addr().unwrap());
        let network = Network::start(&nodes, Random::from_seed(1)).unwrap();
        one.send_to(b"question", network.fronts()[1]).unwrap();
        let (question, from) = heard(&two);
        assert_eq!(question, b"question");
        two.send_to(b"answer", from).unwrap();
        assert_eq!(heard(&one), (b"answer".to_vec(), network.fronts()[1]));

        let nothing_comes = || {
            two.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            assert!(two.recv_from(&mut [0; 9]).is_err());
            two.set_read_timeout(Some(PATIENCE)).unwrap();
        };
        network.set_one_way(0, 1, Link::CUT);
        one.send_to(b"lost", network.fronts()[1]).unwrap();
        nothing_comes();
        two.send_to(b"heard", from).unwrap();
        assert_eq!(heard(&one).0, b"heard");
        network.set(1, 0, Link::CUT);
        one.send_to(b"lost", network.fronts()[1]).unwrap();
        nothing_comes();
        network.set(0, 1, Link { duplication: 1.0, ..Link::HEALTHY });
        one.send_to(b"twice", network.fronts()[1]).unwrap();
        assert_eq!([heard(&two).0, heard(&two).0], [b"twice", b"twice"]);
        network.set(0, 1, Link { delay: Duration::from_millis(80), ..Link::HEALTHY });
        let sent = Instant::now();
        one.send_to(b"late", network.fronts()[1]).unwrap();
        assert_eq!(heard(&two).0, b"late");
        assert!(sent.elapsed() >= Duration::from_millis(80));
    }
}
