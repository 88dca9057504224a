//! HTTPS: the server certificate, optional client certificates, and reloading without a restart.

use arc_swap::ArcSwap;
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{HostPattern, Tls};
use dunlin_host::tls::certificates::{CertificateError, expires_at, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;
use x509_parser::extensions::GeneralName;

/// How often the files are checked for changes. Short, so that a leaked key can be replaced quickly.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The paths of the PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpTlsFiles {
    /// The server certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The private key of the server certificate.
    pub key: PathBuf,
    /// The certificate authorities that client certificates are verified against.
    pub client_ca: Option<PathBuf>,
}

/// The TLS configuration for new connections. A reload does not affect existing connections.
#[derive(Debug)]
pub struct HttpTls {
    files: HttpTlsFiles,
    current: ArcSwap<ServerConfig>,
    /// The DNS names of the server certificate.
    names: ArcSwap<Vec<HostPattern>>,
    /// The earliest expiry time in the certificate chain, as Unix time in seconds.
    expires_at: AtomicI64,
    /// The digest of the last files that were tried, so that invalid files are reported only once.
    last_digest: Mutex<blake3::Hash>,
}

struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    client_ca: Option<Vec<u8>>,
}

impl HttpTls {
    /// Loads the files named in the `[tls]` settings. Returns `None` if HTTPS is not configured.
    pub fn from_settings(tls: &Tls) -> Result<Option<Arc<HttpTls>>, ServeError> {
        let Some((certificate, key)) = tls.http_certificate.clone().zip(tls.http_key.clone()) else { return Ok(None) };
        let loaded = HttpTls::load(HttpTlsFiles { certificate, key, client_ca: tls.http_client_ca.clone() });
        Ok(Some(Arc::new(loaded.map_err(|error| ServeError::Refused(format!("tls.http_certificate: {error}")))?)))
    }

    /// Loads the files. Fails if one is unreadable or invalid, or if the key does not match the certificate.
    pub fn load(files: HttpTlsFiles) -> Result<HttpTls, CertificateError> {
        let contents = files.read()?;
        let current = ArcSwap::from_pointee(contents.config()?);
        let expires_at = AtomicI64::new(contents.expires_at());
        let names = ArcSwap::from_pointee(contents.names().unwrap_or_default());
        Ok(HttpTls { files, current, names, expires_at, last_digest: Mutex::new(contents.digest()) })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current.load_full())
    }

    /// Returns whether `host` matches a DNS name of the server certificate.
    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        self.names.load().iter().any(|name| name.matches(host))
    }

    /// Returns the earliest expiry time in the certificate chain, as Unix time in seconds.
    pub fn expires_at(&self) -> i64 {
        self.expires_at.load(Ordering::Relaxed)
    }

    fn has_expired(&self, now: UnixTime) -> bool {
        i128::from(self.expires_at()) < i128::from(now.as_secs())
    }

    /// Reloads the files whenever they change, and logs the expiry of the certificate once. Never returns.
    pub(super) async fn watch_files(self: Arc<Self>) {
        let mut had_expired = false;
        loop {
            // An expired certificate stays in use, because the local clock may be wrong.
            let has_expired = self.has_expired(UnixTime::now());
            if has_expired && !had_expired {
                let file = self.files.certificate.display().to_string();
                tracing::error!(%file, "the HTTPS certificate or one in its chain has expired; replace the file");
            }
            had_expired = has_expired;
            next_tick(RELOAD_INTERVAL).await;
            let tls = Arc::clone(&self);
            // File reads can block.
            let reloaded = tokio::task::spawn_blocking(move || tls.reload()).await;
            match reloaded {
                Ok(Ok(true)) => tracing::info!("reloaded the HTTP certificates"),
                Ok(Ok(false)) | Err(_) => {}
                Ok(Err(error)) => {
                    tracing::error!(%error, "failed to reload the HTTP certificates; keeping the previous ones")
                }
            }
        }
    }

    /// Loads the files if they have changed, and returns whether they had. If only one of the certificate and the key
    /// has been replaced so far, this fails, and succeeds once the other one is replaced.
    fn reload(&self) -> Result<bool, CertificateError> {
        let contents = self.files.read()?;
        let digest = contents.digest();
        let before = std::mem::replace(&mut *self.last_digest.lock().unwrap_or_else(PoisonError::into_inner), digest);
        if before == digest {
            return Ok(false);
        }
        self.current.store(Arc::new(contents.config()?));
        self.names.store(Arc::new(contents.names().unwrap_or_default()));
        self.expires_at.store(contents.expires_at(), Ordering::Relaxed);
        Ok(true)
    }
}

impl HttpTlsFiles {
    fn read(&self) -> Result<Contents, CertificateError> {
        let read = |path: &PathBuf| {
            dunlin_host::text::read_pem(path)
                .map(String::into_bytes)
                .map_err(|error| CertificateError::File { path: path.display().to_string(), error })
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

    /// Returns the DNS names of the first certificate, or `None` if it has no subject alternative names.
    fn names(&self) -> Option<Vec<HostPattern>> {
        let certificate = CertificateDer::from_pem_slice(&self.certificate).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate).ok()?;
        let names = parsed.subject_alternative_name().ok()??.value.general_names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => name.parse().ok(),
            _ => None,
        });
        Some(names.collect())
    }

    /// Returns `i64::MAX` if no certificate can be parsed.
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
                // A client without a certificate can still use a token or password.
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
                builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            }
        };
        let mut config = builder.with_single_cert(chain, key)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    fn write(files: &HttpTlsFiles, name: &str) {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(&files.certificate, certificate.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
    }

    #[test]
    fn reload_succeeds_once_both_certificate_and_key_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let files = HttpTlsFiles { certificate: path("c.pem"), key: path("k.pem"), client_ca: None };
        write(&files, "one");
        let tls = HttpTls::load(files.clone()).unwrap();
        assert!(!tls.reload().unwrap());
        let end = u64::try_from(tls.expires_at()).unwrap();
        let has_expired = |seconds| tls.has_expired(UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
        assert_eq!([end, end + 1].map(has_expired), [false, true]);
        let old_key = std::fs::read(&files.key).unwrap();
        write(&files, "two");
        let new_key = std::fs::read(&files.key).unwrap();
        std::fs::write(&files.key, old_key).unwrap();
        let before = tls.current.load_full();
        assert!(tls.reload().is_err(), "the key does not match yet");
        assert!(!tls.reload().unwrap(), "the same error is reported only once");
        assert!(Arc::ptr_eq(&before, &tls.current.load_full()));
        std::fs::write(&files.key, new_key).unwrap();
        assert!(tls.reload().unwrap() && !Arc::ptr_eq(&before, &tls.current.load_full()));
    }
}
