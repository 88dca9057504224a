//! `dunlin cluster invite`: creates a join ticket.

use super::files::{AUTHORITY_FILE, AUTHORITY_KEY_FILE, ISSUER_FILE, LAYOUT_FILE, read};
use crate::process::duration::duration;
use crate::process::exit::usage;
use crate::process::stdout::OutputFormat;
use crate::remote::admin::AdminArgs;
use crate::remote::login::LoginArgs;
use crate::remote::trust::Trust;
use anyhow::{Result, anyhow, bail};
use dunlin_api::{ClusterStatus, MemberState, MemberStatus, NewTicket, TicketRequest};
use dunlin_client::Method;
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_host::settings::{HostPort, duration_text};
use dunlin_host::tls::certificates::Authority;
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use dunlin_service::join::TicketIssuer;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Create a ticket with which new nodes can join
///
/// Start each new node with `dunlin serve --join TICKET`, then run `dunlin cluster apply --wait`.
///
/// Treat the ticket like a password: until it expires or is revoked, anyone who has it can add nodes.
#[derive(clap::Args)]
pub(crate) struct Invite {
    /// Limit the ticket to one node with this name [default: any number of nodes]
    #[arg(long)]
    name: Option<String>,
    /// Failure domain of the new nodes, such as a rack or region
    #[arg(long, default_value = "")]
    zone: String,
    /// Lifetime of the ticket, at most 30 days
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
    expires: Duration,
    /// URL of the node that creates and accepts the ticket; of several, the first that responds [default:
    /// http://127.0.0.1:8101]. With --dir, a node that checks the CA and supplies the current addresses
    #[arg(long, env = "DUNLIN_URL", value_name = "URL")]
    url: Option<String>,
    /// Create the ticket without a running node, from a directory that contains ca.pem, ca-key.pem and layout.json.
    /// Such a ticket cannot be listed, and works only until the CA is first rotated
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// With --dir, the node that accepts the ticket; it must have tls.authority_key set [default: the first node]
    #[arg(long, value_name = "NAME", requires = "dir")]
    issuer: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    format: OutputFormat,
}

/// The details of a cluster member that a ticket needs.
struct Member {
    name: String,
    id: NodeId,
    address: String,
    membership_address: String,
}

impl Invite {
    pub(super) fn run(self) -> Result<()> {
        let valid_seconds = Some(self.expires.as_secs());
        let request = TicketRequest { name: self.name.clone(), zone: self.zone.clone(), valid_seconds };
        let created = match &self.dir {
            Some(directory) => self.issue_offline(directory, &request)?,
            None => {
                let admin = AdminArgs::new(self.url.clone(), self.login.clone(), self.format);
                admin.request(Method::POST, "/admin/tickets", Some(json!(request).to_string()))?
            }
        };
        let NewTicket { ticket, issuer, issuer_address, .. } = &created;
        let admits = self.name.as_ref().map_or("any number of nodes".into(), |name| format!("one node named {name}"));
        eprintln!(
            "This ticket admits {admits} through {issuer} ({issuer_address}) and expires in {}. Start each new node \
             with `dunlin serve --join TICKET`, then run `dunlin cluster apply --wait`.",
            duration_text(self.expires),
        );
        if let Some(address) = issuer_address.parse().ok().filter(HostPort::is_loopback) {
            eprintln!(
                "{issuer} has a loopback address, so the ticket works only on its machine. To add other machines, \
                 restart it with --node-peer-address IP:{}, using its IP address, and create a new ticket.",
                address.port()
            );
        }
        self.format.print(&created, &format!("{ticket}\n"))
    }

    fn issue_offline(&self, directory: &Path, request: &TicketRequest) -> Result<NewTicket> {
        let layout = layout(directory)?;
        let authority =
            Authority::load(layout.cluster, &directory.join(AUTHORITY_FILE), &directory.join(AUTHORITY_KEY_FILE));
        let authority = authority.map_err(|error| anyhow!("{}: {error}", directory.display()))?;
        let admin = self.url.clone().map(|url| AdminArgs::new(Some(url), self.login.clone(), self.format));
        let trust = Trust::find(directory, admin.as_ref())?;
        let issuers = trust.issuer_text();
        if trust.is_rotated() {
            bail!(
                "the cluster has rotated its CA and refuses tickets from --dir; omit --dir, and pass the --url of {issuers}"
            );
        }
        trust.check(&authority, directory)?;
        let known = match &self.url {
            Some(url) => members(url, &self.login, &[MemberState::Alive])?,
            None => nodes(&layout),
        };
        let name = self.issuer_name(directory, &layout)?;
        let issuer = known.iter().find(|node| node.name == name).ok_or_else(|| {
            let names: Vec<&str> = known.iter().map(|node| node.name.as_str()).collect();
            anyhow!("--issuer: unknown node {name:?}; the known nodes are {}", names.join(", "))
        })?;
        if trust.is_known() && !trust.issuers().contains(&name) {
            bail!("{name} has no tls.authority_key; set it and restart that node, or pass {issuers} to --issuer");
        }
        let issuer = TicketIssuer { id: issuer.id, name, address: issuer.address.clone() };
        let seeds = known.into_iter().map(|node| node.membership_address).collect();
        issuer.issue(&authority, layout.cluster, request, seeds, system_wall_clock()).map_err(usage)
    }

    fn issuer_name(&self, directory: &Path, layout: &Layout) -> Result<String> {
        match (&self.issuer, read(&directory.join(ISSUER_FILE)), layout.nodes.as_slice()) {
            (Some(name), ..) => Ok(name.clone()),
            (None, Ok(name), _) => Ok(name.trim().into()),
            // The data directory of a node that created its cluster has no issuer file.
            (None, Err(_), [only]) => Ok(only.name.clone()),
            (None, Err(_), _) => Err(anyhow!(
                "this cluster has no issuer node: set tls.authority_key on a node, restart it, \
                 and pass its name to --issuer"
            )),
        }
    }
}

fn layout(directory: &Path) -> Result<Layout> {
    let path = directory.join(LAYOUT_FILE);
    let text =
        read(&path).map_err(|error| anyhow!("{error}; copy layout.json from a node's directory if it is missing"))?;
    serde_json::from_str(&text).map_err(|error| anyhow!("{}: invalid layout: {error}", path.display()))
}

fn nodes(layout: &Layout) -> Vec<Member> {
    let known = layout.nodes.iter().map(|node| Member {
        name: node.name.clone(),
        id: node.id,
        address: node.address.clone(),
        membership_address: node.membership_address.clone(),
    });
    known.collect()
}

/// Returns the id of the member called `name`, according to the node at `url`. It may be down, because a lost node needs a
/// certificate for its old id.
pub(crate) fn member_id(url: &str, login: &LoginArgs, name: &str) -> Result<Option<NodeId>> {
    let members = members(url, login, &MemberState::ALL)?;
    Ok(members.into_iter().find(|member| member.name == name).map(|member| member.id))
}

/// Returns the members that the node at `url` reports in one of `states`, in the order of `states`.
fn members(url: &str, login: &LoginArgs, states: &[MemberState]) -> Result<Vec<Member>> {
    let admin = AdminArgs::new(Some(url.into()), login.clone(), OutputFormat::default());
    let status: ClusterStatus = admin.request(Method::GET, "/cluster", None)?;
    let in_state = |state| status.members.iter().filter(move |member| member.state == state).cloned();
    let known = |MemberStatus { name, id, addresses, .. }| Member {
        name,
        id,
        address: addresses.peer,
        membership_address: addresses.membership,
    };
    Ok(states.iter().copied().flat_map(in_state).map(known).collect())
}
