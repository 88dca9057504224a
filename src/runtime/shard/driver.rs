//! The production driver: one task that owns a shard of the node and carries out what it asks for.

use super::admission::AdmissionQueue;
use super::deadline_timer::DeadlineTimer;
use super::housekeeping::{HousekeepingTimer, is_routine};
use super::status_aggregator::StatusAggregator;
use super::status_builder::{StatusBuilder, partition_status};
use crate::base::{Now, Time, WallTime};
use crate::causal::Actor;
use crate::node::{ControlInput, DiskSpace, Effect, Input, Node, PolicyInput, StoreResponse, View};
use crate::replication::{Failure, Message, Outcome};
use crate::runtime::cluster::control_handle::ControlHandle;
use crate::runtime::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use crate::runtime::http::CoreRequest;
use crate::runtime::maintenance::handle::{MaintenanceRequest, StopOnDrop};
use crate::runtime::process::error::ServeError;
use crate::runtime::storage::append_queue::AppendQueue;
use crate::runtime::storage::disk::RealDisk;
use crate::runtime::storage::flusher::{Append, FlushRequest, FlushResponse};
use crate::runtime::storage::listing_pool::{CompletedPage, ListingPool};
use crate::runtime::storage::read_pool::{CompletedRead, ReadPool};
use crate::runtime::storage::space_monitor::SpaceMonitor;
use crate::runtime::telemetry::metrics::Metrics;
use crate::runtime::telemetry::status::ClusterStatus;
use crate::runtime::transport::{Received, Transport};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Inputs taken from one source before the others are looked at again: batches keep wake-ups cheap,
/// and a bound keeps every source alive.
const MAX_TURN_INPUTS: usize = 256;

/// A turn with so many inputs is of several requests: those of a lone one come one or two at a time.
const BUSY_FROM_INPUTS: usize = 3;

/// How long the last appends may take at the end before the process leaves without a clean mark.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A driver's ends of all channels.
pub(crate) struct Driver {
    /// One shard of the node.
    pub(super) node: Node,
    pub(crate) shard: usize,
    /// What only the first shard's driver has to do.
    pub(super) lead: Option<Lead>,
    pub(super) started: Instant,
    pub(super) wall_clock: fn() -> WallTime,
    pub(super) transport: Arc<Transport>,
    pub(super) reads: ReadPool,
    pub(super) appends: AppendQueue,
    pub(super) commands: mpsc::Receiver<CoreRequest>,
    pub(super) received: mpsc::Receiver<Received>,
    pub(super) flushed: mpsc::UnboundedReceiver<FlushResponse>,
    pub(super) members: watch::Receiver<Arc<ClusterSnapshot>>,
    pub(super) stay: watch::Receiver<Lifecycle>,
    pub(super) view: Arc<View>,
    pub(super) board: StatusAggregator,
    /// Something may have changed what partitions hold. Looking at all of them each time was a quarter of what an idle
    /// node did.
    pub(super) holdings_stale: bool,
    /// It has shown that it fills: then a tick may change its status.
    pub(super) fills: bool,
    pub(super) asked: mpsc::Receiver<MaintenanceRequest>,
    pub(super) space: watch::Receiver<DiskSpace>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) backlog: AdmissionQueue,
    /// Who waits for the answer to which command that has begun.
    pub(super) waiting: BTreeMap<u64, oneshot::Sender<Outcome>>,
    pub(super) next_request: u64,
    /// Empty between two turns.
    pub(super) effects: Vec<Effect>,
    /// Why this node must stop, if it must.
    pub(super) halted: Option<ServeError>,
    /// For what concerns layouts.
    pub(super) control: ControlHandle,
}

