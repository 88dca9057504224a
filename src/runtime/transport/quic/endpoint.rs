//! Opens and dials QUIC endpoints.

use super::ack_frequency::ack_frequency;
use super::limits::{
    CONNECTION_WINDOW_BYTES, DETECTOR_IDLE_TIMEOUT, HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, INITIAL_ROUND_TRIP, KEEP_ALIVE,
    MAX_ADDRESSES_PER_DIAL, MAX_UDP_PAYLOAD_BYTES, SOCKET_BUFFER_BYTES, STREAM_WINDOW_BYTES,
};
use super::runtime::QuicRuntime;
use super::trickle::TrickleConfig;
use crate::runtime::tls::certificates::{CertificateError, TlsFiles};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt,
};
use quinn_proto::HashedConnectionIdGenerator;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The ALPN protocol for join requests, which an issuer's data endpoint accepts without a client certificate.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"dunlin-join/1";

/// Number of socket buffer sizes to try, each half of the previous one.
const BUFFER_SIZE_ATTEMPTS: u32 = 5;

/// Random keys that persist across restarts. They let a restarted node reset its old connections, so that peers do not
/// have to wait for the idle timeout.
#[derive(Clone)]
pub(crate) struct EndpointKeys {
    pub(crate) reset_key: [u8; 64],
    pub(crate) connection_key: u64,
}

/// The kind of endpoint. Each kind has its own ALPN protocol, so dialing the wrong port fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Messages between nodes.
    Data,
    /// Failure detector traffic.
    Detection,
}

/// A bound endpoint and its configuration for outgoing connections.
pub(crate) struct Opened {
    pub(crate) endpoint: Endpoint,
    pub(crate) client: ClientConfig,
}

/// An error in opening an endpoint.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The address cannot be bound.
    #[error("cannot bind {address}: {error}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The I/O error.
        error: io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// The reason that a dial failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("cannot resolve the host name: {0}")]
    Resolve(#[from] io::Error),
    #[error("the host name has no address in this endpoint's IP family")]
    NoAddress,
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error("no response within {HANDSHAKE_TIMEOUT:?}")]
    Timeout,
    #[error("the address belongs to this node")]
    OwnAddress,
    #[error("the address belongs to a banned node or to another cluster")]
    RejectedPeer,
    #[error("invalid hello from the peer: {0}")]
    Hello(String),
}

impl Purpose {
    fn protocol(self) -> &'static [u8] {
        match self {
            Purpose::Data => b"dunlin/1",
            Purpose::Detection => b"dunlin-detector/1",
        }
    }

    /// Returns the key derivation context, which gives a node's two endpoints different reset keys.
    fn key_context(self) -> &'static str {
        match self {
            Purpose::Data => "dunlin 1 reset key of the data endpoint",
            Purpose::Detection => "dunlin 1 reset key of the detector endpoint",
        }
    }

    /// Returns how many streams a peer may have open at once.
    fn accepted_streams(self) -> u32 {
        match self {
            Purpose::Data => 2,
            Purpose::Detection => 4,
        }
    }

    /// Returns the idle timeout and the keep-alive interval.
    fn idle_timeout(self) -> (Duration, Option<Duration>) {
        match self {
            Purpose::Data => (IDLE_TIMEOUT, Some(KEEP_ALIVE)),
            Purpose::Detection => (DETECTOR_IDLE_TIMEOUT, None),
        }
    }

    /// Returns the datagram buffer size, or `None` to disable datagrams.
    fn datagram_buffer_bytes(self) -> Option<usize> {
        match self {
            Purpose::Data => None,
            Purpose::Detection => Some(256 << 10),
        }
    }
}

/// Binds an endpoint. Must be called within a tokio runtime.
pub(crate) fn open(
    address: SocketAddr,
    tls: &TlsFiles,
    keys: &EndpointKeys,
    purpose: Purpose,
) -> Result<Opened, TransportError> {
    let (server, client) = configs(tls, purpose)?;
    let bind = |error| TransportError::Bind { address, error };
    let socket = socket(address).map_err(bind)?;
    let endpoint =
        Endpoint::new(endpoint_config(keys, purpose), Some(server), socket, Arc::new(QuicRuntime)).map_err(bind)?;
    Ok(Opened { endpoint, client })
}

/// Builds the configurations for incoming and outgoing connections.
pub(crate) fn configs(tls: &TlsFiles, purpose: Purpose) -> Result<(ServerConfig, ClientConfig), CertificateError> {
    let transport = Arc::new(quic_settings(purpose));
    let mut server = ServerConfig::with_crypto(tls.server(purpose.protocol())?);
    server.transport_config(Arc::clone(&transport));
    let mut client = ClientConfig::new(tls.client(purpose.protocol())?);
    client.transport_config(transport);
    Ok((server, client))
}

/// Resolves `host:port` to the addresses that `endpoint` can reach, in the resolver's order.
pub(crate) async fn resolve(endpoint: &Endpoint, address: &str) -> Result<Vec<SocketAddr>, DialError> {
    let here = endpoint.local_addr()?;
    let found =
        timeout(HANDSHAKE_TIMEOUT, tokio::net::lookup_host(address)).await.map_err(|_| DialError::Timeout)??;
    Ok(found.filter(|remote| remote.is_ipv4() == here.is_ipv4() || here.is_ipv6()).collect())
}

