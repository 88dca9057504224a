//! A local cluster of `dunlin serve` processes in a temporary directory.

use super::directory::{Keep, RunDirectory};
use super::operator::Operator;
use super::process::NodeProcess;
use super::proxy::{Network, next_port};
use super::run_error::RunError;
use super::small_disk::SmallDisk;
use dunlin_client::{Client, Security};
use dunlin_host::process::reserved_port::ReservedPort;
use dunlin_model::base::Random;
use dunlin_model::causal::TokenSecret;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The `NAME:PASSWORD` of the admin in a cluster with users.
pub(crate) const ADMIN_LOGIN: &str = "operator:the password of the operator";

/// The setting that lists the key files for encryption at rest.
pub(crate) const KEY_FILES: &str = "DUNLIN_STORAGE_ENCRYPTION_KEY_FILE";

/// Replication factor. A cluster with fewer nodes stores every key on all of them.
const REPLICAS: usize = 3;

/// A node on the small disk refuses puts when less than this is free.
pub(crate) const SMALL_DISK_RESERVE_BYTES: u64 = 16 << 20;

/// Attempts to find two adjacent free UDP ports. On a busy machine about half of them succeed.
const PORT_ATTEMPTS: usize = 100;

/// The numbers of nodes, zones and replicas of a new cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Topology {
    pub(crate) nodes: usize,
    pub(crate) zones: usize,
    pub(crate) replicas: usize,
}

impl Topology {
    pub(crate) const TWO_SITES: Topology = Topology { nodes: 6, zones: 2, replicas: 6 };
    pub(crate) const THREE_SITES: Topology = Topology { nodes: 6, zones: 3, replicas: 3 };
    pub(crate) const UNEVEN_ZONES: Topology = Topology { nodes: 5, zones: 3, replicas: 3 };

    pub(crate) fn single_zone(nodes: usize) -> Topology {
        Topology { nodes, zones: 1, replicas: REPLICAS.min(nodes) }
    }

    pub(crate) fn zone_of(self, node: usize) -> usize {
        node % self.zones
    }

    pub(crate) fn nodes_in(self, zone: usize) -> Vec<usize> {
        (zone..self.nodes).step_by(self.zones).collect()
    }
}

/// A local cluster. Dropping it kills the nodes and removes the directory, unless that is kept.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<NodeProcess>,
    pub(crate) replicas: usize,
    /// The proxy for traffic between nodes, if the scenario injects network faults.
    pub(crate) network: Option<Network>,
    /// HTTP addresses of all nodes, including those that join later.
    http: Vec<SocketAddr>,
    /// The addresses on which the first nodes listen for their peers.
    peers: Vec<SocketAddr>,
    /// The `NAME:PASSWORD` of all clients and commands.
    login: Option<&'static str>,
    binary: PathBuf,
    /// The small file system of one node. Declared after `nodes` so that it is unmounted after they exit.
    small_disk: Option<SmallDisk>,
    /// Declared last so that it is removed last.
    directory: RunDirectory,
}

