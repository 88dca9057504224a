//! `dunlin certs`: issues node, HTTPS and client certificates from the cluster CA, and revokes client certificates.

use super::cluster::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, HTTP_CERTIFICATE_FILE, HTTP_KEY_FILE, KEY_FILE, LAYOUT_FILE,
    NODE_FILE, member_id, read, replace_file,
};
use crate::access::table;
use crate::process::exit::usage;
use crate::process::paths::path_error;
use crate::process::state::StateLock;
use crate::process::stdout::OutputFormat;
use crate::remote::admin::AdminArgs;
use crate::remote::login::LoginArgs;
use crate::remote::trust::{Trust, is_listed};
use anyhow::{Result, anyhow, bail};
use clap::Subcommand;
use dunlin_api::{CertificateRequest, LayoutReport, Timestamp};
use dunlin_client::Method;
use dunlin_host::data_dir::layout_file::encode_layout_file;
use dunlin_host::settings::{HostPattern, NAME_RULE, Sources, is_name};
use dunlin_host::tls::certificates::{Authority, IssuedCertificate};
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_host::tls::inspect::{certificates_in, is_for_client};
use dunlin_model::base::{ClusterId, NodeId};
use dunlin_model::ring::Layout;
use serde_json::{Value, json};
use std::fs::DirBuilder;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Subdirectory of the cluster directory that holds client certificates.
const CLIENTS_DIRECTORY: &str = "clients";

/// Issue certificates, and list or revoke those of clients
#[derive(Subcommand)]
pub(super) enum CertsCommand {
    Issue(Issue),
    /// Issue an HTTPS server certificate for a node
    ///
    /// Writes DIR/NODE/http.pem and http-key.pem, for the settings tls.http_certificate and tls.http_key. Clients must
    /// trust DIR/ca.pem. A running node reloads the files without a restart.
    Http {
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
    },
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

/// Issue a client certificate for a user
///
/// Writes DIR/clients/USER/certificate.pem and key.pem, valid for 20 years. Nodes accept the certificate if
/// tls.http_client_ca is set to the cluster's ca.pem. Grant roles with `dunlin user add --no-password`.
#[derive(clap::Args)]
// Here `--user` names the subject of the certificate, so the password option of `LoginArgs` needs another name.
#[command(mut_arg("user", |password| password.long("login")))]
pub(super) struct IssueClient {
    /// Cluster directory, containing ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// User name
    #[arg(id = "subject", long = "user", value_name = "USER")]
    user: String,
    /// Check the CA and register the certificate at this node, so that it is listed before its first use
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
/// The replaced files are kept as previous-certificate.pem and previous-key.pem.
#[derive(clap::Args)]
pub(super) struct Issue {
    /// Cluster directory, containing ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Node name
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Check the CA and look up the node's id at this running node; required for nodes that joined after `cluster init`.
    /// If DIR/NODE has a node.toml but no layout.json, also writes the current layout there
    #[arg(long, env = "DUNLIN_URL", value_name = "URL")]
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
            Self::Http { dir, node, hosts, format } => {
                check_name("node", &node)?;
                let is_host =
                    |host: &str| host.parse::<IpAddr>().is_ok() || (host != "*" && host.parse::<HostPattern>().is_ok());
                if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
                    return Err(usage(format!("--hosts: {host:?} is not a host name or IP address without a port")));
                }
                let issued = authority(&dir)?.issue_http(&hosts)?;
                let home = dir.join(&node);
                let saved = save(&issued, &node, &home.join(HTTP_CERTIFICATE_FILE), &home.join(HTTP_KEY_FILE))?;
                format.print(&saved, "")
            }
            Self::Client(client) => client.run(),
            Self::List { admin } => admin.print("/admin/certificates", |response| {
                table(response, "certificates", &["id", "user", "created_at", "expires_at", "revoked"])
            }),
            Self::Register { file, admin } => {
                let id = register(&admin, &read(&file)?)?;
                admin.show(&json!({"id": id}), &format!("{id}\n"))
            }
            Self::Revoke { id, admin } => {
                let id = if id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                    id
                } else {
                    register(&admin, &read(Path::new(&id))?)?
                };
                admin.request(Method::DELETE, &format!("/admin/certificates/{id}"), None)
            }
        }
    }
}

