//! The event loop of the control thread, which drives [`Control`].

use super::former_peers::{CHECK_INTERVAL, FormerPeerWait};
use super::gossip_gate::GossipGate;
use super::member_log::{MemberLog, log_layout, log_rollback};
use super::requests::PendingRequests;
use super::settings_check::EncryptionGate;
use super::skew_log::SkewLog;
use dunlin_core::control::{
    ApplyError, Control, ControlEffect, ControlInput, LayoutEvent, LayoutFreshness, LayoutState, ModeConflict,
    PolicyInput, Removal, RunInput, StoreCheck, View,
};
use dunlin_core::membership::{DetectorInput, MemberEvent};
use dunlin_core::replication::Message;
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::layouts::{LayoutWriter, PersistStall};
use dunlin_host::data_dir::policies::{PolicyHistory, PolicyWriter, SavedPolicies};
use dunlin_host::data_dir::removal::{REMOVAL_ADVICE, save_removal};
use dunlin_host::data_dir::runs::save_runs_with_retry;
use dunlin_host::data_dir::storage_mode::release_from_memory;
use dunlin_host::process::error::ServeError;
use dunlin_host::process::log_throttle::LogThrottle;
use dunlin_host::settings::{Durability, Settings};
use dunlin_model::base::{NodeId, Time, VersionError, VersionRange};
use dunlin_model::policy::Policies;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::cluster::control_handle::{ControlInbox, ControlRequest};
use dunlin_runtime::cluster::node_settings::NodeSettings;
use dunlin_runtime::cluster::settings::ClusterSettings;
use dunlin_runtime::cluster::snapshot::{ClusterSnapshot, Lifecycle, update_trackers};
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_runtime::transport::detector::{DetectorEndpoint, Payload};
use dunlin_runtime::transport::{Duplicate, Transport};
use dunlin_service::auth::Authenticator;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How long a leaving node keeps announcing its departure, and how long it stays connected after it has finished the
/// requests from peers.
pub(crate) const LEAVE_GRACE: Duration = Duration::from_secs(1);

/// How long a restarted node waits for its peers' users and tokens before it serves under the saved ones. Running peers
/// respond much sooner, and a majority that starts together is synchronized after three seconds.
const SAVED_POLICIES_DELAY: Duration = Duration::from_secs(5);

/// How long a node that no peer accepts waits before it gossips. Refusing a duplicate takes a peer half as long.
const MAX_GOSSIP_DELAY: Duration = Duration::from_secs(3);

const DUPLICATE_ADVICE: &str = "a copied data directory must not run alongside the original, so stop one of them. To \
     add a node, join with an empty directory and a ticket from `dunlin cluster invite`";

/// A file write in progress, if any.
type Saving<T = ()> = Option<JoinHandle<Result<T, ServeError>>>;

/// The control thread's handles to the rest of the node.
pub(crate) struct ControlContext {
    /// Receives every new estimate of the cluster time.
    pub(crate) clock: ClusterClock,
    /// The connected peers and their boot ids.
    pub(crate) links: watch::Receiver<BTreeMap<NodeId, u64>>,
    /// The peer that has last refused this node as revoked.
    pub(crate) refused_by: watch::Receiver<Option<NodeId>>,
    pub(crate) snapshots: watch::Sender<Arc<ClusterSnapshot>>,
    pub(crate) lifecycle: watch::Receiver<Lifecycle>,
    pub(crate) inbox: ControlInbox,
    pub(crate) transport: Arc<Transport>,
    /// Receives every policy update.
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) former_peers: Option<FormerPeerWait>,
}

/// The state of the control thread.
pub(super) struct ControlTask {
    control: Control,
    endpoint: GossipGate,
    context: ControlContext,
    /// The error that requires this node to stop, if any.
    halted: Option<ServeError>,
    directory: DataDir,
    layout_writer: LayoutWriter,
    policy_writer: PolicyWriter,
    /// Whether the saved policies take effect if no peer responds within [`SAVED_POLICIES_DELAY`].
    may_use_saved_policies: bool,
    /// Whether a peer has shown that this process started from an outdated directory.
    was_rolled_back: bool,
    saved_removal: Option<Removal>,
    removal_log: LogThrottle,
    saving_layouts: Saving,
    saving_policies: Saving<PolicyInput>,
    saving_runs: Saving,
    persist_stall: PersistStall,
    requests: PendingRequests,
    log: MemberLog,
    skew_log: SkewLog,
    durability: Durability,
    mode_log: LogThrottle,
    encryption_gate: EncryptionGate,
    own_settings: Arc<NodeSettings>,
    /// The settings in the current policies.
    settings: Arc<ClusterSettings>,
}

