//! Opens and dials QUIC endpoints.

use super::ack_frequency::ack_frequency;
use super::dual_stack::{DualStackEndpoint, listening_socket, race};
use super::limits::{
    DATA_STREAMS, DETECTOR_IDLE_TIMEOUT, HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, INITIAL_ROUND_TRIP, KEEP_ALIVE,
    MAX_UDP_PAYLOAD_BYTES, RESOLVE_TIMEOUT, SHARD_STREAM_WINDOW_BYTES, STREAM_WINDOW_BYTES,
};
use super::steering::ShardIds;
use super::trickle::TrickleConfig;
use dunlin_host::process::error::ServeError;
use dunlin_host::tls::certificates::{CertificateError, TlsFiles};
use dunlin_model::base::NodeVersions;
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ClientConfig, Connection, EndpointConfig, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The ALPN protocol for join requests, which an issuer's data endpoint accepts without a client certificate.
pub const JOIN_PROTOCOL: &[u8] = b"dunlin-join/1";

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
    /// Messages from one shard of a node.
    Shard,
    /// Failure detector traffic.
    Detection,
}

/// A bound endpoint and its configuration for outgoing connections.
pub(crate) struct Opened {
    pub(crate) endpoint: DualStackEndpoint,
    pub(crate) client: ClientConfig,
    /// A second descriptor of the endpoint's socket.
    pub(crate) socket: UdpSocket,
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

impl TransportError {
    /// Returns the error with which the node exits. `what` names the socket.
    pub fn of_listener(&self, what: &str) -> ServeError {
        match self {
            TransportError::Bind { address, error } => ServeError::cannot_listen(what, *address, error),
            TransportError::Certificate(error) => ServeError::Refused(format!("{what}: {error}")),
        }
    }
}

/// The reason that a dial failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The host name could not be resolved.
    #[error("cannot resolve the host name: {0}")]
    Resolve(io::Error),
    /// The host name has no address.
    #[error("the host name has no address")]
    NoAddress,
    /// No socket is available for this address.
    #[error("cannot open a socket for the IP family of {0}: {1}")]
    Socket(SocketAddr, io::Error),
    /// The connection could not be started.
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    /// The handshake failed, or the connection was closed.
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error(
        "no response from {0} within {HANDSHAKE_TIMEOUT:?}; check that the node is running and listens on that \
         address, and that UDP traffic can reach it"
    )]
    /// This address did not respond in time.
    Timeout(SocketAddr),
    /// The address leads to this node.
    #[error("the address belongs to this node")]
    OwnAddress,
    /// The peer's identity is not accepted.
    #[error("the address belongs to a node that this cluster does not admit")]
    RejectedPeer,
    /// The peer's hello stream is invalid.
    #[error("invalid hello from the peer: {0}")]
    Hello(String),
    /// The two nodes have no cluster version in common.
    #[error(
        "the cluster version is {}; the peer's binary supports {} and this node's {}",
        own.current.max(peer.current), peer.supported, own.supported
    )]
    Incompatible {
        /// The versions of this node.
        own: NodeVersions,
        /// The versions of the peer.
        peer: NodeVersions,
    },
}