impl IssueClient {
    fn run(self) -> Result<()> {
        let Self { dir, user, url, login, format } = self;
        check_name("user", &user)?;
        let authority = authority(&dir)?;
        let admin = url.map(|url| AdminArgs::new(Some(url), login, format));
        Trust::find(&dir, admin.as_ref())?.check(&authority, &dir)?;
        let issued = authority.issue_client(&user)?;
        if let Some(admin) = &admin {
            register(admin, &issued.certificate_pem)?;
        }
        let home = dir.join(CLIENTS_DIRECTORY).join(&user);
        format.print(&save(&issued, &user, &home.join(CERTIFICATE_FILE), &home.join(KEY_FILE))?, "")
    }
}

impl Issue {
    fn run(&self) -> Result<()> {
        check_name("node", &self.node)?;
        if self.has_shared_files() {
            bail!("the nodes set tls.self_issued and read no certificate file; restart a node to give it a new key");
        }
        let home = self.dir.join(&self.node);
        let admin = self.url.clone().map(|url| AdminArgs::new(Some(url), self.login.clone(), self.format));
        let layout = match &admin {
            Some(admin) => admin.request::<LayoutReport>(Method::GET, "/admin/layout", None)?.layout,
            None => self.layout(&home)?,
        };
        let node = self.node_id(&layout)?;
        let trust = Trust::find(&self.dir, admin.as_ref())?;
        if trust.is_revoked(node) {
            bail!("{} is revoked; run `dunlin cluster readmit` first, or join a new node with a ticket", self.node);
        }
        let authority = authority_of(&self.dir, layout.cluster)?;
        trust.check(&authority, &self.dir)?;
        add_authority(&home, &authority, &trust)?;
        let issued = save(&authority.issue(node)?, &self.node, &home.join(CERTIFICATE_FILE), &home.join(KEY_FILE))?;
        // A lost node needs the current layout to start, because the initial one lacks the nodes that joined later.
        if admin.is_some() && home.join(NODE_FILE).exists() && !home.join(LAYOUT_FILE).exists() {
            replace_file(&home.join(LAYOUT_FILE), &encode_layout_file(&layout)?)?;
        }
        self.format.print(&issued, "")
    }

    fn has_shared_files(&self) -> bool {
        let Ok(sources) = Sources::of_process(&self.dir.join(NODE_FILE), Vec::new()) else { return false };
        sources.read().is_ok_and(|settings| settings.tls.self_issued)
    }

    fn node_id(&self, layout: &Layout) -> Result<NodeId> {
        let name = &self.node;
        if let Some(node) = layout.node_named(name) {
            return Ok(node.id);
        }
        let Some(url) = &self.url else {
            bail!(
                "node {name:?} is not in the initial layout; if it joined later, pass --url with the address of a \
                 running node"
            );
        };
        member_id(url, &self.login, name)?.ok_or_else(|| anyhow!("{url} knows no node named {name:?}"))
    }

    /// Reads the initial layout from the cluster directory or, failing that, from the node's directory.
    fn layout(&self, home: &Path) -> Result<Layout> {
        let text = read(&self.dir.join(LAYOUT_FILE)).or_else(|_| read(&home.join(LAYOUT_FILE)))?;
        serde_json::from_str(&text).map_err(|error| anyhow!("{LAYOUT_FILE}: {error}"))
    }
}