impl ControlTask {
    pub(super) fn new(
        control: Control,
        endpoint: DetectorEndpoint,
        settings: &Settings,
        directory: DataDir,
        saved: SavedPolicies,
        saved_removal: Option<Removal>,
        context: ControlContext,
    ) -> Self {
        let own_settings = Arc::clone(&context.snapshots.borrow().own_settings);
        let version = control.view().layouts.newest().cluster_version;
        Self {
            encryption_gate: EncryptionGate::new(control.view(), Arc::clone(&own_settings), saved.history),
            own_settings,
            settings: Arc::default(),
            endpoint: GossipGate::new(endpoint),
            control,
            context,
            halted: None,
            may_use_saved_policies: saved.history == PolicyHistory::Synchronized,
            layout_writer: LayoutWriter::new(directory.clone()),
            policy_writer: PolicyWriter::new(directory.clone(), saved, version),
            directory,
            was_rolled_back: false,
            saved_removal,
            removal_log: LogThrottle::default(),
            saving_layouts: None,
            saving_policies: None,
            saving_runs: None,
            persist_stall: watch::Sender::new(None),
            requests: PendingRequests::default(),
            log: MemberLog::default(),
            skew_log: SkewLog::default(),
            durability: settings.storage.durability,
            mode_log: LogThrottle::default(),
        }
    }

    /// Runs until the node shuts down.
    pub(super) async fn run(mut self) {
        let started = self.context.clock.started();
        let mut effects = Vec::new();
        let mut persist_stall = self.persist_stall.subscribe();
        let mut saved_policies_due = started + SAVED_POLICIES_DELAY;
        let mut former_peer_checks = tokio::time::interval(CHECK_INTERVAL);
        self.begin(&mut effects);
        let mut duplicate = self.context.transport.duplicate();
        duplicate.mark_changed();
        let mut version_error = self.context.transport.versions().error();
        version_error.mark_changed();
        loop {
            let due = started + Duration::from_micros(self.control.deadline().0);
            let next = tokio::select! {
                _ = self.context.lifecycle.wait_for(|lifecycle| *lifecycle >= Lifecycle::Leaving) => break,
                packet = self.endpoint.recv() => match packet {
                    Some(packet) => Next::Input(ControlInput::Detector(packet)),
                    None => break,
                },
                changed = self.context.links.changed() => match changed {
                    Ok(()) => Next::Input(ControlInput::Links(self.context.links.borrow_and_update().clone())),
                    // The transport has closed, so the node is stopping.
                    Err(_) => break,
                },
                Ok(()) = self.context.refused_by.changed() => {
                    Next::Input(ControlInput::Removed(Removal { reporter: *self.context.refused_by.borrow_and_update() }))
                }
                request = self.context.inbox.next() => match request {
                    Some(request) => Next::Request(request),
                    None => break,
                },
                next = saved(&mut self.saving_layouts, |()| ControlInput::Persisted) => next,
                next = saved(&mut self.saving_policies, ControlInput::Policies) => next,
                next = saved(&mut self.saving_runs, |()| ControlInput::Runs(RunInput::Persisted)) => next,
                Ok(()) = duplicate.changed() => Next::Duplicate(duplicate.borrow_and_update().clone()),
                Ok(()) = version_error.changed() => Next::WrongBinary(*version_error.borrow_and_update()),
                Ok(()) = persist_stall.changed() => Next::Publish,
                _ = former_peer_checks.tick(), if self.context.former_peers.is_some() => Next::CheckFormerPeers,
                () = tokio::time::sleep_until(saved_policies_due), if self.may_use_saved_policies => Next::UseSavedPolicies,
                // Use a new timer each time. Most deadlines belong to pings that get a response, and a stale timer
                // would wake the thread.
                () = tokio::time::sleep_until(due) => {
                    self.context.metrics.observe_lag("membership", due.elapsed());
                    Next::Input(ControlInput::Detector(DetectorInput::Tick))
                }
            };
            match next {
                Next::CheckFormerPeers => self.check_former_peers(&mut saved_policies_due),
                Next::UseSavedPolicies => self.use_saved_policies(),
                Next::Input(input) => self.handle(input, &mut effects),
                Next::Request(request) => self.on_request(request, &mut effects),
                Next::Publish => self.publish(),
                Next::WrongBinary(Some(error)) => self.halt(ServeError::Refused(error.to_string())),
                Next::WrongBinary(None) => {}
                Next::Duplicate(evidence) => self.on_duplicate(evidence),
                Next::Failed(why) => {
                    // Stop handling input, because any message sent now could depend on state that was not saved.
                    self.halt(ServeError::Failed(why));
                    // An error means that the server has already exited.
                    let _ = self.context.lifecycle.wait_for(|lifecycle| *lifecycle >= Lifecycle::Leaving).await;
                    break;
                }
            }
        }
        // If another process has this identity, peers would take that one for gone, and dial this one's address.
        if !matches!(self.halted, Some(ServeError::IdentityTaken(_))) {
            self.announce_leave(&mut effects).await;
        }
        // During a requested shutdown, keep the snapshot channel open until the drivers have exited. Otherwise exit
        // now: the closed channel signals the failure to the drivers.
        if *self.context.lifecycle.borrow() >= Lifecycle::Leaving {
            let _ = self.context.lifecycle.wait_for(|lifecycle| *lifecycle == Lifecycle::Stopped).await;
        }
    }

