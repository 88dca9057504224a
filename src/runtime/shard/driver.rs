//! The event loop of one shard.
//!
//! Each turn of the loop collects the inputs that are ready, passes them to the core, and executes the resulting
//! effects. It then runs one time slice of background work.

use super::background::{BackgroundQueue, Job, is_background};
use super::client_requests::ClientRequests;
use super::context::ShardContext;
use super::deadline_timer::DeadlineTimer;
use super::housekeeping::{HousekeepingTimer, is_routine};
use super::status::partition_status;
use super::supervisor::NodeSupervisor;
use crate::cluster::peer_requests::PeerRequests;
use crate::cluster::snapshot::Lifecycle;
use crate::executor::polled_when_woken;
use crate::maintenance::handle::MaintenanceRequest;
use crate::memory::MemoryMeter;
use crate::storage::flusher::FlushResponse;
use crate::storage::handle::{StorageEvent, StorageHandle};
use crate::telemetry::delays::DelaySampler;
use crate::transport::{Received, ShardSender};
use dunlin_core::control::{ControlInput, PolicyInput, RunInput, View};
use dunlin_core::node::{Effect, Input, Node, NodeEvent, ReadKind};
use dunlin_core::replication::{Failure, Message, Outcome, StrongMessage, StrongRequest, StrongResponse};
use dunlin_host::process::error::ServeError;
use dunlin_model::base::{Now, Time};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::Sequence;
use futures_util::future::LocalBoxFuture;
use std::collections::VecDeque;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Maximum items taken from one source per turn, so that no source starves the others.
const MAX_TURN_INPUTS: usize = 256;

/// A turn with this many inputs indicates concurrent requests. A single request causes one or two inputs at a time.
const BUSY_FROM_INPUTS: usize = 3;

/// How long shutdown waits for the log to close. After that the process exits without marking the log as clean.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Owns one shard of the core and performs its I/O.
pub struct ShardDriver {
    shard: usize,
    node: Node,
    context: ShardContext,
    sender: ShardSender,
    peer_requests: PeerRequests,
    clients: ClientRequests,
    storage: StorageHandle,
    messages: mpsc::Receiver<Received>,
    /// The messages from this node's other shards.
    loopback: mpsc::Receiver<Message>,
    maintenance: mpsc::Receiver<MaintenanceRequest>,
    background: BackgroundQueue,
    delay_sampler: DelaySampler,
    /// Present on the first shard only.
    supervisor: Option<NodeSupervisor>,
    view: Arc<View>,
    /// Whether the last status had bootstrapping partitions, in which case a mere tick can change the status.
    is_bootstrapping: bool,
    /// A buffer that is reused between turns.
    effects: Vec<Effect>,
    /// The records that have become durable in this turn.
    durable: Vec<(PartitionId, Sequence)>,
}

/// The sources of a shard's inputs.
pub(super) struct ShardInputs {
    pub(super) clients: ClientRequests,
    pub(super) storage: StorageHandle,
    pub(super) messages: mpsc::Receiver<Received>,
    pub(super) loopback: mpsc::Receiver<Message>,
    pub(super) maintenance: mpsc::Receiver<MaintenanceRequest>,
}

/// The reason that a driver exited.
pub enum DriverExit {
    /// Shutdown was requested and succeeded.
    Clean,
    /// A write or fsync failed, so the state of the store is unknown.
    Poisoned(String),
    /// The control thread requires the node to stop, for example because it was declared dead.
    Halted(ServeError),
    /// A thread that the node depends on has failed.
    Failed(String),
}

impl DriverExit {
    fn flusher_exited() -> Self {
        Self::Failed("the flusher thread exited unexpectedly".into())
    }
}

