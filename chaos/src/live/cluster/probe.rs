//! Queries the status endpoints of nodes over HTTP.

use dunlin::client::{Client, Method, ReadResult, Request};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Status endpoints read only memory, so a short timeout is enough.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for status queries, with connections separate from those of the load.
#[derive(Debug)]
pub(crate) struct Probe(Client);

/// The fields of `GET /cluster` that the harness uses.
#[derive(Debug, Deserialize)]
pub(crate) struct ClusterView {
    members: Vec<MemberView>,
    hints: Vec<HintsView>,
    transfers: Vec<TransferView>,
}

#[derive(Debug, Deserialize)]
struct MemberView {
    state: String,
}

#[derive(Debug, Deserialize)]
struct HintsView {
    count: u64,
}

#[derive(Debug, Deserialize)]
struct TransferView {
    objects: u64,
    bytes: u64,
}

/// Amount of data sent in partition transfers.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Transferred {
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
}

/// The state of one partition on one replica, from `GET /cluster/partitions`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct ReplicaSummary {
    pub(crate) partition: u32,
    pub(crate) clock: String,
    pub(crate) data: String,
    pub(crate) complete: bool,
    pub(crate) keys: u64,
}

#[derive(Debug, Deserialize)]
struct PartitionsView {
    partitions: Vec<ReplicaSummary>,
}

#[derive(Debug, Deserialize)]
struct TransactionsView {
    transactions: Vec<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
struct RingView {
    partitions: Vec<RowView>,
}

/// The fields of `GET /admin/layout` that the harness uses.
#[derive(Debug, Deserialize)]
pub(crate) struct LayoutsView {
    /// The layout versions that receive writes.
    pub(crate) live: Vec<u64>,
    /// The layout version that serves reads.
    pub(crate) reading: u64,
}

/// The fields of `GET /admin/layout/plan` that the harness uses.
#[derive(Debug, Deserialize)]
pub(crate) struct PlanView {
    version: StepView,
    pub(crate) partitions: u64,
    copies: StepView,
    /// Number of partition replicas that move.
    pub(crate) moves: u64,
}

#[derive(Debug, Deserialize)]
struct StepView {
    after: u64,
}

impl PlanView {
    /// Returns the version of the planned layout.
    pub(crate) fn version(&self) -> u64 {
        self.version.after
    }

    /// Returns the total number of partition replicas in the planned layout.
    pub(crate) fn copies(&self) -> u64 {
        self.partitions * self.copies.after
    }
}

#[derive(Debug, Deserialize)]
struct RowView {
    partition: u32,
    primaries: Vec<String>,
}

impl ClusterView {
    /// Returns the number of members that the node reports as alive.
    pub(crate) fn alive(&self) -> usize {
        self.members.iter().filter(|member| member.state == "alive").count()
    }

    /// Returns the number of hints that the node holds for all targets.
    pub(crate) fn hints(&self) -> u64 {
        self.hints.iter().map(|hints| hints.count).sum()
    }

    /// Returns the objects and bytes that the node has received in partition transfers since it started.
    pub(crate) fn transferred(&self) -> Transferred {
        let sum = |of: fn(&TransferView) -> u64| self.transfers.iter().map(of).sum();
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
        self.json(node, "/cluster").await
    }

    /// Returns the state of each partition on the node.
    pub(crate) async fn partitions(&self, node: usize) -> Result<Vec<ReplicaSummary>, String> {
        Ok(self.json::<PartitionsView>(node, "/cluster/partitions").await?.partitions)
    }

    /// Returns the names of each partition's primaries.
    pub(crate) async fn ring(&self, node: usize) -> Result<BTreeMap<u32, Vec<String>>, String> {
        let ring: RingView = self.json(node, "/cluster/ring").await?;
        Ok(ring.partitions.into_iter().map(|row| (row.partition, row.primaries)).collect())
    }

    /// Returns the layout versions that the node uses.
    pub(crate) async fn layouts(&self, node: usize) -> Result<LayoutsView, String> {
        self.json(node, "/admin/layout").await
    }

    /// Returns the plan for the layout changes staged on the node.
    pub(crate) async fn plan(&self, node: usize) -> Result<PlanView, String> {
        self.json(node, "/admin/layout/plan").await
    }

    /// Returns the number of open interactive transactions in the cluster.
    pub(crate) async fn open_transactions(&self) -> Result<usize, String> {
        Ok(self.json::<TransactionsView>(0, "/transactions").await?.transactions.len())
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
        let reading = ReadResult::parse(&response)?;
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
