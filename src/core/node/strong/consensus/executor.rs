//! A deterministic executor for protocol steps that are written as `async` functions.
//!
//! Tasks run only while the shard handles an input, in the order in which they were woken. Their only way to wait is a
//! [`Call`], and their only effects are messages and responses, so they perform no I/O and behave the same under every
//! driver. The mutexes are never contended; they only make the shard `Send`.

use super::losses::{Loss, Losses};
use super::trace::{TraceScope, Traces};
use crate::control::View;
use crate::node::context::{Awaited, Context, Liveness, NodeEvent, Origin, Peers, Timer};
use crate::node::local::StrongCaller;
use crate::replication::{Command, Explain, Failure, Message, Outcome, StrongMessage, StrongRequest, StrongResponse};
use bytes::Bytes;
use dunlin_model::base::{ClusterVersion, Key, NodeId, NodeMap, Nodes, Now, Random, Time};
use dunlin_model::register::{StepId, revision_at};
use dunlin_model::ring::PartitionId;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, Either, pending, select};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

/// A prefix that keys rarely have, which keeps the response to a probe small.
pub(crate) const PROBE_PREFIX: &[u8] = b"\0\0";

type Task = BoxFuture<'static, ()>;

/// Owns and polls the tasks of one shard.
pub(crate) struct Executor {
    io: Io,
    tasks: BTreeMap<u64, (Task, Waker)>,
    woken: Arc<Mutex<VecDeque<u64>>>,
    last_task: u64,
}

struct TaskWaker {
    task: u64,
    woken: Arc<Mutex<VecDeque<u64>>>,
}

/// A task's access to its environment: time, the cluster view, randomness and messages. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Io {
    environment: Arc<Mutex<Environment>>,
    /// The traces that record the calls made through this value.
    scopes: Option<Arc<[TraceScope]>>,
}

struct Environment {
    now: Now,
    view: Arc<View>,
    random: Random,
    /// Call ids advance by the number of shards, so that responses are routed to this shard.
    last_call: u64,
    shards: u64,
    /// See [`StepId`].
    sender: u64,
    last_step: u64,
    open_steps: BTreeSet<(PartitionId, u64)>,
    commits_paused_until: Time,
    calls: BTreeMap<u64, OpenCall>,
    deadlines: BTreeSet<(Time, u64)>,
    /// The shard's record of its peers, which is moved here for the duration of [`Executor::enter`].
    peers: Peers,
    losses: Losses,
    traces: Traces,
    outputs: Vec<Output>,
    spawned: Vec<Task>,
}

struct OpenCall {
    waiting: NodeMap<()>,
    deadline: Time,
    responses: UnboundedSender<(NodeId, StrongResponse)>,
    traces: Vec<Origin>,
}

enum Output {
    Send(Nodes, Message),
    Respond(Origin, Outcome),
    Event(NodeEvent),
}

/// A request that was sent to some nodes. Dropping it discards later responses.
pub(crate) struct Call {
    io: Io,
    id: u64,
    responses: UnboundedReceiver<(NodeId, StrongResponse)>,
}

/// A step whose receipt the register must keep until this value is dropped.
pub(crate) struct OpenStep<'a> {
    io: &'a Io,
    partition: PartitionId,
    id: StepId,
}

/// Locks a mutex. It cannot be poisoned in production, where a panic ends the process.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.woken).push_back(self.task);
    }
}

impl Executor {
    pub(crate) fn new(cx: &Context) -> Self {
        let mut random = cx.random.clone().fork();
        let shards = cx.me.shards as u64;
        let environment = Environment {
            now: cx.now,
            view: Arc::clone(&cx.view),
            // Start at a random id, so that a late response to a previous process matches no call of this one.
            last_call: (random.u64() >> 16) * shards + cx.me.shard as u64,
            shards,
            sender: random.u64(),
            last_step: 0,
            open_steps: BTreeSet::new(),
            random,
            commits_paused_until: Time::default(),
            calls: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            peers: Peers::default(),
            losses: Losses::default(),
            traces: Traces::default(),
            outputs: Vec::new(),
            spawned: Vec::new(),
        };
        let io = Io { environment: Arc::new(Mutex::new(environment)), scopes: None };
        Self { io, tasks: BTreeMap::new(), woken: Arc::default(), last_task: 0 }
    }

    pub(crate) fn io(&self) -> &Io {
        &self.io
    }

