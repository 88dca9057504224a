//! Creates or reopens the directory of a development cluster.

use crate::cluster::{
    AUTHORITY_FILE, DATA_DIRECTORY, NODE_FILE, Plan, PlannedNode, ShardingFile, create, replace_file,
};
use crate::process::paths::path_error;
use crate::process::state::StateLock;
use crate::serve::migrate::check_cluster;
use anyhow::{Result, anyhow, bail};
use dunlin_api::Consistency;
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::data_dir::identity::load_node_id;
use dunlin_host::data_dir::policies::load_policies;
use dunlin_host::process::reserved_port::ReservedPort;
use dunlin_host::settings::{Durability, HostPort, Settings, ShardCount, Sources};
use dunlin_model::base::NodeId;
use dunlin_model::policy::{PeerRules, Policies};
use dunlin_model::ring::Partitioning;
use dunlin_service::auth::ADMIN_TOKEN_FILE;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Default cluster size. Three nodes tolerate one failure.
const DEFAULT_NODES: usize = 3;

/// Replication factor, unless there are fewer nodes.
const REPLICAS: usize = 3;

/// A node of a development cluster.
#[derive(Debug, Clone)]
pub(super) struct DevNode {
    pub(super) name: String,
    pub(super) directory: PathBuf,
    pub(super) http: SocketAddr,
    /// The setting in the node's configuration file.
    pub(super) shards: ShardCount,
}

impl DevNode {
    /// Returns the path of the node's configuration file.
    pub(super) fn file(&self) -> PathBuf {
        self.directory.join(NODE_FILE)
    }

    /// Returns the path of the node's admin token.
    pub(super) fn admin_token_file(&self) -> PathBuf {
        self.directory.join(DATA_DIRECTORY).join(ADMIN_TOKEN_FILE)
    }

    /// Returns the node's HTTP URL.
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.http)
    }
}

/// The directory of a development cluster. A temporary directory is removed on drop.
pub(super) struct DevDirectory {
    directory: PathBuf,
    is_temporary: bool,
    /// Keeps a second command out before the nodes have locked their own directories.
    _lock: Option<StateLock>,
    /// Keeps the nodes' ports reserved while the nodes are starting or down.
    ports: Vec<ReservedPort>,
    options: ClusterOptions,
}

/// The settings of a cluster that [`DevDirectory::prepare`] creates.
#[derive(Default)]
pub(super) struct ClusterOptions {
    pub(super) consistency: Consistency,
    /// An existing cluster is refused if it lacks the requested in-memory mode.
    pub(super) durability: Durability,
    pub(super) partitioning: Option<Partitioning>,
}

impl DevDirectory {
    /// Opens the directory `named`, or creates a temporary one.
    pub(super) fn open(named: Option<PathBuf>, options: ClusterOptions) -> Result<Self> {
        if let Some(directory) = named {
            fs::create_dir_all(&directory).map_err(path_error(&directory))?;
            let directory = directory.canonicalize().map_err(path_error(&directory))?;
            let lock = StateLock::acquire(&directory).map_err(|error| match error.kind() {
                ErrorKind::ResourceBusy => already_running(&directory),
                _ => path_error(&directory)(error),
            })?;
            return Ok(Self { directory, is_temporary: false, _lock: Some(lock), ports: Vec::new(), options });
        }
        let name = format!("dunlin-dev-{:016x}", rand::random::<u64>());
        let directory = std::env::temp_dir().join(name);
        DirBuilder::new().mode(0o700).create(&directory).map_err(path_error(&directory))?;
        Ok(Self { directory, is_temporary: true, _lock: None, ports: Vec::new(), options })
    }

