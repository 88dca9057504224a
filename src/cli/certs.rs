//! `dunlin certs`: issues node, HTTPS and client certificates from the cluster CA, and revokes client certificates.

use super::cluster::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, HTTP_CERTIFICATE_FILE, HTTP_KEY_FILE, KEY_FILE, LAYOUT_FILE,
    NODE_FILE, member_id, replace_file,
};
use crate::access::table;
use crate::process::exit::usage;
use crate::process::stdout::OutputFormat;
use crate::remote::admin::AdminArgs;
use crate::remote::login::LoginArgs;
use anyhow::{Result, anyhow};
use clap::Subcommand;
use dunlin_api::{CertificateRequest, LayoutReport, Timestamp};
use dunlin_client::Method;
use dunlin_host::settings::{NAME_RULE, is_name};
use dunlin_host::tls::certificates::{Authority, IssuedCertificate};
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_model::base::{ClusterId, NodeId};
use dunlin_model::ring::Layout;
use serde_json::{Value, json};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Subdirectory of the cluster directory that holds client certificates.
const CLIENTS_DIRECTORY: &str = "clients";

/// Issue certificates, and list or revoke those of clients
#[derive(Subcommand)]
pub(super) enum CertsCommand {
    Issue(Issue),
    Http(Http),
    Client(IssueClient),
    /// List the client certificates that have been used or registered
    List {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Register a client certificate before its first use
    Register {
        /// Certificate file (PEM)
        file: PathBuf,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Revoke a client certificate permanently
    Revoke {
        /// Id from `certs list`, or a certificate file (PEM)
        #[arg(value_name = "ID|FILE")]
        id: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Issue an HTTPS server certificate for a node
///
/// Writes DIR/NODE/http.pem and http-key.pem, for the settings tls.http_certificate and tls.http_key. Clients must
/// trust DIR/ca.pem. A running node reloads the files without a restart.
#[derive(clap::Args)]
pub(super) struct Http {
    /// Cluster directory, containing ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Node name
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Host names and IP addresses that clients use to reach the node
    #[arg(long, value_name = "HOST,...", required = true, value_delimiter = ',')]
    hosts: Vec<String>,
    #[command(flatten)]
    format: OutputFormat,
}

/// Issue a client certificate for a user
///
/// Writes DIR/clients/USER/certificate.pem and key.pem, valid for 20 years. Nodes accept the certificate if
/// tls.http_client_ca is set to the cluster's ca.pem. Grant roles with `dunlin user add --no-password`.
#[derive(clap::Args)]
pub(super) struct IssueClient {
    /// Cluster directory, containing ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// User name
    #[arg(long, value_name = "USER")]
    user: String,
    /// Register the certificate at this node, so that it is listed before its first use
    #[arg(long, env = "DUNLIN_URL", value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    format: OutputFormat,
}

/// Issue a new certificate for a node's connections to its peers
///
/// Writes DIR/NODE/certificate.pem and key.pem. Copy both next to the node's node.toml, or into its data directory if
/// it joined with a ticket. The node reloads them without a restart. The old certificate stays valid until it expires.
#[derive(clap::Args)]
pub(super) struct Issue {
    /// Cluster directory, containing ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Node name
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Look up the node's id at this running node; required for nodes that joined after `cluster init`. If DIR/NODE has a
    /// node.toml but no layout.json, also writes the current layout there
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    format: OutputFormat,
}

impl CertsCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Issue(issue) => issue.run(),
            Self::Http(Http { dir, node, hosts, format }) => {
                let issued = authority(&dir)?.issue_http(&hosts)?;
                let home = dir.join(&node);
                let saved = save(&issued, &node, &home.join(HTTP_CERTIFICATE_FILE), &home.join(HTTP_KEY_FILE))?;
                format.print(&saved, "")
            }
            Self::Client(IssueClient { dir, user, url, login, format }) => {
                if !is_name(&user) {
                    return Err(usage(format!("invalid user name {user:?}: {NAME_RULE} are allowed")));
                }
                let issued = authority(&dir)?.issue_client(&user)?;
                let home = dir.join(CLIENTS_DIRECTORY).join(&user);
                let saved = save(&issued, &user, &home.join(CERTIFICATE_FILE), &home.join(KEY_FILE))?;
                if url.is_some()
                    && let Err(error) = register(&AdminArgs::new(url, login, format), &home.join(CERTIFICATE_FILE))
                {
                    eprintln!("the certificate was not registered, so it is listed only after its first use: {error}");
                }
                format.print(&saved, "")
            }
            Self::List { admin } => admin.print("/admin/certificates", |response| {
                table(response, "certificates", &["id", "user", "created_at", "expires_at", "revoked"])
            }),
            Self::Register { file, admin } => {
                let id = register(&admin, &file)?;
                admin.show(&json!({"id": id}), &format!("{id}\n"))
            }
            Self::Revoke { id, admin } => {
                let id = if id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                    id
                } else {
                    register(&admin, Path::new(&id))?
                };
                admin.request(Method::DELETE, &format!("/admin/certificates/{id}"), None)
            }
        }
    }
}