impl Cluster {
    /// Creates the files of a cluster with `dunlin cluster init`, without starting any node.
    ///
    /// Reserves HTTP ports for `more` nodes that join later. If `link_random` is set, traffic between nodes goes through
    /// a [`Network`] that draws its faults from that generator.
    pub(crate) fn create(
        binary: &Path,
        (topology, more): (Topology, usize),
        partitions: Option<u32>,
        keep: Keep,
        link_random: Option<Random>,
    ) -> Result<Cluster, String> {
        let Topology { nodes, replicas, .. } = topology;
        let directory = RunDirectory::create(keep)?;
        // From here on, an early return drops `directory` and removes it.
        let http = free_tcp(nodes + more)?;
        let peers = free_udp_pairs(nodes)?;
        let nodes_to_be = Vec::new();
        let binary = binary.to_path_buf();
        let mut cluster = Cluster {
            nodes: nodes_to_be,
            replicas,
            network: None,
            http,
            peers: peers.clone(),
            login: None,
            binary,
            small_disk: None,
            directory,
        };
        let home = cluster.home();
        let names: Vec<String> = (1..=nodes).map(|number| format!("node{number}")).collect();
        cluster.network = link_random.map(|random| Network::start(&peers, random)).transpose()?;
        let known = cluster.network.as_ref().map_or(&peers[..], Network::proxy_addresses);
        init_cluster(&cluster.binary, &home, &names, known, topology, partitions)?;
        for ((name, http), peer) in names.iter().zip(&cluster.http).zip(&peers) {
            let mut node = NodeProcess::new(name, *http, &cluster.binary, home.join(name));
            if cluster.network.is_some() {
                node.set("DUNLIN_NODE_PEER_ADDRESS", &peer.to_string());
                node.set("DUNLIN_MEMBERSHIP_ADDRESS", &next_port(*peer).to_string());
            }
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    /// Starts all nodes.
    pub(crate) fn start_all(&mut self) -> Result<(), String> {
        self.nodes.iter_mut().try_for_each(NodeProcess::start)
    }

    /// Starts an additional node that joins with `ticket`.
    pub(crate) fn add(&mut self, name: &str, ticket: String) -> Result<(), String> {
        let http = self.http.get(self.nodes.len()).copied().ok_or("no HTTP port is reserved for another node")?;
        let peer = free_udp_pairs(1)?.pop().ok_or("no free UDP port")?;
        let directory = self.home().join(name);
        DirBuilder::new()
            .mode(0o700)
            .create(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let mut node = NodeProcess::new(name, http, &self.binary, directory).invited(ticket, peer);
        node.start()?;
        self.nodes.push(node);
        Ok(())
    }

    /// Starts a new node that joins with `ticket`, with the index, addresses and settings of a node that has exited.
    pub(crate) fn reinstall(&mut self, node: usize, name: &str, ticket: String) -> Result<(), String> {
        let directory = self.home().join(name);
        DirBuilder::new()
            .mode(0o700)
            .create(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let process = &mut self.nodes[node];
        if let Some(network) = &self.network {
            process.set("DUNLIN_NODE_ADVERTISE_ADDRESS", &network.proxy_addresses()[node].to_string());
        }
        process.reinstall(name, directory, ticket, self.peers[node]);
        process.start()
    }

    /// Gives each node an encryption key. Call it before they start.
    pub(crate) fn prepare_soak(&mut self) -> Result<(), String> {
        self.log_in_as_admin();
        for node in 0..self.nodes.len() {
            let key = self.create_key(&self.nodes[node].name)?;
            self.nodes[node].set(KEY_FILES, &key);
        }
        Ok(())
    }

    /// Makes new clients and commands use [`ADMIN_LOGIN`].
    pub(crate) fn log_in_as_admin(&mut self) {
        self.login = Some(ADMIN_LOGIN);
    }

    /// Creates a file with a random encryption key, and returns its path.
    pub(crate) fn create_key(&self, name: &str) -> Result<String, String> {
        let path = self.directory().join(format!("{name}.key"));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| std::io::copy(&mut File::open("/dev/urandom")?.take(32), &mut file))
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(path.display().to_string())
    }

    /// Moves the data directory of a node that has not started yet to a small file system.
    pub(crate) fn use_small_disk(&mut self, node: usize, mebibytes: u32) -> Result<(), RunError> {
        let disk = SmallDisk::mount(&self.directory.path().join("disk"), mebibytes)?;
        let node = &mut self.nodes[node];
        let data = disk.path().join("data");
        // Without the genesis marker, the node would count as wiped.
        std::fs::create_dir(&data)
            .and_then(|()| std::fs::copy(node.data_dir().join("genesis"), data.join("genesis")))
            .map_err(|error| format!("{}: {error}", data.display()))?;
        node.set("DUNLIN_NODE_DATA_DIR", &data.display().to_string());
        node.set("DUNLIN_STORAGE_SEGMENT_BYTES", "1MiB");
        node.set("DUNLIN_STORAGE_RESERVE_BYTES", &SMALL_DISK_RESERVE_BYTES.to_string());
        self.small_disk = Some(disk);
        Ok(())
    }

    /// Returns the file system that [`Cluster::use_small_disk`] mounted.
    pub(crate) fn small_disk(&self) -> Result<&SmallDisk, String> {
        self.small_disk.as_ref().ok_or_else(|| "this scenario has no small disk".into())
    }

    /// Reads the secret that signs the cluster's context tokens.
    pub(crate) fn secret(&self) -> Result<TokenSecret, String> {
        let path = self.home().join("node1/secret");
        let bytes = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        bytes
            .try_into()
            .map(TokenSecret::new)
            .map_err(|_| format!("{}: the secret is not 32 bytes long", path.display()))
    }

    /// Returns a runner for the admin commands of this cluster.
    pub(crate) fn operator(&self) -> Operator {
        Operator::new(&self.binary, self.home(), self.login)
    }

    /// Returns the directory that `dunlin cluster init` has created.
    pub(crate) fn home(&self) -> PathBuf {
        self.directory.path().join("cluster")
    }

    /// Sends SIGKILL to all of `nodes`, then waits for them to exit.
    pub(crate) fn kill(&mut self, nodes: &[usize]) -> Result<(), String> {
        nodes.iter().try_for_each(|node| self.nodes[*node].kill())?;
        nodes.iter().try_for_each(|node| self.nodes[*node].reap())
    }

    /// Returns a message for each node that has exited unexpectedly since the last call.
    pub(crate) fn unexpected_exits(&mut self) -> Vec<String> {
        self.nodes.iter_mut().filter_map(NodeProcess::unexpected_exit).collect()
    }

    /// Returns a client for all nodes, including those that join later.
    pub(crate) fn client(&self) -> Result<Client, String> {
        let mut security = Security::default();
        if let Some(login) = self.login {
            security = security.user(login).map_err(|error| error.to_string())?;
        }
        Client::with_security(self.urls(), security).map_err(|error| error.to_string())
    }

    /// Returns the URLs of all nodes, including those that join later.
    pub(crate) fn urls(&self) -> impl Iterator<Item = String> {
        self.http.iter().map(|http| format!("http://{http}"))
    }

    /// Returns the directory with the nodes' data and logs and the request history.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the binary that has created the cluster.
    pub(crate) fn binary(&self) -> &Path {
        &self.binary
    }

    /// Keeps the directory after the run.
    pub(crate) fn keep(&mut self) {
        self.directory.keep();
    }
}

/// Returns the binary to test: `named` if given, otherwise the `dunlin` next to this executable.
pub(crate) fn find_binary(named: Option<&Path>) -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|error| format!("cannot locate this executable: {error}"))?;
    let beside = own.parent().unwrap_or(Path::new(".")).join("dunlin");
    let binary = named.map_or(beside, Path::to_path_buf);
    if binary.is_file() {
        return binary.canonicalize().map_err(|error| format!("{}: {error}", binary.display()));
    }
    let release = if binary.ends_with("release/dunlin") { " --release" } else { "" };
    Err(format!("{} does not exist; build it with: cargo build{release} --bin dunlin", binary.display()))
}

fn init_cluster(
    binary: &Path,
    home: &Path,
    names: &[String],
    peers: &[SocketAddr],
    topology: Topology,
    partitions: Option<u32>,
) -> Result<(), String> {
    let nodes: Vec<String> = names.iter().zip(peers).map(|(name, peer)| format!("{name}={peer}")).collect();
    let zones = names.iter().enumerate().map(|(node, name)| format!("--zones={name}=zone{}", topology.zone_of(node)));
    let output = Command::new(binary)
        .args(["cluster", "init", "--nodes", &nodes.join(","), "--replicas", &topology.replicas.to_string(), "--dir"])
        .arg(home)
        .args(zones.filter(|_| topology.zones > 1))
        .args(partitions.map(|partitions| format!("--partitions={partitions}")))
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{}: {error}", binary.display()))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("dunlin cluster init failed ({}): {stderr}", output.status))
    }
}