    /// Returns the nodes of the cluster in this directory, creating the cluster first if there is none.
    pub(super) fn prepare(&mut self, nodes: Option<usize>, http_port: u16) -> Result<Vec<DevNode>> {
        let directory = self.directory.display();
        let found = self.stopped_nodes()?;
        let count = match (found, nodes) {
            (0, wanted) => wanted.unwrap_or(DEFAULT_NODES),
            (found, Some(wanted)) if wanted != found => {
                bail!("{directory} already holds a cluster of {found} nodes; omit --nodes {wanted}");
            }
            (found, _) => found,
        };
        self.open_nodes(&consecutive_addresses(count, http_port)?, None)
    }

    /// Like [`Self::prepare`], with the shards of `file`. The nodes use the file's addresses unless there is an
    /// `http_port`.
    pub(super) fn prepare_shards(&mut self, file: &ShardingFile, http_port: Option<u16>) -> Result<Vec<DevNode>> {
        let directory = self.directory.display();
        let found = self.stopped_nodes()?;
        let count = file.nodes().count();
        if found > 0 && found != count {
            bail!("{directory} already holds a cluster of {found} nodes, but --sharding lists {count}");
        }
        if found > 0 {
            eprintln!(
                "dunlin dev: the cluster in {directory} keeps its layout; change it with `dunlin cluster apply --sharding`"
            );
        }
        eprintln!("dunlin dev: {}", file.fault_tolerance());
        let addresses = http_port.map_or_else(|| local_addresses(file), |port| consecutive_addresses(count, port))?;
        self.open_nodes(&addresses, Some(file))
    }

    /// Reserves the HTTP `addresses`, creates the cluster if there is none, and loads its nodes.
    fn open_nodes(&mut self, addresses: &[SocketAddr], sharding: Option<&ShardingFile>) -> Result<Vec<DevNode>> {
        self.ports = reserve(addresses)?;
        let http: Vec<SocketAddr> = self.ports.iter().map(ReservedPort::address).collect();
        if self.found() == 0 {
            let mut plan = plan(&http, self.options.partitioning.unwrap_or_default())?;
            plan.consistency = self.options.consistency;
            plan.durability = self.options.durability;
            if let Some(file) = sharding {
                plan.set_shards(file);
            }
            create(&plan, &self.directory)?;
        } else if self.options.partitioning.is_some() {
            eprintln!("dunlin dev: the cluster in {} keeps its number of partitions", self.directory.display());
        }
        http.into_iter()
            .enumerate()
            .map(|(index, http)| self.node(index, http))
            .collect::<Result<_>>()
            .map(without_revoked)
    }

    /// Returns the number of nodes in the directory. Fails if one of them is running.
    fn stopped_nodes(&self) -> Result<usize> {
        let found = self.found();
        if (0..found).any(|index| RealDisk::is_locked(&self.node_directory(index).join(DATA_DIRECTORY))) {
            return Err(already_running(&self.directory));
        }
        let directories = (0..found).map(|index| self.node_directory(index));
        check_cluster(directories.map(|node| (node.join(NODE_FILE), node.join(DATA_DIRECTORY))))?;
        Ok(found)
    }

    fn found(&self) -> usize {
        if !self.directory.join(AUTHORITY_FILE).exists() {
            return 0;
        }
        (0..).take_while(|index| self.node_directory(*index).join(NODE_FILE).exists()).count()
    }

    fn node_directory(&self, index: usize) -> PathBuf {
        self.directory.join(node_name(index))
    }

    /// Loads a node and writes its current HTTP address to its configuration file, so that a manual restart uses the
    /// same address.
    fn node(&mut self, index: usize, http: SocketAddr) -> Result<DevNode> {
        let file = self.node_directory(index).join(NODE_FILE);
        let text = dunlin_host::text::read_text(&file).map_err(path_error(&file))?;
        let settings = Sources { file: file.clone(), text: text.clone(), ..Sources::default() }.load()?;
        if self.options.durability == Durability::Memory && settings.storage.durability != Durability::Memory {
            let directory = self.directory.display();
            bail!("the cluster in {directory} keeps its data on disk; omit --memory, or choose another directory");
        }
        if settings.node.http_address != http {
            replace_file(&file, &with_http_address(&text, http))?;
        }
        self.reserve_peer_ports(&settings);
        Ok(DevNode {
            name: node_name(index),
            directory: self.node_directory(index),
            http,
            shards: settings.node.shards,
        })
    }

