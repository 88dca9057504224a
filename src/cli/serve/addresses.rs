//! Default addresses for a node that creates or joins its cluster.

use crate::process::exit::usage;
use anyhow::Result;
use dunlin_host::settings::{HostPort, Settings, Sources};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};

/// The HTTP port of the first node on a machine. Further nodes use the following ports.
const FIRST_HTTP_PORT: u16 = 8101;

/// The peer port of the first node on a machine.
const FIRST_PEER_PORT: u16 = 7400;

/// The distance between the peer ports of two nodes on a machine.
const PEER_PORT_STEP: u16 = 10;

/// Maximum number of nodes with default ports on a machine.
const MAX_NODES_PER_MACHINE: u16 = 64;

/// Addresses that are reserved for documentation (RFC 5737, RFC 3849), and therefore follow the default route.
const DEFAULT_ROUTE_TARGETS: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];

/// Keeps other nodes on this machine from choosing the same default ports, until this value is dropped.
///
/// A node binds its ports only after it has opened its store. The claim covers that interval by binding the TCP port
/// with the number of the peer port, which nothing else uses.
pub(super) struct PortClaim {
    _socket: Socket,
}

impl PortClaim {
    /// Sets defaults for the HTTP and peer addresses that `sources` lacks, with the first free ports. The peer address
    /// is on `peer_ip`. `used` has addresses of other nodes, which may be stopped.
    ///
    /// In a cluster on one machine, `node3` tries the third ports first, even if it joins before `node2`.
    pub(super) fn choose(sources: &mut Sources, name: &str, peer_ip: IpAddr, used: &[String]) -> Result<Option<Self>> {
        let has_http = sources.is_set("node.http_address");
        let has_peer = sources.is_set("node.peer_address");
        if has_http && has_peer {
            return Ok(None);
        }
        let used: Vec<String> = used.iter().map(|address| address.replace("localhost:", "127.0.0.1:")).collect();
        let number = name.strip_prefix("node").and_then(|number| number.parse::<u16>().ok()?.checked_sub(1));
        let preferred = number.filter(|index| peer_ip.is_loopback() && *index < MAX_NODES_PER_MACHINE);
        for index in preferred.into_iter().chain(0..MAX_NODES_PER_MACHINE) {
            let http = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), FIRST_HTTP_PORT + index);
            let peer = SocketAddr::new(peer_ip, FIRST_PEER_PORT + index * PEER_PORT_STEP);
            let membership = SocketAddr::new(peer_ip, peer.port() + 1);
            // Claim first, so that the test below cannot occupy a port at the moment when its owner binds it.
            let Ok(claim) = Self::claim(peer.port()) else { continue };
            let is_free =
                |address: SocketAddr| !used.contains(&address.to_string()) && UdpSocket::bind(address).is_ok();
            if (has_peer || (is_free(peer) && is_free(membership))) && (has_http || TcpListener::bind(http).is_ok()) {
                if !has_http {
                    sources.defaults.push(("node.http_address", http.to_string()));
                }
                if !has_peer {
                    sources.defaults.push(("node.peer_address", peer.to_string()));
                }
                return Ok(Some(claim));
            }
        }
        Err(usage("no default port is free; pass --node-http-address and --node-peer-address"))
    }

    fn claim(port: u16) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port).into())?;
        Ok(Self { _socket: socket })
    }
}

/// Returns the address to listen on for a node that peers reach at `advertised`.
pub(super) fn listener_for(advertised: &HostPort) -> SocketAddr {
    let ip = match advertised.ip() {
        Some(ip) if ip.is_loopback() => ip,
        None if advertised.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(ip, advertised.port())
}

/// Returns the address to advertise for a node that listens on all interfaces: that of the interface that leads to its
/// seeds, has the default route, or has the machine's host name. The last resort is the loopback address.
pub(super) fn detect_advertised(settings: &Settings) -> SocketAddr {
    // Seeds with host names are skipped, because a name server that does not respond would delay the start.
    let seeds = settings.node.seeds.iter().filter(|seed| seed.ip().is_some()).map(HostPort::to_string);
    let own_name = format!("{}:9", rustix::system::uname().nodename().to_string_lossy());
    let targets = seeds.chain(DEFAULT_ROUTE_TARGETS.map(String::from)).chain([own_name]);
    let found = targets.filter_map(|target| local_ip_toward(&target).ok()).find(|ip| !ip.is_loopback());
    SocketAddr::new(found.unwrap_or(Ipv4Addr::LOCALHOST.into()), settings.node.peer_address.port())
}

/// Returns the local IP address from which this machine reaches `host:port`, preferring IPv4. Sends no packet to it.
pub(super) fn local_ip_toward(target: &str) -> io::Result<IpAddr> {
    let remote = target.to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound)?;
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}