/// What concerns the node as a whole.
pub(super) struct Lead {
    pub(super) listings: ListingPool,
    pub(super) status: watch::Sender<Arc<ClusterStatus>>,
    pub(super) status_source: StatusBuilder,
    /// The threads that look after the log.
    #[expect(dead_code, reason = "their end with the driver is the signal")]
    pub(super) upkeep: [StopOnDrop; 2],
    /// The actor that the node has asked for last.
    pub(super) renewal: Option<Actor>,
    /// It waits for that, and the disk had no room for it.
    pub(super) renewal_due: bool,
    pub(super) space_watch: SpaceMonitor<RealDisk>,
    /// To all drivers.
    pub(super) space: watch::Sender<DiskSpace>,
}

impl Lead {
    /// Tells how much room there is, if that has changed.
    fn watch_space(&mut self) {
        if let Some(space) = self.space_watch.poll() {
            self.space.send_replace(space);
        }
    }

    /// The renewal to be tried again, if any.
    fn take_renewal(&mut self) -> Option<Actor> {
        self.renewal.filter(|_| std::mem::take(&mut self.renewal_due))
    }
}

/// Why the driver ended.
pub(crate) enum DriverExit {
    /// It was asked to, and the log is closed.
    Clean,
    /// The store can no longer be trusted.
    Poisoned(String),
    /// The node may not go on as the one it is.
    Halted(ServeError),
    /// Something else that the process cannot go on without.
    Failed(String),
}

impl Driver {
    /// Runs until `shutdown`, or until the node cannot go on. However it ends, whoever waits is answered. The first
    /// shard's driver is the last to be shut down: it closes the log, and the peers hear at once that nothing more
    /// comes from here.
    pub(crate) async fn run(mut self, shutdown: impl Future<Output = ()>) -> DriverExit {
        let ended = self.drive(shutdown).await;
        self.commands.close();
        let late = std::iter::from_fn(|| self.commands.try_recv().ok());
        for (_, answer) in late.chain(self.backlog.take_all()) {
            // A client that has gone away is no failure.
            let _ = answer.send(Outcome::Failed(Failure::NotReady));
        }
        // Whoever still waits is told what a lost command means for its kind of request.
        self.waiting.clear();
        if self.lead.is_none() {
            return ended;
        }
        let ended = match ended {
            DriverExit::Clean => self.close_log().await,
            ended => ended,
        };
        self.transport.shutdown().await;
        ended
    }

    /// Until `shutdown` (`Cleanly`; the log is still open), or until the node cannot go on.
    async fn drive(&mut self, shutdown: impl Future<Output = ()>) -> DriverExit {
        tokio::pin!(shutdown);
        let mut lookout = HousekeepingTimer::new();
        let mut alarm = DeadlineTimer::new();
        let mut inputs = Vec::new();
        self.take_members(&mut inputs);
        self.turn(&mut inputs);
        let mut is_busy = false;
        loop {
            let deadline = self.deadline();
            tokio::select! {
                () = &mut shutdown => return DriverExit::Clean,
                Some(request) = self.commands.recv() => self.take_command(request, self.now().time, &mut inputs),
                Some(batch) = self.received.recv() => self.take_received(batch, &mut inputs),
                flushed = self.flushed.recv() => match flushed {
                    Some(flushed) => if let Err(why) = self.take_flushed(flushed, &mut inputs) {
                        return DriverExit::Poisoned(why);
                    },
                    None => return DriverExit::Failed("the storage thread ended".into()),
                },
                answer = self.reads.recv() => take_read(answer, &mut inputs),
                answer = page_made(&mut self.lead) => take_page(answer, &mut inputs),
                changed = self.members.changed() => match changed {
                    Ok(()) => {
                        self.take_members(&mut inputs);
                        // Whoever has just lost its peers must not be called ready until the next tick.
                        self.publish_status();
                    }
                    Err(_) => return DriverExit::Failed("the membership thread ended".into()),
                },
                Some(asked) = self.asked.recv() => {
                    // It takes turns of its own.
                    lookout.mark_active();
                    if let Err(why) = self.answer_upkeep(asked) {
                        break DriverExit::Poisoned(why);
                    }
                }
                lag = lookout.due() => self.look_around(lag, &mut inputs),
                () = self.board.changed(), if lookout.is_idle() && self.lead.is_some() => lookout.mark_active(),
                () = alarm.wait_until(deadline) => inputs.push(Input::Tick),
                // The last turn has made room; whatever else is ready goes first.
                () = tokio::task::yield_now(), if self.backlog.is_ready() => {}
            }
            if let Some(why) = self.halted.clone() {
                return DriverExit::Halted(why);
            }
            if is_busy {
                // What has reached the sockets meanwhile joins this turn. A lone client would only wait for the look.
                tokio::task::yield_now().await;
            }
            if let Err(why) = self.take_waiting(&mut inputs) {
                return DriverExit::Poisoned(why);
            }
            self.keep_watch(&mut lookout, &mut inputs);
            is_busy = inputs.len() >= BUSY_FROM_INPUTS;
            self.turn(&mut inputs);
        }
    }

