//! The `dunlin cluster` subcommands that stage and monitor layout changes.

use super::show_plan::{plan_table, staged_table};
use crate::process::table::columns;
use crate::remote::admin::AdminArgs;
use anyhow::Result;
use dunlin_api::{Blocked, ChangeRequest, LayoutReport, Staged, Transfers, Upgraded};
use dunlin_client::Method;
use dunlin_core::control::TransferMode;
use dunlin_model::ring::ChangePlan;

/// Stage adding a member to the layout, so that it stores data
#[derive(clap::Args)]
pub(crate) struct Join {
    /// Name or id of the member, as shown by `dunlin cluster status`
    node: String,
    /// Failure domain, such as a rack or region [default: the node's own setting]
    #[arg(long)]
    zone: Option<String>,
    /// Share of the data relative to other nodes [default: the node's own setting]
    #[arg(long)]
    capacity: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Stage removing a node from the layout
#[derive(clap::Args)]
pub(crate) struct Leave {
    /// Name or id of the node
    node: String,
    /// Declare the node permanently dead: the change does not wait for it, and data that only it holds is lost
    #[arg(long)]
    dead: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Stage replacing a node with another member
#[derive(clap::Args)]
pub(crate) struct Replace {
    /// Name or id of the node to remove
    node: String,
    /// Name or id of the member that replaces it
    by: String,
    /// Declare the old node permanently dead: the change does not wait for it, and data that only it holds is lost
    #[arg(long)]
    dead: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Stage a change to a node's share of the data
#[derive(clap::Args)]
pub(crate) struct Weight {
    /// Name or id of the node
    node: String,
    /// Share of the data relative to other nodes (at least 1)
    capacity: u32,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Stage a change to a node's zone
#[derive(clap::Args)]
pub(crate) struct Zone {
    /// Name or id of the node
    node: String,
    /// Failure domain, such as a rack or region
    zone: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Stage a change to the replication factor
#[derive(clap::Args)]
pub(crate) struct Replicas {
    /// Number of replicas of each key (N)
    replicas: usize,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Preview the staged changes: data movement, balance and fault tolerance
#[derive(clap::Args)]
pub(crate) struct ShowPlan {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Discard the staged changes
#[derive(clap::Args)]
pub(crate) struct Abort {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Pause bootstrap transfers in the whole cluster
///
/// This affects new, moved and corrupt replicas. Client requests are still served.
#[derive(clap::Args)]
pub(crate) struct Pause {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Resume bootstrap transfers
#[derive(clap::Args)]
pub(crate) struct Resume {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Show the active layouts, each node's progress, and the staged changes
#[derive(clap::Args)]
pub(crate) struct ShowLayout {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Finish a rolling upgrade by raising the cluster version
///
/// Run it once all nodes have the new binary and you no longer want to return to the old one. It enables the new
/// message and file formats, and cannot be undone. It changes nothing while a node is down or has an older binary.
#[derive(clap::Args)]
pub(crate) struct Upgrade {
    #[command(flatten)]
    admin: AdminArgs,
}

impl Upgrade {
    pub(super) fn run(self) -> Result<()> {
        let upgraded @ Upgraded { previous, cluster_version } =
            self.admin.request(Method::POST, "/admin/upgrade", None)?;
        let text = if previous == cluster_version {
            format!("the cluster version is already {cluster_version}, and no node supports a higher one\n")
        } else {
            format!("raised the cluster version from {previous} to {cluster_version}\n")
        };
        self.admin.show(&upgraded, &text)
    }
}

impl Join {
    pub(super) fn run(self) -> Result<()> {
        let Self { node, zone, capacity, admin } = self;
        stage(&admin, &ChangeRequest::Join { node, zone, capacity })
    }
}

impl Leave {
    pub(super) fn run(self) -> Result<()> {
        stage(&self.admin, &ChangeRequest::Leave { node: self.node, dead: self.dead })
    }
}

impl Replace {
    pub(super) fn run(self) -> Result<()> {
        stage(&self.admin, &ChangeRequest::Replace { node: self.node, by: self.by, dead: self.dead })
    }
}

impl Weight {
    pub(super) fn run(self) -> Result<()> {
        stage(&self.admin, &ChangeRequest::Weight { node: self.node, capacity: self.capacity })
    }
}

impl Zone {
    pub(super) fn run(self) -> Result<()> {
        stage(&self.admin, &ChangeRequest::Zone { node: self.node, zone: self.zone })
    }
}

impl Replicas {
    pub(super) fn run(self) -> Result<()> {
        stage(&self.admin, &ChangeRequest::Replicas { replicas: self.replicas })
    }
}

impl ShowPlan {
    pub(super) fn run(self) -> Result<()> {
        let plan: ChangePlan = self.admin.request(Method::GET, "/admin/layout/plan", None)?;
        self.admin.show(&plan, &plan_table(&plan))
    }
}

impl Abort {
    pub(super) fn run(self) -> Result<()> {
        let response: Staged = self.admin.request(Method::DELETE, "/admin/layout/changes", None)?;
        self.admin.show(&response, "discarded the staged changes\n")
    }
}

impl Pause {
    pub(super) fn run(self) -> Result<()> {
        let response: Transfers = self.admin.request(Method::POST, "/admin/layout/pause", Some(String::new()))?;
        self.admin.show(&response, "transfers paused; continue with `dunlin cluster resume`\n")
    }
}

impl Resume {
    pub(super) fn run(self) -> Result<()> {
        let response: Transfers = self.admin.request(Method::POST, "/admin/layout/resume", Some(String::new()))?;
        self.admin.show(&response, "transfers resumed\n")
    }
}

impl ShowLayout {
    pub(super) fn run(self) -> Result<()> {
        let report = report(&self.admin)?;
        self.admin.show(&report, &layout_table(&report))
    }
}

pub(super) fn stage(admin: &AdminArgs, request: &ChangeRequest) -> Result<()> {
    let body = serde_json::to_string(request)?;
    let _: Staged = admin.request(Method::POST, "/admin/layout/changes", Some(body))?;
    let report = report(admin)?;
    let staged = report.staged.as_ref().map(|staged| staged_table(staged, &report.layout)).unwrap_or_default();
    let text = format!("{staged}preview with `dunlin cluster plan`, then run `dunlin cluster apply`\n");
    admin.show(&report.staged, &text)
}

fn report(admin: &AdminArgs) -> Result<LayoutReport> {
    admin.request(Method::GET, "/admin/layout", None)
}

/// Lists the unreachable nodes that block a layout change, with the remedy.
fn blocking_nodes(report: &LayoutReport) -> String {
    let newest = report.layout.version;
    let unreachable = report.nodes.iter().filter(|node| !node.up && node.sync_acknowledged < newest);
    let blocked = Blocked::by(unreachable.map(|node| &node.name));
    blocked.map(|blocked| format!("the change is {blocked}\n\n")).unwrap_or_default()
}

fn layout_table(report: &LayoutReport) -> String {
    let live: Vec<String> = report.live.iter().map(u64::to_string).collect();
    let header = ["NODE", "ROUTING LAYOUT", "SYNCED LAYOUT", "READ LAYOUT"].map(String::from).to_vec();
    let progress = report.nodes.iter().map(|node| {
        vec![
            node.name.clone(),
            node.acknowledged.to_string(),
            node.synced.to_string(),
            node.sync_acknowledged.to_string(),
        ]
    });
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(progress).collect();
    let staged = report.staged.as_ref().map(|staged| staged_table(staged, &report.layout));
    format!(
        "layout {}; writes use layout {}, reads use layout {}{}\n\n{}\n{}{}{}",
        report.layout.version,
        live.join(" and "),
        report.read_version,
        if report.transfers == TransferMode::Paused { "; transfers paused" } else { "" },
        columns(&rows),
        blocking_nodes(report),
        report.waiting.iter().map(|name| format!("{name} is waiting for `dunlin cluster apply`\n")).collect::<String>(),
        staged.unwrap_or_else(|| "no changes are staged on this node\n".into()),
    )
}
