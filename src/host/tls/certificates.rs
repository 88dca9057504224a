//! The cluster's certificate authority (CA), node certificates, and the mutual TLS configuration built from them.

use super::admission::{PeerAdmission, PeerVerifier};
use super::inspect::{identity_of, key_hash, origin_unit};
use dunlin_core::control::AuthorityOrigin;
use dunlin_model::base::{ClusterId, NodeId};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{CipherSuite, RootCertStore};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::client_certificate::ISSUED_AT;

/// A time in the past (January 2025), since the Unix epoch. A clock that shows an earlier time is wrong.
const EARLIEST_ISSUE: Duration = Duration::from_secs(1_735_689_600);

/// Maximum number of trusted CAs that an issuer sends in a handshake. Each rotation adds one to the front of its list.
const MAX_SENT_AUTHORITIES: usize = 4;

/// Validity of all certificates: 20 years, because nodes do not renew them automatically.
const VALIDITY: Duration = Duration::from_secs(20 * 365 * 24 * 3600);

/// A cluster's certificate authority. Anyone who has its private key can add nodes to the cluster.
pub struct Authority {
    cluster: ClusterId,
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its private key.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate (PEM).
    pub certificate_pem: String,
    /// The private key (PEM, PKCS #8).
    pub key_pem: String,
}

/// A node's trusted CAs, certificate and key, used for both outgoing and incoming connections.
#[derive(Clone)]
pub struct TlsFiles {
    roots: Arc<RootCertStore>,
    authorities: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKeyDer<'static>>,
    anonymous: AnonymousPolicy,
    admission: PeerAdmission,
}

/// How to treat clients without a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AnonymousPolicy {
    Refused,
    /// They may connect with this ALPN protocol only.
    AllowedFor(&'static [u8]),
}

/// A certificate issued for a signing request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedCertificate {
    /// The certificate (PEM).
    pub certificate_pem: String,
    /// The [`key_hash`] of the certificate.
    pub key_hash: [u8; 32],
}