    /// What is done when the [`Lookout`] says so, this time so much too late.
    fn look_around(&mut self, lag: Duration, inputs: &mut Vec<Input>) {
        self.metrics.observe_lag("shard", lag);
        self.backlog.remove_cancelled();
        self.reads.shrink_cache_by(self.node.hint_memory_bytes());
        self.metrics.observe_in_flight(self.shard, self.backlog.counts());
        self.publish_status();
        if let Some(actor) = self.lead.as_mut().and_then(Lead::take_renewal) {
            self.ask_renewal(actor);
        }
        inputs.extend(self.glance());
    }

    /// Before each turn. While looks are seldom, what cannot wait for them goes with whatever wakes the driver.
    fn keep_watch(&mut self, lookout: &mut HousekeepingTimer, inputs: &mut Vec<Input>) {
        if lookout.is_idle() {
            // First, so that the put which ends a rest finds the disk as the first shard has last seen it.
            inputs.splice(..0, self.glance());
        }
        if !inputs.iter().all(is_routine) || self.fills || self.lead.as_ref().is_some_and(|lead| lead.renewal_due) {
            lookout.mark_active();
        }
    }

    /// Looks at what changes without an input. Returns what the node is to be told of it.
    fn glance(&mut self) -> Option<Input> {
        if let Some(lead) = &mut self.lead {
            self.metrics.observe_peers(&self.transport.counters());
            lead.watch_space();
        }
        self.space.has_changed().unwrap_or(false).then(|| Input::Space(*self.space.borrow_and_update()))
    }

    /// When the node wants to be called, or somebody has waited too long; never is far away.
    fn deadline(&self) -> Instant {
        let Time(micros) = self.node.deadline().min(self.backlog.deadline());
        self.started + Duration::from_micros(micros)
    }

    fn now(&self) -> Now {
        let micros = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        Now { time: Time(micros), wall: (self.wall_clock)() }
    }

    /// Whatever else is waiting joins this turn: the number of requests per wake-up decides the cost.
    fn take_waiting(&mut self, inputs: &mut Vec<Input>) -> Result<(), String> {
        for _ in 0..MAX_TURN_INPUTS {
            let Ok(flushed) = self.flushed.try_recv() else { break };
            self.take_flushed(flushed, inputs)?;
        }
        for _ in 0..MAX_TURN_INPUTS {
            let Some(answer) = self.reads.try_recv() else { break };
            take_read(answer, inputs);
        }
        for _ in 0..MAX_TURN_INPUTS {
            let Some(answer) = self.lead.as_mut().and_then(|lead| lead.listings.try_recv()) else { break };
            take_page(answer, inputs);
        }
        for _ in 0..MAX_TURN_INPUTS {
            let Ok(batch) = self.received.try_recv() else { break };
            self.take_received(batch, inputs);
        }
        let now = self.now().time;
        self.backlog.advance(now);
        for _ in 0..MAX_TURN_INPUTS {
            let Some(request) = self.backlog.next(now) else { break };
            self.begin(request, now, inputs);
        }
        // All of them: none may be refused only because many came in one turn.
        while let Ok(request) = self.commands.try_recv() {
            self.take_command(request, now, inputs);
        }
        Ok(())
    }

