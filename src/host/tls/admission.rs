//! Applies the cluster's [`PeerRules`] to peer certificates.

use super::inspect::{identity_of, is_signed_by, key_hash};
use dunlin_model::base::NodeId;
use dunlin_model::policy::PeerRules;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// The admission state that a node's endpoints share. By default, it admits every certificate from a configured CA.
#[derive(Clone, Default)]
pub struct PeerAdmission {
    /// The rules in effect. Open connections are checked again when they change.
    pub rules: watch::Sender<Arc<PeerRules>>,
    /// The admitted peer that has last reported that this node is revoked.
    pub refused_by: watch::Sender<Option<NodeId>>,
}

/// The reason that a peer with a valid certificate is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The node is revoked.
    Revoked,
    /// The key is not that of a member, and its CA has been replaced.
    ReplacedAuthority,
}

impl PeerAdmission {
    /// Checks a certificate that has passed the TLS handshake.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Rejection> {
        let rules = Arc::clone(&self.rules.borrow());
        if identity_of(certificate).is_some_and(|(node, _)| rules.revoked.contains_key(&node)) {
            return Err(Rejection::Revoked);
        }
        if rules.generation().is_none() || self.recognizes(certificate) {
            Ok(())
        } else {
            Err(Rejection::ReplacedAuthority)
        }
    }

    /// Returns whether the CA has been rotated, and the certificate has its node's recorded key or a current CA.
    fn recognizes(&self, certificate: &CertificateDer<'_>) -> bool {
        let rules = Arc::clone(&self.rules.borrow());
        let recorded = identity_of(certificate).and_then(|(node, _)| rules.nodes.get(&node));
        let is_recorded = recorded.zip(key_hash(certificate)).is_some_and(|(keys, hash)| keys.key == hash.to_string());
        rules.generation().is_some()
            && (is_recorded || rules.authorities().values().any(|pem| is_signed_by(certificate, pem)))
    }
}

impl fmt::Debug for PeerAdmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerAdmission").finish_non_exhaustive()
    }
}

/// Extends the verifier of the configured CAs to the certificates that the rules recognize. Refusals by the rules follow
/// after the handshake, so that the peer can authenticate them.
#[derive(Debug)]
pub(super) struct PeerVerifier<V: ?Sized> {
    pub(super) configured: Arc<V>,
    pub(super) admission: PeerAdmission,
}

impl<V: ServerCertVerifier> ServerCertVerifier for PeerVerifier<V> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.admission.recognizes(leaf) {
            return self.configured.verify_server_cert(leaf, chain, name, ocsp, now);
        }
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.configured.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.configured.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.configured.supported_verify_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.configured.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.admission.recognizes(leaf) {
            Ok(ClientCertVerified::assertion())
        } else {
            self.configured.verify_client_cert(leaf, chain, now)
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.configured.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.configured.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.configured.supported_verify_schemes()
    }
}
