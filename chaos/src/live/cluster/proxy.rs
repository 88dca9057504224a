//! A UDP proxy between the nodes that applies [`Link`] faults without needing root.
//!
//! ```text
//! node i, 127.0.0.1:p <--> proxy of node j, 127.0.1.j:q <--links i->j, j->i--> relay socket <--> node j, 127.0.0.1:q
//! ```
//!
//! Each node listens on 127.0.0.1 and advertises its proxy addresses, one for data and one for membership. A proxy
//! identifies the sender by its source address, because nodes send from their listening sockets.

use super::link::{Arrivals, Link, LinkState};
use dunlin_model::base::Random;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, oneshot};

/// Upper bound on the size of a UDP datagram.
const MAX_DATAGRAM_BYTES: usize = 65_536;

/// Limit on delayed datagrams across all links, enough for a few seconds of heavy traffic. Further ones are dropped.
const MAX_IN_FLIGHT: usize = 65_536;

/// The links between all nodes. Dropping it stops the proxy thread.
#[derive(Debug)]
pub(crate) struct Network {
    links: Arc<Links>,
    proxy_addresses: Vec<SocketAddr>,
    _shutdown: oneshot::Sender<()>,
}

#[derive(Debug)]
struct Links {
    nodes: usize,
    state: Mutex<(Vec<LinkState>, Random)>,
    in_flight: Arc<Semaphore>,
}

impl Network {
    /// Starts a proxy with healthy links between nodes that listen on `nodes` for data and on the next port for
    /// membership. The proxy has its own thread so that work in the harness does not add network delay.
    pub(crate) fn start(nodes: &[SocketAddr], random: Random) -> Result<Network, String> {
        let state = Mutex::new((vec![LinkState::new(Link::HEALTHY); nodes.len() * nodes.len()], random));
        let links = Arc::new(Links { nodes: nodes.len(), state, in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)) });
        let proxy = |(number, node): (usize, &SocketAddr)| {
            let last = u8::try_from(number + 1)
                .map_err(|_| "too many nodes for the 127.0.1.0/24 proxy addresses".to_owned())?;
            Ok(SocketAddr::from((Ipv4Addr::new(127, 0, 1, last), node.port())))
        };
        let proxy_addresses = nodes.iter().enumerate().map(proxy).collect::<Result<Vec<_>, String>>()?;
        let failed = |error: io::Error| format!("cannot start the network proxy: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let bound = {
            let _entered = runtime.enter();
            bind(nodes, &proxy_addresses).map_err(failed)?
        };
        let senders: Arc<BTreeMap<SocketAddr, usize>> =
            Arc::new(nodes.iter().enumerate().flat_map(|(node, at)| [(*at, node), (next_port(*at), node)]).collect());
        let (ends, ended) = oneshot::channel::<()>();
        let carried = Arc::clone(&links);
        let run = move || {
            runtime.block_on(async {
                for proxy in bound {
                    tokio::spawn(proxy.serve(Arc::clone(&senders), Arc::clone(&carried)));
                }
                // Completes when the `Network` is dropped.
                let _ = ended.await;
            });
        };
        std::thread::Builder::new().name("network".into()).spawn(run).map_err(failed)?;
        Ok(Network { links, proxy_addresses, _shutdown: ends })
    }

    /// Returns the address at which the other nodes reach each node.
    pub(crate) fn proxy_addresses(&self) -> &[SocketAddr] {
        &self.proxy_addresses
    }

    /// Sets the link between two nodes in both directions.
    pub(crate) fn set(&self, one: usize, other: usize, link: Link) {
        self.set_one_way(one, other, link);
        self.set_one_way(other, one, link);
    }

    /// Sets the link between two nodes in one direction.
    pub(crate) fn set_one_way(&self, from: usize, to: usize, link: Link) {
        let (link_states, _) = &mut *self.links.state.lock().unwrap_or_else(PoisonError::into_inner);
        link_states[from * self.links.nodes + to] = LinkState::new(link);
    }
}

impl Links {
    /// Decides whether and when a datagram of length `bytes` is delivered.
    fn send(&self, from: usize, to: usize, bytes: usize) -> Arrivals {
        let (link_states, random) = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        link_states[from * self.nodes + to].send(bytes, Instant::now(), random)
    }
}

/// The proxy for one of a node's two ports.
struct Proxy {
    node: usize,
    socket: Arc<UdpSocket>,
    /// The address that the node listens on.
    node_address: SocketAddr,
}