    pub(crate) fn open_calls(&self) -> Vec<(u64, NodeId)> {
        let mut calls = Vec::new();
        for (id, call) in &self.io.lock().calls {
            calls.extend(call.waiting.keys().map(|node| (*id, *node)));
        }
        calls
    }

    /// Returns the number of unfinished tasks.
    pub(crate) fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Runs `action`, polls tasks until all of them wait, and passes their effects to `cx`.
    pub(crate) fn enter(&mut self, cx: &mut Context, action: impl FnOnce(&Io)) {
        {
            let mut environment = self.io.lock();
            environment.now = cx.now;
            environment.view = Arc::clone(&cx.view);
            std::mem::swap(&mut environment.peers, &mut cx.peers);
        }
        action(&self.io);
        while let Some(id) = self.next_woken() {
            let Some((task, waker)) = self.tasks.get_mut(&id) else { continue };
            if task.as_mut().poll(&mut std::task::Context::from_waker(waker)).is_ready() {
                self.tasks.remove(&id);
            }
        }
        let mut environment = self.io.lock();
        std::mem::swap(&mut environment.peers, &mut cx.peers);
        for output in environment.outputs.drain(..) {
            match output {
                Output::Send(to, message) => cx.send(&to, message),
                Output::Respond(origin, outcome) => cx.respond(origin, outcome),
                Output::Event(event) => cx.emit(event),
            }
        }
        match environment.deadlines.first() {
            Some((deadline, _)) => cx.timers.set(*deadline, Timer::StrongTasks),
            None => cx.timers.cancel(Timer::StrongTasks),
        }
    }

    /// Adopts newly spawned tasks, and returns the next task to poll.
    fn next_woken(&mut self) -> Option<u64> {
        let spawned = std::mem::take(&mut self.io.lock().spawned);
        for task in spawned {
            self.last_task += 1;
            let waker = Waker::from(Arc::new(TaskWaker { task: self.last_task, woken: Arc::clone(&self.woken) }));
            self.tasks.insert(self.last_task, (task, waker));
            lock(&self.woken).push_back(self.last_task);
        }
        lock(&self.woken).pop_front()
    }
}

