//! Proposes the layouts that change the strong keys, the counters and the partition keys.

use super::error::PrefixAdminError;
use super::group::Group;
use super::switch::{Switch, loses_requested_schema};
use crate::auth::Caller;
use crate::kv::{KeyValueService, ListRequest, RequestOptions, ServiceError};
use crate::layouts::error::LayoutServiceError;
use crate::layouts::service::unless_disk_full;
use bytes::Bytes;
use dunlin_api::{Blocked, Consistency};
use dunlin_core::control::{ApplyError, PolicyQuorum, View};
use dunlin_core::replication::{Outcome, Quorum, Sloppiness, StrongCommand, StrongOperation};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Durability, Settings};
use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::namespace_entry_name;
use dunlin_model::register::revision_at;
use dunlin_model::ring::{Layout, SchemaChange};
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long a request retries its proposal, and how long it then waits for the change to complete. Together they are
/// shorter than the response timeout of the clients.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(15);
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(40);

/// Mean pause between two proposals, and between two checks for completion.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which a node leaves a freeze to the request that has begun it, and to each node before it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// Maximum number of prefixes that one layout changes. Each node saves the layouts and the policies once for all of them,
/// but all later layouts have their policy entries, until the next change of a schema.
const MAX_PREFIXES_PER_CHANGE: usize = 64;

