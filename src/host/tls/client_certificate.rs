//! The fields of a client certificate that authentication needs.

use dunlin_model::base::WallTime;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::time::ASN1Time;

/// Precedes the issue time, in Unix milliseconds, in the organizational unit of the certificates from the cluster's CA.
/// Their validity starts in 1970, so it does not show that time.
pub(super) const ISSUED_AT: &str = "issued at ";

/// A parsed client certificate. Parsing does not verify the signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The BLAKE3 hash of the signed fields, as 64 hexadecimal digits. It excludes the signature, because anyone can turn
    /// an ECDSA signature into a second valid one.
    pub fingerprint: String,
    /// The common name of the subject.
    pub user: String,
    /// The issue time. For an external CA, this is the end of the first second of validity.
    pub issued_at: WallTime,
    /// The end of the last second of validity.
    pub expires_at: WallTime,
    /// The certificate itself, if a client has presented it in a chain that names a cluster's own CA.
    pub from_cluster_authority: Option<CertificateDer<'static>>,
}

impl ClientCertificate {
    /// Returns `None` if the certificate is malformed or has no common name.
    pub fn from_der(der: &CertificateDer<'_>) -> Option<ClientCertificate> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let end_of = |second: ASN1Time| WallTime(u64::try_from(second.timestamp()).unwrap_or(0) * 1000 + 999);
        let mut units = parsed.subject().iter_organizational_unit();
        let issued_at = units.find_map(|unit| unit.as_str().ok()?.strip_prefix(ISSUED_AT)?.parse().ok());
        let user = parsed.subject().iter_common_name().next()?.as_str().ok()?.to_owned();
        Some(ClientCertificate {
            fingerprint: blake3::hash(parsed.tbs_certificate.as_ref()).to_string(),
            user,
            issued_at: issued_at.map_or(end_of(parsed.validity().not_before), WallTime),
            expires_at: end_of(parsed.validity().not_after),
            from_cluster_authority: None,
        })
    }

    /// Like [`Self::from_der`], for the first certificate of a verified chain.
    pub fn from_chain(chain: &[CertificateDer<'static>]) -> Option<ClientCertificate> {
        // The whole chain counts, because a holder of the CA key can sign an intermediate CA with any name.
        let is_external = |der: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der).is_ok_and(|(_, parsed)| {
                !parsed.issuer().iter_common_name().any(|name| name.as_slice().ends_with(b".dunlin"))
            })
        };
        let leaf = chain.first()?;
        Some(ClientCertificate {
            from_cluster_authority: (!chain.iter().all(is_external)).then(|| leaf.clone()),
            ..Self::from_der(leaf)?
        })
    }

    /// Like [`Self::from_der`], for the first certificate in PEM text.
    pub fn from_pem(pem: &str) -> Option<ClientCertificate> {
        Self::from_der(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_certificate_fingerprint_ignores_the_signature() {
        let (params, key) = (rcgen::CertificateParams::default(), rcgen::KeyPair::generate().unwrap());
        let [first, second] = [(); 2].map(|()| params.self_signed(&key).unwrap());
        assert_ne!(first.der(), second.der());
        assert_eq!(
            ClientCertificate::from_der(first.der()).unwrap(),
            ClientCertificate::from_der(second.der()).unwrap()
        );
    }
}
