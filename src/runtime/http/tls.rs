//! HTTPS: the certificate that clients see, who may show one of its own, and new ones without a restart.

use crate::runtime::process::aligned_timer::next_tick;
use crate::runtime::process::error::ServeError;
use crate::runtime::settings::Tls;
use crate::runtime::tls::certificates::{CertificateError, expires_at, provider};
use arc_swap::ArcSwap;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;

/// Between two looks at the files: a certificate is replaced days before it expires, a leaked key at once.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Where the files are (PEM).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpTlsFiles {
    /// The certificate and those between it and its authority.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// Authorities whose certificates clients may show.
    pub client_ca: Option<PathBuf>,
}

/// What new connections are met with. Those that stand keep what they began with.
#[derive(Debug)]
pub struct HttpTls {
    files: HttpTlsFiles,
    current: ArcSwap<ServerConfig>,
    /// When the first of the certificates expires that are shown, in seconds since 1970.
    expires_at: AtomicI64,
    /// Which contents were tried last, good or not: each bad one is told of once.
    last_digest: Mutex<blake3::Hash>,
}

/// The files as they were read.
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    client_ca: Option<Vec<u8>>,
}

impl HttpTls {
    /// Loads the files named in the `[tls]` settings. Returns `None` if HTTPS is not configured.
    pub(crate) fn from_settings(tls: &Tls) -> Result<Option<Arc<HttpTls>>, ServeError> {
        let Some((certificate, key)) = tls.http_certificate.clone().zip(tls.http_key.clone()) else { return Ok(None) };
        let loaded = HttpTls::load(HttpTlsFiles { certificate, key, client_ca: tls.http_client_ca.clone() });
        Ok(Some(Arc::new(loaded.map_err(|error| ServeError::Refused(format!("tls.http_certificate: {error}")))?)))
    }

    /// Reads the files; fails if they do not fit together.
    pub fn load(files: HttpTlsFiles) -> Result<HttpTls, CertificateError> {
        let contents = files.read()?;
        let current = ArcSwap::from_pointee(contents.config()?);
        let expires_at = AtomicI64::new(contents.expires_at());
        Ok(HttpTls { files, current, expires_at, last_digest: Mutex::new(contents.digest()) })
    }

    /// For one more connection.
    pub(super) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current.load_full())
    }

    /// When the certificate expires, in seconds since 1970.
    pub(super) fn expires_at(&self) -> i64 {
        self.expires_at.load(Ordering::Relaxed)
    }

    /// Looks at the files again and again, for ever.
    pub(super) async fn watch_files(self: Arc<Self>) {
        loop {
            next_tick(RELOAD_INTERVAL).await;
            let tls = Arc::clone(&self);
            // Files may be on a disk that takes its time.
            let reloaded = tokio::task::spawn_blocking(move || tls.reload()).await;
            match reloaded {
                Ok(Ok(true)) => tracing::info!("new HTTP certificates are in use"),
                Ok(Ok(false)) | Err(_) => {}
                Ok(Err(error)) => tracing::error!(%error, "new HTTP certificates are not used; the old ones stay"),
            }
        }
    }

    /// Takes new contents of the files, if there are any. Half of a replacement does not fit together, and is looked at
    /// again when the other half is there.
    fn reload(&self) -> Result<bool, CertificateError> {
        let contents = self.files.read()?;
        let digest = contents.digest();
        let before = std::mem::replace(&mut *self.last_digest.lock().unwrap_or_else(PoisonError::into_inner), digest);
        if before == digest {
            return Ok(false);
        }
        self.current.store(Arc::new(contents.config()?));
        self.expires_at.store(contents.expires_at(), Ordering::Relaxed);
        Ok(true)
    }
}

impl HttpTlsFiles {
    fn read(&self) -> Result<Contents, CertificateError> {
        let read = |path: &PathBuf| {
            std::fs::read(path).map_err(|error| CertificateError::File { path: path.display().to_string(), error })
        };
        let client_ca = self.client_ca.as_ref().map(read).transpose()?;
        Ok(Contents { certificate: read(&self.certificate)?, key: read(&self.key)?, client_ca })
    }
}

impl Contents {
    fn digest(&self) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        for part in [Some(&self.certificate), Some(&self.key), self.client_ca.as_ref()] {
            let part = part.map_or(&[][..], Vec::as_slice);
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        hasher.finalize()
    }

    /// For ever, if no certificate says.
    fn expires_at(&self) -> i64 {
        let chain = CertificateDer::pem_slice_iter(&self.certificate).flatten();
        chain.filter_map(|certificate| expires_at(&certificate)).min().unwrap_or(i64::MAX)
    }

    fn config(&self) -> Result<ServerConfig, CertificateError> {
        let chain = CertificateDer::pem_slice_iter(&self.certificate).collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(&self.key)?;
        let builder =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13])?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(authorities) => {
                let mut roots = RootCertStore::empty();
                for authority in CertificateDer::pem_slice_iter(authorities) {
                    roots.add(authority?)?;
                }
                // Who has none may have a token.
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
                builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            }
        };
        let mut config = builder.with_single_cert(chain, key)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Whom a certificate names: its subject's common name.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    parsed.subject().iter_common_name().next()?.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    fn write(files: &HttpTlsFiles, name: &str) -> Vec<u8> {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(&files.certificate, certificate.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        certificate.der().to_vec()
    }

    #[test]
    fn new_files_are_taken_once_both_are_there() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let files = HttpTlsFiles { certificate: path("c.pem"), key: path("k.pem"), client_ca: None };
        let der = write(&files, "one");
        assert_eq!(common_name(&CertificateDer::from(der)).as_deref(), Some("one"));
        let tls = HttpTls::load(files.clone()).unwrap();
        assert!(!tls.reload().unwrap());
        let old_key = std::fs::read(&files.key).unwrap();
        write(&files, "two");
        let new_key = std::fs::read(&files.key).unwrap();
        std::fs::write(&files.key, old_key).unwrap();
        let before = tls.current.load_full();
        assert!(tls.reload().is_err(), "half of it");
        assert!(!tls.reload().unwrap(), "told once");
        assert!(Arc::ptr_eq(&before, &tls.current.load_full()));
        std::fs::write(&files.key, new_key).unwrap();
        assert!(tls.reload().unwrap() && !Arc::ptr_eq(&before, &tls.current.load_full()));
    }
}
