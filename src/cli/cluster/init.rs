//! `dunlin cluster init`: creates the identity, certificates, settings and initial layout of a new cluster.

use super::files::{AUTHORITY_FILE, create, create_shared};
use super::plan::{Plan, PlannedNode};
use super::sharding::{ShardNode, ShardingFile, normalized};
use crate::process::consistency::consistency_parser;
use crate::process::exit::usage;
use crate::process::stdout::OutputFormat;
use anyhow::{Result, anyhow, bail};
use dunlin_api::Consistency;
use dunlin_core::membership::MAX_ZONE_BYTES;
use dunlin_host::settings::{Durability, HostPort, NAME_RULE, is_name};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Partitioning;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// The distance between the peer port and the membership port of a node in a sharding file. The next port would not do,
/// because nodes on one machine usually have consecutive ports.
const MEMBERSHIP_PORT_OFFSET: u16 = 10_000;

/// Create the certificates and configuration files for a new cluster
///
/// Writes one directory per node. Copy DIR/<name>/ to each node's machine and run `dunlin serve --config
/// <name>/node.toml` there.
///
/// Keep DIR private: DIR/ca-key.pem allows anyone to add nodes. The first node receives a copy of that key, so that it
/// can accept tickets from `dunlin cluster invite`.
#[derive(clap::Args)]
pub(crate) struct Init {
    /// Node names and peer addresses. Each node also uses PORT+1 for membership
    #[arg(long, value_name = "NAME=HOST:PORT,...", required_unless_present = "sharding", value_delimiter = ',', value_parser = named_address)]
    nodes: Vec<(String, HostPort)>,
    /// Create static shards from this TOML file. Its nodes are named node1, node2 and so on, in the order of the file
    ///
    /// A node with HTTP port PORT uses UDP ports PORT for replication and PORT+10000 for membership (PORT-10000 if PORT
    /// is above 55535).
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "replicas", "http_port_base", "shared"])]
    sharding: Option<PathBuf>,
    /// Number of replicas of each key (N)
    #[arg(long, default_value_t = 3)]
    replicas: u32,
    /// Number of partitions, a power of two. Allow at least 10 per node at the cluster's largest future size
    #[arg(long, default_value_t = Partitioning::DEFAULT_COUNT)]
    partitions: u32,
    /// Strong makes all keys strong once all nodes have started. With eventual, only those in strong namespaces are
    #[arg(long, default_value = "eventual", value_parser = consistency_parser())]
    consistency: Consistency,
    /// Configure all nodes to keep keys and values in memory only
    #[arg(long)]
    memory: bool,
    /// Failure domain of each node, such as a rack or region; unlisted nodes share one zone
    #[arg(long, value_name = "NAME=ZONE,...", value_delimiter = ',', value_parser = named_zone)]
    zones: Vec<(String, String)>,
    /// HTTP port on 127.0.0.1 of the first node on each host; further nodes on that host use the following ports
    #[arg(long, value_name = "PORT", default_value_t = 8101)]
    http_port_base: u16,
    /// Serve HTTPS, with certificates signed by DIR/ca.pem for each node's host and localhost
    #[arg(long)]
    https: bool,
    /// Do not copy the CA key to any node; join tickets then require setting tls.authority_key on a node
    #[arg(long)]
    keyless: bool,
    /// Write one set of files for all nodes, for Docker Compose or Kubernetes. It includes the CA key, with which each
    /// node issues its own certificate. Further nodes need only a new name, and no ticket
    #[arg(long, conflicts_with_all = ["keyless", "http_port_base"])]
    shared: bool,
    /// Succeed without changes if DIR already contains a cluster
    #[arg(long)]
    if_absent: bool,
    /// Output directory, which must be empty or absent
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    format: OutputFormat,
}

