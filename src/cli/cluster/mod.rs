//! `dunlin cluster`: commands that create a cluster, show its state and change its layout.

mod admission;
mod apply;
mod change;
mod confirm;
mod files;
mod health;
mod init;
mod invite;
mod plan;
mod progress;
mod recover;
mod sharding;
mod show;
mod show_plan;
mod stage_shards;

use crate::remote::admin::AdminArgs;
use anyhow::Result;
use clap::Subcommand;

pub(super) use files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, DATA_DIRECTORY, HTTP_CERTIFICATE_FILE, HTTP_KEY_FILE,
    KEY_FILE, LAYOUT_FILE, NODE_FILE, create, read, replace_file,
};
pub(super) use invite::member_id;
pub(super) use plan::{Plan, PlannedNode};
pub use sharding::ShardingFile;

/// Create, inspect and resize a cluster
///
/// To add nodes, run `invite`, start each node with `dunlin serve --join TICKET`, and run `apply --wait`.
///
/// Other layout changes have three steps: stage changes (join, leave, replace, weight, zone, replicas, shards), preview
/// them with `plan`, then run `apply`. Staged changes are local to one node, so use the same --url for all steps.
#[derive(Subcommand)]
pub(super) enum ClusterCommand {
    Init(init::Init),
    Invite(invite::Invite),
    Status(show::Status),
    Ring(show::Ring),
    #[command(flatten)]
    Stage(change::StageCommand),
    /// Preview the staged changes: data movement, balance and fault tolerance
    Plan(AdminArgs),
    Apply(apply::Apply),
    /// Undo the layout change in progress
    ///
    /// The partitions return to the nodes that still serve their reads, so no data has to move. New nodes that are down are
    /// declared dead. A change is final once all its data has moved, and so is declaring a node dead.
    Revert(apply::ChangeArgs),
    /// Discard the staged changes
    Abort(AdminArgs),
    /// Pause bootstrap transfers in the whole cluster
    ///
    /// This affects new, moved and corrupt replicas. Client requests are still served.
    Pause(AdminArgs),
    /// Resume bootstrap transfers
    Resume(AdminArgs),
    /// Show the active layouts, each node's progress, and the staged changes
    Layout(AdminArgs),
    Recover(recover::Recover),
    /// Finish a rolling upgrade by raising the cluster version
    ///
    /// Run it once all nodes have the new binary and you no longer want to return to the old one. It enables the new
    /// message and file formats, and cannot be undone. It changes nothing while a node is down or has an older binary.
    Upgrade(AdminArgs),
    #[command(flatten)]
    Admission(admission::AdmissionCommand),
}

impl ClusterCommand {
    pub(super) fn run(self) -> Result<()> {
        match self {
            Self::Init(init) => init.run(),
            Self::Invite(invite) => invite.run(),
            Self::Status(status) => status.run(),
            Self::Ring(ring) => ring.run(),
            Self::Stage(command) => command.run(),
            Self::Plan(admin) => change::show_plan(&admin),
            Self::Apply(apply) => apply.run(),
            Self::Revert(change) => apply::revert(&change),
            Self::Abort(admin) => change::abort(&admin),
            Self::Pause(admin) => change::pause(&admin),
            Self::Resume(admin) => change::resume(&admin),
            Self::Layout(admin) => change::show_layout(&admin),
            Self::Recover(recover) => recover.run(),
            Self::Upgrade(admin) => change::upgrade(&admin),
            Self::Admission(command) => command.run(),
        }
    }
}
