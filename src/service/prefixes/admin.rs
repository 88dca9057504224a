//! Runs the [`SchemaDriver`] on this node, within the limits of the nodes' settings.

use super::error::PrefixAdminError;
use crate::client::LocalClient;
use crate::kv::KeyValueService;
use crate::layouts::error::LayoutServiceError;
use crate::layouts::service::unless_disk_full;
use dunlin_api::{Blocked, Consistency};
use dunlin_core::client::{ControlClient, ControlStatus};
use dunlin_core::control::{ApplyError, PolicyQuorum};
use dunlin_core::schema::{SchemaDriver, Switch, can_end_freeze};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Durability, Settings};
use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::namespace_entry_name;
use dunlin_model::ring::Layout;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two attempts to make all keys strong.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Changes the schemas of prefixes, and forces recoveries.
#[derive(Debug)]
pub struct PrefixAdmin {
    control: ControlHandle,
    cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    durability: Durability,
    /// The setting `cluster.consistency`.
    configured: Consistency,
}

impl PrefixAdmin {
    /// Creates the service, which proposes layouts through `control`.
    pub(crate) fn new(
        control: ControlHandle,
        cluster: watch::Receiver<Arc<ClusterSnapshot>>,
        settings: &Settings,
    ) -> Self {
        Self { control, cluster, durability: settings.storage.durability, configured: settings.cluster.consistency }
    }

    /// See [`SchemaDriver::switch`].
    pub async fn switch(&self, service: &KeyValueService, switches: &[Switch]) -> Result<(), PrefixAdminError> {
        self.check_configured(switches)?;
        self.driver(service).switch(switches).await.map_err(|error| PrefixAdminError::of(error, service))
    }

    /// See [`SchemaDriver::check`].
    pub async fn check(&self, service: &KeyValueService, switches: &[Switch]) -> Result<(), PrefixAdminError> {
        self.check_configured(switches)?;
        self.driver(service).check(switches).await.map_err(|error| PrefixAdminError::of(error, service))
    }

    /// Fails unless all nodes are up.
    pub fn check_all_up(&self) -> Result<(), PrefixAdminError> {
        match Blocked::by(self.cluster.borrow().view.down_members().map(|node| &node.name)) {
            Some(blocked) => Err(PrefixAdminError::NodesDown(blocked)),
            None => Ok(()),
        }
    }

    /// Waits until all nodes have saved the settings of these namespaces. A node that lacked a history would not record
    /// the writes that it proposes (history rule).
    pub async fn confirm_on_all_nodes(&self, prefixes: &[KeyPrefix]) -> Result<(), PrefixAdminError> {
        let names = prefixes.iter().map(namespace_entry_name).collect();
        Ok(self.control.confirm_policies_on(PolicyQuorum::All, names).await.ok_or(PrefixAdminError::Incomplete)??)
    }

    /// Returns the newest layout.
    pub fn layout(&self) -> Arc<Layout> {
        Arc::clone(self.cluster.borrow().view.layouts.newest())
    }

    /// Rebuilds the register of every partition from the data that its owners still have. Returns the revision that all
    /// later writes exceed.
    ///
    /// This loses the acknowledged writes that were only on lost disks, and can leave transactions partially applied.
    pub async fn force_recovery(&self, service: &KeyValueService) -> Result<u64, PrefixAdminError> {
        if !self.layout().has_had_strong_keys() {
            return Err(PrefixAdminError::NothingToRecover);
        }
        let has_votes = |version| {
            let status = service.core().status();
            status.layout_version >= version && status.live_layouts == 1 && status.missing_votes == 0
        };
        self.driver(service).force_recovery(has_votes).await.map_err(|error| PrefixAdminError::of(error, service))
    }

    /// Makes all keys strong if `cluster.consistency` requires it, retrying until all nodes are up, and then ends
    /// abandoned freezes. Completes only if the keys cannot become strong.
    pub async fn run(&self, service: &KeyValueService) -> ServeError {
        // The setting of one node must not convert the keys of a cluster, because that cannot be undone.
        let all_strong = Switch { is_strong: Some(true), needs_empty_prefix: true, ..Switch::default() };
        while self.configured == Consistency::Strong && !self.layout().is_strong(b"") {
            match self.switch(service, std::slice::from_ref(&all_strong)).await {
                Ok(()) => tracing::info!("all keys are strong now"),
                // This error names a key, which must not reach the log in in-memory mode.
                Err(PrefixAdminError::NotEmpty(_)) if self.durability == Durability::Memory => {
                    return ServeError::Refused("cluster.consistency = strong: the cluster has eventual keys".into());
                }
                Err(
                    error @ (PrefixAdminError::NotEmpty(_)
                    | PrefixAdminError::NotDurable
                    | PrefixAdminError::Counters(_)),
                ) => {
                    return ServeError::Refused(format!("cluster.consistency = strong: {error}"));
                }
                // The readiness check reports this.
                Err(PrefixAdminError::NodesDown(_) | PrefixAdminError::PeerNotDurable(_)) => {}
                Err(error) => tracing::warn!(%error, "failed to make all keys strong"),
            }
            // The jitter keeps the nodes from preempting each other's proposals.
            tokio::time::sleep(RETRY_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
        }
        let mut cluster = self.cluster.clone();
        while cluster.wait_for(|cluster| can_end_freeze(&cluster.view)).await.is_ok() {
            if let Err(error) = self.driver(service).end_abandoned_freeze().await {
                let error = PrefixAdminError::of(error, service);
                tracing::warn!(%error, "failed to complete the change of a namespace");
            }
        }
        std::future::pending().await
    }

    fn check_configured(&self, switches: &[Switch]) -> Result<(), PrefixAdminError> {
        let layout = self.layout();
        let makes_all_eventual =
            |switch: &Switch| switch.prefix.is_empty() && switch.is_strong == Some(false) && !switch.is_in(&layout);
        if self.configured == Consistency::Strong && switches.iter().any(makes_all_eventual) {
            return Err(PrefixAdminError::ConfiguredStrong);
        }
        Ok(())
    }

    fn driver<'a>(&'a self, service: &'a KeyValueService) -> SchemaDriver<'a, LocalClient, Self> {
        SchemaDriver::new(service.client(), self)
    }
}

impl ControlClient for PrefixAdmin {
    type Error = PrefixAdminError;

    async fn propose(&self, expected: u64, layout: Layout) -> Result<Result<(), ApplyError>, PrefixAdminError> {
        match unless_disk_full(self.cluster.clone(), self.control.apply(expected, layout)).await {
            Ok(()) => Ok(Ok(())),
            Err(LayoutServiceError::Apply(error)) => Ok(Err(error)),
            Err(error) => Err(error.into()),
        }
    }

    fn status(&self) -> ControlStatus {
        let cluster = Arc::clone(&self.cluster.borrow());
        ControlStatus::new(&cluster.view, &cluster.members, &cluster.trackers, &cluster.policies)
    }

    fn check_durability(&self) -> Result<(), PrefixAdminError> {
        if self.durability == Durability::Os {
            return Err(PrefixAdminError::NotDurable);
        }
        let cluster = Arc::clone(&self.cluster.borrow());
        for node in &cluster.view.layouts.newest().nodes {
            if cluster.settings_of(node.id).is_some_and(|settings| !settings.can_vote()) {
                return Err(PrefixAdminError::PeerNotDurable(node.name.clone()));
            }
        }
        Ok(())
    }
}