/// Returns free TCP addresses. The kernel does not assign them to another socket for the next minute.
fn free_tcp(count: usize) -> Result<Vec<SocketAddr>, String> {
    (0..count).map(|_| ReservedPort::at(0).map(|port| port.address()).map_err(|error| no_port(&error))).collect()
}

/// Returns free UDP addresses whose next port, used for membership, is also free.
pub(crate) fn free_udp_pairs(count: usize) -> Result<Vec<SocketAddr>, String> {
    let mut sockets = Vec::new();
    let mut chosen = Vec::new();
    for _ in 0..PORT_ATTEMPTS * count {
        if chosen.len() == count {
            break;
        }
        let address = ReservedPort::for_udp().map_err(|error| no_port(&error))?.address();
        let Ok(first) = UdpSocket::bind(address) else { continue };
        let next = address.port().checked_add(1);
        if let Some(second) = next.and_then(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()) {
            sockets.push((first, second));
            chosen.push(address);
        }
    }
    if chosen.len() == count { Ok(chosen) } else { Err("cannot find two adjacent free UDP ports on 127.0.0.1".into()) }
}

fn no_port(error: &std::io::Error) -> String {
    format!("no free port on 127.0.0.1: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn allocated_ports_are_distinct() {
        let peers: Vec<u16> = free_udp_pairs(5).unwrap().iter().map(SocketAddr::port).collect();
        let taken: BTreeSet<u16> = peers.iter().flat_map(|port| [*port, port + 1]).collect();
        assert_eq!(taken.len(), 10);
        assert_eq!(free_tcp(5).unwrap().into_iter().collect::<BTreeSet<_>>().len(), 5);
    }

    #[test]
    fn missing_binary_error_includes_build_command() {
        let error = find_binary(Some(Path::new("/nowhere/dunlin"))).unwrap_err();
        assert!(error.contains("cargo build") && error.contains("--bin dunlin"), "{error}");
    }

    #[test]
    fn failed_creation_removes_directory() {
        let before = ours();
        assert!(
            Cluster::create(Path::new("/bin/false"), (Topology::single_zone(3), 0), None, Keep::Nothing, None).is_err()
        );
        assert_eq!(ours(), before);
    }

    fn ours() -> BTreeSet<PathBuf> {
        let prefix = format!("dunlin-chaos-{}-", std::process::id());
        let entries = std::fs::read_dir(std::env::temp_dir()).unwrap();
        let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
        paths.filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix))).collect()
    }
}