impl ShardDriver {
    pub(super) fn new(
        shard: usize,
        node: Node,
        view: Arc<View>,
        context: ShardContext,
        inputs: ShardInputs,
        supervisor: Option<NodeSupervisor>,
    ) -> Self {
        let ShardInputs { clients, storage, messages, loopback, maintenance } = inputs;
        Self {
            shard,
            node,
            sender: ShardSender::new(Arc::clone(&context.transport), shard),
            peer_requests: PeerRequests::default(),
            context,
            clients,
            storage,
            messages,
            loopback,
            maintenance,
            background: BackgroundQueue::default(),
            delay_sampler: DelaySampler::default(),
            supervisor,
            view,
            is_bootstrapping: false,
            effects: Vec::new(),
            durable: Vec::new(),
        }
    }

    /// Returns the number of the shard.
    pub fn shard(&self) -> usize {
        self.shard
    }

    /// Returns the requests that the shard executes for peers.
    pub fn peer_requests(&self) -> PeerRequests {
        self.peer_requests.clone()
    }

    /// Runs until `shutdown` completes or a fatal error occurs, then fails all pending client requests.
    ///
    /// The first shard's driver must be shut down last, because it closes the log and the transport.
    pub fn run(mut self, shutdown: LocalBoxFuture<'static, ()>) -> LocalBoxFuture<'static, DriverExit> {
        // Boxing compiles this large future once, instead of in each calling crate.
        Box::pin(async move {
            let result = self.drive(polled_when_woken(shutdown)).await;
            self.clients.close();
            if result.is_ok()
                && self.context.memory.is_none()
                && let Some(change_log) = self.node.stop()
            {
                self.storage.save_change_log(change_log);
            }
            if self.supervisor.is_none() {
                return result.err().unwrap_or(DriverExit::Clean);
            }
            let exit = match result {
                Ok(()) => self.close_log().await,
                Err(exit) => exit,
            };
            self.context.transport.shutdown().await;
            exit
        })
    }

    async fn drive(&mut self, mut shutdown: LocalBoxFuture<'_, ()>) -> Result<(), DriverExit> {
        self.sender.start().map_err(|error| DriverExit::Failed(format!("cannot start a QUIC endpoint: {error}")))?;
        let mut housekeeping = HousekeepingTimer::new();
        let mut timer = DeadlineTimer::new();
        let mut inputs = Vec::new();
        inputs.push(Input::View(Arc::clone(&self.view)));
        let mut halted = self.on_snapshot(&mut inputs);
        self.turn(&mut inputs);
        let mut is_busy = false;
        loop {
            let deadline = self.deadline();
            let awaits_shard_status = housekeeping.is_idle() && self.supervisor.is_some();
            tokio::select! {
                () = &mut shutdown => return Ok(()),
                Some(request) = self.clients.recv() => {
                    let now = self.context.now().time;
                    self.clients.offer(request, now, &|key| self.node.record_bytes(key), &mut inputs);
                }
                Some(batch) = self.messages.recv() => self.on_messages(batch, &mut inputs),
                Some(message) = self.loopback.recv() => inputs.push(Input::Message { from: self.view.me, message }),
                event = self.storage.recv() => self.on_storage_event(event, &mut inputs)?,
                changed = self.context.cluster.changed() => {
                    changed.map_err(|_| DriverExit::Failed("the control thread exited unexpectedly".into()))?;
                    halted = self.on_snapshot(&mut inputs);
                    self.track_activity(&mut housekeeping, &mut inputs);
                    if halted.is_none() {
                        // The status must describe the partitions under the new view.
                        self.turn(&mut inputs);
                    }
                    // Publish now, so that a node that has lost its peers stops reporting that it is ready.
                    self.publish_status();
                }
                Some(request) = self.maintenance.recv() => {
                    // The request runs its own turns, so the activity check below does not see its inputs.
                    housekeeping.mark_active();
                    self.on_maintenance_request(request)?;
                }
                lag = housekeeping.due() => self.run_housekeeping(lag, &mut inputs),
                () = self.context.statuses.changed(), if awaits_shard_status => housekeeping.mark_active(),
                () = timer.wait_until(deadline) => {
                    inputs.push(Input::Tick);
                    // If the work of a timer outlasts its interval, this loop never waits, and no message would arrive.
                    is_busy = true;
                }
                // The last turn freed a slot for a queued request. Let other ready tasks run first.
                () = tokio::task::yield_now(), if self.clients.queue().is_ready() => {}
                () = std::future::ready(()), if !self.background.is_empty() => {}
            }
            if let Some(error) = halted {
                return Err(DriverExit::Halted(error));
            }
            if is_busy || !self.background.is_empty() {
                // Let the socket tasks add to this turn. With a single client this would only add latency.
                tokio::task::yield_now().await;
            }
            self.collect_ready(&mut inputs)?;
            self.track_activity(&mut housekeeping, &mut inputs);
            is_busy = inputs.len() >= BUSY_FROM_INPUTS;
            self.turn(&mut inputs);
            if !self.background.is_empty() {
                self.run_background(&mut housekeeping, &mut inputs);
            }
        }
    }

    /// Returns the next deadline of the core or the request queue.
    fn deadline(&self) -> Instant {
        let Time(micros) = self.node.deadline().min(self.clients.deadline());
        self.context.clock.started() + Duration::from_micros(micros)
    }

    /// Adds the inputs that are ready from all sources. Larger turns spread the cost of a wake-up over more requests.
    fn collect_ready(&mut self, inputs: &mut Vec<Input>) -> Result<(), DriverExit> {
        for try_recv in [StorageHandle::try_recv_flushed, StorageHandle::try_recv_read, StorageHandle::try_recv_page] {
            for _ in 0..MAX_TURN_INPUTS {
                let Some(event) = try_recv(&mut self.storage) else { break };
                self.on_storage_event(event, inputs)?;
            }
        }
        for _ in 0..MAX_TURN_INPUTS {
            let Ok(batch) = self.messages.try_recv() else { break };
            self.on_messages(batch, inputs);
        }
        let own_messages = std::iter::from_fn(|| self.loopback.try_recv().ok()).take(MAX_TURN_INPUTS);
        inputs.extend(own_messages.map(|message| Input::Message { from: self.view.me, message }));
        self.clients.start_ready(MAX_TURN_INPUTS, self.context.now().time, &|key| self.node.record_bytes(key), inputs);
        Ok(())
    }

    /// Passes `batch` to the core and executes the effects, including any inputs that those produce immediately.
    /// The whole turn uses one timestamp, because reading two clocks costs as much as handling some inputs.
    fn turn(&mut self, batch: &mut Vec<Input>) {
        self.node.prefetch(batch);
        self.handle(self.context.now(), batch);
        self.flush();
    }

    /// Runs background jobs for one time slice. `inputs` is an empty buffer.
    fn run_background(&mut self, housekeeping: &mut HousekeepingTimer, inputs: &mut Vec<Input>) {
        let mut now = self.context.now();
        while let Some(job) = self.background.pop(now.time) {
            match job {
                Job::Read { shard, id, location } => {
                    if let Some(response) = self.storage.read(shard, id, location, ReadKind::Background) {
                        inputs.push(Input::Store { shard, id, response });
                    }
                }
                Job::Message { input, .. } => inputs.push(*input),
            }
            if !inputs.iter().all(is_routine) {
                housekeeping.mark_active();
            }
            self.handle(now, inputs);
            now = self.context.now();
        }
        self.flush();
    }

    /// Like [`Self::turn`], but leaves the messages and appends in their buffers.
    fn handle(&mut self, now: Now, batch: &mut Vec<Input>) {
        let mut inputs: VecDeque<Input> = std::mem::take(batch).into();
        let mut effects = std::mem::take(&mut self.effects);
        while let Some(input) = inputs.pop_front() {
            self.node.handle(now, input, &mut effects);
            for effect in effects.drain(..) {
                self.execute(effect, now.time, &mut inputs);
            }
        }
        // Reuse the buffers, shrinking them after a burst.
        inputs.shrink_to(MAX_TURN_INPUTS);
        effects.shrink_to(MAX_TURN_INPUTS);
        *batch = inputs.into();
        self.effects = effects;
    }

    /// Submits the buffered messages and appends, and reports the durable records and the memory in use.
    fn flush(&mut self) {
        self.sender.flush();
        self.storage.flush();
        if !self.durable.is_empty() {
            self.context.control.appended(self.durable.drain(..));
        }
        if self.context.memory.as_ref().is_some_and(MemoryMeter::is_due) {
            self.report_memory();
        }
    }

    fn execute(&mut self, effect: Effect, now: Time, inputs: &mut VecDeque<Input>) {
        let control = &self.context.control;
        match effect {
            Effect::Send { ref to, ref message } => {
                self.sender.send(to, message);
                self.peer_requests.on_sent(to, message);
            }
            Effect::Loopback(message) => self.context.loopback.send(message),
            Effect::Append { shard, id, record } => self.storage.append(shard, id, record),
            Effect::RotateActor { actor } => self.rotate_actor(actor),
            Effect::Resume { shard } => self.storage.resume(shard),
            Effect::Read { shard, id, location, kind: ReadKind::Background } => {
                self.background.push(Job::Read { shard, id, location });
            }
            Effect::Read { shard, id, location, kind } => {
                if let Some(response) = self.storage.read(shard, id, location, kind) {
                    inputs.push_back(Input::Store { shard, id, response });
                }
            }
            Effect::List { id, query, partitions } => self.storage.list(id, *query, partitions),
            Effect::Respond { request, outcome } => self.clients.respond(request, outcome, now),
            Effect::Drained { shard, revision } => control.report(ControlInput::Drained { shard, revision }),
            Effect::Bootstrapped { shard, revision, version } => {
                control.report(ControlInput::Bootstrapped { shard, revision, version });
            }
            Effect::Durable { partition, sequence, superseded } => {
                self.durable.push((partition, sequence));
                if let Some(location) = superseded {
                    self.storage.evict(location);
                }
            }
            Effect::Closed { shard, version } => control.report(ControlInput::Closed { shard, version }),
            Effect::ResyncStarted { shard, rollback } => {
                control.report(ControlInput::Runs(RunInput::ResyncStarted { shard, rollback }));
            }
            Effect::ActorGcNeeded { watermark, .. } => control.report(ControlInput::ActorGcNeeded { watermark }),
            Effect::Event(event) => {
                self.context.metrics.count_event(event);
                if matches!(event, NodeEvent::DiskStalled | NodeEvent::DiskRecovered) {
                    self.publish_status();
                } else if event == NodeEvent::InternalError {
                    // Each request could repeat the error, so only the metric counts the later ones.
                    static LOG: Once = Once::new();
                    LOG.call_once(|| tracing::error!("a request has met an internal error; please report this bug"));
                }
            }
        }
    }

    fn rotate_actor(&mut self, actor: Actor) {
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.on_rotation_requested(actor);
        }
        self.storage.rotate_actor(actor);
    }

