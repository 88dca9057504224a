//! `dunlin cluster invite`: creates a single-use join ticket.

use super::files::{AUTHORITY_FILE, AUTHORITY_KEY_FILE, ISSUER_FILE, LAYOUT_FILE};
use crate::base::NodeId;
use crate::cli::process::block_on::{block_on, cannot_start};
use crate::cli::process::exit::Failure;
use crate::cli::process::stdout::OutputFormat;
use crate::cli::remote::login::LoginArgs;
use crate::client::{Method, Request, StatusCode};
use crate::membership::MAX_ZONE_BYTES;
use crate::ring::Layout;
use crate::runtime::join::{Invitation, Ticket};
use crate::runtime::settings::{NAME_RULE, duration_text, is_name, parse_duration};
use crate::runtime::tls::certificates::Authority;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum number of seed addresses in a ticket. The limit keeps tickets short.
const MAX_SEEDS: usize = 4;

/// Maximum lifetime of a ticket, which is a credential for the cluster.
const MAX_VALIDITY: Duration = Duration::from_secs(30 * 24 * 3600);

/// Create a single-use ticket for adding a node
///
/// On the new machine, run `dunlin serve --join TICKET --node-data-dir DIR --node-peer-address HOST:PORT`.
///
/// Treat the ticket like a password: until it is used or expires, anyone who has it can add a node.
#[derive(clap::Args)]
pub(crate) struct Invite {
    /// Cluster directory, containing ca.pem, ca-key.pem and layout.json
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Name of the new node [default: its node.name setting, or a name derived from its id]
    #[arg(long, value_parser = name)]
    name: Option<String>,
    /// Failure domain of the new node, such as a rack or region
    #[arg(long, default_value = "", value_parser = zone)]
    zone: String,
    /// Lifetime of the ticket, at most 30 days
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = validity)]
    expires: Duration,
    /// Node that accepts the ticket; it must have tls.authority_key set [default: chosen by `cluster init`]
    #[arg(long, value_name = "NAME")]
    issuer: Option<String>,
    /// Fetch the current node addresses from this running node instead of DIR/layout.json
    #[arg(long, value_name = "URL")]
    url: Option<String>,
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
    pub(super) fn run(self) -> Result<(), Failure> {
        let layout = self.layout().map_err(Failure::new)?;
        let (certificate, key) = self.authority().map_err(Failure::new)?;
        let authority = Authority::from_pem(layout.cluster, &certificate, &key)
            .map_err(|error| Failure::new(format!("{}: {error}", self.dir.display())))?;
        let known = match &self.url {
            Some(url) => members(url, &self.login)?,
            None => nodes(&layout),
        };
        let issuer = self.issuer(&known).map_err(Failure::new)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let invitation = Invitation {
            number: rand::random(),
            cluster: layout.cluster,
            issuer: issuer.id,
            name: self.name.clone().unwrap_or_default(),
            zone: self.zone.clone(),
            expires: (now + self.expires).as_secs(),
        };
        let seeds = known.iter().map(|node| node.membership_address.clone()).take(MAX_SEEDS).collect();
        let ticket = Ticket::new(&authority, invitation, issuer.address.clone(), seeds);
        let ticket = ticket.map_err(|error| Failure::new(error.to_string()))?;
        eprintln!(
            "This ticket admits one node and expires in {}. The issuer is {} ({}). On the new machine, run this \
             with an empty DIR:\n\n  dunlin serve --join TICKET --node-data-dir DIR --node-peer-address \
             HOST:PORT\n",
            duration_text(self.expires),
            issuer.name,
            issuer.address
        );
        let result = json!({
            "ticket": ticket.to_string(),
            "issuer": issuer.name,
            "issuer_address": issuer.address,
            "valid_seconds": self.expires.as_secs(),
        });
        self.format.print(&result, &format!("{ticket}\n"))
    }

    fn layout(&self) -> Result<Layout, String> {
        let path = self.dir.join(LAYOUT_FILE);
        let text = read(&path)
            .map_err(|error| format!("{error}; copy layout.json from a node's directory if it is missing"))?;
        serde_json::from_str(&text).map_err(|error| format!("{}: invalid layout: {error}", path.display()))
    }

    fn authority(&self) -> Result<(String, String), String> {
        Ok((read(&self.dir.join(AUTHORITY_FILE))?, read(&self.dir.join(AUTHORITY_KEY_FILE))?))
    }

    fn issuer<'a>(&self, known: &'a [Member]) -> Result<&'a Member, String> {
        let name = match &self.issuer {
            Some(name) => name.clone(),
            None => read(&self.dir.join(ISSUER_FILE)).map(|name| name.trim().to_owned()).map_err(|_| {
                "this cluster has no issuer node: set tls.authority_key on a node, restart it, and pass its \
                 name to --issuer"
                    .to_owned()
            })?,
        };
        known.iter().find(|node| node.name == name).ok_or_else(|| {
            let names: Vec<&str> = known.iter().map(|node| node.name.as_str()).collect();
            format!("--issuer: unknown node {name:?}; the known nodes are {}", names.join(", "))
        })
    }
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

/// Returns the id of the live member called `name`, according to the node at `url`.
pub(crate) fn member_id(url: &str, login: &LoginArgs, name: &str) -> Result<Option<NodeId>, Failure> {
    Ok(members(url, login)?.into_iter().find(|member| member.name == name).map(|member| member.id))
}

/// Returns the members that the node at `url` reports as alive.
fn members(url: &str, login: &LoginArgs) -> Result<Vec<Member>, Failure> {
    let failed = |error: String| Failure::new(format!("{url}/cluster: {error}"));
    let client = login.client([url]).map_err(|error| failed(error.to_string()))?;
    let response =
        block_on(client.send(Request::raw(Method::GET, "/cluster"))).map_err(|error| cannot_start(&error))?;
    let response = response.map_err(|error| failed(error.to_string()))?;
    if response.status != StatusCode::OK {
        return Err(failed(response.status.to_string()));
    }
    let status: Value = response.json().ok_or_else(|| failed("the response is not JSON".into()))?;
    let members = status.get("members").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let alive = members.iter().filter(|member| member.get("state").and_then(Value::as_str) == Some("alive"));
    let known = |member: &Value| {
        let text = |path: &str| member.pointer(path).and_then(Value::as_str).map(str::to_owned);
        Some(Member {
            name: text("/name")?,
            id: text("/id")?.parse().ok()?,
            address: text("/addresses/peer")?,
            membership_address: text("/addresses/membership")?,
        })
    };
    Ok(alive.filter_map(known).collect())
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn name(text: &str) -> Result<String, String> {
    if is_name(text) { Ok(text.into()) } else { Err(format!("invalid node name: {NAME_RULE} are allowed")) }
}

fn zone(text: &str) -> Result<String, String> {
    if text.len() <= MAX_ZONE_BYTES {
        Ok(text.into())
    } else {
        Err(format!("a zone name may have at most {MAX_ZONE_BYTES} bytes"))
    }
}

fn validity(text: &str) -> Result<Duration, String> {
    let fits = |duration: &Duration| (Duration::from_secs(1)..=MAX_VALIDITY).contains(duration);
    parse_duration(text).filter(fits).ok_or_else(|| "expected a duration from 1s to 30d, such as 10m or 1h".into())
}