/// An error in creating, reading or using a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// Generating or parsing a certificate failed.
    #[error("certificate: {0}")]
    Generate(#[from] rcgen::Error),
    /// A PEM section is missing or malformed.
    #[error("PEM: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    /// rustls rejected the certificate or key.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The CA certificates cannot be used for verification.
    #[error("certificate authorities: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// A file cannot be read.
    #[error("{path}: {error}")]
    File {
        /// The file's path.
        path: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The certificate was signed by another CA.
    #[error("the certificate is not signed by this cluster's authority")]
    UnknownIssuer,
    /// The private key does not match the certificate.
    #[error("the private key does not match the certificate")]
    KeyMismatch,
    /// The certificate names no node, or more than one.
    #[error("the certificate must name exactly one node of one cluster")]
    NoNodeIdentity,
    /// The certificate belongs to another node or cluster.
    #[error("the certificate is not for node {node} of cluster {cluster}")]
    WrongName {
        /// The expected node.
        node: NodeId,
        /// The expected cluster.
        cluster: ClusterId,
    },
}

impl Authority {
    /// Generates a CA for `cluster` (ECDSA P-256, valid for 20 years).
    pub fn generate(cluster: ClusterId) -> Result<Self, CertificateError> {
        Self::generate_with_origin(cluster, None)
    }

    /// Like [`Self::generate`], and records `origin` in the CA's name.
    pub fn generate_with_origin(cluster: ClusterId, origin: Option<AuthorityOrigin>) -> Result<Self, CertificateError> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, cluster_name(cluster));
        if let Some(origin) = origin {
            params.distinguished_name.push(DnType::OrganizationalUnitName, origin_unit(origin));
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let params = with_validity(params);
        let key = KeyPair::generate()?;
        let certificate_pem = params.self_signed(&key)?.pem();
        Ok(Self { cluster, certificate_pem, issuer: Issuer::new(params, key) })
    }

    /// Loads a CA from its private key and the trusted certificates. Fails unless one of them matches the key.
    pub fn from_pem(cluster: ClusterId, certificate_pem: &str, key_pem: &str) -> Result<Self, CertificateError> {
        let key = KeyPair::from_pem(key_pem)?;
        let der = certificate_of(&key, certificate_pem)?;
        let issuer = Issuer::from_ca_cert_der(&der, key)?;
        Ok(Self { cluster, certificate_pem: certificate_pem.into(), issuer })
    }

    /// Like [`Self::from_pem`], but from files.
    pub fn load(cluster: ClusterId, ca: &Path, key: &Path) -> Result<Self, CertificateError> {
        Self::from_pem(cluster, &read(ca)?, &read(key)?)
    }

    /// Issues a key and certificate for `node`, valid for both server and client authentication.
    pub fn issue(&self, node: NodeId) -> Result<IssuedCertificate, CertificateError> {
        let key = KeyPair::generate()?;
        let certificate_pem = self.params(node)?.signed_by(&key, &self.issuer)?.pem();
        Ok(IssuedCertificate { certificate_pem, key_pem: key.serialize_pem() })
    }

    /// Issues a key and HTTPS server certificate for these DNS names and IP addresses. It does not name a node, so
    /// peers reject it.
    pub fn issue_http(&self, names: &[String]) -> Result<IssuedCertificate, CertificateError> {
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, names.first().map_or("", String::as_str));
        self.issue_for(params, ExtendedKeyUsagePurpose::ServerAuth)
    }

    /// Issues a key and HTTPS client certificate for `user`. It does not name a node, so peers reject it.
    pub fn issue_client(&self, user: &str) -> Result<IssuedCertificate, CertificateError> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, user);
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{ISSUED_AT}{now_ms}"));
        self.issue_for(params, ExtendedKeyUsagePurpose::ClientAuth)
    }

    fn issue_for(
        &self,
        mut params: CertificateParams,
        purpose: ExtendedKeyUsagePurpose,
    ) -> Result<IssuedCertificate, CertificateError> {
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![purpose];
        let key = KeyPair::generate()?;
        let certificate_pem = with_validity(params).signed_by(&key, &self.issuer)?.pem();
        Ok(IssuedCertificate { certificate_pem, key_pem: key.serialize_pem() })
    }

    /// Issues a certificate for `node` from a DER signing request. Only the public key is taken from the request, after
    /// its signature has been verified.
    pub fn sign(&self, node: NodeId, request: &[u8]) -> Result<SignedCertificate, CertificateError> {
        let request = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request))?;
        let key_hash = *blake3::hash(&request.public_key.subject_public_key_info()).as_bytes();
        let certificate_pem = self.params(node)?.signed_by(&request.public_key, &self.issuer)?.pem();
        Ok(SignedCertificate { certificate_pem, key_hash })
    }

    fn params(&self, node: NodeId) -> Result<CertificateParams, CertificateError> {
        let names = vec![node_name(node, self.cluster), cluster_name(self.cluster)];
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, node.to_string());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        Ok(with_validity(params))
    }

    /// Derives a secret for the purpose `context` from the CA's private key.
    pub fn derived_secret(&self, context: &str) -> [u8; 32] {
        blake3::derive_key(context, self.issuer.key().serialized_der())
    }

    /// Returns the fingerprint of the CA certificate.
    pub fn fingerprint(&self) -> Result<[u8; 32], CertificateError> {
        Ok(fingerprint(&certificate_of(self.issuer.key(), &self.certificate_pem)?))
    }

    /// Returns the CA certificate (PEM).
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the CA's private key (PEM, PKCS #8).
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }
}

fn certificate_of(key: &KeyPair, certificates: &str) -> Result<CertificateDer<'static>, CertificateError> {
    let wanted = Some(blake3::hash(&key.subject_public_key_info()));
    let all = CertificateDer::pem_slice_iter(certificates.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    all.into_iter().find(|certificate| key_hash(certificate) == wanted).ok_or(CertificateError::KeyMismatch)
}