impl Init {
    pub(super) fn run(self) -> Result<()> {
        let sharding = self.sharding.as_deref().map(ShardingFile::load).transpose().map_err(usage)?;
        let plan = self.plan(sharding.as_ref()).map_err(usage)?;
        let directory = self.dir.display();
        if self.if_absent && self.dir.join(AUTHORITY_FILE).exists() {
            eprintln!(
                "{directory} already contains a cluster; it is unchanged, and the other options were not applied"
            );
            return Ok(());
        }
        if self.shared {
            return self.run_shared(&plan);
        }
        create(&plan, &self.dir)?;
        eprintln!(
            "Created cluster {} with {} nodes in {directory}. To start the nodes:\n",
            plan.cluster,
            plan.nodes.len()
        );
        for node in &plan.nodes {
            eprintln!(
                "  {}: copy {directory}/{}/ to its machine and run: dunlin serve --config {}/node.toml",
                node.name, node.name, node.name
            );
        }
        if let Some(file) = &sharding {
            self.describe_shards(&plan, file);
        }
        eprintln!("\nKeep {directory}/ca-key.pem private: it allows anyone to add nodes.");
        if let Some(issuer) = &plan.issuer {
            eprintln!(
                "Node {issuer} has a copy, so that it can accept tickets from: dunlin cluster invite --dir {}",
                dunlin_api::shell_word(&directory)
            );
        }
        self.format.print(&self.as_json(&plan), &format!("{}\n", plan.cluster))
    }

    fn describe_shards(&self, plan: &Plan, file: &ShardingFile) {
        eprintln!("\nThe shards are:\n");
        for group in &plan.groups {
            let nodes = plan.nodes.iter().filter(|node| group.nodes.contains(&node.id));
            let nodes: Vec<String> = nodes.map(|node| format!("{} ({})", node.name, node.address)).collect();
            eprintln!("  {}: {}", group.name, nodes.join(", "));
        }
        eprintln!("\n{}", file.fault_tolerance());
        if !self.https && file.nodes().any(|node| !node.address.is_loopback()) {
            eprintln!(
                "\nA node serves plain HTTP on a non-loopback address only with tls.require_https = false in its \
                 node.toml. To serve HTTPS instead, create the cluster with --https."
            );
        }
    }

    fn run_shared(&self, plan: &Plan) -> Result<()> {
        // A node with an empty directory needs a peer to confirm that the cluster has no data yet.
        if plan.nodes.len() < 2 {
            return Err(usage("--shared needs at least two nodes; for a single node, run `dunlin serve`"));
        }
        create_shared(plan, &self.dir)?;
        let directory = self.dir.display();
        eprintln!(
            "Created cluster {} in {directory}. Keep the directory private. Start each node with:\n\n  dunlin serve \
             --config {directory}/node.toml --node-name NAME --node-advertise-address HOST:PORT --node-data-dir DIR\n",
            plan.cluster
        );
        self.format.print(&json!({"cluster": plan.cluster.to_string()}), &format!("{}\n", plan.cluster))
    }

    fn as_json(&self, plan: &Plan) -> Value {
        let nodes = plan.nodes.iter().map(|node| {
            json!({
                "name": node.name,
                "shard": plan.groups.iter().find(|group| group.nodes.contains(&node.id)).map(|group| &group.name),
                "id": node.id.to_string(),
                "directory": self.dir.join(&node.name).display().to_string(),
                "peer_address": node.address.to_string(),
                "http_address": node.http_listener.to_string(),
            })
        });
        json!({"cluster": plan.cluster.to_string(), "issuer": plan.issuer, "nodes": nodes.collect::<Vec<_>>()})
    }

    fn plan(&self, sharding: Option<&ShardingFile>) -> Result<Plan> {
        let partitioning = Partitioning::new(self.partitions)?;
        let mut plan = Plan::new(self.replicas as usize, partitioning);
        plan.consistency = self.consistency;
        plan.durability = if self.memory { Durability::Memory } else { Durability::Fsync };
        if let Some(file) = sharding {
            plan.nodes =
                file.nodes().zip(1..).map(|(node, number)| planned_in_shard(node, number)).collect::<Result<_, _>>()?;
            plan.set_shards(file);
        } else {
            plan.nodes = self.listed_nodes()?;
        }
        if plan.groups.len() > self.partitions as usize {
            bail!("{} shards need at least as many --partitions", plan.groups.len());
        }
        for (name, zone) in &self.zones {
            let node = plan.nodes.iter_mut().find(|node| node.name == *name);
            node.ok_or_else(|| anyhow!("--zones names {name}, which is not one of the nodes"))?.zone.clone_from(zone);
        }
        if self.https {
            for node in &mut plan.nodes {
                node.https_names = https_names(node.address.host());
            }
        }
        plan.issuer = if self.keyless { None } else { plan.nodes.first().map(|node| node.name.clone()) };
        distinct_nodes(&plan, sharding)?;
        Ok(plan)
    }