impl Issue {
    fn run(&self) -> Result<()> {
        let home = self.dir.join(&self.node);
        // A lost node needs the current layout to start, because the initial one lacks the nodes that joined later.
        let current = self
            .url
            .as_ref()
            .filter(|_| home.join(NODE_FILE).exists() && !home.join(LAYOUT_FILE).exists())
            .map(|url| self.fetch_layout(url));
        let current = current.transpose()?;
        let layout = current.clone().map_or_else(|| self.layout(&home), Ok)?;
        let node = match &self.url {
            Some(url) => member_id(url, &self.login, &self.node)?,
            None => layout.node_named(&self.node).map(|node| node.id),
        };
        let node = node.ok_or_else(|| {
            let name = &self.node;
            anyhow!(match &self.url {
                Some(url) => format!("{url} knows no node named {name:?}"),
                None => {
                    format!(
                        "node {name:?} is not in the initial layout; if it joined later, pass --url with the \
                     address of a running node"
                    )
                }
            })
        })?;
        let issued = self.issue(&home, layout.cluster, node)?;
        if let Some(layout) = current {
            replace_file(&home.join(LAYOUT_FILE), &serde_json::to_string(&layout)?)?;
        }
        self.format.print(&issued, "")
    }

    fn fetch_layout(&self, url: &str) -> Result<Layout> {
        let admin = AdminArgs::new(Some(url.into()), self.login.clone(), self.format);
        admin.request(Method::GET, "/admin/layout", None).map(|report: LayoutReport| report.layout)
    }

    /// Reads the initial layout from the cluster directory or, failing that, from the node's directory.
    fn layout(&self, home: &Path) -> Result<Layout> {
        let text = read(&self.dir.join(LAYOUT_FILE)).or_else(|_| read(&home.join(LAYOUT_FILE)))?;
        serde_json::from_str(&text).map_err(|error| anyhow!("{LAYOUT_FILE}: {error}"))
    }

    fn issue(&self, home: &Path, cluster: ClusterId, node: NodeId) -> Result<Value> {
        let issued = authority_of(&self.dir, cluster)?.issue(node)?;
        save(&issued, &self.node, &home.join(CERTIFICATE_FILE), &home.join(KEY_FILE))
    }
}

/// Loads the CA from a cluster directory.
fn authority(directory: &Path) -> Result<Authority> {
    let layout = read(&directory.join(LAYOUT_FILE))?;
    let layout: Layout = serde_json::from_str(&layout).map_err(|error| anyhow!("{LAYOUT_FILE}: {error}"))?;
    authority_of(directory, layout.cluster)
}

fn authority_of(directory: &Path, cluster: ClusterId) -> Result<Authority> {
    let (certificate, key) = (read(&directory.join(AUTHORITY_FILE))?, read(&directory.join(AUTHORITY_KEY_FILE))?);
    Ok(Authority::from_pem(cluster, &certificate, &key)?)
}

/// Registers the client certificate in `file`, and returns its id.
fn register(admin: &AdminArgs, file: &Path) -> Result<String> {
    let ClientCertificate { fingerprint, user, expires_at, .. } = ClientCertificate::from_pem(&read(file)?)
        .ok_or_else(|| anyhow!("{} contains no certificate with a common name", file.display()))?;
    let body = serde_json::to_string(&CertificateRequest { user, expires_at: Timestamp(expires_at) })?;
    admin.request(Method::PUT, &format!("/admin/certificates/{fingerprint}"), Some(body)).map(|()| fingerprint)
}

/// Writes the certificate and key, replacing existing files. Returns their paths for `--json`.
fn save(issued: &IssuedCertificate, name: &str, certificate: &Path, key: &Path) -> Result<Value> {
    let home = certificate.parent().unwrap_or(Path::new("."));
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(home).map_err(|error| anyhow!("{}: {error}", home.display()))?;
    replace_file(certificate, &issued.certificate_pem)?;
    replace_file(key, &issued.key_pem)?;
    eprintln!("issued a certificate for {name}: {}, {}", certificate.display(), key.display());
    Ok(json!({"name": name, "certificate": certificate.display().to_string(), "key": key.display().to_string()}))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(|error| anyhow!("cannot read {}: {error}", path.display()))
}
