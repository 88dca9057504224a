//! The client end of a connection.

use std::fmt;
use std::net::SocketAddr;

/// The properties of a connection that are known before its first request.
#[derive(Debug, Clone, Default)]
pub(super) struct Peer {
    pub(super) address: Option<SocketAddr>,
    /// The common name of the verified client certificate.
    pub(super) certificate: Option<String>,
    pub(super) connected_while_draining: bool,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(f, "{address}"),
            None => f.write_str("unknown"),
        }
    }
}