impl Proxy {
    /// Relays datagrams to the node, using one socket per sender so that responses can be routed back.
    async fn serve(self, senders: Arc<BTreeMap<SocketAddr, usize>>, links: Arc<Links>) {
        let mut backs: BTreeMap<SocketAddr, Route> = BTreeMap::new();
        let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            // An error here reports that an earlier datagram could not be delivered.
            let Ok((length, from)) = self.socket.recv_from(&mut datagram).await else { continue };
            // A node sends its join request from a temporary port. It gets a link that never has faults.
            let sender = senders.get(&from).copied().unwrap_or(self.node);
            let route = match backs.entry(from) {
                Entry::Occupied(route) => route.into_mut(),
                Entry::Vacant(entry) => {
                    let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map(Arc::new) else { continue };
                    let back = Arc::clone(&socket);
                    let route =
                        |from, to, socket, address| Route { from, to, socket, address, links: Arc::clone(&links) };
                    tokio::spawn(route(self.node, sender, Arc::clone(&self.socket), from).relay_responses(back));
                    entry.insert(route(sender, self.node, socket, self.node_address))
                }
            };
            route.relay(&datagram[..length]).await;
        }
    }
}

/// A one-way route from one node's endpoint to another's.
struct Route {
    from: usize,
    to: usize,
    socket: Arc<UdpSocket>,
    address: SocketAddr,
    links: Arc<Links>,
}

impl Route {
    /// Relays the datagrams that the node sends to `back`.
    async fn relay_responses(self, back: Arc<UdpSocket>) {
        let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            if let Ok((length, _)) = back.recv_from(&mut datagram).await {
                self.relay(&datagram[..length]).await;
            }
        }
    }

    /// Passes a datagram through the link. Send errors count as packet loss.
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
        let Ok(entry) = Arc::clone(&self.links.in_flight).try_acquire_owned() else { return };
        let socket = Arc::clone(&self.socket);
        let address = self.address;
        let datagram = datagram.to_vec();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let _ = socket.send_to(&datagram, address).await;
            drop(entry);
        });
    }
}

/// Binds the data proxy and the membership proxy of every node.
fn bind(nodes: &[SocketAddr], proxy_addresses: &[SocketAddr]) -> io::Result<Vec<Proxy>> {
    let mut bound = Vec::new();
    for (node, (listens, proxy)) in nodes.iter().zip(proxy_addresses).enumerate() {
        for (listens, proxy) in [(*listens, *proxy), (next_port(*listens), next_port(*proxy))] {
            let socket = std::net::UdpSocket::bind(proxy).map_err(|error| match error.kind() {
                io::ErrorKind::AddrNotAvailable => {
                    io::Error::other(format!("{error}; on macOS, run: sudo ifconfig lo0 alias {}", proxy.ip()))
                }
                _ => error,
            })?;
            socket.set_nonblocking(true)?;
            bound.push(Proxy { node, socket: Arc::new(UdpSocket::from_std(socket)?), node_address: listens });
        }
    }
    Ok(bound)
}

/// Returns the membership address that belongs to a data address.
pub(crate) fn next_port(mut address: SocketAddr) -> SocketAddr {
    address.set_port(address.port() + 1);
    address
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn received(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut bytes = [0; 100];
        let (length, from) = socket.recv_from(&mut bytes).unwrap();
        (bytes[..length].to_vec(), from)
    }

    /// All cases share one test, because two concurrent networks could compete for a port.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.1.1 and 127.0.1.2 on the loopback interface")]
    fn proxy_relays_both_ways_and_applies_link_faults() {
        let [one, two] = [0, 1].map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        [&one, &two].iter().for_each(|socket| socket.set_read_timeout(Some(TIMEOUT)).unwrap());
        let nodes = [&one, &two].map(|socket| socket.local_addr().unwrap());
        let network = Network::start(&nodes, Random::from_seed(1)).unwrap();
        one.send_to(b"question", network.proxy_addresses()[1]).unwrap();
        let (request, from) = received(&two);
        assert_eq!(request, b"question");
        two.send_to(b"answer", from).unwrap();
        assert_eq!(received(&one), (b"answer".to_vec(), network.proxy_addresses()[1]));

        let nothing_comes = || {
            two.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            assert!(two.recv_from(&mut [0; 9]).is_err());
            two.set_read_timeout(Some(TIMEOUT)).unwrap();
        };
        network.set_one_way(0, 1, Link::CUT);
        one.send_to(b"lost", network.proxy_addresses()[1]).unwrap();
        nothing_comes();
        two.send_to(b"heard", from).unwrap();
        assert_eq!(received(&one).0, b"heard");
        network.set(1, 0, Link::CUT);
        one.send_to(b"lost", network.proxy_addresses()[1]).unwrap();
        nothing_comes();
        network.set(0, 1, Link { duplication: 1.0, ..Link::HEALTHY });
        one.send_to(b"twice", network.proxy_addresses()[1]).unwrap();
        assert_eq!([received(&two).0, received(&two).0], [b"twice", b"twice"]);
        network.set(0, 1, Link { delay: Duration::from_millis(80), ..Link::HEALTHY });
        let sent = Instant::now();
        one.send_to(b"late", network.proxy_addresses()[1]).unwrap();
        assert_eq!(received(&two).0, b"late");
        assert!(sent.elapsed() >= Duration::from_millis(80));
    }
}