/// Adds `authority` to the CAs in a node's directory, because a node does not start with a certificate from another CA.
fn add_authority(home: &Path, authority: &Authority, trust: &Trust) -> Result<()> {
    let path = home.join(AUTHORITY_FILE);
    let trusted = if path.exists() { read(&path)? } else { String::new() };
    if is_listed(authority, &trusted)? || (trusted.is_empty() && !trust.is_rotated()) {
        return Ok(());
    }
    if !trust.is_known() && !trust.is_rotated() {
        bail!("{} lacks this CA; nothing was written. Pass --url, or append the CA to that file", path.display());
    }
    create_directory(home)?;
    replace_file(&path, &merge_certificates(authority.certificate_pem(), &trusted))?;
    eprintln!("added the CA to {}; append that file to the node's ca.pem if it runs elsewhere", path.display());
    Ok(())
}

/// Concatenates two PEM files without repeating a certificate. The file of a rotated CA also has the earlier CAs.
fn merge_certificates(first: &str, second: &str) -> String {
    const END: &str = "-----END CERTIFICATE-----";
    let mut sections = Vec::new();
    for section in first.split_inclusive(END).chain(second.split_inclusive(END)) {
        let section = section.trim();
        if !section.is_empty() && !sections.contains(&section) {
            sections.push(section);
        }
    }
    format!("{}\n", sections.join("\n"))
}

fn check_name(kind: &str, name: &str) -> Result<()> {
    if is_name(name) { Ok(()) } else { Err(usage(format!("invalid {kind} name {name:?}: {NAME_RULE} are allowed"))) }
}

fn create_directory(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| anyhow!("{}: {error}", path.display()))
}

/// Loads the CA from a cluster directory.
fn authority(directory: &Path) -> Result<Authority> {
    let layout = read(&directory.join(LAYOUT_FILE))?;
    let layout: Layout = serde_json::from_str(&layout).map_err(|error| anyhow!("{LAYOUT_FILE}: {error}"))?;
    authority_of(directory, layout.cluster)
}

fn authority_of(directory: &Path, cluster: ClusterId) -> Result<Authority> {
    let certificate = read(&directory.join(AUTHORITY_FILE))?;
    let key = read(&directory.join(AUTHORITY_KEY_FILE))?;
    Ok(Authority::from_pem(cluster, &certificate, &key)?)
}

/// Registers the client certificate in `pem`, and returns its id.
fn register(admin: &AdminArgs, pem: &str) -> Result<String> {
    if !certificates_in(pem).first().is_some_and(is_for_client) {
        bail!("the file has no client certificate; for a node, use `dunlin cluster revoke` or `dunlin cluster rotate`");
    }
    let ClientCertificate { fingerprint, user, expires_at, .. } =
        ClientCertificate::from_pem(pem).ok_or_else(|| anyhow!("the certificate has no common name"))?;
    let body = serde_json::to_string(&CertificateRequest { user, expires_at: Timestamp(expires_at) })?;
    admin.request(Method::PUT, &format!("/admin/certificates/{fingerprint}"), Some(body)).map(|()| fingerprint)
}

/// Writes the certificate and key, and keeps the files that they replace. Returns their paths for `--json`.
fn save(issued: &IssuedCertificate, name: &str, certificate: &Path, key: &Path) -> Result<Value> {
    let home = certificate.parent().unwrap_or(Path::new("."));
    create_directory(home)?;
    // Two commands must not leave the certificate of one with the key of the other.
    let _lock = StateLock::acquire(&certificate.with_extension("lock")).map_err(path_error(certificate))?;
    for path in [certificate, key] {
        if let Some(name) = path.file_name()
            && path.exists()
        {
            replace_file(&home.join(format!("previous-{}", name.display())), &read(path)?)?;
        }
    }
    replace_file(certificate, &issued.certificate_pem)?;
    replace_file(key, &issued.key_pem)?;
    eprintln!("issued a certificate for {name}: {}, {}", certificate.display(), key.display());
    Ok(json!({"name": name, "certificate": certificate.display().to_string(), "key": key.display().to_string()}))
}
