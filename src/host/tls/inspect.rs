//! Reads the node, key and signer of a certificate.

use dunlin_core::control::AuthorityOrigin;
use dunlin_model::base::{ClusterId, NodeId, WallTime};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::time::ASN1Time;

/// Returns the node and cluster that a certificate names, or `None` unless it names exactly one node.
pub fn identity_of(certificate: &CertificateDer<'_>) -> Option<(NodeId, ClusterId)> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    let mut identities = parsed.valid_dns_names().filter_map(|name| {
        let (node, cluster) = name.strip_suffix(".dunlin")?.split_once('.')?;
        Some((node.parse().ok()?, cluster.parse().ok()?))
    });
    let identity = identities.next()?;
    identities.next().is_none().then_some(identity)
}

/// Returns the hash of a certificate's public key, or `None` if the certificate is malformed.
pub fn key_hash(certificate: &CertificateDer<'_>) -> Option<blake3::Hash> {
    Some(blake3::hash(&webpki::EndEntityCert::try_from(certificate).ok()?.subject_public_key_info()))
}

/// Returns the start and the end of a certificate's validity, or `None` if the certificate is malformed.
pub fn validity_of(certificate: &CertificateDer<'_>) -> Option<(WallTime, WallTime)> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let wall = |time: ASN1Time| WallTime(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000));
    Some((wall(parsed.validity().not_before), wall(parsed.validity().not_after)))
}

/// Returns the organizational unit that records `origin` in the name of a CA.
pub(super) fn origin_unit(origin: AuthorityOrigin) -> String {
    format!("rotation {} held by {}", origin.rotations, origin.holder)
}

/// Returns the origin in the name of a certificate's signer. A CA is its own signer.
pub(super) fn origin_of(certificate: &CertificateDer<'_>) -> Option<AuthorityOrigin> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let unit = parsed.issuer().iter_organizational_unit().next()?.as_str().ok()?;
    let (rotations, holder) = unit.strip_prefix("rotation ")?.split_once(" held by ")?;
    Some(AuthorityOrigin { holder: holder.parse().ok()?, rotations: rotations.parse().ok()? })
}

/// Returns whether `certificate` is an unexpired node or client certificate from one of `authorities` (PEM).
pub fn is_signed_by(certificate: &CertificateDer<'_>, authorities: &str) -> bool {
    let authorities = certificates_in(authorities);
    let anchors: Vec<_> = authorities.iter().flat_map(webpki::anchor_from_trusted_cert).collect();
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|leaf| {
        leaf.verify_for_usage(algorithms, &anchors, &[], UnixTime::now(), webpki::KeyUsage::client_auth(), None, None)
            .is_ok()
    })
}

/// Returns the well-formed certificates in PEM text.
pub fn certificates_in(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect()
}

/// Returns whether a certificate is that of a client, and not that of a CA, a node or an HTTPS server.
pub fn is_for_client(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let allows_clients =
        parsed.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth));
    allows_clients && !parsed.is_ca() && identity_of(certificate).is_none()
}
