//! Reaches peers over both IPv4 and IPv6, whichever address a node listens on.

use super::limits::{DIAL_STAGGER, MAX_ADDRESSES_PER_DIAL, SOCKET_BUFFER_BYTES};
use super::runtime::QuicRuntime;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quinn::{Endpoint, EndpointConfig, ServerConfig, VarInt};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};

/// Number of socket buffer sizes to try, each half of the previous one.
const BUFFER_SIZE_ATTEMPTS: u32 = 5;

/// A QUIC endpoint that can dial addresses of both IP families. Cheap to clone.
///
/// An endpoint on a wildcard address uses one socket for both. An endpoint on a specific address opens a second socket,
/// which only dials, when it first needs the other family.
#[derive(Clone)]
pub struct DualStackEndpoint {
    listening: Endpoint,
    address: SocketAddr,
    other_family: Arc<OnceLock<Endpoint>>,
    config: EndpointConfig,
}

impl DualStackEndpoint {
    /// Binds `address`. Without `server`, the endpoint only dials. Must be called within a tokio runtime.
    pub fn bind(address: SocketAddr, config: EndpointConfig, server: Option<ServerConfig>) -> io::Result<Self> {
        Self::on_socket(listening_socket(address)?, config, server)
    }

    /// Like [`Self::bind`], for a socket that is already bound.
    pub(crate) fn on_socket(
        socket: UdpSocket,
        config: EndpointConfig,
        server: Option<ServerConfig>,
    ) -> io::Result<Self> {
        let listening = Endpoint::new(config.clone(), server, socket, Arc::new(QuicRuntime))?;
        Ok(DualStackEndpoint { address: listening.local_addr()?, listening, other_family: Arc::default(), config })
    }

    /// Returns the endpoint that accepts connections.
    pub(crate) fn listening(&self) -> &Endpoint {
        &self.listening
    }

    /// Returns whether the listening socket can send to `remote`.
    pub(super) fn listens_for(&self, remote: SocketAddr) -> bool {
        remote.is_ipv4() == self.address.is_ipv4() || self.address.ip() == Ipv6Addr::UNSPECIFIED
    }

    /// Returns the endpoint from which to dial `remote`. Fails if the system does not support its IP family.
    pub(super) fn for_dialing(&self, remote: SocketAddr) -> io::Result<&Endpoint> {
        if self.listens_for(remote) {
            return Ok(&self.listening);
        }
        if let Some(endpoint) = self.other_family.get() {
            return Ok(endpoint);
        }
        let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let endpoint = Endpoint::new(self.config.clone(), None, socket((any, 0).into())?, Arc::new(QuicRuntime))?;
        Ok(self.other_family.get_or_init(|| endpoint))
    }

    /// Closes all connections and refuses new ones.
    pub fn close(&self, code: VarInt, reason: &[u8]) {
        for endpoint in self.endpoints() {
            endpoint.close(code, reason);
        }
    }

    /// Waits until the peers have been notified of all closed connections.
    pub async fn wait_idle(&self) {
        for endpoint in self.endpoints() {
            endpoint.wait_idle().await;
        }
    }

    fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        std::iter::once(&self.listening).chain(self.other_family.get())
    }
}

/// Runs `attempt` for several addresses and returns the first success, or all errors in the order of their occurrence.
///
/// As in Happy Eyeballs (RFC 8305), the attempts alternate between the IP families and overlap, so that an unreachable
/// address does not delay the others.
pub(crate) async fn race<T, E, Attempt: Future<Output = Result<T, E>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> Attempt,
) -> Result<T, Vec<E>> {
    let mut attempts = FuturesUnordered::new();
    for (remote, position) in interleaved(addresses).into_iter().take(MAX_ADDRESSES_PER_DIAL).zip(0_u32..) {
        let attempt = attempt(remote);
        attempts.push(async move {
            if position > 0 {
                tokio::time::sleep(DIAL_STAGGER * position).await;
            }
            attempt.await
        });
    }
    let mut errors = Vec::new();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(value) => return Ok(value),
            Err(error) => errors.push(error),
        }
    }
    Err(errors)
}

/// Alternates between the IP families, starting with that of the first address.
fn interleaved(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (first, second): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|remote| remote.is_ipv4() == first_is_ipv4);
    let mut ranked: Vec<_> = first.into_iter().enumerate().chain(second.into_iter().enumerate()).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, remote)| remote).collect()
}

/// Binds `address`. Either wildcard address means all addresses of both families, because the host name that peers
/// dial may have only one of them. A system without IPv6 falls back to IPv4.
pub(super) fn listening_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    if !address.ip().is_unspecified() {
        return socket(address);
    }
    socket((Ipv6Addr::UNSPECIFIED, address.port()).into()).or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Err(error),
        _ => socket((Ipv4Addr::UNSPECIFIED, address.port()).into()),
    })
}

pub(super) fn socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = unbound_socket(address)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

pub(super) fn unbound_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        socket.set_only_v6(false)?;
    }
    // Linux lowers a size that is above the system's limit, but macOS rejects it.
    let mut sizes = (0..BUFFER_SIZE_ATTEMPTS).map(|halvings| SOCKET_BUFFER_BYTES >> halvings);
    if !sizes.any(|size| socket.set_recv_buffer_size(size).and_then(|()| socket.set_send_buffer_size(size)).is_ok()) {
        tracing::warn!(%address, "cannot enlarge the socket buffers; bursts of packets may be dropped");
    }
    Ok(socket)
}

/// Formats an address, converting an IPv4-mapped IPv6 address to IPv4 so that it matches the address that peers
/// advertise.
pub(crate) fn canonical(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn address_of_the_other_family_is_tried_while_the_first_ones_hang() {
        let mut addresses: Vec<SocketAddr> = (1..9).map(|port| (Ipv6Addr::LOCALHOST, port).into()).collect();
        addresses.push((Ipv4Addr::LOCALHOST, 9).into());
        let attempt = |remote: SocketAddr| async move {
            if remote.is_ipv6() {
                std::future::pending::<()>().await;
            }
            Ok::<_, ()>(remote.port())
        };
        assert_eq!(tokio::time::timeout(2 * DIAL_STAGGER, race(addresses.clone(), attempt)).await, Ok(Ok(9)));
        let refused = race(addresses, |remote| async move { Err::<(), _>(remote.port()) }).await;
        assert_eq!(refused, Err(vec![1, 9, 2, 3]));
    }
}