    /// Stops a node that finds its identity in use while it starts. A node that is already serving continues,
    /// unless it started from an outdated directory and the original has resumed at the address in the layout.
    fn on_duplicate(&mut self, evidence: Option<Duplicate>) {
        let Some(evidence) = evidence else { return };
        let is_stale_copy = self.was_rolled_back && matches!(evidence, Duplicate::AtOwnAddress(_));
        if self.control.view().store_check == StoreCheck::Confirmed && !is_stale_copy {
            return tracing::error!("{evidence}; {DUPLICATE_ADVICE}");
        }
        self.halt(ServeError::IdentityTaken(format!("{evidence}; {DUPLICATE_ADVICE}")));
    }

    fn on_request(&mut self, request: ControlRequest, effects: &mut Vec<ControlEffect>) {
        // The changes of a removed node would be lost. Dropping the request tells the client that the node is stopping.
        if self.control.removal().is_some() && !matches!(request, ControlRequest::Input(_)) {
            return;
        }
        let input = self.requests.register(request);
        match self.encryption_gate.screen(input, self.control.policies(), &self.context.transport) {
            Ok(Some(input)) => self.handle(input, effects),
            Ok(None) => {}
            Err(conflict) => self.halt(ServeError::Refused(conflict.to_string())),
        }
    }

    /// Parses the settings in the current policies, and checks this node against them.
    fn update_settings(&mut self) {
        self.settings = Arc::new(ClusterSettings::of(self.control.policies()));
        if let Err(conflict) = self.encryption_gate.check(&self.settings) {
            self.halt(ServeError::Refused(conflict.to_string()));
        }
    }

    /// Tells the drivers that the node must stop.
    fn halt(&mut self, error: ServeError) {
        self.halted = Some(error);
        self.publish();
    }

    fn on_view(&mut self, now: Time, view: &View) {
        self.context.clock.set_estimate(view.time.clone());
        self.skew_log.log(now, view, self.control.members());
        match view.layouts.check_binary(VersionRange::SUPPORTED) {
            Ok(()) => self.context.transport.versions().raise(view.layouts.newest().cluster_version),
            Err(error) => self.halt(ServeError::Refused(error.to_string())),
        }
    }

