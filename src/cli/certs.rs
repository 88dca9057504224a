//! `dunlin certs`: certificates of nodes, for one another and for clients, and of clients.

use super::cluster::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, HTTP_CERTIFICATE_FILE, HTTP_KEY_FILE, KEY_FILE, LAYOUT_FILE,
    member_id, replace_file,
};
use super::exit::Failure;
use super::login::LoginArgs;
use super::stdout::OutputFormat;
use crate::base::{ClusterId, NodeId};
use crate::ring::Layout;
use crate::runtime::settings::{NAME_RULE, is_name};
use crate::runtime::tls::certificates::{Authority, CertificateError, IssuedCertificate};
use clap::Subcommand;
use serde_json::{Value, json};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// In the cluster's directory.
const CLIENTS_DIRECTORY: &str = "clients";

/// Issue certificates to nodes and clients
#[derive(Subcommand)]
pub(super) enum CertsCommand {
    Issue(Issue),
    Http(Http),
    Client(ClientCertificate),
}

/// Issue a certificate and key to a node for HTTPS
///
/// Writes DIR/NODE/http.pem and http-key.pem anew, for tls.http_certificate and tls.http_key. Clients believe it that know
/// DIR/ca.pem. A node that serves takes new files without a restart.
#[derive(clap::Args)]
pub(super) struct Http {
    /// The cluster's directory, with ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The node's name
    #[arg(long, value_name = "NAME")]
    node: String,
    /// What clients call it: names and addresses
    #[arg(long, value_name = "HOST,...", required = true, value_delimiter = ',')]
    hosts: Vec<String>,
    #[command(flatten)]
    form: OutputFormat,
}

/// Issue a certificate and key to a user, in place of a password
///
/// Writes DIR/clients/USER/certificate.pem and key.pem, good for 20 years. Nodes take it where tls.http_client_ca is the cluster's ca.pem; what the user
/// may do, `dunlin user add --no-password` says.
#[derive(clap::Args)]
pub(super) struct ClientCertificate {
    /// The cluster's directory, with ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The user's name
    #[arg(long, value_name = "USER")]
    user: String,
    #[command(flatten)]
    form: OutputFormat,
}

/// Issue a new certificate and key to a node
///
/// Writes DIR/NODE/certificate.pem and key.pem anew. Copy both to the node, beside its node.toml, or into its data
/// directory if it joined with a ticket: it takes them without a restart. The old certificate stays valid until it expires.
#[derive(clap::Args)]
pub(super) struct Issue {
    /// The cluster's directory, with ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The node's name
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Ask this node which id the name has: DIR knows only the nodes that `cluster init` made
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    form: OutputFormat,
}

impl CertsCommand {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Issue(issue) => issue.run(),
            Self::Http(Http { dir, node, hosts, form }) => {
                let issued = authority(&dir).and_then(|authority| stringify(authority.issue_http(&hosts)));
                let home = dir.join(&node);
                let keep = |issued| save(&issued, &node, &home.join(HTTP_CERTIFICATE_FILE), &home.join(HTTP_KEY_FILE));
                form.print(&issued.and_then(keep).map_err(Failure::new)?, "")
            }
            Self::Client(ClientCertificate { dir, user, form }) => {
                if !is_name(&user) {
                    return Err(Failure::usage(format!("{user:?} is no name for a file; {NAME_RULE} are allowed")));
                }
                let issued = authority(&dir).and_then(|authority| stringify(authority.issue_client(&user)));
                let home = dir.join(CLIENTS_DIRECTORY).join(&user);
                let keep = |issued| save(&issued, &user, &home.join(CERTIFICATE_FILE), &home.join(KEY_FILE));
                form.print(&issued.and_then(keep).map_err(Failure::new)?, "")
            }
        }
    }
}

impl Issue {
    fn run(&self) -> Result<(), Failure> {
        let home = self.dir.join(&self.node);
        let layout = self.layout(&home).map_err(Failure::new)?;
        let node = match &self.url {
            Some(url) => member_id(url, &self.login, &self.node)?,
            None => layout.node_named(&self.node).map(|node| node.id),
        };
        let node = node.ok_or_else(|| {
            let name = &self.node;
            Failure::new(match &self.url {
                Some(url) => format!("{url} knows no living node {name:?}"),
                None => {
                    format!("no node {name:?} was made with this cluster; if it joined later: --url http://a-node:8101")
                }
            })
        })?;
        self.form.print(&self.issue(&home, layout.cluster, node).map_err(Failure::new)?, "")
    }

    /// Older directories have it only beside each node's files.
    fn layout(&self, home: &Path) -> Result<Layout, String> {
        let text = read(&self.dir.join(LAYOUT_FILE)).or_else(|_| read(&home.join(LAYOUT_FILE)))?;
        serde_json::from_str(&text).map_err(|error| format!("{LAYOUT_FILE}: {error}"))
    }

    fn issue(&self, home: &Path, cluster: ClusterId, node: NodeId) -> Result<Value, String> {
        let issued = stringify(authority_of(&self.dir, cluster)?.issue(node))?;
        save(&issued, &self.node, &home.join(CERTIFICATE_FILE), &home.join(KEY_FILE))
    }
}

/// The authority of the cluster with this directory.
fn authority(directory: &Path) -> Result<Authority, String> {
    let layout = read(&directory.join(LAYOUT_FILE))?;
    let layout: Layout = serde_json::from_str(&layout).map_err(|error| format!("{LAYOUT_FILE}: {error}"))?;
    authority_of(directory, layout.cluster)
}

fn authority_of(directory: &Path, cluster: ClusterId) -> Result<Authority, String> {
    let (certificate, key) = (read(&directory.join(AUTHORITY_FILE))?, read(&directory.join(AUTHORITY_KEY_FILE))?);
    stringify(Authority::from_pem(cluster, &certificate, &key))
}

/// Writes both files in place of what was there, and says for programs where they are.
fn save(issued: &IssuedCertificate, whose: &str, certificate: &Path, key: &Path) -> Result<Value, String> {
    let home = certificate.parent().unwrap_or(Path::new("."));
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(home).map_err(|error| format!("{}: {error}", home.display()))?;
    replace_file(certificate, &issued.certificate_pem)?;
    replace_file(key, &issued.key_pem)?;
    eprintln!("{whose}: new certificate and key: {}, {}", certificate.display(), key.display());
    Ok(json!({"name": whose, "certificate": certificate.display().to_string(), "key": key.display().to_string()}))
}

fn stringify<T>(result: Result<T, CertificateError>) -> Result<T, String> {
    result.map_err(|error| error.to_string())
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}