impl Io {
    fn lock(&self) -> MutexGuard<'_, Environment> {
        lock(&self.environment)
    }

    /// Returns the access for the request of `origin`. If `explain` is set, the response includes the request's calls.
    pub(crate) fn for_request(&self, origin: Origin, explain: Explain) -> Io {
        if explain == Explain::No {
            return self.clone();
        }
        let now = self.now().time;
        self.lock().traces.start(origin, now);
        Io { scopes: Some([TraceScope { origin, keys: None }].into()), ..self.clone() }
    }

    /// Returns the access for work that `requests` share. Each has its origin and a function that returns its keys.
    pub(crate) fn for_batch<'a, K: IntoIterator<Item = &'a Key>>(
        &self,
        requests: impl Iterator<Item = (Origin, impl FnOnce() -> K)>,
    ) -> Io {
        let environment = self.lock();
        let scopes: Vec<_> = requests
            .filter(|(origin, _)| environment.traces.contains(*origin))
            .map(|(origin, keys)| TraceScope { origin, keys: Some(keys().into_iter().cloned().collect()) })
            .collect();
        Io { environment: Arc::clone(&self.environment), scopes: (!scopes.is_empty()).then(|| scopes.into()) }
    }

    /// Returns the origins of the traced requests that this access is for.
    pub(crate) fn traced(&self) -> impl Iterator<Item = Origin> {
        self.scopes.as_deref().unwrap_or_default().iter().map(|scope| scope.origin)
    }

    /// Returns whether a called node should report its own calls.
    pub(crate) fn explain(&self) -> Explain {
        if self.traced().any(|origin| self.lock().traces.contains(origin)) { Explain::Yes } else { Explain::No }
    }

    pub(crate) fn now(&self) -> Now {
        self.lock().now
    }

    /// Returns the monotonic time at which `duration` will have passed.
    pub(crate) fn after(&self, duration: Duration) -> Time {
        self.now().time + duration
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.lock().view)
    }

    pub(crate) fn random(&self) -> u64 {
        self.lock().random.u64()
    }

    /// Returns an id above `id` that is routed to this shard.
    pub(crate) fn own_id_after(&self, id: u64) -> u64 {
        let Environment { shards, last_call, .. } = *self.lock();
        (id / shards + 1) * shards + last_call % shards
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.lock().spawned.push(Box::pin(task));
    }

    pub(crate) fn emit(&self, event: NodeEvent) {
        self.lock().outputs.push(Output::Event(event));
    }

    /// Reports a state that only a bug can cause, and returns the failure for a request that has written nothing.
    pub(crate) fn internal_error(&self) -> Failure {
        self.report_bug(Failure::Internal { in_doubt: false }, Failure::NotReady)
    }

    /// Like [`Self::internal_error`], for a request whose write may have been applied.
    pub(crate) fn internal_error_in_doubt(&self) -> Failure {
        let unknown = Failure::OutcomeUnknown { required: 0, acks: 0, coordinator: None };
        self.report_bug(Failure::Internal { in_doubt: true }, unknown)
    }

    /// The failure may be sent to a peer, which under cluster version 5 may only be able to decode `substitute`.
    #[cold]
    fn report_bug(&self, failure: Failure, substitute: Failure) -> Failure {
        self.emit(NodeEvent::InternalError);
        if self.view().layouts.newest().cluster_version >= ClusterVersion::V6 { failure } else { substitute }
    }

    /// Records a loss that was found under `view`, unless a recovery was in progress then.
    pub(crate) fn report_loss(&self, view: &View, partition: PartitionId, loss: Loss) {
        let now = self.now().time;
        let generation = view.layouts.oldest().strong_generation();
        self.lock().losses.record(now, generation, partition, loss);
    }

    pub(crate) fn lost_partitions(&self, now: Time) -> Vec<PartitionId> {
        let generation = self.view().layouts.newest().strong_generation();
        self.lock().losses.partitions(now, generation)
    }

    /// Sends the outcome of a client's request.
    pub(crate) fn respond(&self, origin: Origin, mut outcome: Outcome) {
        let environment = &mut *self.lock();
        if let Some(explanation) = environment.traces.finish(origin, environment.view.me, environment.now.time) {
            outcome = Outcome::Explained(outcome.into(), explanation);
        }
        environment.outputs.push(Output::Respond(origin, outcome));
    }

    /// Sends the response to another task's call.
    pub(crate) fn reply(&self, caller: StrongCaller, mut response: StrongResponse) {
        let environment = &mut *self.lock();
        if let Some(explanation) = environment.traces.finish(caller.into(), environment.view.me, environment.now.time) {
            response = StrongResponse::Explained(response.into(), explanation);
        }
        let message = Message::Strong(StrongMessage::Response(caller.id, response));
        environment.outputs.push(Output::Send(Nodes::from_slice(&[caller.node]), message));
    }

    /// Sends a request to those of `nodes` that are up, which may include this node.
    pub(crate) fn call(&self, nodes: &[NodeId], request: StrongRequest, deadline: Time) -> Call {
        let traced = self.scopes.as_ref().and_then(|scopes| Traces::select(scopes, &request));
        let call = self.call_with(nodes, |id| Message::Strong(StrongMessage::Request(id, request)), deadline);
        if let Some((kind, origins)) = traced {
            let Environment { calls, traces, now, .. } = &mut *self.lock();
            if let Some(open) = calls.get_mut(&call.id) {
                let nodes: Nodes = open.waiting.iter().map(|(node, ())| *node).collect();
                for origin in origins.iter() {
                    traces.on_call(*origin, call.id, &nodes, &kind, now.time);
                }
                open.traces = origins;
            }
        }
        call
    }

    /// Passes a command for an eventual key to the coordinator of this node. Returns `None` if its outcome is overdue.
    pub(crate) async fn coordinate(&self, command: Command) -> Option<Outcome> {
        let deadline = self.after(2 * Duration::from_millis(command.options.timeout_ms));
        let forward = |request| Message::Forward { request, command: command.into(), forwarding: Default::default() };
        match self.call_with(&[self.view().me], forward, deadline).next().await? {
            (_, StrongResponse::Outcome(outcome)) => Some(outcome),
            _ => None,
        }
    }

    /// Sends a message that has no response.
    pub(crate) fn send(&self, to: NodeId, message: Message) {
        self.lock().outputs.push(Output::Send(Nodes::from_slice(&[to]), message));
    }

    /// Sends a request that a node can answer at once. Until it sends any response, it may become unresponsive.
    pub(crate) fn probe(&self, node: NodeId, deadline: Time) -> Call {
        let now = self.now().time;
        self.lock().peers.start_wait(node, Awaited::Probe, now);
        let probe = StrongRequest::ReadRegister(PartitionId(0), Bytes::from_static(PROBE_PREFIX));
        self.call_with(&[node], |id| Message::Strong(StrongMessage::Request(id, probe)), deadline)
    }

    /// Probes `nodes` until all of them are unresponsive. A node that only waits for its disk or a lock stays responsive,
    /// so that no second proposer competes with it.
    pub(crate) async fn await_unresponsive(&self, nodes: &[NodeId]) {
        if nodes.contains(&self.view().me) {
            return pending().await;
        }
        let responsive = nodes.iter().filter(|node| !self.is_unresponsive(**node));
        let mut check_at = responsive.map(|node| self.after(self.peer_timeout(*node) / 2)).min();
        while let Some(at) = check_at {
            self.sleep_until(at).await;
            check_at = nodes.iter().filter_map(|node| self.check(*node)).min();
        }
    }

    /// Like [`Context::probe`].
    fn check(&self, node: NodeId) -> Option<Time> {
        let now = self.now().time;
        let round_trip = self.view().round_trip(node);
        let liveness = self.lock().peers.check(node, now, round_trip);
        match liveness {
            Liveness::Unresponsive => None,
            Liveness::Wait(at) => Some(at),
            Liveness::Probe(at) => {
                self.probe(node, now);
                Some(at)
            }
        }
    }

    /// Returns the id for a new step.
    pub(crate) fn open_step(&self, partition: PartitionId) -> OpenStep<'_> {
        let environment = &mut *self.lock();
        let number = environment.last_step.saturating_add(1).max(revision_at(environment.now.wall));
        environment.last_step = number;
        environment.open_steps.insert((partition, number));
        let first_open = environment.open_steps.range((partition, 0)..).next().map_or(number, |(_, first)| *first);
        OpenStep { io: self, partition, id: StepId { sender: environment.sender, number, first_open } }
    }

    /// Makes the numbers of all further steps exceed `number`.
    pub(crate) fn skip_steps(&self, number: u64) {
        let mut environment = self.lock();
        environment.last_step = environment.last_step.max(number);
    }

    pub(crate) fn pause_commits_until(&self, end: Time) {
        self.lock().commits_paused_until = end;
    }

    pub(crate) fn are_commits_paused(&self) -> bool {
        let environment = self.lock();
        environment.now.time < environment.commits_paused_until
    }

    /// Like [`Self::call`], for any message that `message` builds from the call's id. It is not traced.
    pub(crate) fn call_with(&self, nodes: &[NodeId], message: impl FnOnce(u64) -> Message, deadline: Time) -> Call {
        let view = self.view();
        let to: Nodes = nodes.iter().copied().filter(|node| view.is_up(*node)).collect();
        let call = self.open(&to, deadline);
        let mut environment = self.lock();
        let now = environment.now.time;
        for node in to.iter().filter(|node| **node != view.me) {
            environment.peers.start_wait(*node, Awaited::StrongResponse, now);
        }
        if to.is_empty() {
            environment.close(call.id);
        }
        environment.outputs.push(Output::Send(to, message(call.id)));
        drop(environment);
        call
    }

    fn open(&self, nodes: &[NodeId], deadline: Time) -> Call {
        let (sender, responses) = unbounded();
        let mut environment = self.lock();
        environment.last_call += environment.shards;
        let id = environment.last_call;
        let waiting = nodes.iter().map(|node| (*node, ())).collect();
        environment.calls.insert(id, OpenCall { waiting, deadline, responses: sender, traces: Vec::new() });
        environment.deadlines.insert((deadline, id));
        Call { io: self.clone(), id, responses }
    }

    pub(crate) async fn sleep_until(&self, deadline: Time) {
        self.open(&[], deadline).next().await;
    }

    /// Returns a random time within the next `longest`, at least one millisecond from now.
    pub(crate) fn jittered(&self, longest: Duration) -> Time {
        let micros = self.lock().random.between(1_000, longest.as_micros() as u64);
        self.after(Duration::from_micros(micros))
    }

    /// See [`Peers::timeout`].
    fn peer_timeout(&self, node: NodeId) -> Duration {
        let Environment { peers, now, view, .. } = &*self.lock();
        peers.timeout(node, now.time, view.round_trip(node))
    }

    fn is_unresponsive(&self, node: NodeId) -> bool {
        let Environment { peers, now, view, .. } = &*self.lock();
        peers.is_overdue(node, Awaited::Probe, now.time, view)
    }

    /// Returns the owners of a partition that are up, in the order in which they should propose its steps.
    pub(crate) fn proposers(&self, partition: PartitionId) -> Nodes {
        let mut owners = self.preferred_proposers(partition);
        let Environment { peers, now, view, .. } = &*self.lock();
        owners.sort_by_key(|owner| peers.is_overdue(*owner, Awaited::Probe, now.time, view));
        owners
    }

    /// Like [`Self::proposers`], in the order on which all nodes with the same view agree.
    pub(crate) fn preferred_proposers(&self, partition: PartitionId) -> Nodes {
        let view = self.view();
        let mut owners = Nodes::from_slice(view.owners(partition).all());
        owners.retain(|owner| view.is_up(*owner));
        owners.sort_by_key(|owner| view.is_slow(*owner));
        owners
    }

    /// Passes a response to its call. Duplicates and responses to closed calls are ignored.
    pub(crate) fn deliver(&self, from: NodeId, id: u64, response: StrongResponse) {
        let environment = &mut *self.lock();
        environment.peers.on_strong_response(from, environment.now.time);
        let Some(call) = environment.calls.get_mut(&id).filter(|call| call.waiting.contains_key(&from)) else { return };
        for origin in &call.traces {
            environment.traces.on_response(*origin, id, from, &response, environment.now.time);
        }
        let response = if let StrongResponse::Explained(plain, _) = response { *plain } else { response };
        // Each shard of a peer sends its own list of keys.
        if !matches!(response, StrongResponse::Unstored(_) | StrongResponse::Summary(_) | StrongResponse::Logs(_)) {
            call.waiting.remove(&from);
        }
        if call.responses.unbounded_send((from, response)).is_err() || call.waiting.is_empty() {
            environment.close(id);
        }
    }

    /// Stops waiting for the peers that `is_lost` selects.
    pub(crate) fn abandon(&self, is_lost: impl Fn(NodeId) -> bool) {
        let mut environment = self.lock();
        let mut ended = Vec::new();
        for (id, call) in environment.calls.iter_mut().filter(|(_, call)| !call.waiting.is_empty()) {
            call.waiting.retain(|node| !is_lost(node));
            if call.waiting.is_empty() {
                ended.push(*id);
            }
        }
        for id in ended {
            environment.close(id);
        }
    }

    pub(crate) fn close_overdue_calls(&self) {
        let mut environment = self.lock();
        while let Some(&(_, id)) = environment.deadlines.first().filter(|(at, _)| *at <= environment.now.time) {
            environment.close(id);
        }
    }
}