/// Resolves `host:port` and dials its addresses in order until one succeeds.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    client: &ClientConfig,
    address: &str,
    name: &str,
) -> Result<Connection, DialError> {
    let mut last = DialError::NoAddress;
    for remote in resolve(endpoint, address).await?.into_iter().take(MAX_ADDRESSES_PER_DIAL) {
        match dial_at(endpoint, client, remote, name).await {
            Ok(connection) => return Ok(connection),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Dials one socket address, expecting the TLS server name `name`.
pub(crate) async fn dial_at(
    endpoint: &Endpoint,
    client: &ClientConfig,
    remote: SocketAddr,
    name: &str,
) -> Result<Connection, DialError> {
    let connecting = endpoint.connect_with(client.clone(), remote, name)?;
    Ok(timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| DialError::Timeout)??)
}

fn socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // Linux lowers a size that is above the system's limit, but macOS rejects it.
    let mut sizes = (0..BUFFER_SIZE_ATTEMPTS).map(|halvings| SOCKET_BUFFER_BYTES >> halvings);
    if !sizes.any(|size| socket.set_recv_buffer_size(size).and_then(|()| socket.set_send_buffer_size(size)).is_ok()) {
        tracing::warn!(%address, "cannot enlarge the socket buffers; bursts of packets may be dropped");
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Returns the QUIC configuration for a join client.
pub(crate) fn join_transport_config() -> TransportConfig {
    quic_settings(Purpose::Data)
}

fn quic_settings(purpose: Purpose) -> TransportConfig {
    let (idle_timeout, keep_alive) = purpose.idle_timeout();
    let mut settings = TransportConfig::default();
    settings
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(purpose.accepted_streams()))
        .max_idle_timeout(Some(VarInt::from_u32(idle_timeout.as_millis() as u32).into()))
        .keep_alive_interval(keep_alive)
        .initial_rtt(INITIAL_ROUND_TRIP)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(u64::from(CONNECTION_WINDOW_BYTES))
        .datagram_receive_buffer_size(purpose.datagram_buffer_bytes())
        .datagram_send_buffer_size(purpose.datagram_buffer_bytes().unwrap_or(0));
    if purpose == Purpose::Data {
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(MAX_UDP_PAYLOAD_BYTES);
        settings.mtu_discovery_config(Some(discovery)).congestion_controller_factory(Arc::new(TrickleConfig));
    }
    settings.ack_frequency_config(Some(ack_frequency(purpose)));
    settings
}

fn endpoint_config(keys: &EndpointKeys, purpose: Purpose) -> EndpointConfig {
    let connection_key = keys.connection_key;
    let mut config =
        EndpointConfig::new(Arc::new(ResetKey(blake3::derive_key(purpose.key_context(), &keys.reset_key))));
    if purpose == Purpose::Data {
        config.max_udp_payload_size(MAX_UDP_PAYLOAD_BYTES).expect("QUIC allows 1,200 to 65,527 bytes");
    }
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(connection_key)));
    config
}

/// Signs stateless resets with keyed BLAKE3, which is as suitable as HMAC and already a dependency.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        let signature = blake3::keyed_hash(&self.0, data);
        for (to, from) in signature_out.iter_mut().zip(signature.as_bytes()) {
            *to = *from;
        }
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let given = <[u8; blake3::OUT_LEN]>::try_from(signature).map_err(|_| CryptoError)?;
        if blake3::keyed_hash(&self.0, data) == given { Ok(()) } else { Err(CryptoError) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{ClusterId, NodeId};
    use crate::runtime::tls::certificates::{Authority, node_name};
    use quinn::udp::{Transmit, UdpSocketState};

    /// The number of datagrams that quinn sends in one system call (its `MAX_TRANSMIT_SEGMENTS`).
    const DATAGRAMS_AT_ONCE: usize = 10;

    fn loopback() -> SocketAddr {
        ([127, 0, 0, 1], 0).into()
    }

    #[test]
    fn kernel_accepts_a_full_batch_of_maximum_size_datagrams() {
        let socket = socket(loopback()).unwrap();
        let state = UdpSocketState::new((&socket).into()).unwrap();
        let longest = usize::from(MAX_UDP_PAYLOAD_BYTES);
        let contents = &vec![0; longest * state.max_gso_segments().min(DATAGRAMS_AT_ONCE)];
        let destination = socket.local_addr().unwrap();
        let batch = Transmit { destination, ecn: None, contents, segment_size: Some(longest), src_ip: None };
        state.try_send((&socket).into(), &batch).unwrap();
    }

    #[tokio::test]
    async fn mtu_discovery_finds_large_datagrams_on_loopback() {
        let (cluster, node) = (ClusterId(1), NodeId(1));
        let authority = Authority::generate(cluster).unwrap();
        let issued = authority.issue(node).unwrap();
        let tls = TlsFiles::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
        let keys = EndpointKeys { reset_key: [1; 64], connection_key: 1 };
        let [near, far] = [(); 2].map(|()| open(loopback(), &tls, &keys, Purpose::Data).unwrap());
        let dialled =
            near.endpoint.connect_with(near.client, far.endpoint.local_addr().unwrap(), &node_name(node, cluster));
        let _accepted = far.endpoint.accept().await.unwrap().await.unwrap();
        let connection = dialled.unwrap().await.unwrap();
        let found = async {
            while connection.stats().path.current_mtu < 6_000 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), found).await.unwrap();
    }
}