fn read(path: &Path) -> Result<String, CertificateError> {
    crate::text::read_pem(path).map_err(|error| CertificateError::File { path: path.display().to_string(), error })
}

impl TlsFiles {
    /// Loads the trusted CAs, the node's certificate and its key from PEM files. `ca` holds two certificates during a
    /// CA rotation.
    pub fn load(ca: &Path, certificate: &Path, key: &Path) -> Result<Self, CertificateError> {
        Self::from_pem(&read(ca)?, &read(certificate)?, &read(key)?)
    }

    /// Issues a certificate for `node` in memory, and trusts the CAs of `authority`.
    pub fn self_issued(authority: &Authority, node: NodeId) -> Result<Self, CertificateError> {
        let issued = authority.issue(node)?;
        Self::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem)
    }

    /// Like [`Self::load`], but from PEM text. Fails if the key does not match the certificate, so that the error
    /// appears at startup rather than on the first connection.
    pub fn from_pem(ca: &str, certificate: &str, key: &str) -> Result<Self, CertificateError> {
        let authorities = CertificateDer::pem_slice_iter(ca.as_bytes()).collect::<Result<Vec<_>, _>>()?;
        let mut roots = RootCertStore::empty();
        authorities.iter().try_for_each(|root| roots.add(root.clone()))?;
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>()?;
        let key = Arc::new(PrivateKeyDer::from_pem_slice(key.as_bytes())?);
        let roots = Arc::new(roots);
        let anonymous = AnonymousPolicy::Refused;
        let tls = Self { roots, authorities, chain, key, anonymous, admission: PeerAdmission::trusting(ca) };
        tls.client(b"")?;
        tls.server(b"")?;
        Ok(tls)
    }

    /// Returns the node named by the certificate. Fails unless it names exactly one.
    pub fn node(&self) -> Result<NodeId, CertificateError> {
        self.identity().map(|(node, _)| node)
    }

    /// Returns the cluster named by the certificate. Fails unless it names exactly one node.
    pub fn cluster(&self) -> Result<ClusterId, CertificateError> {
        self.identity().map(|(_, cluster)| cluster)
    }

    /// Applies the cluster's rules to the peers' certificates. `admission` takes over the CAs of these files.
    pub fn with_admission(mut self, admission: PeerAdmission) -> Self {
        admission.adopt_authorities(&self.admission);
        self.admission = admission;
        self
    }

    /// Accepts clients without a certificate, for the ALPN `protocol` only. The server then includes the CA in its
    /// chain, so that a client can verify it with only the CA's fingerprint.
    pub fn allowing_anonymous(mut self, protocol: &'static [u8]) -> Self {
        self.anonymous = AnonymousPolicy::AllowedFor(protocol);
        self
    }

    /// Returns the rules for the peers' certificates.
    pub fn admission(&self) -> &PeerAdmission {
        &self.admission
    }

    /// Returns the node's certificate.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.chain.first()
    }

    /// Checks that a trusted CA signed the node's certificate. Otherwise the problem would appear only in the peers'
    /// logs. Expiry is left to the peers, because the local clock may be wrong.
    pub fn check_signed(&self) -> Result<(), CertificateError> {
        let (node, cluster) = self.identity()?;
        let Some(leaf) = self.chain.first() else { return Ok(()) };
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider()).build()?;
        let name = ServerName::try_from(node_name(node, cluster)).map_err(|_| CertificateError::NoNodeIdentity)?;
        let rest = self.chain.get(1..).unwrap_or_default();
        match verifier.verify_server_cert(leaf, rest, &name, &[], UnixTime::now()) {
            Err(rustls::Error::InvalidCertificate(
                rustls::CertificateError::UnknownIssuer | rustls::CertificateError::BadSignature,
            )) => Err(CertificateError::UnknownIssuer),
            _ => Ok(()),
        }
    }

    /// Returns the expiry times of the node's certificate and of the longest-lived CA, in Unix seconds.
    pub fn expiries(&self) -> [Option<i64>; 2] {
        [self.chain.iter().filter_map(expires_at).min(), self.authorities.iter().filter_map(expires_at).max()]
    }

    fn verifier<V: ?Sized>(&self, configured: Arc<V>) -> Arc<PeerVerifier<V>> {
        Arc::new(PeerVerifier { configured, cluster: self.cluster().ok(), admission: self.admission.clone() })
    }

    fn identity(&self) -> Result<(NodeId, ClusterId), CertificateError> {
        self.chain.first().and_then(identity_of).ok_or(CertificateError::NoNodeIdentity)
    }

    /// Fails unless the certificate belongs to `node` in `cluster`.
    pub fn check(&self, node: NodeId, cluster: ClusterId) -> Result<(), CertificateError> {
        if self.identity()? == (node, cluster) { Ok(()) } else { Err(CertificateError::WrongName { node, cluster }) }
    }

    /// Returns the configuration for outgoing connections: TLS 1.3 without session resumption, so that every connection
    /// is authenticated.
    pub fn client(&self, protocol: &[u8]) -> Result<Arc<QuicClientConfig>, CertificateError> {
        let configured = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider()).build()?;
        let mut config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(configured))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![protocol.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(QuicClientConfig::try_from(config).map_err(no_initial_suite)?))
    }

    /// Returns the configuration for incoming connections. If anonymous clients are allowed, the client certificate is
    /// optional and the code that accepts the connection must check it.
    pub fn server(&self, protocol: &[u8]) -> Result<Arc<QuicServerConfig>, CertificateError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        let mut protocols = vec![protocol.to_vec()];
        let mut chain = self.chain.clone();
        let verifier = match self.anonymous {
            AnonymousPolicy::Refused => verifier.build()?,
            AnonymousPolicy::AllowedFor(protocol) => {
                protocols.push(protocol.to_vec());
                chain.extend(self.authorities.iter().take(MAX_SENT_AUTHORITIES).cloned());
                verifier.allow_unauthenticated().build()?
            }
        };
        let mut config = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(self.verifier(verifier))
            .with_single_cert(chain, self.key.clone_key())?;
        config.alpn_protocols = protocols;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(QuicServerConfig::try_from(config).map_err(no_initial_suite)?))
    }
}

