//! The rules for a peer's certificate.

use dunlin_model::base::NodeId;
use dunlin_model::policy::PeerRules;

/// The facts that the name of a CA records, and therefore every certificate that it signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthorityOrigin {
    /// The node that has generated the CA, or has received its key from `cluster init`.
    pub holder: NodeId,
    /// The number of rotations before the CA was generated.
    pub rotations: usize,
}

impl AuthorityOrigin {
    fn is_replaced(self, rules: &PeerRules) -> bool {
        self.rotations < rules.rotations() || rules.revoked.contains_key(&self.holder)
    }
}

/// The reason that a peer's certificate is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    /// The peer is revoked.
    Revoked,
    /// The key is not the recorded one, and its CA has been replaced.
    ReplacedAuthority,
    /// The CA is from a rotation whose result the refusing node has not received.
    MissedRotation,
    /// The CA is not configured, and no rotation has generated it.
    UnknownAuthority,
}

/// A certificate that a peer has presented. The driver implements the required methods, and the others apply the rules.
pub trait PeerCertificate {
    /// Returns the node that the certificate names.
    fn node(&self) -> Option<NodeId>;

    /// Returns the hash of the public key, in hexadecimal.
    fn key(&self) -> Option<String>;

    /// Returns the origin of the CA that the certificate names as its signer, if that name has one.
    fn origin(&self) -> Option<AuthorityOrigin>;

    /// Returns whether one of `authorities` (PEM) has signed the certificate, without an intermediate CA.
    fn is_signed_by(&self, authorities: &str) -> bool;

    /// Returns whether the CA has been rotated, and the certificate has its node's recorded key or a current CA. Any
    /// other certificate passes the handshake only with a configured CA.
    fn is_recognized(&self, rules: &PeerRules) -> bool {
        let recorded = self.node().and_then(|node| rules.nodes.get(&node));
        let is_recorded = recorded.zip(self.key()).is_some_and(|(keys, key)| keys.key == key);
        rules.rotations() > 0 && (is_recorded || rules.authorities().values().any(|pem| self.is_signed_by(pem)))
    }

    /// Checks a certificate that has passed the handshake. `configured` has the CAs of `tls.ca` (PEM).
    fn check(&self, rules: &PeerRules, configured: &str) -> Result<(), Rejection> {
        if self.node().is_some_and(|node| rules.refuses(node)) {
            return Err(Rejection::Revoked);
        }
        if rules.rotations() == 0 || self.is_recognized(rules) {
            return Ok(());
        }
        // A node that has missed a rotation can learn of it only from a peer, which may have the new CA's certificate.
        let is_newer = self.origin().is_some_and(|origin| !origin.is_replaced(rules));
        if is_newer && self.is_signed_by(configured) { Ok(()) } else { Err(Rejection::ReplacedAuthority) }
    }

    /// Explains a certificate that has failed the handshake because of its CA. Its contents are not authenticated.
    fn explain_unknown_authority(&self, rules: &PeerRules) -> Rejection {
        match self.origin() {
            _ if self.node().is_some_and(|node| rules.refuses(node)) => Rejection::Revoked,
            Some(origin) if origin.is_replaced(rules) => Rejection::ReplacedAuthority,
            Some(origin) if origin.rotations > 0 => Rejection::MissedRotation,
            _ => Rejection::UnknownAuthority,
        }
    }
}
