//! Sends client requests to nodes and passes the responses to the checkers.

use super::bulk::ClusterIo;
use super::bulk_readers::{BulkReaders, strong_reads};
use super::chunked::{self, ChunkedClients};
use super::copies::DurableCopies;
use super::counters::CounterClients;
use super::executions::Executions;
use super::generator::{ClientRequest, HARNESS, Workload};
use super::outcomes::outcome_name;
use super::services::{REPEATS_PREFIX, ServiceClients};
use super::strong::StrongClients;
use super::strong_keys::STRONG_PREFIX;
use super::surviving::{AcceptedWrites, SurvivingStates};
use crate::checkers::{
    InFlightRequests, MajorityLoss, QuorumChecker, RequestStatus, Violation, check_available, check_durable,
};
use crate::config::{RunConfig, strong_key};
use crate::engine::{Context, Event, Phase, ProcessEvent};
use crate::node::{Nodes, SimNode};
use crate::oracle::{Oracle, WriteId};
use dunlin_core::control::{ApplyError, View};
use dunlin_core::node::{Effect, Input, WatchEvent};
use dunlin_core::replication::{Command, Outcome, Quorum};
use dunlin_model::base::{Key, NodeId, Random, Time};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::{PartitionId, Partitioning};
use dunlin_store::{Body, Record};
use futures_util::future::LocalBoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node must respond to a request at most this long after the request's timeout.
pub(crate) const RESPONSE_MARGIN: Duration = Duration::from_secs(1);

/// The longest timeout that a client uses.
const MAX_TIMEOUT: Duration = Duration::from_secs(5);

/// The time after which a client tries again if no node is running.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The prefix of the eventual keys of probes, which are requests outside the checked histories.
pub(crate) const PROBE_PREFIX: &str = "probe/";

/// The clients of a run and their requests in flight.
pub(crate) struct Clients {
    workload: Workload,
    /// The clients of strong keys. Their indices follow those of the other clients.
    strong: Option<StrongClients>,
    chunked: Option<ChunkedClients>,
    counters: CounterClients,
    bulk: BulkReaders,
    services: ServiceClients,
    cluster_restores: usize,
    partitioning: Partitioning,
    in_flight: InFlightRequests,
    quorums: QuorumChecker,
    copies: DurableCopies,
    accepted: AcceptedWrites,
    executions: Executions,
    /// The nodes that get no random requests.
    avoided: Vec<usize>,
    /// The ids of the probes without a response.
    probes: BTreeSet<u64>,
    /// Responses received after the random workload has ended, for the final checks and for scenarios.
    responses: BTreeMap<u64, Outcome>,
    last_request: u64,
    succeeded: u64,
}

impl Clients {
    pub(crate) fn new(config: &RunConfig, workload: Workload, partitioning: Partitioning, random: Random) -> Self {
        Self {
            workload,
            chunked: config.chunked.map(|settings| ChunkedClients::new(settings, random.clone().fork())),
            bulk: BulkReaders::new(random.clone().fork().fork().fork()),
            counters: CounterClients::new(config, random.clone().fork().fork()),
            strong: StrongClients::new(config, random),
            services: ServiceClients::default(),
            cluster_restores: 0,
            partitioning,
            in_flight: InFlightRequests::default(),
            quorums: QuorumChecker::default(),
            copies: DurableCopies::default(),
            accepted: AcceptedWrites::default(),
            executions: Executions::default(),
            avoided: Vec::new(),
            probes: BTreeSet::new(),
            responses: BTreeMap::new(),
            last_request: 0,
            succeeded: 0,
        }
    }

    /// Returns the number of requests that did not fail, including those of listings and scripts.
    pub(crate) fn succeeded(&self) -> u64 {
        self.succeeded
    }

    pub(crate) fn workload(&self) -> &Workload {
        &self.workload
    }

    pub(crate) fn workload_mut(&mut self) -> &mut Workload {
        &mut self.workload
    }

