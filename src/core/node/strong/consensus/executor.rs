//! A deterministic executor for protocol steps that are written as `async` functions.
//!
//! Tasks run only while the shard handles an input, in the order in which they were woken. Their only way to wait is a
//! [`Call`], and their only effects are messages and responses, so they perform no I/O and behave the same under every
//! driver. The mutexes are never contended; they only make the shard `Send`.

use super::losses::{Loss, Losses};
use super::trace::{TraceScope, Traces};
use crate::control::View;
use crate::node::context::{Awaited, Context, NodeEvent, Origin, Peers, Timer};
use crate::node::local::StrongCaller;
use crate::replication::{Explain, Message, Outcome, StrongMessage, StrongRequest, StrongResponse};
use dunlin_model::base::{Key, NodeId, NodeMap, Nodes, Now, Random, Time};
use dunlin_model::ring::PartitionId;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, Either, select};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};
use std::time::Duration;

/// A peer counts as unresponsive once its oldest unanswered request has this age. That is far above a round trip with
/// an fsync, because competing proposers are costly.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(500);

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
            random,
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

    /// Sends a request that may wait for locks, and returns its response. If that is late, the node gets a request that it
    /// can answer at once. It would otherwise count as unresponsive, and a second proposer would compete with it.
    pub(crate) async fn call_with_probe(
        &self,
        node: NodeId,
        request: StrongRequest,
        deadline: Time,
    ) -> Option<(NodeId, StrongResponse)> {
        let mut call = self.call(&[node], request, deadline);
        let probe_at = self.after(UNRESPONSIVE_AFTER / 2);
        if let Either::Left((response, _)) = select(pin!(call.next()), pin!(self.sleep_until(probe_at))).await {
            return response;
        }
        let is_awaited = self.lock().peers.waited(node, Awaited::StrongResponse, probe_at).is_some();
        if is_awaited {
            let probe = StrongRequest::ReadRegister(PartitionId(0), Default::default());
            self.call_with(&[node], |id| Message::Strong(StrongMessage::Request(id, probe)), deadline);
        }
        call.next().await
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

    /// Returns whether a peer has stopped responding, although the failure detector still considers it up.
    pub(crate) fn is_unresponsive(&self, node: NodeId) -> bool {
        let environment = self.lock();
        let waited = environment.peers.waited(node, Awaited::StrongResponse, environment.now.time);
        waited.is_some_and(|waited| waited >= UNRESPONSIVE_AFTER)
    }

    /// Passes a response to its call. Duplicates and responses to closed calls are ignored.
    pub(crate) fn deliver(&self, from: NodeId, id: u64, response: StrongResponse) {
        let environment = &mut *self.lock();
        environment.peers.end_wait(from, Awaited::StrongResponse);
        let Some(call) = environment.calls.get_mut(&id).filter(|call| call.waiting.contains_key(&from)) else { return };
        for origin in &call.traces {
            environment.traces.on_response(*origin, id, from, &response, environment.now.time);
        }
        let response = if let StrongResponse::Explained(plain, _) = response { *plain } else { response };
        // Each shard of a peer sends its own list of keys.
        if !matches!(response, StrongResponse::Unstored(_) | StrongResponse::Summary(_)) {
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
    /// Returns the next response, or `None` once the deadline has passed or all nodes have responded or gone down.
    pub(crate) async fn next(&mut self) -> Option<(NodeId, StrongResponse)> {
        self.responses.next().await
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