    fn on_mode_conflict(&mut self, peer: NodeId, conflict: ModeConflict) {
        let layout_name = self.control.view().layouts.newest().node(peer).map(|node| node.name.clone());
        let name = layout_name.unwrap_or_else(|| peer.to_string());
        let (theirs, ours, remedy) = match self.durability {
            Durability::Memory => ("on disk", "in memory", "without --memory and"),
            Durability::Fsync | Durability::Os => ("in memory", "on disk", "with --memory or"),
        };
        let problem = format!(
            "node {name} keeps its data {theirs} and this node {ours}, but all nodes of a cluster must use the same mode"
        );
        match conflict {
            ModeConflict::Exit => {
                release_from_memory(self.directory.path());
                let why = format!("{problem}; start this node {remedy} storage.durability = \"memory\"");
                self.halt(ServeError::Refused(why));
            }
            ModeConflict::IgnorePeer if self.mode_log.allows(Instant::now()) => {
                tracing::error!("{problem} (storage.durability); exchanging no data with that node");
            }
            ModeConflict::IgnorePeer => {}
        }
    }

    fn begin(&mut self, effects: &mut Vec<ControlEffect>) {
        self.update_settings();
        if let Some(removal) = self.saved_removal {
            tracing::warn!(
                "this node was removed from the cluster or declared dead; checking whether it was readmitted"
            );
            self.handle(ControlInput::Removed(removal), effects);
        }
        if self.context.refused_by.borrow().is_some() {
            self.context.refused_by.mark_changed();
        }
        // The only node of a layout has no peers to synchronize with.
        if self.control.policies_synced() {
            self.on_policies_synced();
        }
        let links = self.context.links.borrow_and_update().clone();
        self.handle(ControlInput::Links(links), effects);
        // Publish once now, because a single-node cluster may never have another change.
        self.publish();
        self.admit_clients_if_current();
    }

    /// Ends the wait for former peers when it is over. If they have appeared, this node now starts as one of them.
    fn check_former_peers(&mut self, saved_policies_due: &mut tokio::time::Instant) {
        let ControlContext { former_peers, transport, .. } = &mut self.context;
        *saved_policies_due = tokio::time::Instant::now() + SAVED_POLICIES_DELAY;
        // Clients are served once this value is dropped, which must follow their admission.
        if let Some(_ended) = former_peers.take_if(|wait| !wait.continues(self.control.view(), transport)) {
            self.control.sync_policies();
            self.admit_clients_if_current();
        }
    }

    fn use_saved_policies(&mut self) {
        self.may_use_saved_policies = false;
        if self.context.authenticator.is_synchronized() {
            return;
        }
        // Authentication may have been turned on while this node was down.
        if self.context.authenticator.allows_anonymous_clients() {
            tracing::warn!("too few peers have responded; serving only the admin-token until they do");
            return;
        }
        self.context.authenticator.use_saved_rules();
        tracing::warn!("too few peers have responded; serving under the saved users and tokens until they do");
        self.publish();
    }

