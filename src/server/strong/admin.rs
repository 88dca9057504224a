//! Proposes the layouts that change the strong keys.

use super::error::StrongAdminError;
use crate::layouts::service::{LayoutServiceError, unless_disk_full};
use bytes::Bytes;
use dunlin_api::Consistency;
use dunlin_core::control::{ApplyError, View};
use dunlin_core::replication::{Outcome, Quorum, Sloppiness, StrongCommand, StrongOperation};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Durability, Settings};
use dunlin_model::base::KeyPrefix;
use dunlin_model::register::revision_at;
use dunlin_model::ring::{Layout, LayoutError};
use dunlin_runtime::auth::Caller;
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use dunlin_runtime::service::{KeyValueService, ListItem, ListRequest, RequestOptions, ServiceError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long a request retries its proposal, and how long it then waits for the change to complete. Together they are
/// shorter than the response timeout of the clients.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(15);
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(40);

/// Mean pause between two proposals, and between two checks for completion.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout of each request to the other nodes, in milliseconds.
const STEP_TIMEOUT_MS: u64 = 5_000;

/// Number of keys that are checked after a switch. More keys exist only if strong writes have begun in the meantime.
const MAX_CHECKED_KEYS: usize = 1_000;

/// Makes prefixes strong, and forces recoveries.
#[derive(Debug)]
pub(crate) struct StrongAdmin {
    control: ControlHandle,
    cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    durability: Durability,
    /// The setting `cluster.consistency`.
    configured: Consistency,
}

impl StrongAdmin {
    pub(crate) fn new(
        control: ControlHandle,
        cluster: watch::Receiver<Arc<ClusterSnapshot>>,
        settings: &Settings,
    ) -> Self {
        Self { control, cluster, durability: settings.storage.durability, configured: settings.cluster.consistency }
    }

    /// Makes all keys with `prefix` strong, and returns once they are usable. Succeeds if they are strong already.
    pub(crate) async fn make_strong(
        &self,
        service: &KeyValueService,
        prefix: &KeyPrefix,
    ) -> Result<(), StrongAdminError> {
        let is_strong = || self.view().layouts.newest().is_strong(prefix.as_bytes());
        let was_strong = is_strong();
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        while !is_strong() {
            match self.try_switch(service, prefix).await {
                // A concurrent request has made the same change, and its client may already be writing.
                Err(_) if is_strong() => {}
                Err(error) if !is_transient(&error) || Instant::now() >= deadline => return Err(error),
                _ => pause().await,
            }
        }
        await_completion(service, prefix, || true).await?;
        if was_strong {
            return Ok(());
        }
        match find_key(service, prefix, MAX_CHECKED_KEYS, |item| item.revision.is_none()).await {
            Ok(None) => Ok(()),
            Ok(Some(key)) => Err(StrongAdminError::WrittenDuringSwitch(key)),
            Err(_) => Err(StrongAdminError::Incomplete),
        }
    }

    /// Rebuilds the register of every partition from the data that its owners still have. Returns the revision that all
    /// later writes exceed.
    ///
    /// This loses the acknowledged writes that were only on lost disks, and can leave transactions partially applied.
    pub(crate) async fn force_recovery(&self, service: &KeyValueService) -> Result<u64, StrongAdminError> {
        let before = self.view().layouts.newest().strong.clone();
        let prefix = before.prefixes.first().ok_or(StrongAdminError::NothingToRecover)?;
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let recovering = loop {
            let view = self.view();
            if view.layouts.newest().strong.base_revision > before.base_revision {
                break Arc::clone(view.layouts.newest());
            }
            self.check_nodes(&view)?;
            let base_revision = revision_at(service.now());
            match self.propose(&view, view.layouts.newest().with_forced_recovery(base_revision)).await {
                Err(error) if !is_transient(&error) || Instant::now() >= deadline => return Err(error),
                _ => pause().await,
            }
        };
        let has_votes = || {
            let status = service.core().status();
            status.layout_version >= recovering.version && status.live_layouts == 1 && status.missing_votes == 0
        };
        await_completion(service, prefix, has_votes).await?;
        Ok(recovering.strong.base_revision)
    }

    /// Makes all keys strong if `cluster.consistency` requires it, retrying until all nodes are up. Completes only if
    /// that is impossible.
    pub(crate) async fn apply_setting(&self, service: &KeyValueService) -> ServeError {
        while self.configured == Consistency::Strong && !self.view().layouts.newest().is_strong(b"") {
            match self.make_strong(service, &KeyPrefix::default()).await {
                Ok(()) => tracing::info!("all keys are strong now"),
                // These errors name a key, which must not reach the log in in-memory mode.
                Err(StrongAdminError::NotEmpty(_) | StrongAdminError::WrittenDuringSwitch(_))
                    if self.durability == Durability::Memory =>
                {
                    return ServeError::Refused("cluster.consistency = strong: the cluster has eventual keys".into());
                }
                Err(error @ (StrongAdminError::NotEmpty(_) | StrongAdminError::NotDurable)) => {
                    return ServeError::Refused(format!("cluster.consistency = strong: {error}"));
                }
                // The readiness check reports this.
                Err(StrongAdminError::NodesDown(_) | StrongAdminError::PeerNotDurable(_)) => {}
                Err(error) => tracing::warn!(%error, "failed to make all keys strong"),
            }
            pause().await;
        }
        std::future::pending().await
    }

    async fn try_switch(&self, service: &KeyValueService, prefix: &KeyPrefix) -> Result<(), StrongAdminError> {
        let view = self.view();
        self.check_nodes(&view)?;
        if let Some(key) = find_key(service, prefix, 1, |_| true).await? {
            return Err(StrongAdminError::NotEmpty(key));
        }
        // The prefix would be neither eventual nor strong until the other change has moved its data.
        if view.layouts.versions.len() > 1 {
            return Err(StrongAdminError::ChangeInProgress);
        }
        if view.layouts.newest().is_strong(prefix.as_bytes()) {
            return Ok(());
        }
        self.propose(&view, view.layouts.newest().with_strong_prefix(prefix.clone())).await
    }

    fn check_nodes(&self, view: &View) -> Result<(), StrongAdminError> {
        if self.durability == Durability::Os {
            return Err(StrongAdminError::NotDurable);
        }
        let cluster = Arc::clone(&self.cluster.borrow());
        for node in &view.layouts.newest().nodes {
            if cluster.settings_of(node.id).is_some_and(|settings| !settings.can_vote()) {
                return Err(StrongAdminError::PeerNotDurable(node.name.clone()));
            }
        }
        let name = |id| view.layouts.versions.iter().find_map(|layout| layout.node(id)).map(|node| node.name.clone());
        let down: Vec<String> =
            view.layouts.active_members().into_iter().filter(|id| !view.is_up(*id)).filter_map(name).collect();
        if down.is_empty() { Ok(()) } else { Err(StrongAdminError::NodesDown(down.join(", "))) }
    }

    async fn propose(&self, view: &View, next: Result<Layout, LayoutError>) -> Result<(), StrongAdminError> {
        let next = next.map_err(|error| LayoutServiceError::Apply(error.into()))?;
        Ok(unless_disk_full(self.cluster.clone(), self.control.apply(view.layouts.newest().version, next)).await?)
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.cluster.borrow().view)
    }
}