impl Purpose {
    fn protocol(self) -> &'static [u8] {
        match self {
            Purpose::Data => b"dunlin/1",
            Purpose::Shard => b"dunlin-shard/1",
            Purpose::Detection => b"dunlin-detector/1",
        }
    }

    /// Returns the key derivation context, which gives a node's two endpoints different reset keys.
    fn key_context(self) -> &'static str {
        match self {
            Purpose::Data | Purpose::Shard => "dunlin 1 reset key of the data endpoint",
            Purpose::Detection => "dunlin 1 reset key of the detector endpoint",
        }
    }

    /// Returns how many streams a peer may have open at once.
    fn accepted_streams(self) -> u32 {
        match self {
            Purpose::Data | Purpose::Shard => DATA_STREAMS,
            Purpose::Detection => 4,
        }
    }

    /// Returns the flow control window of a stream.
    fn stream_window_bytes(self) -> u32 {
        match self {
            Purpose::Data | Purpose::Detection => STREAM_WINDOW_BYTES,
            Purpose::Shard => SHARD_STREAM_WINDOW_BYTES,
        }
    }

    /// Returns the idle timeout and the keep-alive interval.
    fn idle_timeout(self) -> (Duration, Option<Duration>) {
        match self {
            Purpose::Data | Purpose::Shard => (IDLE_TIMEOUT, Some(KEEP_ALIVE)),
            Purpose::Detection => (DETECTOR_IDLE_TIMEOUT, None),
        }
    }

    /// Returns the datagram buffer size, or `None` to disable datagrams.
    fn datagram_buffer_bytes(self) -> Option<usize> {
        match self {
            Purpose::Data | Purpose::Shard => None,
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
    let cannot_bind = |error| TransportError::Bind { address, error };
    let listening = listening_socket(address).map_err(cannot_bind)?;
    let socket = listening.try_clone().map_err(cannot_bind)?;
    let endpoint = DualStackEndpoint::on_socket(listening, endpoint_config(keys, purpose), Some(server));
    Ok(Opened { endpoint: endpoint.map_err(cannot_bind)?, client, socket })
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

/// Resolves `host:port`. The addresses that the listening socket can reach come first, otherwise in the resolver's order.
pub(crate) async fn resolve(endpoint: &DualStackEndpoint, address: &str) -> Result<Vec<SocketAddr>, DialError> {
    let found = timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(address)).await;
    let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(DialError::Resolve)?;
    let mut found: Vec<SocketAddr> = found.collect();
    found.sort_by_key(|remote| !endpoint.listens_for(*remote));
    Ok(found)
}

/// Resolves `host:port` and connects to one of its addresses.
pub async fn dial(
    endpoint: &DualStackEndpoint,
    client: &ClientConfig,
    address: &str,
    name: &str,
) -> Result<Connection, DialError> {
    let found = resolve(endpoint, address).await?;
    dial_any(found, |remote| dial_at(endpoint, client, remote, name)).await
}

/// Races `attempt` over `addresses`. If all attempts fail, returns the error that says most about the peer.
pub(crate) async fn dial_any<Attempt: Future<Output = Result<Connection, DialError>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> Attempt,
) -> Result<Connection, DialError> {
    let vagueness = |error: &DialError| match error {
        DialError::Connection(_) | DialError::RejectedPeer => 0,
        DialError::Timeout(_) => 1,
        _ => 2,
    };
    let raced = race(addresses, attempt).await;
    raced.map_err(|errors| errors.into_iter().min_by_key(vagueness).unwrap_or(DialError::NoAddress))
}

/// Dials one socket address, expecting the TLS server name `name`.
pub(crate) async fn dial_at(
    endpoint: &DualStackEndpoint,
    client: &ClientConfig,
    remote: SocketAddr,
    name: &str,
) -> Result<Connection, DialError> {
    let endpoint = endpoint.for_dialing(remote).map_err(|error| DialError::Socket(remote, error))?;
    let connecting = endpoint.connect_with(client.clone(), remote, name)?;
    Ok(timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| DialError::Timeout(remote))??)
}

/// Returns the QUIC configuration for a join client.
pub fn join_transport_config() -> TransportConfig {
    quic_settings(Purpose::Data)
}

fn quic_settings(purpose: Purpose) -> TransportConfig {
    let (idle_timeout, keep_alive) = purpose.idle_timeout();
    // The window of a connection covers all streams, so that stalled streams cannot block another.
    let connection_window = DATA_STREAMS * purpose.stream_window_bytes();
    let mut settings = TransportConfig::default();
    settings
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(purpose.accepted_streams()))
        .max_idle_timeout(Some(VarInt::from_u32(idle_timeout.as_millis() as u32).into()))
        .keep_alive_interval(keep_alive)
        .initial_rtt(INITIAL_ROUND_TRIP)
        .stream_receive_window(VarInt::from_u32(purpose.stream_window_bytes()))
        .receive_window(VarInt::from_u32(connection_window))
        .send_window(u64::from(connection_window))
        .datagram_receive_buffer_size(purpose.datagram_buffer_bytes())
        .datagram_send_buffer_size(purpose.datagram_buffer_bytes().unwrap_or(0));
    if purpose != Purpose::Detection {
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
    if purpose != Purpose::Detection {
        config.max_udp_payload_size(MAX_UDP_PAYLOAD_BYTES).expect("QUIC allows 1,200 to 65,527 bytes");
    }
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(connection_key)));
    config
}

/// Returns the configuration of a shard's endpoint. It sends no stateless resets, so its keys need not persist.
pub(crate) fn shard_endpoint_config(shard: u8) -> EndpointConfig {
    let keys = EndpointKeys { reset_key: rand::random(), connection_key: rand::random() };
    let mut config = endpoint_config(&keys, Purpose::Shard);
    config.cid_generator(move || Box::new(ShardIds::new(shard)));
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
    use super::super::dual_stack::socket;
    use super::*;
    use dunlin_host::tls::certificates::{Authority, node_name};
    use dunlin_model::base::{ClusterId, NodeId};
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
        let (client, near, far) = (near.client, near.endpoint.listening(), far.endpoint.listening());
        let dialled = near.connect_with(client, far.local_addr().unwrap(), &node_name(node, cluster));
        let _accepted = far.accept().await.unwrap().await.unwrap();
        let connection = dialled.unwrap().await.unwrap();
        let found = async {
            while connection.stats().path.current_mtu < 6_000 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), found).await.unwrap();
    }
}