    fn on_storage_event(&mut self, event: StorageEvent, inputs: &mut Vec<Input>) -> Result<(), DriverExit> {
        match event {
            StorageEvent::Flushed(FlushResponse::Completed(results)) => {
                inputs.extend(results.into_iter().map(|(shard, id, response)| Input::Store { shard, id, response }));
            }
            StorageEvent::Flushed(FlushResponse::ActorRotated(actor)) => {
                if let Some(supervisor) = &mut self.supervisor {
                    supervisor.on_rotation_result(&self.context, actor);
                }
                inputs.extend(actor.map(|actor| Input::ActorRotated { actor }));
            }
            StorageEvent::Flushed(FlushResponse::Poisoned(why)) => return Err(DriverExit::Poisoned(why)),
            StorageEvent::Flushed(FlushResponse::Closed(_)) => {}
            StorageEvent::Read((shard, id, response)) => inputs.push(Input::Store { shard, id, response }),
            StorageEvent::Listed((id, page)) => inputs.push(Input::Listed { id, page: page.map(Box::new) }),
            StorageEvent::FlusherExited => return Err(DriverExit::flusher_exited()),
        }
        Ok(())
    }

    /// Routes a peer's messages to the core, the background queue or the control thread.
    fn on_messages(&mut self, batch: Received, inputs: &mut Vec<Input>) {
        let Received { from, messages, budget } = batch;
        if messages.iter().all(is_quorum_traffic) {
            // Moving a whole batch copies each message once instead of three times.
            return inputs.extend(messages.into_iter().map(|message| Input::Message { from, message }));
        }
        let ShardContext { lifecycle, transport, control, .. } = &self.context;
        let is_leaving = *lifecycle.borrow() != Lifecycle::Running;
        for message in messages {
            match message {
                // A refusal lets the sender retry elsewhere. A request cut off by the shutdown has an unknown outcome.
                Message::Forward { request, .. } if is_leaving => {
                    let outcome = Outcome::Failed(Failure::NotReady);
                    transport.send(&[from], &Message::ForwardResponse { request, outcome });
                }
                Message::Strong(StrongMessage::Request(
                    id,
                    StrongRequest::Propose { .. } | StrongRequest::ProposeOnce { .. },
                )) if is_leaving => {
                    let refusal = StrongResponse::Proposed(Err(Failure::NotReady));
                    transport.send(&[from], &Message::Strong(StrongMessage::Response(id, refusal)));
                }
                Message::Strong(StrongMessage::Request(id, StrongRequest::Enqueue { .. })) if is_leaving => {
                    let refusal = StrongResponse::Outcome(Outcome::Failed(Failure::NotReady));
                    transport.send(&[from], &Message::Strong(StrongMessage::Response(id, refusal)));
                }
                Message::Report(message) => self.context.on_report(from, message),
                Message::Layout(message) => control.message(ControlInput::Layout { from, message }),
                Message::Time(message) => control.message(ControlInput::Time { from, message }),
                Message::Policy(message) => {
                    control.message(ControlInput::Policies(PolicyInput::Message { from, message }));
                }
                Message::Run(report) => control.message(ControlInput::Runs(RunInput::Report { from, report: *report })),
                _ if is_background(&message) => {
                    let input = Box::new(Input::Message { from, message });
                    self.background.push(Job::Message { input, _budget: Arc::clone(&budget) });
                }
                _ => {
                    self.peer_requests.on_received(from, &message);
                    inputs.push(Input::Message { from, message });
                }
            }
        }
    }

