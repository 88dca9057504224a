//! Certificates without cryptography. Keys are serial numbers.

use dunlin_core::control::{AuthorityOrigin, PeerCertificate};
use dunlin_model::base::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Authority {
    pub(super) key: u64,
    pub(super) origin: Option<AuthorityOrigin>,
}

impl Authority {
    pub(super) fn pem(&self) -> String {
        format!("<{}>", self.key)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) node: NodeId,
    pub(super) key: u64,
    pub(super) signer: Authority,
}

impl PeerCertificate for Certificate {
    fn node(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn key(&self) -> Option<String> {
        Some(self.key.to_string())
    }

    fn origin(&self) -> Option<AuthorityOrigin> {
        self.signer.origin
    }

    fn is_signed_by(&self, authorities: &str) -> bool {
        authorities.contains(&self.signer.pem())
    }
}
