//! The administrative actions of the schedule, each with its faults.
//!
//! The first node gets only network faults and is never restarted, because a restart would hide a leak.

use super::backup;
use super::deployment::command;
use super::polling::eventually;
use crate::live::cluster::local::{KEY_FILES, Topology};
use crate::live::faults::combined::inject_and_heal;
use crate::live::faults::{admin, disk, process};
use crate::live::harness::Harness;
use crate::live::workload::registers::Disks;
use std::fs;

const TOPOLOGY: Topology = Topology::UNEVEN_ZONES;

/// A node that is never replaced, so that its certificate stays outside its data directory.
const FOUNDER: usize = 3;

const REPLACEABLE: [usize; 3] = [1, 2, 4];

/// The two replaceable nodes that share a zone.
const ZONE_PAIR: [usize; 2] = [1, 4];

/// Exit status of a node that the cluster has revoked.
const REVOKED: i32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Restarts the nodes in turn, each with a new encryption key, and then kills them at once.
    Restart,
    /// Removes a node, replaces another running node by a new one, and adds a new one.
    ReplaceRunning,
    ReplaceLost,
    WipeDisk,
    /// Raises N by one, or lowers it again.
    ChangeReplicas,
    /// Rotates the CA and the secrets, and renews certificates.
    RotateAuthority,
    Backup,
}

impl Action {
    /// The actions of one pass through the schedule.
    pub(super) const ALL: [Action; 8] = [
        Action::Restart,
        Action::ReplaceRunning,
        Action::ReplaceLost,
        Action::WipeDisk,
        Action::ChangeReplicas,
        Action::ChangeReplicas,
        Action::RotateAuthority,
        Action::Backup,
    ];

    pub(super) fn disks(self) -> Disks {
        if matches!(self, Action::ReplaceLost | Action::WipeDisk) { Disks::Corrupted } else { Disks::Intact }
    }

    /// Performs the action. Afterwards all nodes are ready and in the layout. `round` makes new names unique.
    pub(super) async fn perform(self, harness: &mut Harness, round: usize) -> Result<(), String> {
        inject_faults(harness).await?;
        match self {
            Action::Restart => restart_with_new_keys(harness, round).await,
            Action::ReplaceRunning => replace_running(harness, round).await,
            Action::ReplaceLost => replace_lost(harness, round).await,
            Action::WipeDisk => {
                process::kill(harness, &[FOUNDER])?;
                disk::wipe(harness, FOUNDER)?;
                process::restart(harness, &[FOUNDER])?;
                harness.wait_until_ready().await
            }
            Action::ChangeReplicas => {
                let replicas = if harness.cluster.replicas == TOPOLOGY.replicas {
                    TOPOLOGY.replicas + 1
                } else {
                    TOPOLOGY.replicas
                };
                harness.cluster.replicas = replicas;
                change_layout(harness, &["replicas", &replicas.to_string()]).await
            }
            Action::RotateAuthority => rotate_authority(harness).await,
            Action::Backup => backup::check_under_load(harness).await,
        }
    }
}

async fn inject_faults(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.random.between(1, TOPOLOGY.nodes as u64 - 1) as usize;
    inject_and_heal(harness, victim).await.map(drop)
}

/// Applies a layout change, injects faults into the transition, and waits for its end.
async fn change_layout(harness: &mut Harness, words: &[&str]) -> Result<(), String> {
    let version = admin::apply(harness, 0, words).await?;
    inject_faults(harness).await?;
    admin::wait_for_layout(harness, version).await
}

async fn restart(harness: &mut Harness, node: usize) -> Result<(), String> {
    process::stop(harness, node).await?;
    process::restart(harness, &[node])?;
    harness.wait_until_ready().await
}

async fn restart_with_new_keys(harness: &mut Harness, round: usize) -> Result<(), String> {
    let nodes = Vec::from_iter(1..TOPOLOGY.nodes);
    for &node in &nodes {
        let new = harness.cluster.create_key(&unique_name(node, round))?;
        let old = harness.cluster.nodes[node].setting(KEY_FILES).ok_or("a node has no encryption key")?;
        let both = format!("{new},{old}");
        harness.cluster.nodes[node].set(KEY_FILES, &both);
        restart(harness, node).await?;
        harness.cluster.nodes[node].set(KEY_FILES, &new);
    }
    process::kill(harness, &nodes)?;
    process::restart(harness, &nodes)?;
    harness.wait_until_ready().await
}

async fn replace_running(harness: &mut Harness, round: usize) -> Result<(), String> {
    let mut pair = ZONE_PAIR;
    harness.random.shuffle(&mut pair);
    let [leaving, replaced] = pair.map(|node| harness.cluster.nodes[node].name.clone());
    change_layout(harness, &["leave", &leaving]).await?;
    revoke(harness, pair[0]).await?;
    let successor = reinstall(harness, pair[0], round).await?;
    change_layout(harness, &["replace", &replaced, &successor]).await?;
    revoke(harness, pair[1]).await?;
    let joining = reinstall(harness, pair[1], round).await?;
    change_layout(harness, &["join", &joining]).await
}

async fn replace_lost(harness: &mut Harness, round: usize) -> Result<(), String> {
    let node = REPLACEABLE[harness.random.below(REPLACEABLE.len() as u64) as usize];
    let lost = harness.cluster.nodes[node].name.clone();
    process::kill(harness, &[node])?;
    let successor = reinstall(harness, node, round).await?;
    change_layout(harness, &["replace", &lost, &successor, "--dead"]).await
}

/// Revokes a node that has left the layout, and waits for it to exit.
async fn revoke(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.load.note_kill(&[node]);
    command(harness, &["cluster", "revoke", &harness.cluster.nodes[node].name]).await?;
    harness.cluster.nodes[node].wait_for_exit(REVOKED).await
}

/// Starts a new node at the addresses of one that has exited, and returns its name.
async fn reinstall(harness: &mut Harness, node: usize, round: usize) -> Result<String, String> {
    harness.report.violations.extend(harness.cluster.nodes[node].panics());
    disk::wipe(harness, node)?;
    let name = unique_name(node, round);
    let zone = format!("zone{}", TOPOLOGY.zone_of(node));
    let ticket = command(harness, &["cluster", "invite", "--name", &name, "--zone", &zone]).await?;
    harness.cluster.reinstall(node, &name, ticket)?;
    harness.log_event(&format!("{name} joining with a ticket"));
    harness.wait_until_ready().await?;
    Ok(name)
}

fn unique_name(node: usize, round: usize) -> String {
    format!("node{}-round{round}", node + 1)
}

/// No fault overlaps the rotation, because a partitioned node rejects the new context tokens.
async fn rotate_authority(harness: &mut Harness) -> Result<(), String> {
    command(harness, &["cluster", "rotate"]).await?;
    harness.log_event("rotated the CA and the secrets");
    for file in ["ca.pem", "ca-key.pem"] {
        let copy = harness.cluster.home().join(file);
        let old = fs::read(&copy).map_err(|error| format!("{file}: {error}"))?;
        let new = eventually(async || match fs::read(harness.cluster.nodes[0].data_dir().join(file)) {
            Ok(new) if new != old => Ok(new),
            _ => Err(format!("the issuer has not written a new {file}")),
        })
        .await?;
        fs::write(copy, new).map_err(|error| format!("{file}: {error}"))?;
    }
    admin::renew_certificate(harness, 0).await?;
    admin::renew_certificate(harness, FOUNDER).await?;
    // Existing connections keep the old certificates.
    restart(harness, FOUNDER).await
}