    /// Adopts the latest cluster snapshot. Returns the error that requires the node to stop, if the snapshot has one.
    fn on_snapshot(&mut self, inputs: &mut Vec<Input>) -> Option<ServeError> {
        let snapshot = self.context.cluster.borrow_and_update().clone();
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.on_snapshot(&self.context, &snapshot);
        }
        // Gossip about members, such as the new actor of each peer during actor GC, leaves the view unchanged.
        if !Arc::ptr_eq(&self.view, &snapshot.view) {
            self.view = Arc::clone(&snapshot.view);
            self.clients.set_round_trip(self.view.farthest_site());
            inputs.push(Input::View(Arc::clone(&self.view)));
        }
        snapshot.halted.clone()
    }

    fn on_maintenance_request(&mut self, request: MaintenanceRequest) -> Result<(), DriverExit> {
        // Apply all append results first. A record that is not in the index yet would look superseded.
        let mut inputs = Vec::new();
        while let Some(event) = self.storage.try_recv_flushed() {
            self.on_storage_event(event, &mut inputs)?;
        }
        self.turn(&mut inputs);
        // Send errors are ignored, because the maintenance thread may have exited.
        match request {
            MaintenanceRequest::CheckLive(records, response) => {
                let live = records.iter().map(|r| self.node.is_current(r.partition, &r.owner, r.location));
                let _ = response.send(live.collect());
            }
            MaintenanceRequest::Notify(input, response) => {
                if let Input::Relocated(relocations) = &*input {
                    for relocation in relocations.iter() {
                        self.storage.evict(relocation.from);
                    }
                }
                self.turn(&mut vec![*input]);
                let _ = response.send(());
            }
        }
        Ok(())
    }

    /// Runs the periodic tasks. `lag` is how late the timer fired.
    fn run_housekeeping(&mut self, lag: Duration, inputs: &mut Vec<Input>) {
        self.context.metrics.observe_lag("shard", lag);
        self.delay_sampler.sample(self.node.open_calls(), Instant::now().into_std(), &self.context.delays);
        self.clients.remove_cancelled();
        self.peer_requests.remove_expired();
        self.storage.shrink_cache_by(self.node.hint_memory_bytes());
        self.context.metrics.observe_in_flight(self.shard, self.clients.queue().counts());
        self.report_memory();
        self.publish_status();
        if let Some(actor) = self.supervisor.as_mut().and_then(NodeSupervisor::take_rotation_retry) {
            self.rotate_actor(actor);
        }
        inputs.extend(self.poll_disk_space());
    }

    /// Switches housekeeping to its short interval if an input is not routine, or a request, bootstrap or actor rotation is
    /// pending. On an idle shard, also checks the disk space, because the last check may be old.
    fn track_activity(&mut self, housekeeping: &mut HousekeepingTimer, inputs: &mut Vec<Input>) {
        if housekeeping.is_idle() {
            // Insert at the front, so that the first put after an idle period sees the current state.
            inputs.splice(..0, self.poll_disk_space());
        } else if self.context.memory.is_some() {
            inputs.splice(..0, self.take_space_change());
        }
        let needs_retry = self.supervisor.as_ref().is_some_and(NodeSupervisor::needs_rotation_retry);
        if !inputs.iter().all(is_routine) || self.is_bootstrapping || needs_retry || self.clients.has_started() {
            housekeeping.mark_active();
        }
    }

    /// Polls the supervisor, if present, and returns an input if the disk space state has changed.
    fn poll_disk_space(&mut self) -> Option<Input> {
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.poll(&self.context);
        }
        self.take_space_change()
    }

    fn report_memory(&mut self) {
        if let Some(memory) = &mut self.context.memory {
            memory.report(self.shard, self.node.stored_bytes());
        }
    }

    fn take_space_change(&mut self) -> Option<Input> {
        let space = &mut self.context.space;
        if !space.has_changed().unwrap_or(false) {
            return None;
        }
        let space = *space.borrow_and_update();
        if self.supervisor.is_some() {
            self.context.control.report(ControlInput::Runs(RunInput::Space(space)));
        }
        Some(Input::Space(space))
    }

    fn publish_status(&mut self) {
        let view = &self.view;
        let layout = view.layout();
        let mut status = self.node.status();
        let mut partitions = Vec::with_capacity(status.changed_partitions.len());
        for partition in std::mem::take(&mut status.changed_partitions) {
            let report = self.node.partition_report(partition).filter(|_| layout.is_primary(partition, view.me));
            partitions.push((partition, report.map(|report| partition_status(partition, &report))));
        }
        self.is_bootstrapping = !status.bootstrapping.is_empty();
        self.context.statuses.put(self.shard, status, partitions);
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.publish_status(&self.context, view);
        }
    }

    async fn close_log(&mut self) -> DriverExit {
        match tokio::time::timeout(CLOSE_TIMEOUT, self.storage.close_log()).await {
            Ok(Some(Ok(()))) => DriverExit::Clean,
            Ok(Some(Err(why))) => DriverExit::Poisoned(why),
            Ok(None) => DriverExit::flusher_exited(),
            Err(_) => DriverExit::Failed("timed out closing the log".into()),
        }
    }
}