    /// Returns the nodes of `--nodes`.
    fn listed_nodes(&self) -> Result<Vec<PlannedNode>> {
        if self.nodes.len() < self.replicas as usize {
            let nodes = self.nodes.len();
            let replicas = self.replicas;
            bail!("{nodes} nodes cannot hold {replicas} replicas; add nodes or lower --replicas");
        }
        let mut nodes = Vec::new();
        let mut on_host: BTreeMap<&str, u16> = BTreeMap::new();
        for (name, address) in &self.nodes {
            let before = on_host.entry(address.host()).or_default();
            let http_port = self.http_port_base.checked_add(*before).filter(|port| *port != 0);
            let http_port = http_port
                .ok_or_else(|| anyhow!("{name}: the HTTP port is out of range; choose another --http-port-base"))?;
            *before += 1;
            nodes.push(planned(name, address, address.next_port(), http_port)?);
        }
        Ok(nodes)
    }
}

/// Plans a node of a sharding file, which has only its HTTP address. Peers use UDP, so they can share its port number.
fn planned_in_shard(ShardNode { address, .. }: &ShardNode, number: usize) -> Result<PlannedNode> {
    let port = address.port();
    let membership = port.checked_add(MEMBERSHIP_PORT_OFFSET).unwrap_or_else(|| port - MEMBERSHIP_PORT_OFFSET);
    let node = planned(&format!("node{number}"), address, address.with_port(membership), port)?;
    Ok(PlannedNode { http_listener: node.peer_listener, ..node })
}

fn planned(name: &str, address: &HostPort, membership: Option<HostPort>, http_port: u16) -> Result<PlannedNode> {
    let membership =
        membership.ok_or_else(|| anyhow!("{name}: {address} leaves no port for membership, which uses PORT+1"))?;
    // A host name may not resolve to a local address (for example behind NAT), so listen on all interfaces.
    let listens = match (address.ip(), address.host()) {
        (Some(ip), _) => ip,
        (None, "localhost") => IpAddr::V4(Ipv4Addr::LOCALHOST),
        (None, _) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    };
    Ok(PlannedNode {
        name: name.into(),
        id: NodeId(rand::random()),
        zone: String::new(),
        peer_listener: SocketAddr::new(listens, address.port()),
        membership_listener: SocketAddr::new(listens, membership.port()),
        http_listener: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), http_port),
        https_names: Vec::new(),
        address: address.clone(),
        membership_address: membership,
    })
}

fn https_names(host: &str) -> Vec<String> {
    let near = ["localhost", "127.0.0.1", "::1"].into_iter().filter(|name| *name != host);
    std::iter::once(host).chain(near).map(str::to_owned).collect()
}

/// Checks that names and addresses are unique. For example, `a=h:7400,b=h:7401` would put b on a's membership port.
fn distinct_nodes(plan: &Plan, sharding: Option<&ShardingFile>) -> Result<()> {
    let mut taken = BTreeMap::new();
    for (index, node) in plan.nodes.iter().enumerate() {
        if plan.nodes.iter().take(index).any(|other| other.name == node.name) {
            bail!("duplicate node name {:?}", node.name);
        }
        for address in [&node.address, &node.membership_address] {
            if let Some(other) = taken.insert(normalized(address), &node.name) {
                let (position, offset) = match sharding.and_then(|file| file.nodes().nth(index)) {
                    Some(node) => (format!("{}: ", node.position), MEMBERSHIP_PORT_OFFSET),
                    None => (String::new(), 1),
                };
                bail!(
                    "{position}{address} is used by both {other} and {}: each node needs PORT and PORT+{offset}",
                    node.name
                );
            }
        }
    }
    Ok(())
}

fn named_address(text: &str) -> Result<(String, HostPort)> {
    let (name, address) = named(text, "HOST:PORT")?;
    Ok((name, address.parse()?))
}

fn named_zone(text: &str) -> Result<(String, String)> {
    let (name, zone) = named(text, "ZONE")?;
    if zone.len() > MAX_ZONE_BYTES {
        bail!("zone {zone:?} is {} bytes long; the maximum is {MAX_ZONE_BYTES}", zone.len());
    }
    Ok((name, zone.into()))
}

fn named<'a>(text: &'a str, what: &str) -> Result<(String, &'a str)> {
    let (name, value) = text.split_once('=').ok_or_else(|| anyhow!("expected NAME={what}"))?;
    if !is_name(name) {
        bail!("invalid node name {name:?}: {NAME_RULE} are allowed");
    }
    Ok((name.into(), value))
}
