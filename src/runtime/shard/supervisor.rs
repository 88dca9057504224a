//! The duties that exist once per node rather than once per shard.

use super::context::ShardContext;
use super::status::StatusBuilder;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::maintenance::directory_size::DirectorySize;
use crate::maintenance::handle::StopOnDrop;
use crate::memory::MemoryMeter;
use crate::storage::space_monitor::SpaceMonitor;
use dunlin_api::ClusterStatus;
use dunlin_core::control::{ControlInput, View};
use dunlin_model::causal::Actor;
use dunlin_store::DiskSpace;
use std::sync::Arc;
use tokio::sync::watch;

/// Publishes the node's status, monitors disk space, keeps peer addresses current and tracks actor rotation.
/// The first shard's driver owns it.
pub(super) struct NodeSupervisor {
    status_builder: StatusBuilder,
    status: watch::Sender<Arc<ClusterStatus>>,
    space_monitor: SpaceMonitor,
    directory_size: DirectorySize,
    space: watch::Sender<DiskSpace>,
    /// The actor of the most recent rotation request.
    requested_actor: Option<Actor>,
    /// Whether that rotation failed because the disk was full.
    rotation_failed: bool,
    #[expect(dead_code, reason = "dropping these stops the maintenance threads")]
    maintenance: [StopOnDrop; 4],
}

impl NodeSupervisor {
    pub(super) fn new(
        status_builder: StatusBuilder,
        space_monitor: SpaceMonitor,
        directory_size: DirectorySize,
        space: watch::Sender<DiskSpace>,
        maintenance: [StopOnDrop; 4],
    ) -> Self {
        let status = watch::Sender::default();
        Self {
            status_builder,
            status,
            space_monitor,
            directory_size,
            space,
            requested_actor: None,
            rotation_failed: false,
            maintenance,
        }
    }

    /// Returns a watch of the published status.
    pub(super) fn status(&self) -> watch::Receiver<Arc<ClusterStatus>> {
        self.status.subscribe()
    }

    /// Publishes the node's status, once every shard has reported its own.
    pub(super) fn publish_status(&mut self, context: &ShardContext, view: &View) {
        if let Some((node, partitions)) = context.statuses.merged() {
            let status = self.status_builder.status(view, &node, partitions);
            let memory = context.memory.as_ref().map(MemoryMeter::status);
            let directory_bytes = self.directory_size.with_live_records(status.stored_bytes);
            match (self.status.borrow().disk_stalled, status.disk_stalled) {
                (false, true) => {
                    tracing::warn!("the disk is stalled: a write, fsync or read hangs; other nodes take over")
                }
                (true, false) => tracing::info!("the disk works again"),
                _ => {}
            }
            self.status.send_replace(Arc::new(ClusterStatus { memory, directory_bytes, ..status }));
        }
    }

    /// Passes the view in a new snapshot to the request handlers, and its names and addresses to the transport.
    pub(super) fn on_snapshot(&mut self, context: &ShardContext, snapshot: &Arc<ClusterSnapshot>) {
        // A change of a schema responds once the view has it, so the map must have it by then.
        context.consistency.update(&snapshot.view.layouts);
        context.view.store(Arc::clone(&snapshot.view));
        let previous = self.status_builder.replace_snapshot(Arc::clone(snapshot));
        // The transport also dials the nodes of the layout that have been down since this process started.
        let layouts = &previous.view.layouts;
        for node in layouts.versions.iter().chain(&layouts.ending).flat_map(|layout| &layout.nodes) {
            if snapshot.members.get(&node.id).is_none() && !snapshot.needs_connection(node.id) {
                context.transport.remove_peer(node.id);
            }
        }
        for (node, member) in snapshot.members.iter() {
            let is_needed = snapshot.needs_connection(*node);
            // Skip unchanged members, because setting an address also ends the peer's dial backoff.
            if previous.members.get(node) == Some(member) && previous.needs_connection(*node) == is_needed {
                continue;
            }
            context.transport.set_name(*node, &member.identity.name);
            if is_needed {
                context.transport.set_address(*node, member.identity.peer_address.clone());
            } else {
                context.transport.remove_peer(*node);
            }
        }
    }

    /// Updates the peer metrics, and notifies all drivers if the disk space state has changed.
    pub(super) fn poll(&mut self, context: &ShardContext) {
        context.metrics.observe_peers(&context.transport.counters());
        if let Some(space) = self.space_monitor.poll() {
            self.space.send_replace(space);
        }
    }

    pub(super) fn on_rotation_requested(&mut self, actor: Actor) {
        self.requested_actor = Some(actor);
    }

    /// Handles the result of a rotation: the new actor, or `None` if the disk was full.
    pub(super) fn on_rotation_result(&mut self, context: &ShardContext, actor: Option<Actor>) {
        self.rotation_failed = actor.is_none();
        if let Some(actor) = actor {
            tracing::info!(%actor, "switched to a new actor");
            context.control.report(ControlInput::ActorRotated { actor });
        }
    }

    pub(super) fn needs_rotation_retry(&self) -> bool {
        self.rotation_failed
    }

    /// Returns the actor of a failed rotation, once per failure.
    pub(super) fn take_rotation_retry(&mut self) -> Option<Actor> {
        let actor = self.requested_actor?;
        if !self.rotation_failed {
            return None;
        }
        self.rotation_failed = false;
        Some(actor)
    }
}
