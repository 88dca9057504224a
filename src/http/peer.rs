//! The client end of a connection.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_service::auth::LoginOrigin;

/// The properties of a connection that all its requests share.
#[derive(Debug, Clone, Default)]
pub(super) struct Peer {
    pub(super) address: Option<SocketAddr>,
    /// The verified client certificate.
    pub(super) certificate: Option<ClientCertificate>,
    /// Set by the request that records the certificate, so that a connection makes only one attempt.
    pub(super) certificate_used: OnceLock<()>,
    /// The first `Host` header that named an IP address or a configured host. Later requests usually repeat it.
    pub(super) allowed_host: OnceLock<String>,
    pub(super) origin: Arc<LoginOrigin>,
    pub(super) connected_while_closing: bool,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(f, "{address}"),
            None => f.write_str("unknown"),
        }
    }
}