/// Returns whether `message` belongs to a quorum read or write in the foreground, which only the core handles.
fn is_quorum_traffic(message: &Message) -> bool {
    let is_read = matches!(message, Message::Read(_) | Message::ReadResponse { .. });
    let is_write = matches!(message, Message::Replicate(_) | Message::ReplicateResponse { .. });
    (is_read || is_write) && !is_background(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::clock::ClusterClock;
    use crate::cluster::control_handle::control_channel;
    use crate::cluster::snapshot::ClusterSnapshot;
    use crate::shard::builder::{DriverParts, Drivers};
    use crate::storage::backend::NodeDisk;
    use crate::storage::flusher::FlushRequest;
    use crate::telemetry::metrics::Metrics;
    use crate::transport::{Transport, TransportConfig};
    use dunlin_api::ClusterStatus;
    use dunlin_core::control::{LayoutReplicator, LayoutState, LayoutTimings};
    use dunlin_core::node::Sharding;
    use dunlin_host::process::wall_clock::system_wall_clock;
    use dunlin_host::settings::Sources;
    use dunlin_host::tls::certificates::{Authority, TlsFiles};
    use dunlin_model::base::{ClusterId, NodeId, Random};
    use dunlin_model::ring::{Layout, LayoutNode, PartitionId, Partitioning};
    use dunlin_store::{CodecOptions, Durability, InitialState, OpenOptions, open};
    use tokio::sync::watch;
    use tokio::time::sleep;

    const ME: NodeId = NodeId(1);
    const CLUSTER: ClusterId = ClusterId(1);

    /// Long enough for a driver to become idle, but shorter than the idle housekeeping interval.
    const WINDOW: Duration = Duration::from_secs(2);

    /// The environment of a running driver. The test acts as the flusher, and the other nodes never respond.
    struct Harness {
        requests: std::sync::mpsc::Receiver<FlushRequest>,
        flushed: mpsc::UnboundedSender<FlushResponse>,
        maintenance: mpsc::Sender<MaintenanceRequest>,
        metrics: Arc<Metrics>,
    }

    impl Harness {
        /// Runs `test` against one driver of a node with two shards.
        async fn run(shard: usize, initial_state: InitialState, test: impl AsyncFnOnce(Harness)) {
            let directory = tempfile::tempdir().unwrap();
            let (cluster, lifecycle) = (
                watch::Sender::new(Arc::new(ClusterSnapshot::initial(view()))),
                watch::Sender::new(Lifecycle::Running),
            );
            let Drivers { first, others, .. } =
                drivers(directory.path(), initial_state, cluster.subscribe(), lifecycle.subscribe());
            let mut all: Vec<ShardDriver> = std::iter::once(first).chain(others).collect();
            let driver = &mut all[shard];
            let ((to_flusher, requests), (flushed, from_flusher)) =
                (std::sync::mpsc::channel(), mpsc::unbounded_channel());
            let (maintenance, receiver) = mpsc::channel(1);
            driver.storage.replace_flusher(to_flusher, from_flusher);
            driver.maintenance = receiver;
            let harness = Harness { requests, flushed, maintenance, metrics: Arc::clone(&driver.context.metrics) };
            // Keep the channels open even if the test drops its ends early, or the driver would exit.
            let _open = (harness.flushed.clone(), harness.maintenance.clone());
            assert!(driver.drive(Box::pin(test(harness))).await.is_ok());
        }

        async fn notify(&self, input: Input) {
            assert!(
                self.maintenance
                    .send(MaintenanceRequest::Notify(Box::new(input), std::sync::mpsc::channel().0))
                    .await
                    .is_ok()
            );
        }

        /// Counts the housekeeping runs during [`WINDOW`].
        async fn housekeeping_runs(&self) -> u64 {
            let count = || {
                let text = self.metrics.render(&ClusterStatus::default());
                let mut lines = text.lines();
                let count =
                    lines.find_map(|line| line.strip_prefix("dunlin_scheduler_lag_seconds_count{thread=\"shard\"} "));
                count.map_or(0, |count| count.parse().unwrap())
            };
            let before = count();
            sleep(WINDOW).await;
            count() - before
        }

        /// Counts the actor rotation requests during [`WINDOW`], responding to each with `respond`.
        async fn rotations(&self, respond: fn(Actor) -> Option<Actor>) -> usize {
            let (end, mut count) = (Instant::now() + WINDOW, 0);
            while Instant::now() < end {
                sleep(Duration::from_millis(1)).await;
                for request in self.requests.try_iter() {
                    if let FlushRequest::RotateActor(actor) = request {
                        self.flushed.send(FlushResponse::ActorRotated(respond(actor))).unwrap();
                        count += 1;
                    }
                }
            }
            count
        }
    }

    fn view() -> Arc<View> {
        let node = |id| LayoutNode {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: format!("z{id}"),
            capacity: 1,
            address: format!("n{id}:7400"),
            membership_address: format!("n{id}:7401"),
        };
        let layout = Layout::first(CLUSTER, Partitioning::default(), 3, (1..=3).map(node).collect()).unwrap();
        let layouts =
            LayoutReplicator::new(ME, LayoutTimings::default(), LayoutState::new(layout.into()), Random::from_seed(1));
        Arc::new(View::initial(ME, &layouts))
    }

    fn transport(sharding: Sharding) -> (Transport, Vec<mpsc::Receiver<Received>>) {
        let authority = Authority::generate(CLUSTER).unwrap();
        let issued = authority.issue(ME).unwrap();
        let config = TransportConfig {
            versions: Default::default(),
            node: ME,
            cluster: CLUSTER,
            address: ([127, 0, 0, 1], 0).into(),
            tls: TlsFiles::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap(),
            reset_key: [1; 64],
            connection_key: 1,
            boot_id: 1,
            max_frame_bytes: 1 << 20,
        };
        Transport::bind(config, sharding).unwrap()
    }

    fn drivers(
        directory: &std::path::Path,
        initial_state: InitialState,
        cluster: watch::Receiver<Arc<ClusterSnapshot>>,
        lifecycle: watch::Receiver<Lifecycle>,
    ) -> Drivers {
        let disk = Arc::new(NodeDisk::open(directory).unwrap());
        let (fresh_actor, durability, codec) = (Actor(7), Durability::Fsync, CodecOptions::default());
        let options = OpenOptions {
            reserve: Default::default(),
            fresh_actor,
            segment_bytes: 1 << 20,
            durability,
            boot: 1,
            initial_state,
            codec,
        };
        let store = open(Arc::clone(&disk), options).unwrap();
        let sharding = Sharding::new(Partitioning::default(), 2);
        let (transport, received) = transport(sharding);
        let view = Arc::clone(&cluster.borrow().view);
        let parts = DriverParts {
            settings: &Sources::default().read().unwrap(),
            clock: ClusterClock::new(system_wall_clock),
            boot_id: 1,
            sharding,
            view,
            cluster,
            lifecycle,
            control: control_channel().0,
            transport: Arc::new(transport),
            received,
            directory: dunlin_host::data_dir::DataDir::open(disk.directory().path()).unwrap(),
            disk,
            store,
            metrics: Arc::default(),
        };
        Drivers::new(parts).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn failed_rotation_is_retried_once_per_housekeeping_run() {
        Harness::run(0, InitialState::Complete, async |harness| {
            sleep(WINDOW).await;
            harness.notify(Input::Corrupted([].into())).await;
            let tries = harness.rotations(|_| None).await;
            assert!((9..=11).contains(&tries), "{tries}");
            assert_eq!(harness.rotations(Some).await, 1);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn maintenance_request_ends_the_idle_state() {
        Harness::run(1, InitialState::Complete, async |harness| {
            sleep(WINDOW).await;
            assert_eq!(harness.housekeeping_runs().await, 0);
            harness.notify(Input::Corrupted([PartitionId(1)].into())).await;
            assert_ne!(harness.housekeeping_runs().await, 0);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn bootstrapping_shard_does_not_become_idle() {
        Harness::run(1, InitialState::Bootstrapping, async |harness| {
            sleep(WINDOW).await;
            assert!(harness.housekeeping_runs().await >= 9);
        })
        .await;
    }
}
