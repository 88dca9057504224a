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

use anyhow::Result;
use clap::Subcommand;

pub(super) use files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, DATA_DIRECTORY, HTTP_CERTIFICATE_FILE, HTTP_KEY_FILE,
    KEY_FILE, LAYOUT_FILE, NODE_FILE, create, replace_file,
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
    Join(change::Join),
    Leave(change::Leave),
    Replace(change::Replace),
    Weight(change::Weight),
    Zone(change::Zone),
    Replicas(change::Replicas),
    Shards(stage_shards::Shards),
    Plan(change::ShowPlan),
    Apply(apply::Apply),
    Revert(apply::Revert),
    Abort(change::Abort),
    Pause(change::Pause),
    Resume(change::Resume),
    Layout(change::ShowLayout),
    Recover(recover::Recover),
    Upgrade(change::Upgrade),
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
            Self::Join(join) => join.run(),
            Self::Leave(leave) => leave.run(),
            Self::Replace(replace) => replace.run(),
            Self::Weight(weight) => weight.run(),
            Self::Zone(zone) => zone.run(),
            Self::Replicas(replicas) => replicas.run(),
            Self::Shards(shards) => shards.run(),
            Self::Plan(plan) => plan.run(),
            Self::Apply(apply) => apply.run(),
            Self::Revert(revert) => revert.run(),
            Self::Abort(abort) => abort.run(),
            Self::Pause(pause) => pause.run(),
            Self::Resume(resume) => resume.run(),
            Self::Layout(layout) => layout.run(),
            Self::Recover(recover) => recover.run(),
            Self::Upgrade(upgrade) => upgrade.run(),
            Self::Admission(command) => command.run(),
        }
    }
}
