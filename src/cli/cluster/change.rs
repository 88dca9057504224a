//! The `dunlin cluster` subcommands that stage and monitor layout changes.

use super::sharding::ShardingFile;
use super::show_plan::{plan_table, staged_table};
use super::stage_shards::Members;
use crate::process::exit::usage;
use crate::process::table::columns;
use crate::remote::admin::AdminArgs;
use anyhow::Result;
use dunlin_api::{Blocked, ChangeRequest, LayoutReport, Staged, Transfers, Upgraded};
use dunlin_client::Method;
use dunlin_core::control::TransferMode;
use dunlin_model::ring::ChangePlan;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum StageCommand {
    /// Stage adding a member to the layout, so that it stores data
    Join {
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
    },
    /// Stage removing a node from the layout
    Leave {
        /// Name or id of the node
        node: String,
        /// Declare the node permanently dead: the change does not wait for it, and data that only it holds is lost
        #[arg(long)]
        dead: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Stage replacing a node with another member
    Replace {
        /// Name or id of the node to remove
        node: String,
        /// Name or id of the member that replaces it
        by: String,
        /// Declare the old node permanently dead: the change does not wait for it, and data that only it holds is lost
        #[arg(long)]
        dead: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Stage a change to a node's share of the data
    Weight {
        /// Name or id of the node
        node: String,
        /// Share of the data relative to other nodes (at least 1)
        capacity: u32,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Stage a change to a node's zone
    Zone {
        /// Name or id of the node
        node: String,
        /// Failure domain, such as a rack or region
        zone: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Stage a change to the replication factor
    Replicas {
        /// Number of replicas of each key (N)
        replicas: usize,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Stage the static shards of a sharding file
    ///
    /// The file describes the whole cluster: running members at new addresses are added, and nodes that it omits are
    /// removed. `apply --sharding FILE` stages and applies it in one step.
    Shards {
        /// TOML file with one [[shard]] table per shard
        file: PathBuf,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

impl StageCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Join { node, zone, capacity, admin } => stage(&admin, &ChangeRequest::Join { node, zone, capacity }),
            Self::Leave { node, dead, admin } => stage(&admin, &ChangeRequest::Leave { node, dead }),
            Self::Replace { node, by, dead, admin } => stage(&admin, &ChangeRequest::Replace { node, by, dead }),
            Self::Weight { node, capacity, admin } => stage(&admin, &ChangeRequest::Weight { node, capacity }),
            Self::Zone { node, zone, admin } => stage(&admin, &ChangeRequest::Zone { node, zone }),
            Self::Replicas { replicas, admin } => stage(&admin, &ChangeRequest::Replicas { replicas }),
            Self::Shards { file, admin } => {
                let file = ShardingFile::load(&file).map_err(usage)?;
                stage(&admin, &Members::fetch(&admin)?.request(&file)?)
            }
        }
    }
}

pub(super) fn upgrade(admin: &AdminArgs) -> Result<()> {
    let upgraded @ Upgraded { previous, cluster_version } = admin.request(Method::POST, "/admin/upgrade", None)?;
    let text = if previous == cluster_version {
        format!("the cluster version is already {cluster_version}, and no node supports a higher one\n")
    } else {
        format!("raised the cluster version from {previous} to {cluster_version}\n")
    };
    admin.show(&upgraded, &text)
}

pub(super) fn show_plan(admin: &AdminArgs) -> Result<()> {
    let plan: ChangePlan = admin.request(Method::GET, "/admin/layout/plan", None)?;
    admin.show(&plan, &plan_table(&plan))
}

pub(super) fn abort(admin: &AdminArgs) -> Result<()> {
    let response: Staged = admin.request(Method::DELETE, "/admin/layout/changes", None)?;
    admin.show(&response, "discarded the staged changes\n")
}

pub(super) fn pause(admin: &AdminArgs) -> Result<()> {
    let response: Transfers = admin.request(Method::POST, "/admin/layout/pause", None)?;
    admin.show(&response, "transfers paused; continue with `dunlin cluster resume`\n")
}

pub(super) fn resume(admin: &AdminArgs) -> Result<()> {
    let response: Transfers = admin.request(Method::POST, "/admin/layout/resume", None)?;
    admin.show(&response, "transfers resumed\n")
}

pub(super) fn show_layout(admin: &AdminArgs) -> Result<()> {
    let report = report(admin)?;
    admin.show(&report, &layout_table(&report))
}

fn stage(admin: &AdminArgs, request: &ChangeRequest) -> Result<()> {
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
    let progress = report.nodes.iter().map(|node| {
        [node.name.clone(), node.acknowledged.to_string(), node.synced.to_string(), node.sync_acknowledged.to_string()]
    });
    let staged = report.staged.as_ref().map(|staged| staged_table(staged, &report.layout));
    format!(
        "layout {}; writes use layout {}, reads use layout {}{}\n\n{}\n{}{}{}",
        report.layout.version,
        live.join(" and "),
        report.read_version,
        if report.transfers == TransferMode::Paused { "; transfers paused" } else { "" },
        columns(&["NODE", "ROUTING LAYOUT", "SYNCED LAYOUT", "READ LAYOUT"], progress),
        blocking_nodes(report),
        report.waiting.iter().map(|name| format!("{name} is waiting for `dunlin cluster apply`\n")).collect::<String>(),
        staged.unwrap_or_else(|| "no changes are staged on this node\n".into()),
    )
}