impl Environment {
    /// Ends a call. Dropping its sender wakes the task that waits for it.
    fn close(&mut self, id: u64) {
        if let Some(call) = self.calls.remove(&id) {
            self.deadlines.remove(&(call.deadline, id));
        }
    }
}

impl Call {
    /// Stops waiting for a node that has sent the last of several responses.
    pub(crate) fn stop_waiting_for(&self, node: NodeId) {
        let mut environment = self.io.lock();
        let Some(call) = environment.calls.get_mut(&self.id) else { return };
        call.waiting.remove(&node);
        if call.waiting.is_empty() {
            environment.close(self.id);
        }
    }

    /// Returns the next response, or `None` once the deadline has passed or all nodes have responded or gone down.
    pub(crate) async fn next(&mut self) -> Option<(NodeId, StrongResponse)> {
        self.responses.next().await
    }

    /// Like [`Self::next`], but also returns `None` while all nodes that have not responded are unresponsive.
    pub(crate) async fn next_responsive(&mut self) -> Option<(NodeId, StrongResponse)> {
        let mut waiting = Nodes::new();
        if let Some(call) = self.io.lock().calls.get(&self.id) {
            waiting.extend(call.waiting.iter().map(|(node, ())| *node));
        }
        match select(self.responses.next(), pin!(self.io.await_unresponsive(&waiting))).await {
            Either::Left((response, _)) => response,
            Either::Right(_) => None,
        }
    }

    pub(crate) fn poll_next(&mut self, cx: &mut std::task::Context<'_>) -> Poll<Option<(NodeId, StrongResponse)>> {
        self.responses.poll_next_unpin(cx)
    }
}

impl OpenStep<'_> {
    pub(crate) fn id(&self) -> StepId {
        self.id
    }
}

impl Drop for OpenStep<'_> {
    fn drop(&mut self) {
        self.io.lock().open_steps.remove(&(self.partition, self.id.number));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.io.lock().close(self.id);
    }
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("tasks", &self.tasks.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Io").finish_non_exhaustive()
    }
}