    /// Reserves the TCP ports that have the same numbers as the node's UDP ports, so that other development clusters
    /// avoid them. A port that cannot be reserved is in use, so they avoid it anyway.
    fn reserve_peer_ports(&mut self, settings: &Settings) {
        let addresses = [Some(settings.node.peer_address), settings.membership_address()].into_iter().flatten();
        self.ports.extend(addresses.filter_map(|address| ReservedPort::at(address.port()).ok()));
    }
}

/// Leaves out the nodes that were removed from the cluster, because they would exit. Nodes report unreadable files.
fn without_revoked(mut nodes: Vec<DevNode>) -> Vec<DevNode> {
    let data = |node: &DevNode| node.directory.join(DATA_DIRECTORY);
    let mut policies = Policies::default();
    for saved in nodes.iter().flat_map(|node| load_policies(&data(node))) {
        policies.merge(&saved.policies);
    }
    let revoked = PeerRules::of(&policies).revoked;
    nodes.retain(|node| !matches!(load_node_id(&data(node)), Ok(Some((id, _))) if revoked.contains_key(&id)));
    nodes
}

impl Drop for DevDirectory {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = fs::remove_dir_all(&self.directory)
        {
            eprintln!("dunlin dev: cannot remove {}: {error}", self.directory.display());
        }
    }
}

fn already_running(directory: &Path) -> anyhow::Error {
    anyhow!("the cluster in {} is already running; stop it, or choose another directory", directory.display())
}

fn node_name(index: usize) -> String {
    format!("node{}", index + 1)
}

/// Returns the configuration `text` with the `http_address` line replaced.
fn with_http_address(text: &str, http: SocketAddr) -> String {
    let sets_it = |line: &str| line.split_once('=').is_some_and(|(key, _)| key.trim() == "http_address");
    let line = |line: &str| if sets_it(line) { format!("http_address = \"{http}\"\n") } else { format!("{line}\n") };
    text.lines().map(line).collect()
}

fn plan(http: &[SocketAddr], partitioning: Partitioning) -> Result<Plan> {
    let mut plan = Plan::new(REPLICAS.min(http.len()), partitioning);
    // The reservations linger after they are dropped, long enough to write and reload the directory.
    let free_udp = |_| ReservedPort::for_udp().map_err(|error| anyhow!("no free UDP port on 127.0.0.1: {error}"));
    let ports: Vec<ReservedPort> = (0..2 * http.len()).map(free_udp).collect::<Result<_, _>>()?;
    let chosen: Vec<SocketAddr> = ports.iter().map(ReservedPort::address).collect();
    for (index, (pair, http)) in chosen.chunks_exact(2).zip(http).enumerate() {
        let [peer, membership] = pair else { continue };
        plan.nodes.push(PlannedNode {
            https_names: Vec::new(),
            name: node_name(index),
            id: NodeId(rand::random()),
            zone: String::new(),
            address: host_port(*peer)?,
            membership_address: host_port(*membership)?,
            peer_listener: *peer,
            membership_listener: *membership,
            http_listener: *http,
        });
    }
    plan.issuer = plan.nodes.first().map(|node| node.name.clone());
    Ok(plan)
}

fn host_port(address: SocketAddr) -> Result<HostPort> {
    Ok(address.to_string().parse()?)
}

/// Returns `count` addresses on 127.0.0.1 from port `first` on. If `first` is 0, all ports are 0.
fn consecutive_addresses(count: usize, first: u16) -> Result<Vec<SocketAddr>> {
    let address = |index: usize| {
        let port =
            if first == 0 { Some(0) } else { u16::try_from(index).ok().and_then(|index| first.checked_add(index)) };
        port.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
            .ok_or_else(|| anyhow!("--http-port {first} is too high: {count} consecutive ports are needed"))
    };
    (0..count).map(address).collect()
}