    fn take_flushed(&mut self, flushed: FlushResponse, inputs: &mut Vec<Input>) -> Result<(), String> {
        match flushed {
            FlushResponse::Completed(answers) => take_answers(answers, inputs),
            FlushResponse::ActorRotated(Some(actor)) => {
                if let Some(lead) = &mut self.lead {
                    lead.renewal_due = false;
                    tracing::info!(%actor, "this node goes on under a new actor");
                    self.control.report(ControlInput::ActorRotated { actor });
                }
                inputs.push(Input::ActorRotated { actor });
            }
            FlushResponse::ActorRotated(None) => {
                if let Some(lead) = &mut self.lead {
                    lead.renewal_due = true;
                }
            }
            FlushResponse::Poisoned(why) => return Err(why),
            FlushResponse::Closed(_) => {}
        }
        Ok(())
    }

    /// A storage thread that is gone has said why; the next turn of the loop ends the process.
    fn ask_renewal(&mut self, actor: Actor) {
        if let Some(lead) = &mut self.lead {
            lead.renewal = Some(actor);
        }
        let _ = self.appends.send(FlushRequest::RotateActor(actor));
    }

    fn take_received(&self, received: Received, inputs: &mut Vec<Input>) {
        // Its share of the budget for bytes received and not yet handled goes with the rest of it.
        let Received { from, messages, .. } = received;
        let is_leaving = *self.stay.borrow() != Lifecycle::Running;
        for message in messages {
            match message {
                // Who has not heard of the goodbye yet asks another node, as nothing was written; lost here, it would be in doubt.
                Message::Forward { request, .. } if is_leaving => {
                    let outcome = Outcome::Failed(Failure::NotReady);
                    self.transport.send(&[from], &Message::ForwardResponse { request, outcome });
                }
                Message::Layout(message) => self.control.message(ControlInput::Layout { from, message }),
                Message::Policy(message) => {
                    self.control.message(ControlInput::Policies(PolicyInput::Message { from, message }));
                }
                message => inputs.push(Input::Message { from, message }),
            }
        }
    }

    fn take_command(&mut self, request: CoreRequest, now: Time, inputs: &mut Vec<Input>) {
        if let Some(request) = self.backlog.admit(request, now) {
            self.begin(request, now, inputs);
        }
    }

    fn begin(&mut self, (asked, answer): CoreRequest, now: Time, inputs: &mut Vec<Input>) {
        self.next_request += 1;
        self.waiting.insert(self.next_request, answer);
        self.backlog.on_start(self.next_request, now);
        inputs.push(asked.into_input(self.next_request));
    }

    fn take_members(&mut self, inputs: &mut Vec<Input>) {
        let members = self.members.borrow_and_update().clone();
        if let Some(lead) = &mut self.lead {
            // Only for members that changed: telling a peer's address also ends the wait before its next dial.
            let before = &lead.status_source.members.members;
            for (node, member) in members.members.iter().filter(|(node, member)| before.get(node) != Some(member)) {
                self.transport.set_address(*node, member.identity.peer_address.clone());
            }
            lead.status_source.members = Arc::clone(&members);
        }
        self.holdings_stale |= self.view.layouts.revision != members.view.layouts.revision;
        self.view = Arc::clone(&members.view);
        self.halted.clone_from(&members.halted);
        inputs.push(Input::View(Arc::clone(&self.view)));
    }

    /// Feeds the node, and carries out its effects, until it wants nothing more at once. All of it happens at one
    /// instant: reading two clocks for each input would cost as much as handling some.
    fn turn(&mut self, taken: &mut Vec<Input>) {
        let now = self.now();
        self.node.prefetch(taken);
        let mut inputs: VecDeque<Input> = std::mem::take(taken).into();
        let mut effects = std::mem::take(&mut self.effects);
        while let Some(input) = inputs.pop_front() {
            self.holdings_stale |= input.may_change_data();
            self.node.handle(now, input, &mut effects);
            for effect in effects.drain(..) {
                self.carry_out(effect, now.time, &mut inputs);
            }
        }
        self.appends.flush();
        // Their room serves the next turn, but for what a burst has left.
        inputs.shrink_to(MAX_TURN_INPUTS);
        effects.shrink_to(MAX_TURN_INPUTS);
        (*taken, self.effects) = (inputs.into(), effects);
    }

