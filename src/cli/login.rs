//! How a command says who it is.

use crate::client::{Client, ClientError, Security};
use clap::Args;
use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// What every command takes that asks a node.
#[derive(Debug, Clone, Default, Args)]
pub struct LoginArgs {
    /// Who asks.
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// The authority of the nodes' HTTPS certificates (PEM) [default: those this machine trusts]
    #[arg(long, env = "DUNLIN_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// A user's certificate (PEM), where nodes take them
    #[arg(long, env = "DUNLIN_CERTIFICATE", value_name = "FILE", requires = "certificate_key")]
    pub certificate: Option<PathBuf>,
    /// Its key (PEM)
    #[arg(long, env = "DUNLIN_CERTIFICATE_KEY", value_name = "FILE", requires = "certificate")]
    pub certificate_key: Option<PathBuf>,
}

/// Who asks: nobody, if nothing is given.
#[derive(Debug, Clone, Default, Args)]
pub struct CredentialArgs {
    /// A bearer token; others on this machine see arguments, so better in the environment
    #[arg(long, env = "DUNLIN_TOKEN", hide_env_values = true)]
    pub token: Option<Secret>,
    /// A user's name and password, where there is no token
    #[arg(long, env = "DUNLIN_USER", hide_env_values = true, value_name = "NAME:PASSWORD")]
    pub user: Option<Secret>,
}

/// A text that is not shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl FromStr for Secret {
    type Err = Infallible;
    fn from_str(text: &str) -> Result<Secret, Infallible> {
        // As it comes out of a file; blanks may belong to a password.
        Ok(Secret(text.trim_end_matches(['\r', '\n']).to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("...")
    }
}

impl Secret {
    /// For whom it is meant.
    pub(super) fn reveal(self) -> String {
        self.0
    }
}

impl LoginArgs {
    /// A client of these nodes that says so.
    pub fn client(&self, urls: impl IntoIterator<Item = impl Into<String>>) -> Result<Client, ClientError> {
        let read = |path: &PathBuf| {
            std::fs::read(path).map_err(|error| ClientError::Security(format!("{}: {error}", path.display())))
        };
        let mut security = self.credentials.security()?;
        if let Some(ca) = &self.ca {
            security = security.authorities(&read(ca)?)?;
        }
        if let Some((certificate, key)) = self.certificate.as_ref().zip(self.certificate_key.as_ref()) {
            security = security.certificate(&read(certificate)?, &read(key)?)?;
        }
        Client::with_security(urls, security)
    }
}

impl CredentialArgs {
    /// How a client says so.
    pub(super) fn security(&self) -> Result<Security, ClientError> {
        // A variable that is set to nothing says nothing.
        let given =
            |secret: &Option<Secret>| secret.as_ref().map(|Secret(text)| text.clone()).filter(|t| !t.is_empty());
        match (given(&self.token), given(&self.user)) {
            (Some(token), _) => Security::default().token(&token),
            (None, Some(user)) => Security::default().user(&user),
            (None, None) => Ok(Security::default()),
        }
    }
}
