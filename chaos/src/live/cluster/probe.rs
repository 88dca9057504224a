//! What nodes tell of themselves over HTTP.

use dunlin::client::{Client, Method, ReadResult, Request, key_path};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a node may take to tell: it looks at memory only.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks nodes about themselves, on connections apart from the load's.
#[derive(Debug)]
pub(crate) struct Probe(Client);

/// What matters here of `GET /cluster`.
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

/// What copies are made of.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Transferred {
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
}

/// One partition at one replica, of `GET /cluster/partitions`.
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
struct RingView {
    partitions: Vec<RowView>,
}

/// What matters here of `GET /cluster/ring/<key>`.
#[derive(Debug, Deserialize)]
struct KeyView {
    primaries: Vec<NameView>,
}

#[derive(Debug, Deserialize)]
struct NameView {
    name: String,
}

/// What matters here of `GET /admin/layout`.
#[derive(Debug, Deserialize)]
pub(crate) struct LayoutsView {
    /// Versions written to.
    pub(crate) live: Vec<u64>,
    /// The version read by.
    pub(crate) reading: u64,
}

/// What matters here of `GET /admin/layout/plan`.
#[derive(Debug, Deserialize)]
pub(crate) struct PlanView {
    version: StepView,
    pub(crate) partitions: u64,
    copies: StepView,
    /// Copies that move.
    pub(crate) moves: u64,
}

#[derive(Debug, Deserialize)]
struct StepView {
    after: u64,
}

impl PlanView {
    /// The version that is to come.
    pub(crate) fn version(&self) -> u64 {
        self.version.after
    }

    /// All copies there will be.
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
    /// Members this node believes to be alive.
    pub(crate) fn alive(&self) -> usize {
        self.members.iter().filter(|member| member.state == "alive").count()
    }

    /// Hints it holds, for whomever.
    pub(crate) fn hints(&self) -> u64 {
        self.hints.iter().map(|hints| hints.count).sum()
    }

    /// Objects and bytes that came for partitions that are copied to it, since it was started.
    pub(crate) fn transferred(&self) -> Transferred {
        let sum = |of: fn(&TransferView) -> u64| self.transfers.iter().map(of).sum();
        Transferred { objects: sum(|of| of.objects), bytes: sum(|of| of.bytes) }
    }
}

impl Probe {
    /// Asks the nodes of this client.
    pub(crate) fn new(client: Client) -> Probe {
        Probe(client.with_timeout(PROBE_TIMEOUT))
    }

    /// Does the node want clients? If not, why.
    pub(crate) async fn ready(&self, node: usize) -> Result<(), String> {
        let answer = self.0.send(Request::raw(Method::GET, "/readyz").at(node)).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let reasons = String::from_utf8_lossy(&answer.body).trim().to_owned();
        if answer.status == 200 { Ok(()) } else { Err(format!("{} {reasons}", answer.status)) }
    }

    /// The cluster in the eyes of the node.
    pub(crate) async fn cluster(&self, node: usize) -> Result<ClusterView, String> {
        self.json(node, "/cluster").await
    }

    /// What the node holds.
    pub(crate) async fn partitions(&self, node: usize) -> Result<Vec<ReplicaSummary>, String> {
        Ok(self.json::<PartitionsView>(node, "/cluster/partitions").await?.partitions)
    }

    /// The primaries of each partition, by name.
    pub(crate) async fn ring(&self, node: usize) -> Result<BTreeMap<u32, Vec<String>>, String> {
        let ring: RingView = self.json(node, "/cluster/ring").await?;
        Ok(ring.partitions.into_iter().map(|row| (row.partition, row.primaries)).collect())
    }

    /// The primaries of a key, by name.
    pub(crate) async fn primaries(&self, key: &[u8]) -> Result<Vec<String>, String> {
        let path = key_path(key).replacen("/kv/", "/cluster/ring/", 1);
        let view: KeyView = self.json(0, &path).await?;
        Ok(view.primaries.into_iter().map(|primary| primary.name).collect())
    }

    /// The layouts that the node goes by.
    pub(crate) async fn layouts(&self, node: usize) -> Result<LayoutsView, String> {
        self.json(node, "/admin/layout").await
    }

    /// What would become of what is staged at the node.
    pub(crate) async fn plan(&self, node: usize) -> Result<PlanView, String> {
        self.json(node, "/admin/layout/plan").await
    }

    /// What the node counts under a name without labels; 0 if it does not.
    pub(crate) async fn metric(&self, node: usize, name: &str) -> Result<u64, String> {
        let answer = self.0.send(Request::raw(Method::GET, "/metrics").at(node)).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&answer.body);
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Ok(value.unwrap_or(0))
    }

    /// How many values the node shows of a key, by what all replicas say.
    pub(crate) async fn siblings(&self, node: usize, key: &[u8]) -> Result<usize, String> {
        let request = Request::get(key).query("r", "all").query("sloppy", "false").at(node);
        let answer = self.0.send(request).await.map_err(|error| error.to_string())?;
        if !matches!(answer.status.as_u16(), 200 | 404 | 409) {
            return Err(format!("a read of all replicas: {}", answer.status));
        }
        let reading = ReadResult::parse(&answer)?;
        Ok(reading.siblings.len() + reading.omitted)
    }

    async fn json<T: DeserializeOwned>(&self, node: usize, path: &str) -> Result<T, String> {
        let answer = self.0.send(Request::raw(Method::GET, path).at(node)).await;
        let answer = answer.map_err(|error| error.to_string())?;
        if answer.status != 200 {
            return Err(format!("{path}: {}", answer.status));
        }
        serde_json::from_slice(&answer.body).map_err(|error| format!("{path}: {error}"))
    }
}