/// Returns the TLS server name of a node.
pub fn node_name(node: NodeId, cluster: ClusterId) -> String {
    format!("{node}.{}", cluster_name(cluster))
}

/// Returns the TLS server name shared by all nodes of a cluster, used when the peer's id is not known yet.
pub fn cluster_name(cluster: ClusterId) -> String {
    format!("{cluster}.dunlin")
}

/// Returns the expiry time of a certificate in Unix seconds.
pub fn expires_at(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}

/// Returns the BLAKE3 hash of a certificate.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    *blake3::hash(certificate).as_bytes()
}

/// Sets the validity period. It starts in 1970, because nodes must connect before they can measure their clock skew.
fn with_validity(mut params: CertificateParams) -> CertificateParams {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch;
    params.not_after = epoch + now.max(EARLIEST_ISSUE) + VALIDITY;
    params
}

/// Returns the ring provider restricted to TLS 1.3. AES-128 comes first, because ChaCha20 costs 22% more on CPUs with
/// AES instructions.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.retain(|suite| suite.tls13().is_some());
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn no_initial_suite(_: quinn::crypto::rustls::NoInitialCipherSuite) -> CertificateError {
    rustls::Error::General("the initial QUIC cipher suite is unavailable".into()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(0xc1);

    fn der(issued: &IssuedCertificate) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap()
    }

    fn tls(ca: &Authority, issued: &IssuedCertificate) -> Result<TlsFiles, CertificateError> {
        TlsFiles::from_pem(ca.certificate_pem(), &issued.certificate_pem, &issued.key_pem)
    }

    #[test]
    fn certificate_names_its_node_and_cluster() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let issued = authority.issue(NodeId(7)).unwrap();
        assert_eq!(identity_of(&der(&issued)), Some((NodeId(7), CLUSTER)));
        let tls = tls(&authority, &issued).unwrap();
        assert_eq!((tls.node().unwrap(), tls.cluster().unwrap()), (NodeId(7), CLUSTER));
        assert!(tls.check(NodeId(7), CLUSTER).is_ok());
        assert!(matches!(tls.check(NodeId(8), CLUSTER), Err(CertificateError::WrongName { .. })));
        assert!(matches!(tls.check(NodeId(7), ClusterId(1)), Err(CertificateError::WrongName { .. })));
        let end = (SystemTime::now() + VALIDITY).duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
        assert!(tls.expiries().iter().all(|expires_at| (end - 60..=end).contains(&expires_at.unwrap())));
    }

    #[test]
    fn certificate_is_valid_for_a_verifier_whose_clock_is_decades_behind() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let issued = authority.issue(NodeId(7)).unwrap();
        let roots = tls(&authority, &issued).unwrap().roots;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider()).build().unwrap();
        let name = ServerName::try_from(node_name(NodeId(7), CLUSTER)).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1));
        verifier.verify_server_cert(&der(&issued), &[], &name, &[], now).unwrap();
    }

    #[test]
    fn certificate_naming_two_nodes_has_no_identity() {
        let names = vec![node_name(NodeId(1), CLUSTER), node_name(NodeId(2), CLUSTER)];
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        assert_eq!(identity_of(certificate.der()), None);
    }

    #[test]
    fn authority_round_trips_through_pem() {
        let first = Authority::generate(CLUSTER).unwrap();
        let again = Authority::from_pem(CLUSTER, first.certificate_pem(), &first.key_pem()).unwrap();
        assert!(tls(&first, &again.issue(NodeId(7)).unwrap()).is_ok());
    }

    #[test]
    fn certificate_from_another_authority_is_detected() {
        let (one, two) = (Authority::generate(CLUSTER).unwrap(), Authority::generate(CLUSTER).unwrap());
        assert!(tls(&one, &one.issue(NodeId(7)).unwrap()).unwrap().check_signed().is_ok());
        let foreign = tls(&one, &two.issue(NodeId(7)).unwrap()).unwrap().check_signed();
        assert!(matches!(foreign, Err(CertificateError::UnknownIssuer)));
    }

    #[test]
    fn only_the_public_key_is_taken_from_a_signing_request() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let key = KeyPair::generate().unwrap();
        let requested = CertificateParams::new(vec![node_name(NodeId(1), CLUSTER)]).unwrap();
        let request = requested.serialize_request(&key).unwrap();
        let signed = authority.sign(NodeId(7), request.der()).unwrap();
        let issued = IssuedCertificate { certificate_pem: signed.certificate_pem, key_pem: key.serialize_pem() };
        assert_eq!(tls(&authority, &issued).unwrap().node().unwrap(), NodeId(7));
        let mut broken = request.der().to_vec();
        *broken.last_mut().unwrap() ^= 1;
        assert!(authority.sign(NodeId(7), &broken).is_err());
    }

    #[test]
    fn mismatched_key_is_rejected_on_load() {
        let (one, two) = (Authority::generate(CLUSTER).unwrap(), Authority::generate(CLUSTER).unwrap());
        let mixed = Authority::from_pem(CLUSTER, one.certificate_pem(), &two.key_pem());
        assert!(matches!(mixed, Err(CertificateError::KeyMismatch)));
        let (a, b) = (one.issue(NodeId(1)).unwrap(), one.issue(NodeId(2)).unwrap());
        let mixed = IssuedCertificate { certificate_pem: a.certificate_pem, key_pem: b.key_pem };
        assert!(tls(&one, &mixed).is_err());
    }
}
