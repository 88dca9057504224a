//! TLS server verification for a client that has only the fingerprint of the cluster's CA or of the issuer's key.

use dunlin_host::tls::certificates::{fingerprint, provider};
use dunlin_host::tls::inspect::key_hash;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Accepts a server if its chain includes the CA with the pinned fingerprint, that CA signed its certificate, and the
/// certificate matches the server name. Also accepts a server whose public key has the pinned hash.
#[derive(Debug)]
pub(super) struct PinnedVerifier {
    authority: [u8; 32],
    provider: Arc<CryptoProvider>,
    mismatch: AtomicBool,
}

impl PinnedVerifier {
    pub(super) fn new(authority: [u8; 32]) -> Arc<Self> {
        Arc::new(Self { authority, provider: provider(), mismatch: AtomicBool::new(false) })
    }

    /// Returns whether a server has presented a chain without the pinned CA.
    pub(super) fn saw_other_authority(&self) -> bool {
        self.mismatch.load(Ordering::Relaxed)
    }
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if key_hash(end_entity).is_some_and(|key| key == self.authority) {
            return Ok(ServerCertVerified::assertion());
        }
        let Some(authority) = intermediates.iter().find(|shown| fingerprint(shown) == self.authority) else {
            self.mismatch.store(true, Ordering::Relaxed);
            // The alert for an unknown CA would make a new cluster take this node for a member of an older one.
            return Err(CertificateError::NotValidForName.into());
        };
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, &[], server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