    fn carry_out(&mut self, effect: Effect, now: Time, inputs: &mut VecDeque<Input>) {
        match effect {
            Effect::Send { to, message } => self.transport.send(&to, &message),
            Effect::Append { shard, id, record } => self.appends.push(Append { shard, id, record }),
            Effect::RotateActor { actor } => self.ask_renewal(actor),
            Effect::Resume { shard } => {
                // A storage thread that is gone has said why; the next turn of the loop ends the process.
                let _ = self.appends.send(FlushRequest::Resume { shard });
            }
            Effect::Read { shard, id, place, reuse } => {
                // Without an answer now it comes later, like those of appends.
                let answered = self.reads.begin((shard, id), place, reuse);
                inputs.extend(answered.map(|answer| Input::Store { shard, id, response: answer }));
            }
            Effect::List { id, query, partitions } => {
                if let Some(lead) = &self.lead {
                    lead.listings.begin(id, query, partitions);
                }
            }
            Effect::Respond { request, outcome } => {
                self.backlog.on_finish(request, now);
                if let Some(waiting) = self.waiting.remove(&request) {
                    // A client that has gone away is no failure of the command.
                    let _ = waiting.send(outcome);
                }
            }
            Effect::Drained { shard, revision } => self.control.report(ControlInput::Drained { shard, revision }),
            Effect::Bootstrapped { shard, revision, version } => {
                self.control.report(ControlInput::Bootstrapped { shard, revision, version });
            }
            Effect::Closed { shard, version } => self.control.report(ControlInput::Closed { shard, version }),
            Effect::ActorGcNeeded { .. } => self.control.report(ControlInput::ActorGcNeeded),
            Effect::Event(notice) => self.metrics.count_event(notice),
        }
    }

    /// A record that the node has not been told of would pass for a superseded one: first it takes in every
    /// answer that the storage thread has given.
    fn answer_upkeep(&mut self, asked: MaintenanceRequest) -> Result<(), String> {
        let mut inputs = Vec::new();
        while let Ok(flushed) = self.flushed.try_recv() {
            self.take_flushed(flushed, &mut inputs)?;
        }
        self.turn(&mut inputs);
        // Whoever asked may have ended meanwhile.
        match asked {
            MaintenanceRequest::CheckLive(questions, answer) => {
                let current = questions.iter().map(|q| self.node.is_current(q.partition, &q.owner, q.location));
                let _ = answer.send(current.collect());
            }
            MaintenanceRequest::Notify(input, answer) => {
                self.turn(&mut vec![*input]);
                let _ = answer.send(());
            }
        }
        Ok(())
    }

    fn publish_status(&mut self) {
        let (view, stale) = (&self.view, std::mem::take(&mut self.holdings_stale));
        let held = |partition| Some(partition_status(partition, &self.node.partition_report(partition)?));
        let holdings = stale.then(|| view.layout().partitions_of(view.me).filter_map(held).collect());
        let status = self.node.status();
        self.fills = !status.bootstrapping.is_empty();
        self.board.put(self.shard, status, holdings);
        if let Some(lead) = &mut self.lead
            && let Some((node, holdings)) = self.board.merged()
        {
            lead.status.send_replace(Arc::new(lead.status_source.status(view, &node, holdings)));
        }
    }