/// Returns the addresses in `file`, which must be loopback addresses.
fn local_addresses(file: &ShardingFile) -> Result<Vec<SocketAddr>> {
    let addresses = file.nodes().map(|node| {
        let address = &node.address;
        let position = &node.position;
        let local = SocketAddr::new(address.ip().unwrap_or(Ipv4Addr::LOCALHOST.into()), address.port());
        if !address.is_loopback() {
            return Err(anyhow!(
                "{position}: {address} is not a loopback address; pass --http-port to run these shards locally"
            ));
        }
        Ok(local)
    });
    addresses.collect()
}

/// Reserves the nodes' HTTP addresses, so that a port conflict is reported before any node starts.
fn reserve(addresses: &[SocketAddr]) -> Result<Vec<ReservedPort>> {
    let bind = |address: &SocketAddr| {
        TcpListener::bind(address).map_err(|error| {
            anyhow!("cannot listen on {address}: {error}; choose another --http-port, or 0 for any free ports")
        })
    };
    // Bind all ports first: each reservation also uses an ephemeral port, which could be the next node's port.
    let listeners: Vec<TcpListener> = addresses.iter().map(bind).collect::<Result<_, _>>()?;
    let reserve = |listener| ReservedPort::of(listener).map_err(|error| anyhow!("cannot reserve a port: {error}"));
    listeners.into_iter().map(reserve).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reopened_cluster_keeps_peer_ports_and_updates_http_ports() {
        let directory = tempfile::tempdir().unwrap();
        let home = || DevDirectory::open(Some(directory.path().into()), ClusterOptions::default()).unwrap();
        let settings = |node: &DevNode| Sources::of_process(&node.file(), Vec::new()).unwrap().load().unwrap();
        let first = home().prepare(Some(2), 0).unwrap();
        let before: Vec<_> = first.iter().map(settings).collect();
        let again = home().prepare(None, 0).unwrap();
        let after: Vec<_> = again.iter().map(settings).collect();
        assert_eq!(after.len(), 2);
        for (after, (before, node)) in after.iter().zip(before.iter().zip(&again)) {
            assert_eq!(after.node.peer_address, before.node.peer_address);
            assert_eq!(after.membership.address, before.membership.address);
            assert_eq!(after.node.http_address, node.http);
        }
        let mut reopened = home();
        let nodes = reopened.prepare(None, 0).unwrap();
        let reserved: Vec<SocketAddr> = reopened.ports.iter().map(ReservedPort::address).collect();
        for node in nodes.iter().map(settings) {
            let own = [node.node.http_address, node.node.peer_address, node.membership.address.unwrap()];
            assert!(own.iter().all(|address| reserved.contains(address)), "{own:?} not all in {reserved:?}");
        }
        let second = DevDirectory::open(Some(directory.path().into()), ClusterOptions::default());
        assert!(second.is_err_and(|error| error.to_string().contains("is already running")));
        drop(reopened);
        assert!(home().prepare(Some(3), 0).unwrap_err().to_string().contains("a cluster of 2 nodes"));
    }

    #[test]
    fn directory_with_unrelated_files_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("letter"), "dear").unwrap();
        let mut home = DevDirectory::open(Some(directory.path().into()), ClusterOptions::default()).unwrap();
        assert!(home.prepare(None, 0).unwrap_err().to_string().contains("is not empty"));
    }

    #[test]
    fn temporary_directory_is_removed_on_drop() {
        let mut home = DevDirectory::open(None, ClusterOptions::default()).unwrap();
        let directory = home.directory.clone();
        home.prepare(Some(1), 0).unwrap();
        drop(home);
        assert!(!directory.exists());
    }
}
