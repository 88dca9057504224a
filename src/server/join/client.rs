//! The joining node's side of the join protocol.

use super::pinned_verifier::PinnedVerifier;
use dunlin_host::tls::certificates::{node_name, provider};
use dunlin_runtime::transport::{
    DialError, DualStackEndpoint, JOIN_PROTOCOL, NO_SUCH_PROTOCOL, alert_of, dial, join_transport_config,
};
use dunlin_service::join::message::{
    ExchangeError, JOIN_TIMEOUT, JoinRequest, JoinResponse, MAX_RESPONSE_BYTES, decode, encode,
};
use dunlin_service::join::ticket::Ticket;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, EndpointConfig, VarInt};
use rustls::client::Resumption;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::time::timeout;

/// A QUIC client that sends join requests to the issuer named in a ticket.
pub(super) struct JoinClient {
    endpoint: DualStackEndpoint,
    client: ClientConfig,
    pinned: Arc<PinnedVerifier>,
    address: String,
    name: String,
}

/// The reason that a join request got no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinClientError {
    /// The server's certificate is not signed by the ticket's CA.
    #[error("the server is not a node of the ticket's cluster")]
    WrongCluster,
    /// The server does not accept join requests.
    #[error("the server does not accept join requests because its tls.authority_key is not set")]
    NotAnIssuer,
    /// The server cannot be reached.
    #[error("the server cannot be reached: {0}")]
    Dial(DialError),
    /// The connection was lost, or the response was malformed.
    #[error("no response: {0}")]
    NoResponse(String),
    /// The local socket or TLS configuration cannot be created.
    #[error("{0}")]
    Local(String),
}

impl JoinClient {
    /// Binds a socket to `from`, the IP address at which peers will reach this node. Must be called within a tokio
    /// runtime.
    pub(super) fn new(ticket: &Ticket, from: IpAddr) -> Result<Self, JoinClientError> {
        let local =
            |error: &dyn std::fmt::Display| JoinClientError::Local(format!("cannot create the join client: {error}"));
        let pinned = PinnedVerifier::new(ticket.authority);
        let mut tls = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| local(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&pinned) as _)
            .with_no_client_auth();
        tls.alpn_protocols = vec![JOIN_PROTOCOL.to_vec()];
        tls.resumption = Resumption::disabled();
        let tls = QuicClientConfig::try_from(tls).map_err(|error| local(&error))?;
        let mut client = ClientConfig::new(Arc::new(tls));
        client.transport_config(Arc::new(join_transport_config()));
        let endpoint = DualStackEndpoint::bind(SocketAddr::new(from, 0), EndpointConfig::default(), None);
        let endpoint = endpoint.map_err(|error| local(&error))?;
        let name = node_name(ticket.invitation.issuer, ticket.invitation.cluster);
        Ok(Self { endpoint, client, pinned, address: ticket.issuer_address.clone(), name })
    }

    /// Sends one request. The issuer's address is resolved on each call.
    pub(super) async fn send(&self, request: &JoinRequest) -> Result<JoinResponse, JoinClientError> {
        let connection = match dial(&self.endpoint, &self.client, &self.address, &self.name).await {
            Ok(connection) => connection,
            Err(_) if self.pinned.saw_other_authority() => return Err(JoinClientError::WrongCluster),
            Err(DialError::Connection(error)) if alert_of(&error) == Some(NO_SUCH_PROTOCOL) => {
                return Err(JoinClientError::NotAnIssuer);
            }
            Err(error) => return Err(JoinClientError::Dial(error)),
        };
        let reply = timeout(JOIN_TIMEOUT, round_trip(&connection, request)).await;
        connection.close(VarInt::from_u32(0), b"done");
        match reply {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(JoinClientError::NoResponse(error.to_string())),
            Err(_) => Err(JoinClientError::NoResponse(format!("timed out after {JOIN_TIMEOUT:?}"))),
        }
    }

    /// Closes the connection and waits briefly for the issuer to be notified.
    pub(super) async fn close(self) {
        self.endpoint.close(VarInt::from_u32(0), b"done");
        // An issuer that misses the notification will time out.
        let _ = timeout(dunlin_runtime::transport::limits::CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

async fn round_trip(connection: &Connection, request: &JoinRequest) -> Result<JoinResponse, ExchangeError> {
    let mut outgoing = connection.open_uni().await?;
    outgoing.write_all(&encode(request)).await?;
    // Fails only if the stream is closed, in which case reading the response fails too.
    let _ = outgoing.finish();
    let mut incoming = connection.accept_uni().await?;
    let bytes = incoming.read_to_end(MAX_RESPONSE_BYTES).await?;
    decode(&bytes).ok_or(ExchangeError::Malformed("response"))
}