/// Timeout of each request to the other nodes, in milliseconds.
const STEP_TIMEOUT_MS: u64 = 5_000;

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

    /// Changes the schemas of different prefixes in this order, and returns once their keys are usable. The other settings
    /// of a prefix that has its schema already are not changed.
    pub async fn switch(&self, service: &KeyValueService, switches: &[Switch]) -> Result<(), PrefixAdminError> {
        let mut rest = switches;
        while let Some((first, later)) = rest.split_first() {
            let deadline = Instant::now() + PROPOSAL_TIMEOUT + COMPLETION_TIMEOUT;
            let was_committed = first.is_in(&self.layout());
            self.commit(service, first, later, switches).await?;
            let newest = self.layout();
            let (made, remaining) = rest.split_at(1 + later.iter().take_while(|next| next.is_in(&newest)).count());
            rest = remaining;
            let are_in = |layout: &Layout| made.iter().all(|switch| switch.is_in(layout));
            let strong = made.iter().find(|switch| switch.is_strong == Some(true));
            // A change of only the other settings must work in a minority.
            if strong.is_none() && was_committed && are_in(self.view().layouts.oldest()) {
                continue;
            }
            // Layout changes do not wait for gateways.
            let is_done = || {
                let oldest = Arc::clone(self.view().layouts.oldest());
                (oldest.version >= newest.version || are_in(&oldest)) && self.gateways_have(newest.version)
            };
            self.await_completion(service, &strong.unwrap_or(first).prefix, deadline, is_done).await?;
        }
        Ok(())
    }

    /// Returns once the newest layout has `switch`, and perhaps some of the `later` ones. The request consists of `all`.
    async fn commit(
        &self,
        service: &KeyValueService,
        switch: &Switch,
        later: &[Switch],
        all: &[Switch],
    ) -> Result<(), PrefixAdminError> {
        let is_committed = || switch.is_in(self.view().layouts.newest());
        let started = Instant::now();
        let deadline = started + PROPOSAL_TIMEOUT + COMPLETION_TIMEOUT;
        while !is_committed() {
            let result = self.try_switch(service, switch, later, all).await;
            let is_pending = SchemaChange::pending_prefixes(&self.layout()).any(|prefix| *prefix == switch.prefix);
            match result {
                // A concurrent request has made the same change, and its client may already be writing.
                _ if is_committed() => {}
                // The outcome is open for as long as the change is pending.
                _ if (is_pending || result.is_ok()) && Instant::now() >= deadline => {
                    return Err(PrefixAdminError::Incomplete);
                }
                _ if is_pending => {
                    self.check_unblocked()?;
                    pause().await;
                }
                Err(error) if !is_transient(&error) || started.elapsed() >= PROPOSAL_TIMEOUT => return Err(error),
                _ => pause().await,
            }
        }
        Ok(())
    }

    /// Fails if one of `switches` would be refused at present, when they are made in this order. Changes nothing.
    pub async fn check(&self, service: &KeyValueService, switches: &[Switch]) -> Result<(), PrefixAdminError> {
        let cluster = Arc::clone(&self.cluster.borrow());
        let edits = Vec::from_iter(switches.iter().filter_map(Switch::policy_edit));
        cluster.policies.edited(service.now(), cluster.view.me, &edits)?;
        let mut layout = self.layout();
        for switch in switches {
            if switch.is_in(&layout) {
                continue;
            }
            let next = self.layout_after(service, &layout, switch, switches)?;
            if switch.is_strong == Some(true) {
                self.check_durability(&cluster.view)?;
            }
            if !switch.keeps_keys(&layout)
                && let Some(key) = self.first_key(service, &switch.prefix).await?
            {
                return Err(PrefixAdminError::NotEmpty(key));
            }
            layout = Arc::new(next);
        }
        Ok(())
    }

    /// Fails unless all nodes are up.
    pub fn check_all_up(&self) -> Result<(), PrefixAdminError> {
        check_nodes(&self.view())
    }

    /// Waits until all nodes have saved the settings of these namespaces. A node that lacked a history would not record
    /// the writes that it proposes (history rule).
    pub async fn confirm_on_all_nodes(&self, prefixes: &[KeyPrefix]) -> Result<(), PrefixAdminError> {
        let names = prefixes.iter().map(namespace_entry_name).collect();
        Ok(self.control.confirm_policies_on(PolicyQuorum::All, names).await.ok_or(PrefixAdminError::Incomplete)??)
    }

    /// Returns the newest layout.
    pub fn layout(&self) -> Arc<Layout> {
        Arc::clone(self.view().layouts.newest())
    }

    /// Rebuilds the register of every partition from the data that its owners still have. Returns the revision that all
    /// later writes exceed.
    ///
    /// This loses the acknowledged writes that were only on lost disks, and can leave transactions partially applied.
    pub async fn force_recovery(&self, service: &KeyValueService) -> Result<u64, PrefixAdminError> {
        let before = self.view().layouts.newest().strong.clone();
        if !self.layout().has_had_strong_keys() {
            return Err(PrefixAdminError::NothingToRecover);
        }
        let prefix = &before.prefixes.first().cloned().unwrap_or_default();
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let recovering = loop {
            let view = self.view();
            if view.layouts.newest().strong.base_revision > before.base_revision {
                break Arc::clone(view.layouts.newest());
            }
            self.check_durability(&view)?;
            check_nodes(&view)?;
            let base_revision = revision_at(service.now());
            match self.propose(&view, view.layouts.newest().with_forced_recovery(base_revision)?).await {
                Err(error) if !is_transient(&error) || Instant::now() >= deadline => return Err(error),
                _ => pause().await,
            }
        };
        let has_votes = || {
            let status = service.core().status();
            status.layout_version >= recovering.version && status.live_layouts == 1 && status.missing_votes == 0
        };
        self.await_completion(service, prefix, Instant::now() + COMPLETION_TIMEOUT, has_votes).await?;
        Ok(recovering.strong.base_revision)
    }

    /// Makes all keys strong if `cluster.consistency` requires it, retrying until all nodes are up, and then ends
    /// abandoned freezes. Completes only if the keys cannot become strong.
    pub async fn run(&self, service: &KeyValueService) -> ServeError {
        // The setting of one node must not convert the keys of a cluster, because that cannot be undone.
        let all_strong = Switch { is_strong: Some(true), needs_empty_prefix: true, ..Switch::default() };
        while self.configured == Consistency::Strong && !self.view().layouts.newest().is_strong(b"") {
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
            pause().await;
        }
        self.end_abandoned_freezes(service).await
    }

    /// Ends each freeze whose request has failed or was cancelled. Never completes.
    async fn end_abandoned_freezes(&self, service: &KeyValueService) -> ServeError {
        let mut cluster = self.cluster.clone();
        while cluster.wait_for(|cluster| can_end_freeze(&cluster.view)).await.is_ok() {
            // The nodes take turns, because many concurrent proposers preempt each other indefinitely.
            let view = self.view();
            let newest = view.layouts.newest();
            let earlier = newest.nodes.iter().take_while(|node| node.id != view.me).filter(|node| view.is_up(node.id));
            let delay = TAKEOVER_DELAY.mul_f64(1.0 + earlier.count() as f64);
            let has_ended = cluster.wait_for(|cluster| cluster.view.layouts.newest().version != newest.version);
            if matches!(timeout(delay, has_ended).await, Ok(Ok(_))) {
                continue;
            }
            match self.end_freeze(service, &self.view()).await {
                Ok(()) | Err(PrefixAdminError::ChangeInProgress | PrefixAdminError::Incomplete) => {}
                Err(error) => tracing::warn!(%error, "failed to complete the change of a namespace"),
            }
        }
        std::future::pending().await
    }

    /// Proposes the next layout on the way to `switch`. As many of the `later` ones as possible change with it.
    async fn try_switch(
        &self,
        service: &KeyValueService,
        switch: &Switch,
        later: &[Switch],
        all: &[Switch],
    ) -> Result<(), PrefixAdminError> {
        let view = self.view();
        let newest = view.layouts.newest();
        if switch.is_in(newest) {
            return Ok(());
        }
        let mut after = self.layout_after(service, newest, switch, all)?;
        if SchemaChange::is_pending(newest) {
            if let Some(blocked) = self.cluster.borrow().layout_blocked() {
                return Err(LayoutServiceError::Blocked(blocked).into());
            }
            return self.end_freeze(service, &view).await;
        }
        let mut group = Group::new(switch, newest, self.kept_key(service, newest, switch).await?.as_ref());
        // The prefix would be unusable until the other change has moved its data.
        if view.layouts.versions.len() > 1 {
            return Err(PrefixAdminError::ChangeInProgress);
        }
        for next in later {
            if group.prefix_count() == MAX_PREFIXES_PER_CHANGE {
                break;
            }
            if !next.is_in(&after) {
                let following = self.layout_after(service, &after, next, all)?;
                if !group.add(Group::new(next, &after, self.kept_key(service, &after, next).await?.as_ref())) {
                    break;
                }
                after = following;
            }
        }
        let policies = Arc::clone(&self.cluster.borrow().policies);
        let edited = policies.edited(service.now(), view.me, group.edits())?;
        self.propose(&view, group.begin(newest, json!(edited.changes_since(&policies)).to_string())?).await
    }

    /// Returns the successor of `layout` that has `switch`, which is one of `all`. Does not check the keys.
    fn layout_after(
        &self,
        service: &KeyValueService,
        layout: &Layout,
        switch: &Switch,
        all: &[Switch],
    ) -> Result<Layout, PrefixAdminError> {
        if self.configured == Consistency::Strong && switch.prefix.is_empty() && switch.is_strong == Some(false) {
            return Err(PrefixAdminError::ConfiguredStrong);
        }
        let cluster = Arc::clone(&self.cluster.borrow());
        let after = switch.schema_after(layout).set_in(layout, &switch.prefix)?;
        for inner in service.authenticator().rules().namespaces.within(switch.prefix.as_bytes()) {
            let entry = cluster.policies.get(&namespace_entry_name(inner)).unwrap_or_default();
            let own = all.iter().find(|own| own.prefix == *inner);
            if *inner != switch.prefix && loses_requested_schema(inner, entry, own, layout, &after) {
                return Err(PrefixAdminError::RequestedInside(inner.clone()));
            }
        }
        Ok(after)
    }

    /// Returns a key that `switch` converts if it follows `layout`. Fails if the keys or the nodes do not allow it.
    async fn kept_key(
        &self,
        service: &KeyValueService,
        layout: &Layout,
        switch: &Switch,
    ) -> Result<Option<KeyPrefix>, PrefixAdminError> {
        if switch.is_strong == Some(true) {
            self.check_durability(&self.view())?;
        }
        match self.first_key(service, &switch.prefix).await? {
            Some(key) if !switch.keeps_keys(layout) => Err(PrefixAdminError::NotEmpty(key)),
            key => Ok(key),
        }
    }

    /// Proposes the next step of the pending change of `view` (freeze rule).
    async fn end_freeze(&self, service: &KeyValueService, view: &View) -> Result<(), PrefixAdminError> {
        let newest = view.layouts.newest();
        if !SchemaChange::is_pending(newest) {
            return Ok(());
        }
        if view.layouts.versions.len() > 1 {
            return Err(PrefixAdminError::ChangeInProgress);
        }
        let is_frozen = SchemaChange::is_freezing(newest);
        let is_conversion = SchemaChange::is_conversion(newest);
        let next = match check_nodes(view) {
            // Writes continue until the node is back.
            Err(_) if is_conversion && is_frozen => SchemaChange::catching_up(SchemaChange::freeze(newest)?),
            Err(_) if is_conversion => return Err(PrefixAdminError::Incomplete),
            Ok(()) if is_conversion && !is_frozen => SchemaChange::freeze(newest)?,
            Ok(()) if is_conversion || (is_frozen && are_empty(service, newest).await?) => {
                SchemaChange::apply(newest, revision_at(service.now()))?
            }
            // While a node is down, no listing can prove that the prefix is empty.
            _ => SchemaChange::cancel(newest)?,
        };
        self.propose(view, next).await
    }

    /// Waits until `is_done` is true. A strong `prefix` must also be strong on all nodes, with a quorum of voters in every
    /// partition.
    async fn await_completion(
        &self,
        service: &KeyValueService,
        prefix: &KeyPrefix,
        deadline: Instant,
        is_done: impl Fn() -> bool,
    ) -> Result<(), PrefixAdminError> {
        let core = service.core();
        while Instant::now() < deadline {
            if is_done() && core.consistency().of(prefix.as_bytes()) == Consistency::Eventual {
                return Ok(());
            }
            if !is_done() {
                self.check_unblocked()?;
            }
            if core.consistency().is_usable(prefix.as_bytes()) && is_done() {
                // This request reads the register of every partition from a quorum.
                let operation = StrongOperation::ListUnstored { prefix: Bytes::copy_from_slice(prefix.as_bytes()) };
                if let Outcome::Strong(_) = core.execute_strong(StrongCommand::new(operation, STEP_TIMEOUT_MS)).await {
                    return Ok(());
                }
            }
            pause().await;
        }
        Err(PrefixAdminError::Incomplete)
    }

    /// Returns a key with `prefix` from any replica. Fails as soon as a node is down, instead of at the timeout.
    async fn first_key(
        &self,
        service: &KeyValueService,
        prefix: &KeyPrefix,
    ) -> Result<Option<KeyPrefix>, PrefixAdminError> {
        let mut cluster = self.cluster.clone();
        let mut listing = std::pin::pin!(find_key(service, prefix));
        loop {
            check_nodes(&self.view())?;
            tokio::select! {
                key = &mut listing => return Ok(key?),
                Ok(()) = cluster.changed() => {}
            }
        }
    }

    /// Fails if a committed change waits for a node that is down.
    fn check_unblocked(&self) -> Result<(), LayoutServiceError> {
        match self.cluster.borrow().layout_blocked() {
            Some(blocked) => Err(LayoutServiceError::Unfinished(blocked)),
            None => Ok(()),
        }
    }

    /// Returns whether all reachable nodes outside the layout have adopted this version of it.
    fn gateways_have(&self, version: u64) -> bool {
        let cluster = Arc::clone(&self.cluster.borrow());
        let newest = cluster.view.layouts.newest();
        let is_gateway = |id| newest.node(id).is_none() && !newest.fenced.contains(&id) && cluster.view.is_up(id);
        cluster.members.iter().all(|(id, member)| !is_gateway(*id) || member.identity.layout_version >= version)
    }

    fn check_durability(&self, view: &View) -> Result<(), PrefixAdminError> {
        if self.durability == Durability::Os {
            return Err(PrefixAdminError::NotDurable);
        }
        let cluster = Arc::clone(&self.cluster.borrow());
        for node in &view.layouts.newest().nodes {
            if cluster.settings_of(node.id).is_some_and(|settings| !settings.can_vote()) {
                return Err(PrefixAdminError::PeerNotDurable(node.name.clone()));
            }
        }
        Ok(())
    }

    async fn propose(&self, view: &View, next: Layout) -> Result<(), PrefixAdminError> {
        Ok(unless_disk_full(self.cluster.clone(), self.control.apply(view.layouts.newest().version, next)).await?)
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.cluster.borrow().view)
    }
}

