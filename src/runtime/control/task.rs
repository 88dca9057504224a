//! The thread of [`Control`]: its own runtime, socket and endpoint, so that load cannot starve the detector.

use super::member_log::{MemberLog, name_of};
use crate::base::{NodeId, Now, Time, WallTime};
use crate::membership::{DetectorInput, MemberEvent, MemberTable};
use crate::node::{ApplyError, Control, ControlEffect, ControlInput, LayoutEvent, LayoutState, PolicyInput};
use crate::policy::{Policies, PolicyError};
use crate::replication::Message;
use crate::runtime::access::Authenticator;
use crate::runtime::cluster::control_handle::{ControlInbox, ControlRequest};
use crate::runtime::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use crate::runtime::data_dir::layouts::{PersistStall, save_layouts_with_retry};
use crate::runtime::data_dir::policies::save_policies;
use crate::runtime::process::error::ServeError;
use crate::runtime::telemetry::metrics::Metrics;
use crate::runtime::transport::Transport;
use crate::runtime::transport::detector::{DetectorEndpoint, DetectorPacket};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// How long a node that leaves goes on telling so, and finishing what others have asked of it.
pub(crate) const LEAVE_GRACE: Duration = Duration::from_secs(1);

/// A file on its way to the disk, if one is.
type Saving = Option<JoinHandle<Result<(), String>>>;

/// The control thread's handles to the rest of the node.
pub(crate) struct ControlContext {
    pub(crate) wall_clock: fn() -> WallTime,
    /// The connected peers and their process epochs.
    pub(crate) links: watch::Receiver<BTreeMap<NodeId, u64>>,
    pub(crate) snapshots: watch::Sender<Arc<ClusterSnapshot>>,
    pub(crate) lifecycle: watch::Receiver<Lifecycle>,
    pub(crate) inbox: ControlInbox,
    pub(crate) transport: Arc<Transport>,
    /// Receives every policy update.
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) metrics: Arc<Metrics>,
}

/// The state of the control thread.
pub(super) struct ControlTask {
    control: Control,
    endpoint: DetectorEndpoint,
    context: ControlContext,
    /// The error that requires this node to stop, if any.
    halted: Option<ServeError>,
    /// The data directory.
    directory: PathBuf,
    saving_layouts: Saving,
    saving_policies: Saving,
    shortage: PersistStall,
    /// Pending layout requests by request number.
    layout_requests: BTreeMap<u64, oneshot::Sender<Result<(), ApplyError>>>,
    /// Pending policy writes by request number.
    policy_requests: BTreeMap<u64, oneshot::Sender<Result<(), PolicyError>>>,
    last_request: u64,
    log: MemberLog,
}

impl ControlTask {
    pub(super) fn new(
        control: Control,
        endpoint: DetectorEndpoint,
        directory: PathBuf,
        context: ControlContext,
    ) -> Self {
        Self {
            control,
            endpoint,
            context,
            halted: None,
            directory,
            saving_layouts: None,
            saving_policies: None,
            shortage: watch::Sender::new(None),
            layout_requests: BTreeMap::new(),
            policy_requests: BTreeMap::new(),
            last_request: 0,
            log: MemberLog::default(),
        }
    }

    /// Runs as long as the node stays.
    pub(super) async fn run(mut self) {
        let started = Instant::now();
        let (mut effects, mut shortage) = (Vec::new(), self.shortage.subscribe());
        let links = self.context.links.borrow_and_update().clone();
        self.handle(started, ControlInput::Links(links), &mut effects);
        // Of a node that is alone there is never any other news.
        self.publish();
        loop {
            // Never is far away.
            let due = started + Duration::from_micros(self.control.deadline().0);
            let next = tokio::select! {
                _ = self.context.lifecycle.wait_for(|lifecycle| *lifecycle >= Lifecycle::Leaving) => break,
                heard = self.endpoint.heard() => match heard {
                    Some(heard) => Next::Input(heard.into()),
                    None => break,
                },
                changed = self.context.links.changed() => match changed {
                    Ok(()) => Next::Input(ControlInput::Links(self.context.links.borrow_and_update().clone())),
                    // The transport is gone, and with it the node.
                    Err(_) => break,
                },
                asked = self.context.inbox.next() => match asked {
                    Some(asked) => Next::Asked(asked),
                    None => break,
                },
                next = saved(&mut self.saving_layouts, ControlInput::Persisted) => next,
                next = saved(&mut self.saving_policies, ControlInput::Policies(PolicyInput::Persisted)) => next,
                Ok(()) = shortage.changed() => Next::Publish,
                // A new timer each time: nearly every deadline is of a ping that is answered, and must not wake the thread.
                () = tokio::time::sleep_until(due.into()) => {
                    self.context.metrics.observe_lag("membership", due.elapsed());
                    Next::Input(ControlInput::Detector(DetectorInput::Tick))
                }
            };
            let input = match next {
                Next::Input(input) => input,
                Next::Asked(asked) => self.take(asked),
                Next::Publish => {
                    self.publish();
                    continue;
                }
                Next::Failed(why) => {
                    // Nothing more may be said that rests on what was not kept.
                    self.halted = Some(ServeError::Failed(why));
                    self.publish();
                    // Whoever would stop it may be gone already.
                    let _ = self.context.lifecycle.wait_for(|lifecycle| *lifecycle >= Lifecycle::Leaving).await;
                    break;
                }
            };
            self.handle(started, input, &mut effects);
        }
        self.handle(started, ControlInput::Detector(DetectorInput::Leave), &mut effects);
        self.say_goodbye(started, &mut effects).await;
        // Until then the drivers route by what it has told them. Whoever would say so may be gone already. Who ends unasked ends
        // at once: its end is how the drivers learn that the node cannot go on.
        if *self.context.lifecycle.borrow() >= Lifecycle::Leaving {
            let _ = self.context.lifecycle.wait_for(|lifecycle| *lifecycle == Lifecycle::Stopped).await;
        }
    }