/// Returns whether a concurrent layout change or a short outage can explain the error.
fn is_transient(error: &StrongAdminError) -> bool {
    match error {
        // A retry could fail with an error that says that nothing has changed.
        StrongAdminError::Layout(LayoutServiceError::Apply(ApplyError::OutcomeUnknown { .. })) => false,
        StrongAdminError::Layout(LayoutServiceError::Apply(error)) => !matches!(error, ApplyError::Invalid(_)),
        StrongAdminError::ChangeInProgress | StrongAdminError::Listing(_) => true,
        _ => false,
    }
}

/// The jitter keeps nodes that propose the same change from preempting each other.
async fn pause() {
    sleep(RETRY_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
}

/// Waits until `prefix` is strong on all nodes, `is_done` is true, and every partition has a quorum of voters.
async fn await_completion(
    service: &KeyValueService,
    prefix: &KeyPrefix,
    is_done: impl Fn() -> bool,
) -> Result<(), StrongAdminError> {
    let core = service.core();
    let deadline = Instant::now() + COMPLETION_TIMEOUT;
    while Instant::now() < deadline {
        if core.consistency().is_usable(prefix.as_bytes()) && is_done() {
            // This request reads the register of every partition from a quorum.
            let operation = StrongOperation::ListUnstored { prefix: Bytes::copy_from_slice(prefix.as_bytes()) };
            if let Outcome::Strong(_) = core.execute_strong(StrongCommand::new(operation, STEP_TIMEOUT_MS)).await {
                return Ok(());
            }
        }
        pause().await;
    }
    Err(StrongAdminError::Incomplete)
}

/// Lists up to `limit` keys with `prefix` from all replicas, and returns the first one that `matches`.
async fn find_key(
    service: &KeyValueService,
    prefix: &KeyPrefix,
    mut limit: usize,
    matches: fn(&ListItem) -> bool,
) -> Result<Option<KeyPrefix>, ServiceError> {
    let options = RequestOptions {
        r: Some(Quorum::All),
        sloppiness: Some(Sloppiness::Strict),
        timeout_ms: Some(STEP_TIMEOUT_MS),
        ..RequestOptions::default()
    };
    let request = ListRequest { prefix: Bytes::copy_from_slice(prefix.as_bytes()), options, ..ListRequest::default() };
    let mut listing = service.list(&Caller::Unrestricted, request)?;
    loop {
        let page = listing.next_page(limit).await?;
        let found = page.items.iter().find(|item| matches(item)).map(|item| KeyPrefix::new(item.key.as_bytes()));
        limit = limit.saturating_sub(page.items.len());
        if found.is_some() || limit == 0 || page.continue_after.is_none() {
            return Ok(found);
        }
    }
}