/// Returns whether all nodes have reached the current step of a pending change.
fn can_end_freeze(view: &View) -> bool {
    view.layouts.versions.len() == 1 && SchemaChange::is_pending(view.layouts.newest())
}

fn check_nodes(view: &View) -> Result<(), PrefixAdminError> {
    match Blocked::by(view.down_members().map(|node| &node.name)) {
        Some(blocked) => Err(PrefixAdminError::NodesDown(blocked)),
        None => Ok(()),
    }
}

/// Returns whether a concurrent layout change or a short outage can explain the error.
fn is_transient(error: &PrefixAdminError) -> bool {
    match error {
        // A retry could fail with an error that says that nothing has changed.
        PrefixAdminError::Layout(LayoutServiceError::Apply(ApplyError::OutcomeUnknown { .. })) => false,
        PrefixAdminError::Layout(LayoutServiceError::Apply(error)) => !matches!(error, ApplyError::Invalid(_)),
        PrefixAdminError::ChangeInProgress | PrefixAdminError::Listing(_) => true,
        _ => false,
    }
}

/// The jitter keeps nodes that propose the same change from preempting each other.
async fn pause() {
    sleep(RETRY_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
}

/// Returns whether no replica has a key with a pending prefix of `layout`.
async fn are_empty(service: &KeyValueService, layout: &Layout) -> Result<bool, ServiceError> {
    for prefix in Vec::from_iter(SchemaChange::pending_prefixes(layout)) {
        if find_key(service, prefix).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the first key with `prefix` on any replica.
async fn find_key(service: &KeyValueService, prefix: &KeyPrefix) -> Result<Option<KeyPrefix>, ServiceError> {
    let options = RequestOptions {
        r: Some(Quorum::All),
        sloppiness: Some(Sloppiness::Strict),
        timeout_ms: Some(STEP_TIMEOUT_MS),
        ..RequestOptions::default()
    };
    let request = ListRequest { prefix: Bytes::copy_from_slice(prefix.as_bytes()), options, ..ListRequest::default() };
    let mut listing = service.list(&Caller::Unrestricted.reading_restores(), &request)?;
    loop {
        let page = listing.next_page(1).await?;
        let found = page.items.first().map(|item| KeyPrefix::new(item.key.as_bytes()));
        if found.is_some() || page.next.is_none() {
            return Ok(found);
        }
    }
}