    async fn say_goodbye(&mut self, started: Instant, effects: &mut Vec<ControlEffect>) {
        let farewell = async {
            while let Some(heard) = self.endpoint.heard().await {
                self.handle(started, heard.into(), effects);
            }
        };
        // The time is up for everyone alike; whoever did not hear will find out.
        let _ = tokio::time::timeout(LEAVE_GRACE, farewell).await;
    }

    fn take(&mut self, asked: ControlRequest) -> ControlInput {
        match asked {
            ControlRequest::Input(input) => input,
            ControlRequest::Apply { expected, layout, answer } => {
                ControlInput::Apply { request: self.awaited(answer), expected, layout }
            }
            ControlRequest::SetPolicy { name, value, answer } => {
                self.last_request += 1;
                self.policy_requests.insert(self.last_request, answer);
                ControlInput::Policies(PolicyInput::Write { request: self.last_request, name, value })
            }
            ControlRequest::Order { order, answer } => {
                ControlInput::SetTransfers { request: self.awaited(answer), mode: order }
            }
        }
    }

    /// The number under which an operator is answered.
    fn awaited(&mut self, answer: oneshot::Sender<Result<(), ApplyError>>) -> u64 {
        self.last_request += 1;
        self.layout_requests.insert(self.last_request, answer);
        self.last_request
    }

    fn answer(&mut self, request: u64, result: Result<(), ApplyError>) {
        if let Some(client) = self.layout_requests.remove(&request) {
            // One who has gone away will look at the layout.
            let _ = client.send(result);
        }
    }

    /// Off this thread: a disk that takes its time must not make the node look dead.
    fn persist(&mut self, state: LayoutState) {
        self.saving_layouts =
            Some(tokio::spawn(save_layouts_with_retry(self.directory.clone(), state, self.shortage.clone())));
    }

    /// A full disk is not waited for: meanwhile the node would let in whom the cluster has shut out.
    fn persist_policies(&mut self, policies: Arc<Policies>) {
        let directory = self.directory.clone();
        self.saving_policies = Some(tokio::task::spawn_blocking(move || {
            save_policies(&directory, &policies).map_err(|error| error.to_string())
        }));
    }

