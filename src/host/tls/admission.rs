//! Applies the cluster's [`PeerRules`] to peer certificates.

use super::inspect::{certificates_in, identity_of, is_signed_by, key_hash, origin_of};
use super::refusals::{Cause, Refusal, Refusals};
use dunlin_core::control::{AuthorityOrigin, PeerCertificate, Rejection};
use dunlin_model::base::{ClusterId, NodeId};
use dunlin_model::policy::PeerRules;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::collections::BTreeSet;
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
    refusals: Refusals,
    configured: watch::Sender<ConfiguredAuthorities>,
}

/// The CAs of `tls.ca`.
#[derive(Clone, Default)]
struct ConfiguredAuthorities {
    pem: String,
    holders: BTreeSet<NodeId>,
}

/// A certificate that a peer has presented.
struct Presented<'a>(&'a CertificateDer<'a>);

impl PeerCertificate for Presented<'_> {
    fn node(&self) -> Option<NodeId> {
        identity_of(self.0).map(|(node, _)| node)
    }

    fn key(&self) -> Option<String> {
        key_hash(self.0).map(|hash| hash.to_string())
    }

    fn origin(&self) -> Option<AuthorityOrigin> {
        origin_of(self.0)
    }

    fn is_signed_by(&self, authorities: &str) -> bool {
        is_signed_by(self.0, authorities)
    }
}

impl PeerAdmission {
    /// Returns the state without rules, for the configured CAs in `pem`.
    pub(super) fn trusting(pem: &str) -> Self {
        let holders = certificates_in(pem).iter().filter_map(origin_of).map(|origin| origin.holder).collect();
        Self { configured: watch::Sender::new(ConfiguredAuthorities { pem: pem.into(), holders }), ..Self::default() }
    }

    pub(super) fn adopt_authorities(&self, other: &PeerAdmission) {
        let configured = other.configured.borrow().clone();
        self.configured.send_replace(configured);
    }

    /// Returns the nodes that the configured CAs name as the holders of their keys.
    pub fn holders(&self) -> BTreeSet<NodeId> {
        self.configured.borrow().holders.clone()
    }

    /// Returns the connections that certificates have recently prevented.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Checks a certificate that has passed the TLS handshake.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Rejection> {
        let rules = Arc::clone(&self.rules.borrow());
        Presented(certificate).check(&rules, &self.configured.borrow().pem)
    }

    fn recognizes(&self, certificate: &CertificateDer<'_>) -> bool {
        let rules = Arc::clone(&self.rules.borrow());
        Presented(certificate).is_recognized(&rules)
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
    pub(super) cluster: Option<ClusterId>,
    pub(super) admission: PeerAdmission,
}

impl<V: ?Sized> PeerVerifier<V> {
    /// Records why a node of this cluster has failed the handshake. Returns an error whose TLS alert tells it the cause.
    fn refuse(&self, leaf: &CertificateDer<'_>, error: Error) -> Error {
        let Error::InvalidCertificate(invalid) = &error else { return error };
        let Some((peer, _)) = identity_of(leaf).filter(|(_, cluster)| Some(*cluster) == self.cluster) else {
            return error;
        };
        let cause = match invalid {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Cause::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Cause::NotYetValid,
            CertificateError::UnknownIssuer
            | CertificateError::BadSignature
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                Cause::Rules(Presented(leaf).explain_unknown_authority(&self.admission.rules.borrow()))
            }
            _ => return error,
        };
        self.admission.refusals.record(Refusal::OfPeer(peer, cause));
        match cause {
            Cause::Rules(Rejection::Revoked | Rejection::ReplacedAuthority) => CertificateError::Revoked.into(),
            Cause::Rules(Rejection::MissedRotation) => CertificateError::ApplicationVerificationFailure.into(),
            Cause::Rules(Rejection::UnknownAuthority) => CertificateError::BadSignature.into(),
            _ => error,
        }
    }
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
            return self
                .configured
                .verify_server_cert(leaf, chain, name, ocsp, now)
                .map_err(|error| self.refuse(leaf, error));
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
            self.configured.verify_client_cert(leaf, chain, now).map_err(|error| self.refuse(leaf, error))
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