    fn on_policies_synced(&mut self) {
        // A refused node must be checked as a new node again at its next start.
        if self.halted.is_some() {
            return;
        }
        self.encryption_gate.open();
        let writer = self.policy_writer.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = writer.mark_synchronized() {
                tracing::warn!(%error, "cannot save the policies; after a restart this node will wait for a peer");
            }
        });
    }

    /// Ends the wait for the changes that this node has missed. After a disk loss they include the schemas in the layouts,
    /// without which requests for counters and strong keys would be refused as invalid. The view must be published.
    fn admit_clients_if_current(&mut self) {
        let has_layouts = self.control.view().layouts.freshness == LayoutFreshness::Current;
        let is_current = has_layouts && self.control.policies_synced() && self.halted.is_none();
        if is_current && self.context.former_peers.is_none() && !self.context.authenticator.is_synchronized() {
            self.context.authenticator.mark_synchronized();
            self.publish();
        }
    }

    async fn announce_leave(&mut self, effects: &mut Vec<ControlEffect>) {
        self.handle(ControlInput::Detector(DetectorInput::Leave), effects);
        if self.control.view().peers.is_empty() {
            return;
        }
        let gossip = async {
            while let Some(packet) = self.endpoint.recv().await {
                self.handle(ControlInput::Detector(packet), effects);
            }
        };
        // Peers that miss the announcement will detect the departure by probing.
        let _ = tokio::time::timeout(LEAVE_GRACE, gossip).await;
    }

    fn respond(&mut self, request: u64, result: Result<(), ApplyError>) {
        // The request handler runs on another thread, and may read the snapshot as soon as it has the response.
        self.publish();
        self.requests.finish_layout_request(request, result);
    }

    /// Saves the layouts on another thread, so that a slow disk does not make the node look dead.
    fn persist(&mut self, state: LayoutState) {
        self.saving_layouts = Some(tokio::spawn(self.layout_writer.save_with_retry(state, self.persist_stall.clone())));
    }

    /// Saves the policies. It does not wait for a full disk, because the node would keep accepting revoked credentials.
    /// A lack of file descriptors is brief, because the listener then sheds connections.
    fn persist_policies(&mut self, policies: Arc<Policies>) {
        self.saving_policies = Some(tokio::spawn(self.policy_writer.clone().save_with_retry(policies)));
    }

    /// Saves the start or the end of a removal. It blocks this thread, so that the process cannot exit first. After a
    /// failure, the next input repeats it.
    fn persist_removal(&mut self) {
        let removal = self.control.removal();
        if removal == self.saved_removal {
            return;
        }
        if let Err(error) = save_removal(&self.directory, removal) {
            if self.removal_log.allows(Instant::now()) {
                tracing::error!(%error, "cannot save whether this node was removed; restart it only while the cluster is running");
            }
            return;
        }
        self.saved_removal = removal;
        match removal {
            Some(_) => tracing::error!("{REMOVAL_ADVICE}"),
            None => tracing::info!("the cluster admits this node again"),
        }
    }

    fn handle(&mut self, input: ControlInput, effects: &mut Vec<ControlEffect>) {
        let now = self.context.clock.uncorrected();
        let reporter = if let ControlInput::Layout { from, .. } = input { Some(from) } else { None };
        let may_change_trackers = matches!(input, ControlInput::Layout { .. } | ControlInput::Persisted);
        self.control.handle(now, input, effects);
        if effects.iter().any(|effect| matches!(effect, ControlEffect::LayoutEvent(LayoutEvent::Removed { .. }))) {
            self.control.handle(now, ControlInput::Removed(Removal { reporter }), effects);
        }
        self.log.end_period(now.time);
        if self.endpoint.is_closed() && self.may_gossip() {
            self.endpoint.open();
        }
        self.execute(now.time, effects);
        if may_change_trackers {
            update_trackers(&self.context.snapshots, self.control.trackers());
        }
        self.persist_removal();
    }

    fn execute(&mut self, now: Time, effects: &mut Vec<ControlEffect>) {
        let mut needs_publish = false;
        for effect in effects.drain(..) {
            match effect {
                ControlEffect::SendDatagram { to, bytes } => self.endpoint.send(to, Payload::Datagram(bytes)),
                ControlEffect::SendFullSync { to, bytes } => self.endpoint.send(to, Payload::FullSync(bytes)),
                ControlEffect::IdentityRejected(error) => {
                    tracing::error!(%error, "cannot gossip this node's identity")
                }
                ControlEffect::View(view) => {
                    self.on_view(now, &view);
                    needs_publish = true;
                }
                ControlEffect::SendTime { to, message } => self.context.transport.send(&to, &Message::Time(message)),
                ControlEffect::SendLayout { to, message } => {
                    self.context.transport.send(&to, &Message::Layout(message))
                }
                ControlEffect::Persist(state) => self.persist(*state),
                ControlEffect::SendPolicy { to, message } => {
                    self.context.transport.send(&to, &Message::Policy(message))
                }
                ControlEffect::PersistPolicies(policies) => self.persist_policies(policies),
                ControlEffect::SendRun { to, report } => self.context.transport.send(&[to], &Message::Run(report)),
                ControlEffect::PersistRuns(history) => {
                    self.saving_runs = Some(tokio::spawn(save_runs_with_retry(self.directory.clone(), *history)));
                }
                ControlEffect::RolledBack { peer } => {
                    self.was_rolled_back = true;
                    if let Some(wait) = &mut self.context.former_peers {
                        wait.on_rollback();
                    }
                    log_rollback(peer, self.control.members());
                }
                ControlEffect::ModeConflict { peer, conflict } => self.on_mode_conflict(peer, conflict),
                ControlEffect::Policies(policies) => {
                    tracing::debug!(entries = policies.iter().count(), "policies updated");
                    self.context.authenticator.publish(&policies);
                    self.policy_writer.on_published(policies);
                    self.update_settings();
                    // Publish now, so that the change is in force before it is acknowledged.
                    self.publish();
                }
                ControlEffect::PoliciesSynced => {
                    self.on_policies_synced();
                    needs_publish = true;
                }
                ControlEffect::PolicyWritten { request, result } => {
                    self.requests.finish_policy_request(request, result)
                }
                ControlEffect::Applied { request, result } => self.respond(request, result),
                ControlEffect::TransfersSet { request } => self.respond(request, Ok(())),
                ControlEffect::LayoutEvent(layout_event) => {
                    log_layout(layout_event, self.control.members());
                    self.halted = self.halted.take().or(removed(layout_event));
                    needs_publish = true;
                }
                ControlEffect::Members(events) => {
                    for event in events.iter() {
                        self.log.log(event, self.control.members());
                    }
                    self.halted = self.halted.take().or(events.iter().find_map(fatal));
                    needs_publish = true;
                }
            }
        }
        if needs_publish {
            self.publish();
            self.admit_clients_if_current();
        }
    }

    /// Returns whether a peer has accepted this process, or none is going to. See [`GossipGate`].
    fn may_gossip(&self) -> bool {
        let is_accepted =
            !self.context.links.borrow().is_empty() || self.control.view().store_check == StoreCheck::Confirmed;
        self.halted.is_none() && (is_accepted || self.endpoint.age() >= MAX_GOSSIP_DELAY)
    }

    fn publish(&self) {
        let members = self.control.members().clone();
        let view = Arc::clone(self.control.view());
        self.context.snapshots.send_replace(Arc::new(ClusterSnapshot {
            members,
            view,
            trackers: self.control.trackers(),
            halted: self.halted.clone(),
            persist_stall: self.persist_stall.borrow().clone(),
            policies: Arc::clone(self.control.policies()),
            settings: Arc::clone(&self.settings),
            own_settings: Arc::clone(&self.own_settings),
            credentials_synced: !self.context.authenticator.awaits_rules(),
        }));
    }
}