    fn handle(&mut self, started: Instant, input: ControlInput, effects: &mut Vec<ControlEffect>) {
        let now = now(started, self.context.wall_clock);
        self.control.handle(now, input, effects);
        self.log.end_period(now.time);
        let mut news = false;
        for effect in effects.drain(..) {
            match effect {
                ControlEffect::SendDatagram { to, bytes } => self.endpoint.send(to, bytes),
                ControlEffect::SendFullSync { to, bytes } => self.endpoint.send_full_sync(to, bytes),
                ControlEffect::IdentityRejected(error) => {
                    tracing::error!(%error, "the node's own identity cannot be gossiped")
                }
                ControlEffect::View(_) => news = true,
                ControlEffect::SendLayout { to, message } => {
                    self.context.transport.send(&to, &Message::Layout(message))
                }
                ControlEffect::Persist(state) => self.persist(*state),
                ControlEffect::SendPolicy { to, message } => {
                    self.context.transport.send(&to, &Message::Policy(message))
                }
                ControlEffect::PersistPolicies(policies) => self.persist_policies(policies),
                ControlEffect::Policies(policies) => {
                    tracing::info!(entries = policies.iter().count(), "the cluster's policies have changed");
                    self.context.authenticator.publish(&policies);
                    news = true;
                }
                ControlEffect::PoliciesSynced => {
                    self.context.authenticator.mark_synchronized();
                    news = true;
                }
                ControlEffect::PolicyWritten { request, result } => {
                    if let Some(client) = self.policy_requests.remove(&request) {
                        // One who has gone away will look at the policies.
                        let _ = client.send(result);
                    }
                }
                ControlEffect::Applied { request, result } => self.answer(request, result),
                ControlEffect::TransfersSet { request } => self.answer(request, Ok(())),
                ControlEffect::LayoutEvent(notice) => {
                    log_layout(notice, self.control.members());
                    self.halted = self.halted.take().or(removed(notice));
                    news = true;
                }
                ControlEffect::Members(events) => {
                    events.iter().for_each(|event| self.log.log(event, self.control.members()));
                    self.halted = self.halted.take().or(events.iter().find_map(fatal));
                    news = true;
                }
            }
        }
        if news {
            self.publish();
        }
    }

    fn publish(&self) {
        let (members, view) = (self.control.members().clone(), Arc::clone(self.control.view()));
        self.context.snapshots.send_replace(Arc::new(ClusterSnapshot {
            members,
            view,
            trackers: self.control.trackers(),
            halted: self.halted.clone(),
            persist_stall: self.shortage.borrow().clone(),
            policies: Arc::clone(self.control.policies()),
            credentials_synced: self.control.policies_synced()
                || self.context.authenticator.rules().requires_authentication,
        }));
    }
}

impl From<DetectorPacket> for ControlInput {
    fn from(heard: DetectorPacket) -> Self {
        ControlInput::Detector(match heard {
            DetectorPacket::Datagram { sender, from, bytes } => DetectorInput::Datagram { sender, from, bytes },
            DetectorPacket::FullSync { sender, from, bytes } => DetectorInput::FullSync { sender, from, bytes },
        })
    }
}

/// What the thread has woken up for.
enum Next {
    Input(ControlInput),
    Asked(ControlRequest),
    /// A shortage has begun or ended.
    Publish,
    /// Layouts or policies could not be kept.
    Failed(String),
}

/// `persisted` when a file on its way to the disk has come there; never while none is on its way.
async fn saved(saving: &mut Saving, persisted: ControlInput) -> Next {
    let Some(task) = saving else { return std::future::pending().await };
    let saved =
        task.await.unwrap_or_else(|error| Err(format!("what the cluster has agreed on cannot be kept: {error}")));
    *saving = None;
    saved.map_or_else(Next::Failed, |()| Next::Input(persisted))
}

fn log_layout(notice: LayoutEvent, members: &MemberTable) {
    match notice {
        LayoutEvent::Adopted { version } => tracing::info!(version, "layout adopted"),
        LayoutEvent::ReadsSwitched { version } => {
            tracing::info!(version, "reads go by this layout: its data is complete")
        }
        LayoutEvent::Ended { version } => tracing::info!(version, "layout ended"),
        LayoutEvent::Conflict { from, version } => {
            tracing::error!(node = %from, name = name_of(members, from), version, "a node has another layout under the same number; nothing is taken from it");
        }
        LayoutEvent::Removed { version } => tracing::error!(version, "this node was declared dead"),
        LayoutEvent::RolledBack => {
            tracing::error!(
                "other nodes remember more of this node's layouts than it does: its disk was lost, or set back"
            );
        }
    }
}

fn now(started: Instant, wall_clock: fn() -> WallTime) -> Now {
    Now { time: Time(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX)), wall: wall_clock() }
}

fn removed(notice: LayoutEvent) -> Option<ServeError> {
    let LayoutEvent::Removed { version } = notice else { return None };
    Some(ServeError::Refused(format!(
        "this node was declared dead, and the cluster goes on without it (layout {version}). Its data are as they \
         were. To come back it joins as a new node: set its data directory aside, and begin with an empty one and a ticket \
         of `dunlin cluster invite`, under a name that no node of the layout has"
    )))
}

fn fatal(event: &MemberEvent) -> Option<ServeError> {
    match event {
        MemberEvent::IdentityLost => Some(ServeError::IdentityTaken(
            "another process runs under this node's identity, and it goes on; \
             a copied directory must not be started beside its original. Stop one of the two; to make a further node, \
             begin with an empty directory and a ticket of `dunlin cluster invite`"
                .into(),
        )),
        _ => None,
    }
}
