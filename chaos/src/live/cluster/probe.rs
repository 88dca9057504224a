//! Queries the status endpoints of nodes over HTTP.

use dunlin_api::{
    ClusterStatus, LayoutReport, MemberState, OpenTransactions, PartitionStatus, Partitions, Ring, TransferStatus,
};
use dunlin_client::{Client, Method, ReadResult, Request};
use dunlin_model::ring::ChangePlan;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

/// Status endpoints read only memory, so a short timeout is enough.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for status queries, with connections separate from those of the load.
#[derive(Debug)]
pub(crate) struct Probe(Client);

/// Totals over the response to `GET /cluster`.
#[derive(Debug)]
pub(crate) struct ClusterView(ClusterStatus);

/// Amount of data sent in partition transfers.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Transferred {
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
}

/// The parts of a [`PartitionStatus`] that must be equal on all replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicaSummary {
    pub(crate) partition: u32,
    pub(crate) clock: String,
    pub(crate) data: String,
    pub(crate) complete: bool,
    pub(crate) keys: u64,
}

impl ClusterView {
    /// Returns the number of members that the node reports as alive.
    pub(crate) fn alive(&self) -> usize {
        self.0.members.iter().filter(|member| member.state == MemberState::Alive).count()
    }

    /// Returns the number of hints that the node holds for all targets.
    pub(crate) fn hints(&self) -> u64 {
        self.0.hints.iter().map(|hints| hints.count).sum()
    }

    /// Returns the objects and bytes that the node has received in partition transfers since it started.
    pub(crate) fn transferred(&self) -> Transferred {
        let sum = |of: fn(&TransferStatus) -> u64| self.0.transfers.iter().map(of).sum();
        Transferred { objects: sum(|of| of.objects), bytes: sum(|of| of.bytes) }
    }
}

impl Probe {
    /// Creates a probe for the nodes of `client`.
    pub(crate) fn new(client: Client) -> Probe {
        Probe(client.with_timeout(PROBE_TIMEOUT))
    }

    /// Queries `/readyz`. The error contains the reasons why the node is not ready.
    pub(crate) async fn ready(&self, node: usize) -> Result<(), String> {
        let response = self.0.send(Request::raw(Method::GET, "/readyz").at(node)).await;
        let response = response.map_err(|error| error.to_string())?;
        let reasons = String::from_utf8_lossy(&response.body).trim().to_owned();
        if response.status == 200 { Ok(()) } else { Err(format!("{} {reasons}", response.status)) }
    }

    /// Returns the node's view of the cluster.
    pub(crate) async fn cluster(&self, node: usize) -> Result<ClusterView, String> {
        self.json(node, "/cluster").await.map(ClusterView)
    }

    /// Returns the node's cluster version, and the newest cluster version that each member supports, by name.
    pub(crate) async fn versions(&self, node: usize) -> Result<(u8, BTreeMap<String, u8>), String> {
        let status: ClusterStatus = self.json(node, "/cluster").await?;
        let newest =
            status.members.into_iter().filter_map(|member| Some((member.name, member.cluster_versions?.newest)));
        Ok((status.cluster_version, newest.collect()))
    }

    /// Returns the state of each partition on the node.
    pub(crate) async fn partitions(&self, node: usize) -> Result<Vec<ReplicaSummary>, String> {
        let Partitions { partitions } = self.json(node, "/cluster/partitions").await?;
        let summary = |PartitionStatus { partition, clock, data, complete, keys, .. }| {
            let clock = format!("{clock:016x}");
            let data = format!("{data:016x}");
            ReplicaSummary { partition, clock, data, complete, keys: keys as u64 }
        };
        Ok(partitions.into_iter().map(summary).collect())
    }

    /// Returns the partitions in which the node has pending writes, locks or transaction records.
    pub(crate) async fn busy_registers(&self, node: usize) -> Result<Vec<u32>, String> {
        let Partitions { partitions } = self.json(node, "/cluster/partitions").await?;
        Ok(partitions.iter().filter(|status| status.register_entries > 0).map(|status| status.partition).collect())
    }

    /// Returns the names of each partition's primaries.
    pub(crate) async fn ring(&self, node: usize) -> Result<BTreeMap<u32, Vec<String>>, String> {
        let ring: Ring = self.json(node, "/cluster/ring").await?;
        Ok(ring.partitions.into_iter().map(|row| (row.partition as u32, row.primaries)).collect())
    }

    /// Returns the layout versions that the node uses.
    pub(crate) async fn layouts(&self, node: usize) -> Result<LayoutReport, String> {
        self.json(node, "/admin/layout").await
    }

    /// Returns the plan for the layout changes staged on the node.
    pub(crate) async fn plan(&self, node: usize) -> Result<ChangePlan, String> {
        self.json(node, "/admin/layout/plan").await
    }

    /// Returns the number of open interactive transactions in the cluster.
    pub(crate) async fn open_transactions(&self) -> Result<usize, String> {
        Ok(self.json::<OpenTransactions>(0, "/transactions").await?.transactions.len())
    }

    /// Returns the value of the metric `name`, which includes any labels, or 0 if the node does not report it.
    pub(crate) async fn metric(&self, node: usize, name: &str) -> Result<u64, String> {
        let response = self.0.send(Request::raw(Method::GET, "/metrics").at(node)).await;
        let response = response.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&response.body);
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Ok(value.unwrap_or(0))
    }

    /// Reads a key from all replicas through `node` and returns the number of siblings.
    pub(crate) async fn siblings(&self, node: usize, key: &[u8]) -> Result<usize, String> {
        let request = Request::get(key).query("r", "all").query("sloppy", "false").at(node);
        let response = self.0.send(request).await.map_err(|error| error.to_string())?;
        if !matches!(response.status.as_u16(), 200 | 404 | 409) {
            return Err(format!("a read with r=all failed: {}", response.status));
        }
        let reading = ReadResult::parse(&response).map_err(|error| error.to_string())?;
        Ok(reading.siblings.len() + reading.omitted.len())
    }

    async fn json<T: DeserializeOwned>(&self, node: usize, path: &str) -> Result<T, String> {
        let response = self.0.send(Request::raw(Method::GET, path).at(node)).await;
        let response = response.map_err(|error| error.to_string())?;
        if response.status != 200 {
            return Err(format!("{path}: {}", response.status));
        }
        serde_json::from_slice(&response.body).map_err(|error| format!("{path}: {error}"))
    }
}