    async fn close_log(&mut self) -> DriverExit {
        if !self.appends.send(FlushRequest::Close) {
            return DriverExit::Failed("the storage thread ended".into());
        }
        let closed = async {
            while let Some(flushed) = self.flushed.recv().await {
                match flushed {
                    FlushResponse::Closed(Ok(())) => return DriverExit::Clean,
                    FlushResponse::Closed(Err(why)) | FlushResponse::Poisoned(why) => return DriverExit::Poisoned(why),
                    FlushResponse::Completed(_) | FlushResponse::ActorRotated(_) => {}
                }
            }
            DriverExit::Failed("the storage thread ended".into())
        };
        match tokio::time::timeout(CLOSE_TIMEOUT, closed).await {
            Ok(ended) => ended,
            Err(_) => DriverExit::Failed("the log could not be closed in time".into()),
        }
    }
}

/// The next page of keys that the store has made. Waits for ever where none is made. Cancel-safe.
async fn page_made(lead: &mut Option<Lead>) -> CompletedPage {
    match lead {
        Some(lead) => lead.listings.recv().await,
        None => std::future::pending().await,
    }
}

fn take_read((shard, id, answer): CompletedRead, inputs: &mut Vec<Input>) {
    inputs.push(Input::Store { shard, id, response: answer });
}

fn take_page((id, page): CompletedPage, inputs: &mut Vec<Input>) {
    inputs.push(Input::Listed { id, page });
}