/// The reason that the event loop woke up.
enum Next {
    Input(ControlInput),
    Request(ControlRequest),
    /// Saving the layouts has stalled or recovered.
    Publish,
    /// [`SAVED_POLICIES_DELAY`] has passed without a policy sync.
    UseSavedPolicies,
    CheckFormerPeers,
    /// The transport has found another process with this node's identity, if there is evidence.
    Duplicate(Option<Duplicate>),
    /// A peer has shown that this binary does not support the cluster version, if there is an error.
    WrongBinary(Option<VersionError>),
    /// The layouts, policies or runs could not be saved.
    Failed(String),
}

/// Waits for the pending write and converts its result to the next input. Never completes if no write is pending.
async fn saved<T>(saving: &mut Saving<T>, input: fn(T) -> ControlInput) -> Next {
    let Some(task) = saving else { return std::future::pending().await };
    let saved =
        task.await.unwrap_or_else(|error| Err(ServeError::Failed(format!("cannot save the cluster state: {error}"))));
    *saving = None;
    saved.map_or_else(|error| Next::Failed(error.to_string()), |result| Next::Input(input(result)))
}

fn removed(layout_event: LayoutEvent) -> Option<ServeError> {
    let LayoutEvent::Removed { version } = layout_event else { return None };
    Some(ServeError::Refused(format!(
        "this node was declared dead and removed from the cluster in layout {version}. Its data is untouched. \
         To rejoin, move the data directory aside and join as a new node, with an unused name and a ticket from \
         `dunlin cluster invite`"
    )))
}

fn fatal(event: &MemberEvent) -> Option<ServeError> {
    match event {
        MemberEvent::IdentityLost => Some(ServeError::IdentityTaken(format!(
            "another process is running with this node's identity; {DUPLICATE_ADVICE}"
        ))),
        _ => None,
    }
}
