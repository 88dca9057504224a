//! Command-line options for authentication and TLS.

use clap::Args;
use dunlin_client::{Client, ClientError, ClusterId, Security};
use dunlin_host::text::read_pem;
use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// Authentication and TLS options of every command that contacts a node.
#[derive(Debug, Clone, Default, Args)]
pub struct LoginArgs {
    /// The token or password.
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// Use only nodes of the cluster with this id, which `dunlin cluster status` shows [default: that of the URLs]
    #[arg(long, env = "DUNLIN_CLUSTER_ID", value_name = "ID")]
    pub(super) cluster_id: Option<ClusterId>,
    /// CA certificate (PEM) for verifying HTTPS nodes [default: the system's root CAs]
    #[arg(long, env = "DUNLIN_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Client certificate (PEM) to authenticate with
    #[arg(long, env = "DUNLIN_CERTIFICATE", value_name = "FILE", requires = "certificate_key")]
    pub certificate: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, env = "DUNLIN_CERTIFICATE_KEY", value_name = "FILE", requires = "certificate")]
    pub certificate_key: Option<PathBuf>,
}

/// Token or password options. Without either, requests have no `Authorization` header.
#[derive(Debug, Clone, Default, Args)]
pub struct CredentialArgs {
    /// Bearer token; prefer the environment variable, because arguments are visible to other local users
    #[arg(long, env = "DUNLIN_TOKEN", hide_env_values = true)]
    pub token: Option<Secret>,
    /// User name and password; ignored if a token is given
    #[arg(long, env = "DUNLIN_USER", hide_env_values = true, value_name = "NAME:PASSWORD")]
    pub user: Option<Secret>,
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl FromStr for Secret {
    type Err = Infallible;
    fn from_str(text: &str) -> Result<Secret, Infallible> {
        // Strip the byte-order mark and line ending left by reading a file. Keep spaces, which may be part of a password.
        Ok(Secret(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("...")
    }
}

impl Secret {
    /// Returns the secret in plain text.
    pub(crate) fn reveal(self) -> String {
        self.0
    }
}

impl LoginArgs {
    /// Returns these options with `token` as the credential, for only this cluster.
    pub(super) fn with_token(&self, token: String, cluster_id: Option<ClusterId>) -> LoginArgs {
        let credentials = CredentialArgs { token: Some(Secret(token)), user: None };
        LoginArgs { credentials, cluster_id, ..self.clone() }
    }

    /// Returns a secret that cannot be computed without both `seed` and these credentials.
    pub(crate) fn derive_secret(&self, seed: &[u8; 32]) -> anyhow::Result<[u8; 32]> {
        let mut hasher = blake3::Hasher::new_keyed(seed);
        if let Some(header) = self.credentials.security()?.authorization() {
            hasher.update(header.as_bytes());
        }
        if let Some(key) = &self.certificate_key {
            hasher.update(&std::fs::read(key)?);
        }
        Ok(hasher.finalize().into())
    }

    /// Creates a client for `urls` with these options. Fails if a URL, file or credential is invalid.
    pub fn client(&self, urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Client, ClientError> {
        let read = |path: &PathBuf| {
            read_pem(path).map_err(|error| ClientError::Security(format!("{}: {error}", path.display())))
        };
        let mut security = self.credentials.security()?;
        if let Some(ca) = &self.ca {
            security = security.authorities(read(ca)?.as_bytes())?;
        }
        if let Some((certificate, key)) = self.certificate.as_ref().zip(self.certificate_key.as_ref()) {
            security = security.certificate(read(certificate)?.as_bytes(), read(key)?.as_bytes())?;
        }
        let client = Client::for_cluster(urls, security, self.cluster_id)?;
        Ok(client.with_warning_handler(|warning| eprintln!("warning: {warning}")))
    }
}

impl CredentialArgs {
    /// Converts the options into client credentials. A token takes precedence over a password.
    pub(crate) fn security(&self) -> Result<Security, ClientError> {
        // Treat an empty environment variable as unset.
        let given =
            |secret: &Option<Secret>| secret.as_ref().map(|Secret(text)| text.clone()).filter(|t| !t.is_empty());
        match (given(&self.token), given(&self.user)) {
            (Some(token), _) => Security::default().token(token.trim()),
            (None, Some(user)) => Security::default().user(&user),
            (None, None) => Ok(Security::default()),
        }
    }
}
