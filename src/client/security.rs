//! Client credentials and TLS settings.

use super::ClientError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_model::filter::without_byte_order_mark;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for establishing a TCP connection. It leaves time to retransmit a lost SYN. Nothing has been sent when it
/// expires, so the request can safely go to another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Credentials and TLS settings for a cluster. The default sends no credentials and trusts the system's root CAs.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// Marked as sensitive, so `Debug` output omits it.
    authorization: Option<HeaderValue>,
    authorities: Option<Vec<CertificateDer<'static>>>,
    certificate: Option<ClientCertificate>,
    accepts_any_server: bool,
}

/// A client certificate chain. Clones share the private key.
#[derive(Clone)]
struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKeyDer<'static>>,
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientCertificate({} in the chain)", self.chain.len())
    }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, ClientError> {
    match CertificateDer::pem_slice_iter(without_byte_order_mark(pem)).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => {
            Err(ClientError::Security("the file has no line -----BEGIN CERTIFICATE-----, so it is not PEM".into()))
        }
        read => read.map_err(|error| ClientError::Security(error.to_string())),
    }
}

impl Security {
    /// Accepts any server certificate. This is only for health checks: never add credentials or send data.
    pub fn unverified() -> Security {
        Security { accepts_any_server: true, ..Security::default() }
    }

    /// Authenticates with a bearer token.
    pub fn token(self, token: &str) -> Result<Security, ClientError> {
        self.authorized(&format!("Bearer {token}"))
    }

    /// Authenticates with HTTP Basic credentials, given as `NAME:PASSWORD`.
    pub fn user(self, name_and_password: &str) -> Result<Security, ClientError> {
        self.authorized(&format!("Basic {}", STANDARD.encode(name_and_password)))
    }

    /// Trusts only the CA certificates in `pem`, instead of the system's root CAs.
    pub fn authorities(mut self, pem: &[u8]) -> Result<Security, ClientError> {
        self.authorities = Some(certificates(pem)?);
        Ok(self)
    }

    /// Authenticates with a TLS client certificate and its private key, both in PEM format.
    pub fn certificate(mut self, certificate_pem: &[u8], key_pem: &[u8]) -> Result<Security, ClientError> {
        let refused = |error: rustls::pki_types::pem::Error| ClientError::Security(error.to_string());
        let chain = certificates(certificate_pem)?;
        let key = Arc::new(PrivateKeyDer::from_pem_slice(without_byte_order_mark(key_pem)).map_err(refused)?);
        self.certificate = Some(ClientCertificate { chain, key });
        Ok(self)
    }

    /// Returns the `Authorization` header value, for callers that serialize requests themselves.
    pub fn authorization(&self) -> Option<&HeaderValue> {
        self.authorization.as_ref()
    }

    fn authorized(mut self, text: &str) -> Result<Security, ClientError> {
        let refused =
            |_| ClientError::Security("the token contains characters that are not allowed in an HTTP header".into());
        let mut value = HeaderValue::from_str(text).map_err(refused)?;
        value.set_sensitive(true);
        self.authorization = Some(value);
        Ok(self)
    }

    /// Adds the `Authorization` header unless the request already has one.
    pub(super) fn add_authorization(&self, headers: &mut HeaderMap) {
        if let Some(authorization) = &self.authorization
            && !headers.contains_key(AUTHORIZATION)
        {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
    }

    /// Builds a connector that supports both `http` and `https` URLs.
    pub fn connector(&self, urls: &[String]) -> Result<HttpsConnector<HttpConnector>, ClientError> {
        let mut plain = HttpConnector::new();
        plain.set_nodelay(true);
        plain.set_connect_timeout(Some(CONNECT_TIMEOUT));
        plain.enforce_http(false);
        let failed = |error: &dyn fmt::Display| ClientError::Security(error.to_string());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| failed(&error))?;
        let config = match &self.authorities {
            None if self.accepts_any_server => {
                let verifier = AnyServer(provider.signature_verification_algorithms);
                config.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            // Loading the system's root CAs takes several milliseconds, so it is done only for HTTPS.
            None if urls.iter().any(|url| url.starts_with("https:")) => {
                config.with_native_roots().map_err(|error| failed(&error))?
            }
            authorities => {
                let mut roots = RootCertStore::empty();
                for authority in authorities.iter().flatten() {
                    roots.add(authority.clone()).map_err(|error| failed(&error))?;
                }
                config.with_root_certificates(roots)
            }
        };
        let config = match &self.certificate {
            None => config.with_no_client_auth(),
            Some(ClientCertificate { chain, key }) => {
                config.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(|error| failed(&error))?
            }
        };
        let connector = HttpsConnectorBuilder::new().with_tls_config(config);
        Ok(connector.https_or_http().enable_http1().wrap_connector(plain))
    }
}

/// The verifier of [`Security::unverified`].
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_sent_but_hidden_from_debug_output() {
        let security = Security::default().user("alice:hunter2").unwrap();
        let mut headers = HeaderMap::new();
        security.add_authorization(&mut headers);
        assert_eq!(headers[AUTHORIZATION].as_bytes(), b"Basic YWxpY2U6aHVudGVyMg==");
        assert!(!format!("{security:?}{headers:?}").contains("YWxp"));
        assert!(Security::default().token("a\nb").is_err());
    }
}
