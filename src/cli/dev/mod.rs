//! `dunlin dev`: runs a cluster of real node processes on this machine.
//!
//! It only automates what an operator could do by hand: `cluster init`, `serve`, and polling over HTTP. Each node exits
//! when its standard input is closed, so no node survives even if this process is killed.

mod directory;
mod examples;
mod local;
mod namespace;
mod process;
mod readiness;
mod restarted;

use crate::cluster::ShardingFile;
use crate::namespace_file::NamespaceFile;
use crate::process::block_on::block_on;
use crate::process::consistency::consistency_parser;
use crate::process::exit::usage;
use crate::process::optimization;
use crate::process::shutdown::{Parent, Signals, end_of_input};
use anyhow::{Result, anyhow};
use directory::{ClusterOptions, DevDirectory, DevNode};
use dunlin_api::Consistency;
use dunlin_host::settings::Durability;
use dunlin_model::base::KeyPrefix;
use dunlin_model::ring::Partitioning;
pub(super) use local::LocalCluster;
use namespace::DEFAULT_STRONG_PREFIX;
use process::Processes;
use std::io::Write;
use std::path::PathBuf;
use std::pin::pin;

/// Upper bound on `--nodes`. Each node is a separate process.
const MAX_NODES: u64 = 32;

/// The HTTP port of the first node, unless a flag sets another.
const DEFAULT_HTTP_PORT: u16 = 8101;

/// Run a local development cluster
///
/// Starts one process per node, and prints `ready http://127.0.0.1:8101 ...` to standard output once all nodes are
/// ready. Press Ctrl-C to stop the cluster.
///
/// A node that exits is reported but not restarted. Restart it with `dunlin serve --config DIR/node<i>/node.toml`.
#[derive(clap::Args)]
// Wrappers such as the pytest fixture pass defaults, which the later options of their users override.
#[command(args_override_self = true)]
pub(super) struct Dev {
    /// Number of nodes [default: 3, or the number already in DIR]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=MAX_NODES))]
    nodes: Option<u64>,
    /// Number of partitions, a power of two. A cluster with fewer starts faster [default: 1024, or the number in DIR]
    #[arg(long)]
    partitions: Option<u32>,
    /// Keep the cluster in this directory and reuse it on the next run [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// HTTP port of the first node on 127.0.0.1; the others use the following ports. 0 picks free ports
    /// [default: 8101, or the addresses in --sharding]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Create static shards from this TOML file, with one node for each address in it
    #[arg(long, value_name = "FILE", conflicts_with = "nodes")]
    sharding: Option<PathBuf>,
    /// Strong makes all keys strong, and eventual creates no strong namespace [default: the keys under strong/ are strong]
    #[arg(long, value_parser = consistency_parser())]
    consistency: Option<Consistency>,
    /// Apply this TOML file before the cluster is ready, like `dunlin namespace apply`
    #[arg(long, value_name = "FILE")]
    namespaces: Option<PathBuf>,
    /// Keep keys and values in memory only. A cluster in DIR keeps the mode that it was created with
    #[arg(long)]
    memory: bool,
    /// Also stop when standard input is closed. If a test passes a pipe, the cluster stops even when the test is killed
    #[arg(long)]
    exit_with_parent: bool,
}

impl Dev {
    pub(super) fn run(self) -> Result<()> {
        let sharding = self.sharding.as_deref().map(ShardingFile::load).transpose().map_err(usage)?;
        if sharding.iter().flat_map(ShardingFile::nodes).count() > MAX_NODES as usize {
            return Err(usage(format!("a development cluster can have at most {MAX_NODES} nodes")));
        }
        let file = self.namespaces.as_deref().map(NamespaceFile::load).transpose().map_err(usage)?;
        let options = ClusterOptions {
            consistency: self.consistency.unwrap_or_default(),
            durability: if self.memory { Durability::Memory } else { Durability::Fsync },
            partitioning: self.partitions.map(Partitioning::new).transpose().map_err(usage)?,
        };
        let mut home = DevDirectory::open(self.data, options)?;
        let nodes = match &sharding {
            Some(file) => home.prepare_shards(file, self.http_port),
            None => home.prepare(self.nodes.map(|nodes| nodes as usize), self.http_port.unwrap_or(DEFAULT_HTTP_PORT)),
        }?;

        if let Some(warning) = optimization::warning() {
            eprintln!("dunlin dev: {warning}");
        }
        let parent = if self.exit_with_parent { Parent::ExitWith } else { Parent::Ignore };
        block_on(supervise(&nodes, self.consistency, file.as_ref(), parent))?
    }
}

/// Runs the nodes until a shutdown is requested. Fails if a node exits before the cluster is ready.
async fn supervise(
    nodes: &[DevNode],
    consistency: Option<Consistency>,
    file: Option<&NamespaceFile>,
    parent: Parent,
) -> Result<()> {
    let mut signals = Signals::with_hangups().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
    let mut shutdown = pin!(async {
        tokio::select! {
            () = signals.next() => {}
            () = end_of_input(parent) => {}
        }
    });
    let client = readiness::client(nodes)?;
    let mut processes = Processes::start(nodes)?;
    let started = tokio::select! {
        () = &mut shutdown => None,
        exited = processes.next_exit() => Some(Err(anyhow!(exited.with_log_tail()))),
        prepared = prepare(&client, nodes, consistency, file) => Some(prepared),
    };
    // A stopping node would wait for the idle connections of this client.
    drop(client);
    if matches!(started, Some(Ok(()))) {
        announce(nodes);
        watch(&mut processes, shutdown).await;
    }
    eprintln!("dunlin dev: stopping");
    processes.stop().await;
    restarted::stop(nodes).await;
    started.unwrap_or(Ok(()))
}

/// Waits until the nodes are ready, and creates the namespaces.
async fn prepare(
    client: &dunlin_client::Client,
    nodes: &[DevNode],
    consistency: Option<Consistency>,
    file: Option<&NamespaceFile>,
) -> Result<()> {
    readiness::wait(client, nodes).await;
    let Some(node) = nodes.first() else { return Ok(()) };
    if consistency == Some(Consistency::Strong) {
        namespace::create_strong(node, "").await?;
    }
    if let Some(file) = file {
        namespace::apply(node, file).await?;
    }
    let is_in_file = file.is_some_and(|file| file.contains(&KeyPrefix::new(DEFAULT_STRONG_PREFIX)));
    // The user did not ask for this namespace, so the cluster is still useful without it.
    if consistency.is_none()
        && !is_in_file
        && let Err(reason) = namespace::create_strong(node, DEFAULT_STRONG_PREFIX).await
    {
        eprintln!("dunlin dev: {reason}");
    }
    Ok(())
}

/// Reports node exits until `shutdown` completes.
async fn watch(processes: &mut Processes, mut shutdown: impl Future<Output = ()> + Unpin) {
    loop {
        tokio::select! {
            () = &mut shutdown => return,
            exited = processes.next_exit() => eprintln!("dunlin dev: {}", exited.with_restart_command()),
        }
    }
}

fn announce(nodes: &[DevNode]) {
    eprintln!("{}", examples::try_next(nodes));
    let addresses: Vec<String> = nodes.iter().map(DevNode::url).collect();
    // Keep the cluster running even if standard output is closed.
    let _ = writeln!(std::io::stdout(), "ready {}", addresses.join(" "));
}
