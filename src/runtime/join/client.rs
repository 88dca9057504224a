//! The candidate's side of the exchange: dial the issuer, ask, read the answer.

use super::message::{JOIN_TIMEOUT, JoinRequest, JoinResponse, MAX_RESPONSE_BYTES, decode, encode};
use super::pinned_verifier::PinnedVerifier;
use super::ticket::Ticket;
use crate::runtime::tls::certificates::{node_name, provider};
use crate::runtime::transport::{DialError, JOIN_PROTOCOL, NO_SUCH_PROTOCOL, alert_of, dial, join_transport_config};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, VarInt};
use rustls::client::Resumption;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::time::timeout;

/// A socket and how it asks.
pub(super) struct JoinClient {
    endpoint: Endpoint,
    client: ClientConfig,
    pinned: Arc<PinnedVerifier>,
    address: String,
    name: String,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinClientError {
    /// Somebody else lives there.
    #[error("it is not a node of the ticket's cluster")]
    WrongCluster,
    /// It lets nobody in.
    #[error("it lets no nodes in: tls.authority_key is not set there")]
    NotAnIssuer,
    /// It cannot be dialled.
    #[error("it cannot be reached: {0}")]
    Dial(DialError),
    /// The connection was lost, or what came was no answer.
    #[error("no answer came: {0}")]
    NoResponse(String),
    /// No socket, no TLS.
    #[error("{0}")]
    Local(String),
}

impl JoinClient {
    /// Opens a socket on this address, that peers will reach the node at. Needs a tokio runtime.
    pub(super) fn new(ticket: &Ticket, from: IpAddr) -> Result<Self, JoinClientError> {
        let local = |error: &dyn std::fmt::Display| JoinClientError::Local(format!("cannot ask: {error}"));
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
        let endpoint = Endpoint::client(SocketAddr::new(from, 0)).map_err(|error| local(&error))?;
        let name = node_name(ticket.invitation.issuer, ticket.invitation.cluster);
        Ok(Self { endpoint, client, pinned, address: ticket.issuer_address.clone(), name })
    }

    /// Asks once. The issuer's name is resolved anew each time.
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
            Ok(Err(words)) => Err(JoinClientError::NoResponse(words)),
            Err(_) => Err(JoinClientError::NoResponse(format!("it took longer than {JOIN_TIMEOUT:?}"))),
        }
    }

    /// Tells the issuer that it is over.
    pub(super) async fn close(self) {
        self.endpoint.close(VarInt::from_u32(0), b"done");
        // An issuer that does not hear of it finds out by itself.
        let _ = timeout(crate::runtime::transport::limits::CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

async fn round_trip(connection: &Connection, request: &JoinRequest) -> Result<JoinResponse, String> {
    let mut question = connection.open_uni().await.map_err(|error| error.to_string())?;
    question.write_all(&encode(request)).await.map_err(|error| error.to_string())?;
    // Fails only for a stream that is closed, which the answer's absence tells.
    let _ = question.finish();
    let mut answer = connection.accept_uni().await.map_err(|error| error.to_string())?;
    let bytes = answer.read_to_end(MAX_RESPONSE_BYTES).await.map_err(|error| error.to_string())?;
    decode(&bytes).ok_or_else(|| "what came is no answer".into())
}