    pub(crate) fn services(&self) -> ServiceClients {
        self.services.clone()
    }

    pub(crate) fn counters(&self) -> &CounterClients {
        &self.counters
    }

    pub(crate) fn oracle(&self) -> &Oracle {
        self.workload.oracle()
    }

    pub(crate) fn oracle_mut(&mut self) -> &mut Oracle {
        self.workload.oracle_mut()
    }

    /// Returns whether no request, listing or backup is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.bulk.is_idle()
    }

    /// Schedules the next request of `client` after a random think time.
    pub(crate) fn schedule_next(cx: &mut Context, client: usize) {
        let delay = cx.up_to(cx.config().think_time);
        cx.after(delay, Event::Client { client });
    }

    /// Sends the next random request of `client` to a random running node.
    pub(crate) fn send_next(&mut self, cx: &mut Context, nodes: &Nodes, client: usize) {
        let strong = self.strong.as_ref().filter(|_| client >= cx.config().clients);
        if strong.map_or(self.workload.is_exhausted(), StrongClients::is_exhausted) || cx.phase() == Phase::Liveness {
            return;
        }
        // With faults, requests also race with the creation of the namespace.
        let has_namespace = |(_, view): (usize, &View)| {
            let layout = if cx.config().is_fault_free() { view.layouts.oldest() } else { view.layouts.newest() };
            layout.is_strong(STRONG_PREFIX.as_bytes())
        };
        if strong.is_some() && !nodes.views().all(has_namespace) {
            return cx.after(RETRY_DELAY, Event::Client { client });
        }
        let running: Vec<&SimNode> =
            nodes.iter().filter(|node| node.is_running() && !self.avoided.contains(&node.index())).collect();
        let Some(node) = cx.random().pick(&running) else { return cx.after(RETRY_DELAY, Event::Client { client }) };
        let request = self.next_request();
        let next = match self.strong.as_mut().filter(|_| client >= cx.config().clients) {
            Some(strong) => strong.next(client, request, cx.now()),
            None => {
                let zone = node.view().and_then(|view| view.zone().parse().ok());
                match self.counters.next(cx, self.workload.oracle_mut(), client, zone, request) {
                    Some(command) => ClientRequest::Command(command),
                    None => self.workload.next(client, zone, request, cx.now()),
                }
            }
        };
        self.send_request(cx, node, request, next);
        if self.bulk.start_beside(cx, nodes, node, client, self.strong_keys()) {
            self.run_bulk_readers(cx, nodes);
        }
    }

    /// Starts client code that checks its own results.
    pub(crate) fn start_script(
        &mut self,
        cx: &mut Context,
        nodes: &Nodes,
        script: impl FnOnce(ClusterIo) -> LocalBoxFuture<'static, ()>,
    ) {
        self.bulk.start_script(script);
        self.run_bulk_readers(cx, nodes);
    }

    /// Continues a listing or a backup after a call that no node responds to.
    pub(crate) fn resume_bulk_read(&mut self, cx: &mut Context, nodes: &Nodes, call: u64) {
        self.bulk.end_call(call, None);
        self.run_bulk_readers(cx, nodes);
    }

    /// Continues the job that has proposed a layout with this `request`, unless an operator has.
    pub(crate) fn on_applied(&mut self, cx: &mut Context, nodes: &Nodes, request: u64, result: Result<(), ApplyError>) {
        if let Some(call) = BulkReaders::call_of(request) {
            self.bulk.end_proposal(call, result);
            self.run_bulk_readers(cx, nodes);
        }
    }

    /// Checks the listings and backups that have ended, and sends the requests of the others.
    fn run_bulk_readers(&mut self, cx: &mut Context, nodes: &Nodes) {
        for observation in self.bulk.poll(cx, nodes, &self.avoided) {
            cx.report(observation.check_eventual(self.oracle(), self.workload.keys(), cx.now()));
            self.counters.check_listing(cx, self.oracle(), &observation);
            if let Some(strong) = &mut self.strong {
                for transaction in strong_reads(cx.config(), &observation, strong.keys_in_use(), cx.now()) {
                    strong.record(transaction);
                }
            }
        }
        self.bulk.send_proposals(cx, nodes);
        for request in self.bulk.take_requests(cx) {
            self.send(cx, &nodes[request.node], request.id, request.timeout_ms, request.input);
        }
    }

    /// Sends a final read of a strong key, or a transaction on all of them. Returns the request's id.
    pub(crate) fn send_final_strong(&mut self, cx: &mut Context, node: &SimNode, key: Option<usize>) -> u64 {
        let request = self.next_request();
        if let Some(next) = self.strong.as_mut().map(|strong| strong.final_request(key, HARNESS, request, cx.now())) {
            self.send_request(cx, node, request, next);
        }
        request
    }

    /// Sends a final read of an eventual key, which may be a counter. Returns the request's id.
    pub(crate) fn send_final_read(&mut self, cx: &mut Context, node: &SimNode, key: usize, r: Quorum) -> u64 {
        let request = self.next_request();
        let command = if key < cx.config().keys {
            self.workload.final_read(key, r, request, cx.now())
        } else {
            self.counters.final_read(key, r, request, cx.now())
        };
        self.send_request(cx, node, request, ClientRequest::Command(command));
        request
    }

    /// Checks the counters in the events that a watcher has received from `node`.
    pub(crate) fn check_watched(&self, cx: &mut Context, node: &SimNode, events: Vec<WatchEvent>) {
        for event in events {
            if let WatchEvent::Changed(key, state) = event
                && let Some(key) = self.counters.index_of(&key)
            {
                cx.count("counter: watched");
                self.counters.check_state(cx, self.oracle(), key, state, node.cluster_time(cx.now()).wall);
            }
        }
    }

    /// Returns the indices of the strong keys in use.
    pub(crate) fn strong_keys(&self) -> std::ops::Range<usize> {
        self.strong.as_ref().map_or(0..0, StrongClients::keys_in_use)
    }

    /// Checks the history of the strong keys.
    pub(crate) fn check_strong(&mut self) -> Vec<Violation> {
        let clock_spread = self.oracle().clock_spread();
        self.strong.as_mut().map(|strong| strong.check(clock_spread)).unwrap_or_default()
    }

    /// Returns whether all clients have sent their last request.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.workload.is_exhausted()
            && self.strong.as_ref().is_none_or(StrongClients::is_exhausted)
            && self.chunked.as_ref().is_none_or(ChunkedClients::is_exhausted)
            && !self.services.is_running()
    }

    /// Returns the clients of chunked values, if the run has any.
    pub(crate) fn chunked(&mut self) -> Option<&mut ChunkedClients> {
        // Chunks are acknowledged by a majority, and a restore takes its backups at different times.
        let losses = self.oracle().disk_losses();
        let restores = self.cluster_restores;
        self.chunked.as_mut().map(|chunked| chunked.with_losses(if restores > 0 { usize::MAX } else { losses }))
    }

    pub(crate) fn stop_chunked(&mut self) {
        self.chunked = None;
    }

    /// Makes clients forget their tokens and switch to new strong keys.
    pub(crate) fn on_cluster_restore(&mut self) {
        self.cluster_restores += 1;
        self.services.change_keys();
        self.bulk.cancel();
        self.workload.forget_tokens();
        self.strong.iter_mut().for_each(StrongClients::on_cluster_restore);
    }

    /// Sends further random requests only to nodes other than `nodes`.
    pub(crate) fn avoid(&mut self, nodes: &[usize]) {
        self.avoided = nodes.to_vec();
    }

    /// Returns the eventual and the strong keys in use.
    pub(crate) fn keys(&self, config: &RunConfig) -> Vec<Key> {
        self.workload.keys().iter().cloned().chain(self.strong_keys().map(|index| strong_key(config, index))).collect()
    }

    /// Limits the requirements on all earlier writes to the data that the living nodes have now.
    pub(crate) fn on_majority_lost(&mut self, cx: &mut Context, nodes: &Nodes) {
        self.bulk.cancel();
        for key in 0..self.oracle().keys() {
            let states = SurvivingStates::read(nodes, &self.workload.keys()[key]);
            let lineage = self.workload.lineage(key);
            let writes = self.oracle().of_key(key).to_vec();
            for id in writes {
                let remains = states.remains_of(self.oracle(), &lineage, id);
                if self.oracle().must_survive(id) {
                    cx.count(&format!("takeover: acknowledged write remains {remains:?}"));
                }
                self.oracle_mut().limit_to(id, remains);
            }
        }
        let Some(strong) = &mut self.strong else { return };
        let mut recoverable = BTreeMap::new();
        for index in strong.keys_in_use() {
            let key = strong_key(cx.config(), index);
            let values = self.accepted.recoverable(&key, &SurvivingStates::read(nodes, &key));
            cx.count(match values.len() {
                1 => "takeover: strong key has one possible value",
                _ => "takeover: strong key has several possible values",
            });
            recoverable.insert(index, values);
        }
        strong.on_majority_lost(MajorityLoss { at: cx.now(), recoverable });
    }

    /// Records the attempts of strong writes so far. Lost nodes that keep running can choose further ones after the loss.
    pub(crate) fn on_takeover(&mut self, config: &RunConfig) {
        let Some(strong) = &mut self.strong else { return };
        let accepted = strong.keys_in_use().map(|index| (index, self.accepted.of(&strong_key(config, index))));
        strong.on_takeover(accepted.collect());
    }

    pub(crate) fn cluster_restores(&self) -> usize {
        self.cluster_restores
    }

    fn send_request(&mut self, cx: &mut Context, node: &SimNode, request: u64, next: ClientRequest) {
        let (timeout_ms, input) = match next {
            ClientRequest::Strong(command) => (command.timeout_ms, Input::Strong { request, command: command.into() }),
            ClientRequest::Command(command) => {
                (command.options.timeout_ms, Input::Command { request, command: command.into() })
            }
            ClientRequest::Idempotent(command) => {
                (command.options.timeout_ms, Input::Command { request, command: command.into() })
            }
            ClientRequest::List(command) => {
                (command.options.timeout_ms, Input::List { request, command: Box::new(command) })
            }
        };
        self.send(cx, node, request, timeout_ms, input);
    }

    /// Sends the command that `build` creates from the workload, a new request id and the time. Returns the id.
    pub(crate) fn send_scripted(
        &mut self,
        cx: &mut Context,
        node: &SimNode,
        build: impl FnOnce(&mut Workload, u64, Time) -> Command,
    ) -> u64 {
        let request = self.next_request();
        let command = build(&mut self.workload, request, cx.now());
        self.send(cx, node, request, command.options.timeout_ms, Input::Command { request, command: command.into() });
        request
    }

    /// Sends a probe and returns its id.
    pub(crate) fn send_probe(&mut self, cx: &mut Context, node: &SimNode, probe: ClientRequest) -> u64 {
        let request = self.next_request();
        self.probes.insert(request);
        self.send_request(cx, node, request, probe);
        request
    }

    /// Records how many members of the live layouts are fenced in the view of `node`.
    pub(crate) fn note_fenced(&mut self, node: usize, fenced: usize) {
        self.quorums.note_fenced(node, fenced);
    }

    /// Must be called before `node` handles an input.
    pub(crate) fn observe_input(&mut self, now: Time, node: NodeId, input: &Input) {
        let write = if let Input::Command { request, .. } = input { self.write_of(*request) } else { None };
        self.executions.on_input(now, node, input, write);
    }

    /// Returns whether the effect appends a write that `node` coordinates.
    pub(crate) fn observe_effect(&mut self, node: NodeId, effect: &Effect) -> bool {
        self.executions.on_effect(node, effect, self.workload.oracle_mut())
    }

    /// Must be called after `node` has handled a tick.
    pub(crate) fn observe_tick(&mut self, now: Time, node: NodeId) {
        self.executions.on_timers_fired(now, node);
    }

    /// Removes and returns the response to a scripted request, if it has arrived.
    pub(crate) fn take_response(&mut self, request: u64) -> Option<Outcome> {
        self.responses.remove(&request)
    }

    fn write_of(&self, request: u64) -> Option<WriteId> {
        self.workload.write_of(request).or(self.counters.write_of(request))
    }

    fn has_ended(&self, cx: &Context) -> bool {
        self.workload.is_exhausted() || cx.phase() == Phase::Liveness
    }

    fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    fn send(&mut self, cx: &mut Context, node: &SimNode, request: u64, timeout_ms: u64, input: Input) {
        let deadline = cx.now().max(node.paused_until()) + Duration::from_millis(timeout_ms) + RESPONSE_MARGIN;
        self.in_flight.sent(request, node.index(), deadline);
        if let Input::Command { command, .. } = &input {
            self.quorums.sent(request, command);
        }
        let write = self.write_of(request).map_or(u64::MAX, |write| u64::from(write.0));
        cx.record(node.index(), "request", request, write);
        cx.schedule(deadline, Event::RequestDeadline { request });
        node.after(cx, Duration::ZERO, ProcessEvent::Request(Box::new(input)));
    }

    /// Checks a response from `node` and schedules the client's next request.
    pub(crate) fn receive(&mut self, cx: &mut Context, nodes: &Nodes, node: usize, request: u64, mut outcome: Outcome) {
        cx.record(node, outcome_name(&outcome), request, 0);
        if !matches!(outcome, Outcome::Failed(_)) {
            self.succeeded += 1;
        }
        if chunked::is_call(request) {
            if let Some(chunked) = &mut self.chunked {
                chunked.on_outcome(cx, node, request, outcome);
            }
            return;
        }
        cx.count(&format!("response: {}", outcome_name(&outcome)));
        if let Some(violation) = self.in_flight.responded(request, node) {
            return cx.report([violation]);
        }
        let is_strong =
            |key: &Key| nodes[node].view().is_some_and(|view| view.layouts.newest().is_strong(key.as_bytes()));
        cx.report(self.quorums.responded(request, &outcome, is_strong));
        if let Some(call) = BulkReaders::call_of(request) {
            self.bulk.end_call(call, Some(outcome));
            return self.run_bulk_readers(cx, nodes);
        }
        if self.probes.remove(&request) {
            self.responses.insert(request, outcome);
            return;
        }
        if let Some(strong) = self.strong.as_mut().filter(|strong| strong.owns(request)) {
            cx.report(check_available(&outcome).filter(|_| cx.config().is_fault_free()));
            cx.count(&format!("strong: {}", outcome_name(&outcome)));
            match strong.on_outcome(request, Some(&outcome), cx.now()) {
                Some(HARNESS) | None => _ = self.responses.insert(request, outcome),
                Some(client) => Self::schedule_next(cx, client),
            }
            return;
        }
        self.check_copies(cx, request, &outcome);
        if self.counters.key_of(request).is_some() {
            let wall = nodes[node].cluster_time(cx.now()).wall;
            let client = self.counters.check_response(cx, self.workload.oracle_mut(), request, outcome, wall);
            return Self::resume(cx, client);
        }
        if let Outcome::Listed(page) = &mut outcome {
            page.keys.retain(|key| self.counters.index_of(key).is_none());
            let has_prefix = |key: &Key, prefix: &str| key.as_bytes().starts_with(prefix.as_bytes());
            page.keys.retain(|key| {
                ![STRONG_PREFIX, PROBE_PREFIX, REPEATS_PREFIX].iter().any(|prefix| has_prefix(key, prefix))
                    && !chunked::is_key(key)
            });
        }
        if self.has_ended(cx) {
            self.responses.insert(request, outcome.clone());
        }
        let on_disks = |key: &Key| {
            let states = nodes.iter().map(|node| node.stored_states(self.partitioning.of(key), key));
            Some(states.collect::<Option<Vec<_>>>()?.into_iter().flatten().map(|state| state.outline).collect())
        };
        let (client, violations) = self.workload.check_response(request, outcome, cx.now(), &on_disks);
        cx.report(violations);
        Self::resume(cx, client);
    }

    /// Schedules the next request of the client whose request has ended, unless the simulator itself had sent it.
    fn resume(cx: &mut Context, client: Option<usize>) {
        if let Some(client) = client.filter(|client| *client != HARNESS) {
            Self::schedule_next(cx, client);
        }
    }

    /// Checks that an acknowledged write is durable on as many nodes as its response says.
    fn check_copies(&self, cx: &mut Context, request: u64, outcome: &Outcome) {
        let written = match outcome {
            Outcome::Written(written) => written,
            Outcome::Incremented { written, .. } => written.as_ref(),
            _ => return,
        };
        if let Some(key) = self.workload.key_of(request).or(self.counters.key_of(request)) {
            let durable_on = self.copies.count(self.partitioning.of(key), &written.live);
            cx.report(durable_on.and_then(|nodes| check_durable(written.acks, nodes)));
        }
    }

    /// Reports a violation if `request` is still in flight after its deadline.
    pub(crate) fn check_deadline(&self, cx: &mut Context, request: u64) {
        match self.in_flight.status(request, cx.now()) {
            RequestStatus::Finished => {}
            RequestStatus::Extended(deadline) => cx.schedule(deadline, Event::RequestDeadline { request }),
            RequestStatus::Overdue(violation) => cx.report([violation]),
        }
    }

    /// Extends the deadlines of the requests at a node that is paused until the given time.
    pub(crate) fn node_paused(&mut self, node: usize, until: Time) {
        self.in_flight.extend_deadlines(node, until, MAX_TIMEOUT + RESPONSE_MARGIN);
    }

    /// Abandons the requests at a node whose process has exited. Their clients continue with new requests.
    pub(crate) fn node_stopped(&mut self, cx: &mut Context, node: usize) {
        self.chunked.iter_mut().for_each(|chunked| chunked.node_stopped(node));
        for request in self.in_flight.abandon_all(node) {
            self.quorums.abandoned(request);
            if let Some(call) = BulkReaders::call_of(request) {
                cx.after(Duration::ZERO, Event::BulkRead { call });
                continue;
            }
            let strong = self.strong.as_mut().and_then(|strong| strong.on_outcome(request, None, cx.now()));
            let counter = self.counters.abandoned(self.workload.oracle_mut(), request, cx.now());
            let ordinary = self.workload.abandoned(request, cx.now());
            Self::resume(cx, strong.or(counter).or(ordinary));
        }
    }

    /// Records that `record` has become durable on `node`.
    pub(crate) fn record_durable(&mut self, node: usize, record: &Record) {
        self.copies.durable(node, record);
        self.workload.stored(node, record);
        if let Body::Vote(vote) = &record.body
            && let Some(register) = &vote.accepted
        {
            self.accepted.record(node, record.partition, register);
        }
    }

    /// Records that recovery on `node` found `dots` in the log.
    pub(crate) fn record_recovered(&mut self, node: usize, partition: PartitionId, dots: &DotSet) {
        self.copies.recovered(node, partition, dots);
        self.workload.recovered(node, dots, |key| self.partitioning.of(key) == partition);
    }

    /// Records that `node` has reset its clocks of `partitions` (clock-reset rule).
    pub(crate) fn record_clock_reset(&mut self, node: usize, partitions: &[PartitionId]) {
        partitions.iter().for_each(|partition| self.copies.reset(node, *partition));
        self.workload.mark_orphans(|key, dot| {
            let partition = self.partitioning.of(key);
            partitions.contains(&partition) && self.copies.is_orphan(partition, dot)
        });
    }
}
