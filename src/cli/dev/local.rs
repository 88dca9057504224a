//! A temporary local cluster for `dunlin bench --local`.

use super::directory::{ClusterOptions, DevDirectory, DevNode};
use super::process::Processes;
use super::{namespace, readiness};
use anyhow::{Context, Result, anyhow};
use dunlin_api::NamespaceRequest;

/// A running cluster in a temporary directory.
pub(crate) struct LocalCluster {
    nodes: Vec<DevNode>,
    processes: Processes,
    #[expect(dead_code, reason = "dropping it removes the directory")]
    home: DevDirectory,
}

impl LocalCluster {
    /// Starts `nodes` nodes on free ports and waits until they are ready.
    pub(crate) async fn start(nodes: usize) -> Result<LocalCluster> {
        let mut home = DevDirectory::open(None, ClusterOptions::default())?;
        let nodes = home.prepare(Some(nodes), 0)?;
        let client = readiness::client(&nodes)?;
        let mut processes = Processes::start(&nodes)?;
        let early = tokio::select! {
            exited = processes.next_exit() => Some(exited),
            () = readiness::wait(&client, &nodes) => None,
        };
        match early {
            None => Ok(LocalCluster { nodes, processes, home }),
            Some(exited) => {
                processes.stop().await;
                Err(anyhow!(exited.with_log_tail()))
            }
        }
    }

    /// Returns the nodes' HTTP URLs.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(DevNode::url).collect()
    }

    /// Creates a namespace, and returns once it is usable.
    pub(crate) async fn create_namespace(&self, prefix: &str, settings: &NamespaceRequest) -> Result<()> {
        let node = self.nodes.first().context("the cluster has no nodes")?;
        namespace::create(node, prefix, settings).await
    }

    /// Stops the nodes and removes the directory.
    pub(crate) async fn stop(self) {
        self.processes.stop().await;
    }
}