fn take_answers(answers: Vec<(usize, u64, StoreResponse)>, inputs: &mut Vec<Input>) {
    inputs.extend(answers.into_iter().map(|(shard, id, answer)| Input::Store { shard, id, response: answer }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{ClusterId, NodeId, Random};
    use crate::node::{LayoutReplicator, LayoutState, LayoutTimings, Sharding};
    use crate::ring::{Layout, LayoutNode, PartitionId, Partitioning};
    use crate::runtime::cluster::control_handle::control_channel;
    use crate::runtime::http::system_wall_clock;
    use crate::runtime::settings::Sources;
    use crate::runtime::shard::builder::{Drivers, Parts};
    use crate::runtime::tls::certificates::{Authority, TlsFiles};
    use crate::runtime::transport::TransportConfig;
    use crate::store::{CodecOptions, Durability, InitialState, OpenOptions, Opened, open};
    use tokio::time::sleep;

    const ME: NodeId = NodeId(1);
    const CLUSTER: ClusterId = ClusterId(1);

    /// Long enough for a driver to come to rest, and too short for its next look then.
    const A_WHILE: Duration = Duration::from_secs(2);

    /// What is around one driver that runs. The test is its storage thread, and nobody answers for the other nodes.
    struct Scene {
        requests: std::sync::mpsc::Receiver<FlushRequest>,
        flushed: mpsc::UnboundedSender<FlushResponse>,
        asks: mpsc::Sender<MaintenanceRequest>,
        metrics: Arc<Metrics>,
    }

    impl Scene {
        /// Plays with this shard's driver, of two.
        async fn play(shard: usize, birth: InitialState, play: impl AsyncFnOnce(Scene)) {
            let directory = tempfile::tempdir().unwrap();
            let (members, stay) = (
                watch::Sender::new(Arc::new(ClusterSnapshot::initial(view()))),
                watch::Sender::new(Lifecycle::Running),
            );
            let Drivers { first, others, .. } = drivers(directory.path(), birth, members.subscribe(), stay.subscribe());
            let mut all: Vec<Driver> = std::iter::once(first).chain(others).collect();
            let driver = &mut all[shard];
            let ((to_flusher, requests), (flushed, of_flusher)) =
                (std::sync::mpsc::channel(), mpsc::unbounded_channel());
            let (asks, asked) = mpsc::channel(1);
            (driver.appends, driver.flushed, driver.asked) = (AppendQueue::new(to_flusher), of_flusher, asked);
            let scene = Scene { requests, flushed, asks, metrics: Arc::clone(&driver.metrics) };
            // The driver ends when these close, and the play may drop them before it is over.
            let _open = (scene.flushed.clone(), scene.asks.clone());
            assert!(matches!(driver.drive(play(scene)).await, DriverExit::Clean));
        }

        async fn tell(&self, input: Input) {
            assert!(
                self.asks.send(MaintenanceRequest::Notify(Box::new(input), std::sync::mpsc::channel().0)).await.is_ok()
            );
        }

        /// How often the driver looks around within [`A_WHILE`].
        async fn looks(&self) -> u64 {
            let count = || {
                let text = self.metrics.render(&ClusterStatus::default());
                let mut lines = text.lines();
                let count =
                    lines.find_map(|line| line.strip_prefix("dunlin_scheduler_lag_seconds_count{thread=\"shard\"} "));
                count.map_or(0, |count| count.parse().unwrap())
            };
            let before = count();
            sleep(A_WHILE).await;
            count() - before
        }

        /// How many renewals are asked for within [`A_WHILE`], if each is answered so at once.
        async fn renewals(&self, answer: fn(Actor) -> Option<Actor>) -> usize {
            let (end, mut count) = (Instant::now() + A_WHILE, 0);
            while Instant::now() < end {
                sleep(Duration::from_millis(1)).await;
                for request in self.requests.try_iter() {
                    if let FlushRequest::RotateActor(actor) = request {
                        self.flushed.send(FlushResponse::ActorRotated(answer(actor))).unwrap();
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
        let keeper =
            LayoutReplicator::new(ME, LayoutTimings::default(), LayoutState::new(layout.into()), Random::from_seed(1));
        Arc::new(View::initial(ME, &keeper))
    }

    fn transport(sharding: Sharding) -> (Transport, Vec<mpsc::Receiver<Received>>) {
        let authority = Authority::generate(CLUSTER).unwrap();
        let issued = authority.issue(ME).unwrap();
        let config = TransportConfig {
            node: ME,
            cluster: CLUSTER,
            address: ([127, 0, 0, 1], 0).into(),
            tls: TlsFiles::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap(),
            reset_key: [1; 64],
            connection_key: 1,
            epoch: 1,
            max_frame_bytes: 1 << 20,
        };
        Transport::bind_sharded(config, sharding).unwrap()
    }

    fn drivers(
        directory: &std::path::Path,
        birth: InitialState,
        members: watch::Receiver<Arc<ClusterSnapshot>>,
        stay: watch::Receiver<Lifecycle>,
    ) -> Drivers {
        let disk = Arc::new(RealDisk::open(directory).unwrap());
        let (fresh_actor, durability, codec) = (Actor(7), Durability::Fsync, CodecOptions::default());
        let options =
            OpenOptions { fresh_actor, segment_bytes: 1 << 20, durability, boot: 1, initial_state: birth, codec };
        let Opened { log, reader, recovered } = open(Arc::clone(&disk), options).unwrap();
        let sharding = Sharding::new(Partitioning::default(), 2);
        let (transport, received) = transport(sharding);
        let view = Arc::clone(&members.borrow().view);
        let parts = Parts {
            settings: &Sources::default().read().unwrap(),
            clock: system_wall_clock,
            epoch: 1,
            sharding,
            view,
            members,
            stay,
            control: control_channel().0,
            transport: Arc::new(transport),
            received,
            disk,
            log,
            reader,
            recovered,
            metrics: Arc::default(),
        };
        Drivers::new(parts).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_without_room_is_tried_again_with_each_look_and_no_oftener() {
        Scene::play(0, InitialState::Complete, async |scene| {
            sleep(A_WHILE).await;
            scene.tell(Input::Corrupted([].into())).await;
            let tries = scene.renewals(|_| None).await;
            assert!((9..=11).contains(&tries), "{tries}");
            assert_eq!(scene.renewals(Some).await, 1);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn what_the_upkeep_tells_ends_a_rest() {
        Scene::play(1, InitialState::Complete, async |scene| {
            sleep(A_WHILE).await;
            assert_eq!(scene.looks().await, 0);
            scene.tell(Input::Corrupted([PartitionId(1)].into())).await;
            assert_ne!(scene.looks().await, 0);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_that_fills_does_not_rest_although_nothing_comes() {
        Scene::play(1, InitialState::Filling, async |scene| {
            sleep(A_WHILE).await;
            assert!(scene.looks().await >= 9);
        })
        .await;
    }
}
