//! Starts and stops processes, and routes their inputs and effects.

use super::control_monitor::{
    ControlMonitor, Removal, check_confirmation, check_rollback, count_change, count_member_event,
};
use super::network::Network;
use super::policy_clients::PolicyClients;
use super::time_monitor::TimeMonitor;
use super::transport::Transport;
use super::versions;
use crate::checkers::Property;
use crate::config::{Detection, RunConfig, full_layout, view_of};
use crate::engine::{Context, Event, Gossip, Job, Packet, Phase, ProcessEvent, StoreResponses, Verbosity};
use crate::machine::{Arming, Build, JobStep, Process};
use crate::node::{Death, FlushResult, Nodes};
use crate::watch::Watchers;
use crate::workload::{Clients, Workload};
use dunlin_core::control::{ControlEffect, ControlInput, LayoutEvent, LayoutState, PolicyInput, RunHistory, RunInput};
use dunlin_core::membership::DetectorInput;
use dunlin_core::node::{Effect, Input, StoreResponse};
use dunlin_core::replication::{AntiEntropyMessage, Message, PullResponse, ReadReply, ReplicateRequest};
use dunlin_model::base::{NodeId, Random, VersionRange};
use dunlin_model::causal::Actor;
use dunlin_model::ring::Layout;
use dunlin_store::{DiskSpace, Durability};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Retry delay after recovery has failed.
const BOOT_RETRY: Duration = Duration::from_millis(500);

/// Retry delay after an actor rotation has found the disk full.
const ROTATION_RETRY: Duration = Duration::from_millis(200);

/// Retry delay after a write of the layout state or the run history has found the disk full.
const LAYOUT_RETRY: Duration = Duration::from_secs(1);

/// The pause between two runs of a background job, as a multiple of the pause between two steps.
const JOB_PAUSE: u32 = 10;

/// A simulated cluster with its clients. Fault injectors and operators act on it from outside.
pub(crate) struct World {
    pub(crate) cx: Context,
    pub(crate) nodes: Nodes,
    pub(crate) transport: Transport,
    pub(crate) clients: Clients,
    pub(crate) watchers: Watchers,
    pub(crate) policy_clients: PolicyClients,
    pub(crate) monitor: ControlMonitor,
    time_monitor: TimeMonitor,
    last_admin_request: u64,
}

impl World {
    /// Creates a cluster in which no node is running yet.
    pub(crate) fn new(config: RunConfig, mut random: Random, build: Build<'_>, verbosity: Verbosity) -> Self {
        let layout = full_layout(&config, &mut random);
        let machines = layout.nodes.iter().map(|node| build(node.id, &mut random)).collect();
        let transport = Transport::new(Network::new(random.fork(), config.network));
        let workload = Workload::new(&config, config.replicas.min(config.nodes), random.fork());
        let clients = Clients::new(&config, workload, layout.partitioning, random.clone().fork());
        let watchers = Watchers::new(config.watchers);
        let cx = Context::new(config, random, verbosity);
        let nodes = Nodes::new(&cx, layout, machines);
        Self {
            cx,
            nodes,
            transport,
            clients,
            watchers,
            policy_clients: PolicyClients::default(),
            monitor: ControlMonitor::default(),
            time_monitor: TimeMonitor::default(),
            last_admin_request: 0,
        }
    }

    /// Starts a process on `node`, unless one is running or the node must stay down.
    pub(crate) fn restart(&mut self, node: usize) {
        if self.nodes[node].stays_down() || self.nodes[node].is_running() {
            return;
        }
        versions::install_binary(self, node);
        let arming = self.nodes[node].arming();
        let process = self.nodes.open(&mut self.cx, node);
        self.check_sync_failure(node, arming);
        self.cx.record(node, "boot", self.nodes[node].boot(), process.is_some().into());
        let Some(mut process) = process else {
            self.cx.count("recovery: failed");
            self.nodes[node].storage.clear_faults();
            self.cut_power(node);
            return self.cx.after(BOOT_RETRY, Event::Restart { node });
        };
        if let Some(reason) = process.rotation_reason() {
            self.cx.count(&format!("recovery: {reason:?}"));
        }
        if process.has_quarantined_segment() {
            self.cx.count("recovery: segment quarantined");
        }
        for (partition, dots) in process.take_recovered() {
            self.clients.record_recovered(node, partition, &dots);
        }
        self.nodes.run(&mut self.cx, node, process);
        self.detect(node);
        self.nodes[node].schedule_tick(&mut self.cx);
        if self.nodes[node].storage.was_corrupted() && self.nodes[node].process().is_some_and(Process::was_reset) {
            self.lose_clocks(node);
        }
        self.nodes[node].schedule_job(&mut self.cx, Job::Compaction, JOB_PAUSE);
        self.nodes[node].schedule_job(&mut self.cx, Job::Scrub, 1);
    }

    /// Stops the process on `node` without touching the disk. Requests in flight get no response.
    pub(crate) fn kill(&mut self, node: usize) {
        if self.nodes[node].paused_until() > self.cx.now() {
            // The pause ends with the process. Without polls, the next process would not notice new connections.
            self.cx.events().expedite(|_, event| matches!(event, Event::Poll { node: polled } if *polled == node));
        }
        if self.nodes[node].stop(&mut self.cx) {
            self.clients.node_stopped(&mut self.cx, node);
            self.watchers.node_stopped(&mut self.cx, node);
        }
    }

    /// Crashes the process on `node`, with a power loss in half of the cases, and schedules a restart.
    pub(crate) fn crash(&mut self, node: usize) {
        if !self.nodes[node].is_running() {
            return;
        }
        self.kill(node);
        self.nodes[node].storage.clear_faults();
        if self.cx.random().chance(0.5) {
            self.cut_power(node);
        } else {
            self.nodes[node].storage.machine_mut().end_process();
        }
        let delay = if self.cx.phase() == Phase::Liveness { Duration::ZERO } else { self.cx.long_tailed(10, 20_000) };
        self.cx.after(delay, Event::Restart { node });
    }

    /// Cuts the power of a stopped node. With [`Durability::Os`], this can lose acknowledged writes.
    pub(crate) fn cut_power(&mut self, node: usize) {
        self.nodes[node].storage.machine_mut().crash(self.cx.random());
        if self.cx.config().durability == Durability::Os {
            self.clients.oracle_mut().forget_unsynced(self.cx.now());
        }
    }

    /// Pauses the process on `node`. Its events wait until the pause ends.
    pub(crate) fn pause(&mut self, node: usize, duration: Duration) {
        let until = self.cx.now() + duration;
        self.nodes[node].set_paused_until(until);
        self.clients.node_paused(node, until);
    }

    /// Records that the data of one disk is lost as of now.
    pub(crate) fn record_disk_loss(&mut self) {
        self.nodes.count_disk_losses(1);
        self.clients.oracle_mut().lose_disk(self.cx.now());
    }

    /// Allocates the id of an operator's request.
    pub(crate) fn next_admin_request(&mut self) -> u64 {
        self.last_admin_request += 1;
        self.last_admin_request
    }

    /// Proposes `layout` at `node` as the successor of version `expected`.
    pub(crate) fn propose_layout(&mut self, node: usize, expected: u64, layout: Layout) {
        let request = self.next_admin_request();
        self.send_control(node, ControlInput::Apply { request, expected, layout: Arc::new(layout) });
    }

    /// Passes an input to the control plane of `node` in a separate event.
    pub(crate) fn send_control(&mut self, node: usize, input: ControlInput) {
        self.nodes[node].send_control(&mut self.cx, input);
    }

    /// Handles an event of the process with the given boot number, unless that process has exited.
    pub(crate) fn handle(&mut self, node: usize, boot: u64, event: ProcessEvent) {
        let target = &mut self.nodes[node];
        let now = self.cx.now();
        let is_current = target.boot() == boot;
        let Some(driver) = target.driver_mut() else { return };
        if !is_current {
            return;
        }
        match event {
            ProcessEvent::Tick => {
                if driver.tick().fire(now) {
                    self.feed(node, Input::Tick);
                    self.clients.observe_tick(now, self.nodes[node].id());
                }
            }
            ProcessEvent::ControlTick => {
                if driver.control_tick().fire(now) {
                    self.control(node, ControlInput::Detector(DetectorInput::Tick));
                }
            }
            ProcessEvent::Read { shard, id, location } => {
                let input = target.read(&mut self.cx, shard, id, location);
                self.feed(node, input);
            }
            ProcessEvent::List { id, query, partitions } => {
                let input = target.list(&mut self.cx, id, &query, &partitions);
                self.feed(node, input);
            }
            ProcessEvent::Request(input) => self.feed(node, *input),
            ProcessEvent::Flush => self.flush(node),
            ProcessEvent::Flushed(responses) => self.flushed(node, responses),
            ProcessEvent::ActorRotated { before, actor } => self.actor_rotated(node, before, actor),
            ProcessEvent::Job(job) => self.run_job(node, job),
            ProcessEvent::Control(input) => self.control(node, *input),
            ProcessEvent::LayoutsDurable(state) => self.layouts_durable(node, state),
            ProcessEvent::RunsDurable(history) => self.runs_durable(node, history),
        }
    }

    /// Delivers a message to the core or the control plane of node `to`.
    pub(crate) fn deliver(&mut self, to: usize, from: usize, kind: &'static str, packet: &Packet) {
        if !self.nodes[to].is_running() {
            return;
        }
        self.cx.record(to, kind, from as u64, u64::MAX);
        let binary = self.nodes[to].versions().supported;
        let message = match packet.unpack(binary.newest) {
            Ok(message) => message,
            Err(detail) if binary != VersionRange::SUPPORTED => return versions::check_refusal(self, to, detail),
            Err(detail) => return self.cx.fail(Property::WireEncoding, detail),
        };
        let workload = self.clients.workload_mut();
        match &message {
            Message::Replicate(ReplicateRequest { key, state, .. }) => workload.delivered(to, key, state),
            Message::ReadResponse { reply: ReadReply::State(state), .. } => workload.read_response_delivered(to, state),
            Message::AntiEntropy(AntiEntropyMessage::PullResponse(PullResponse { objects, .. })) => {
                for object in objects.iter() {
                    workload.delivered(to, &object.key, &object.state);
                }
            }
            _ => {}
        }
        let from = self.nodes[from].id();
        match message {
            Message::Layout(message) => self.control(to, ControlInput::Layout { from, message }),
            Message::Time(message) => self.control(to, ControlInput::Time { from, message }),
            Message::Policy(message) => {
                self.control(to, ControlInput::Policies(PolicyInput::Message { from, message }))
            }
            Message::Run(report) => self.control(to, ControlInput::Runs(RunInput::Report { from, report: *report })),
            message => self.feed(to, Input::Message { from, message }),
        }
    }

    /// Delivers a message to the failure detector of node `to`.
    pub(crate) fn deliver_gossip(&mut self, to: usize, from: usize, gossip: Gossip) {
        let peer = &self.nodes.full_layout().nodes[from];
        let sender = peer.id;
        let from = peer.membership_address.clone();
        let input = match gossip {
            Gossip::Datagram(bytes) => DetectorInput::Datagram { sender, from, bytes },
            Gossip::FullSync(bytes) => DetectorInput::FullSync { sender, from, bytes },
        };
        self.control(to, ControlInput::Detector(input));
    }

    /// Notifies `node` of changes in its connections or, with a scripted failure detector, in its view.
    pub(crate) fn detect(&mut self, node: usize) {
        versions::handshake(self, node);
        let nodes = &self.nodes;
        let now = self.cx.now();
        if self.cx.config().detection == Detection::Real {
            let peers =
                (0..nodes.len()).filter(|peer| *peer != node && self.transport.is_connected(nodes, node, *peer));
            let links: BTreeMap<NodeId, u64> = peers.map(|peer| (nodes[peer].id(), nodes[peer].boot())).collect();
            if self.nodes[node].driver_mut().is_some_and(|driver| driver.update_links(&links)) {
                self.control(node, ControlInput::Links(links));
            }
            return;
        }
        let is_up = |peer| {
            let overridden = nodes[node].detector.overridden(peer, now);
            peer == node || overridden.unwrap_or_else(|| self.transport.is_reachable(now, nodes, node, peer))
        };
        let peers: Vec<Option<u64>> = nodes.iter().map(|peer| is_up(peer.index()).then_some(peer.boot())).collect();
        if nodes[node].is_running() && nodes[node].detector.peers() != peers {
            self.cx.record(node, "view", bit_mask(peers.iter().map(Option::is_some)), 0);
            let view = view_of(nodes.full_layout(), node, &peers);
            self.nodes[node].detector.set_peers(peers);
            self.feed(node, Input::View(view));
        }
    }

    /// Notifies `node` if its free disk space has crossed the reserve.
    pub(crate) fn check_space(&mut self, node: usize) {
        if let Some(space) = self.nodes[node].driver_mut().and_then(|driver| driver.update_space()) {
            self.cx.count(if space == DiskSpace::Available { "disk: above reserve" } else { "disk: below reserve" });
            self.feed(node, Input::Space(space));
            self.control(node, ControlInput::Runs(RunInput::Space(space)));
        }
    }

    /// Passes an input to the core and executes its effects, including reads that complete immediately.
    fn feed(&mut self, node: usize, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut effects = Vec::new();
        let id = self.nodes[node].id();
        self.clients.oracle_mut().set_clock_spread(self.time_monitor.observe(&mut self.cx, &self.nodes, node));
        while let Some(input) = inputs.pop_front() {
            self.clients.observe_input(self.cx.now(), id, &input);
            let now = self.nodes[node].clock.read(self.cx.now());
            let Some(driver) = self.nodes[node].driver_mut() else { return };
            driver.handle(now, input, &mut effects);
            for effect in effects.drain(..) {
                if self.clients.observe_effect(id, &effect)
                    && let Some(driver) = self.nodes[node].driver_mut()
                {
                    driver.log().note_coordinated(&effect);
                }
                self.execute(node, effect, &mut inputs);
            }
        }
        self.nodes[node].schedule_tick(&mut self.cx);
    }

    fn execute(&mut self, node: usize, effect: Effect, inputs: &mut VecDeque<Input>) {
        let target = &mut self.nodes[node];
        let cx = &mut self.cx;
        match effect {
            Effect::Send { to, message } => {
                if let Message::Replicate(ReplicateRequest { request, state, dots, .. }) = &message {
                    self.clients.workload_mut().replicated(state, dots);
                    if to.len() > 1 && request.is_none() {
                        cx.count("read repair: several replicas");
                    }
                }
                self.transport.send(cx, &self.nodes, node, &to, message);
            }
            Effect::Loopback(message) => inputs.push_back(Input::Message { from: target.id(), message }),
            Effect::Append { shard, id, record } => target.append(cx, shard, id, record),
            Effect::Read { shard, id, location, .. } => inputs.extend(target.begin_read(cx, shard, id, location)),
            Effect::RotateActor { actor } => target.rotate_actor(cx, actor),
            Effect::List { id, query, partitions } => target.after_io(cx, ProcessEvent::List { id, query, partitions }),
            Effect::Resume { shard } => {
                if let Some(driver) = target.driver_mut() {
                    driver.log().resume(shard);
                }
                cx.record(node, "resume", shard as u64, 0);
            }
            Effect::Respond { request, outcome } if Watchers::owns(request) => {
                self.watchers.receive(cx, &self.nodes, request, outcome);
                self.clients.check_watched(cx, &self.nodes[node], self.watchers.take_events());
            }
            Effect::Respond { request, outcome } => {
                self.clients.receive(cx, &self.nodes, node, request, outcome.split_explanation().0);
            }
            Effect::Drained { shard, revision } => target.send_control(cx, ControlInput::Drained { shard, revision }),
            Effect::Bootstrapped { shard, revision, version } => {
                target.send_control(cx, ControlInput::Bootstrapped { shard, revision, version });
            }
            Effect::Durable { partition, sequence, .. } => {
                if let Some(driver) = target.driver_mut() {
                    driver.appended().get_or_insert_default().add(partition, sequence);
                }
            }
            Effect::Closed { shard, version } => target.send_control(cx, ControlInput::Closed { shard, version }),
            Effect::ResyncStarted { shard, rollback } => {
                target.send_control(cx, ControlInput::Runs(RunInput::ResyncStarted { shard, rollback }));
            }
            Effect::ActorGcNeeded { watermark, .. } => {
                target.send_control(cx, ControlInput::ActorGcNeeded { watermark })
            }
            Effect::Event(event) => cx.count(&format!("{event:?}")),
        }
    }

    fn flush(&mut self, node: usize) {
        let arming = self.nodes[node].arming();
        let Some(result) = self.nodes[node].driver_mut().map(|driver| driver.flush(self.cx.random())) else { return };
        self.check_sync_failure(node, arming);
        let completion = match result {
            FlushResult::Batch { responses, durable } => {
                for record in durable.iter() {
                    self.clients.record_durable(node, record);
                }
                self.cx.record(node, "flush", responses.len() as u64, 0);
                if durable.is_empty() {
                    self.cx.count("disk: append failed");
                }
                ProcessEvent::Flushed(responses)
            }
            FlushResult::Rotated { before, actor } => ProcessEvent::ActorRotated { before, actor },
            FlushResult::RotationDeferred => {
                return self.nodes[node].after(&mut self.cx, ROTATION_RETRY, ProcessEvent::Flush);
            }
            FlushResult::Poisoned => return self.log_poisoned(node),
        };
        let delay = self.cx.up_to(self.cx.config().flush_delay / 4);
        self.nodes[node].after(&mut self.cx, delay, completion);
    }

    fn flushed(&mut self, node: usize, responses: StoreResponses) {
        for (shard, id, response) in responses {
            self.cx.record(node, "stored", id, shard as u64);
            self.feed(node, Input::Store { shard, id, response });
        }
        if let Some(records) = self.nodes[node].driver_mut().and_then(|driver| driver.appended().take()) {
            self.control(node, ControlInput::Runs(RunInput::Appended(records)));
        }
        let rejected = self.nodes[node].driver_mut().map(|driver| driver.log().take_rejected());
        for (shard, id) in rejected.unwrap_or_default() {
            self.feed(node, Input::Store { shard, id, response: StoreResponse::AppendFailed });
        }
        if let Some(driver) = self.nodes[node].driver_mut() {
            driver.log().end_flush();
        }
        self.nodes[node].schedule_flush(&mut self.cx);
    }

    fn actor_rotated(&mut self, node: usize, before: Actor, actor: Actor) {
        self.cx.record(node, "actor rotated", 0, 0);
        // A rotation for a new GC epoch loses nothing. Any other rotation resets the clocks of corrupt partitions.
        let resets_clocks = before.successor(actor.epoch()) != actor;
        if resets_clocks {
            self.clients.oracle_mut().lose_disk(self.cx.now());
        }
        if let Some(driver) = self.nodes[node].driver_mut() {
            driver.log().end_rotation();
        }
        self.feed(node, Input::ActorRotated { actor });
        if let Some(driver) = self.nodes[node].driver_mut()
            && resets_clocks
        {
            self.clients.record_clock_reset(node, &driver.take_corrupt_partitions());
        }
        self.send_control(node, ControlInput::ActorRotated { actor });
        self.nodes[node].schedule_flush(&mut self.cx);
    }

    fn run_job(&mut self, node: usize, job: Job) {
        let arming = self.nodes[node].arming();
        let step = self.nodes[node].run_job(&mut self.cx, job);
        self.check_sync_failure(node, arming);
        if let Some(label) = step.label() {
            self.cx.count(label);
            if !matches!((job, &step), (Job::Scrub, JobStep::Finished(_))) {
                self.cx.record(node, label, 0, 0);
            }
        }
        match step {
            JobStep::Idle => {}
            JobStep::Poisoned => self.log_poisoned(node),
            JobStep::NeedsRestart(_) => self.crash(node),
            JobStep::Finished(_) => self.nodes[node].schedule_job(&mut self.cx, job, JOB_PAUSE),
            JobStep::Progress(_) => self.nodes[node].schedule_job(&mut self.cx, job, 1),
            JobStep::Notify(_, input) => {
                self.feed(node, *input);
                self.nodes[node].schedule_job(&mut self.cx, job, 1);
            }
        }
    }

    /// Counts the disk as lost if an injected sync failure has occurred since the machine was in state `before`.
    fn check_sync_failure(&mut self, node: usize, before: Arming) {
        if self.nodes[node].storage.sync_failed_since(before) {
            self.lose_clocks(node);
        }
    }

    /// Counts a disk whose clocks are reset as lost, although its versions may survive (clock-reset rule).
    fn lose_clocks(&mut self, node: usize) {
        self.clients.oracle_mut().lose_disk(self.cx.now());
        self.clients.record_clock_reset(node, &self.nodes.full_layout().partitioning.all().collect::<Vec<_>>());
    }

    fn log_poisoned(&mut self, node: usize) {
        // Recovery also resets the clock entries of writes that were acknowledged after the job failed, so the disk
        // loss takes effect now.
        if let Some(failed_at) = self.nodes[node].driver().and_then(|driver| driver.job_failed_at()) {
            self.clients.oracle_mut().postpone_loss(failed_at, self.cx.now());
        }
        self.cx.count("disk: log poisoned");
        self.crash(node);
    }

    /// Passes an input to the control plane and executes its effects.
    fn control(&mut self, node: usize, input: ControlInput) {
        let target = &mut self.nodes[node];
        if matches!(input, ControlInput::Policies(PolicyInput::Persisted)) {
            target.metadata.sync_policies();
        }
        let now = target.clock.read(self.cx.now());
        let Some(driver) = target.driver_mut() else { return };
        for effect in driver.handle_control(now, input) {
            self.execute_control(node, effect);
        }
        self.nodes[node].schedule_control_tick(&mut self.cx);
    }

    fn execute_control(&mut self, node: usize, effect: ControlEffect) {
        let Self { cx, nodes, transport, .. } = self;
        match effect {
            ControlEffect::SendDatagram { to, bytes } => {
                transport.gossip(cx, nodes, node, &to, &Gossip::Datagram(bytes))
            }
            ControlEffect::SendFullSync { to, bytes } => {
                transport.gossip(cx, nodes, node, &to, &Gossip::FullSync(bytes))
            }
            ControlEffect::SendLayout { to, message } => transport.send(cx, nodes, node, &to, Message::Layout(message)),
            ControlEffect::SendPolicy { to, message } => transport.send(cx, nodes, node, &to, Message::Policy(message)),
            ControlEffect::SendTime { to, message } => transport.send(cx, nodes, node, &to, Message::Time(message)),
            ControlEffect::SendRun { to, report } => transport.send(cx, nodes, node, &[to], Message::Run(report)),
            ControlEffect::PersistRuns(history) => nodes[node].after_io(cx, ProcessEvent::RunsDurable(history)),
            ControlEffect::RolledBack { .. } => check_rollback(cx, nodes, node),
            ControlEffect::ModeConflict { peer, .. } => {
                cx.fail(Property::ValidEffects, format!("node {node} reported that {peer} uses another storage mode"));
            }
            ControlEffect::View(view) => {
                check_confirmation(cx, &nodes[node], &view);
                let fenced =
                    view.layouts.members().into_iter().filter(|member| view.layouts.is_fenced(*member)).count();
                self.clients.note_fenced(node, fenced);
                cx.record(node, "view", bit_mask(nodes.iter().map(|peer| view.is_up(peer.id()))), 0);
                self.feed(node, Input::View(view));
            }
            ControlEffect::Members(events) => {
                let now = cx.now();
                let is_up = |id| nodes.index_of(id).is_some_and(|peer| transport.is_reachable(now, nodes, node, peer));
                for event in events.iter() {
                    count_member_event(cx, node, event, is_up);
                }
            }
            ControlEffect::Persist(state) => nodes[node].after_io(cx, ProcessEvent::LayoutsDurable(state)),
            ControlEffect::Applied { request, result } => {
                cx.record(node, "layout change response", request, u64::from(result.is_ok()));
                if result.is_ok() && transport.network().is_partitioned() {
                    cx.count("layout: change applied during a partition");
                }
                count_change(cx, node, &result);
                self.clients.on_applied(cx, nodes, request, result);
            }
            ControlEffect::TransfersSet { .. } => cx.count("layout: transfer mode durable"),
            ControlEffect::LayoutEvent(event) => self.layout_event(node, event),
            ControlEffect::PersistPolicies(policies) => {
                nodes[node].metadata.write_policies(policies);
                let persisted = ControlInput::Policies(PolicyInput::Persisted);
                nodes[node].after_io(cx, ProcessEvent::Control(Box::new(persisted)));
            }
            ControlEffect::PolicyWritten { request, result } => {
                self.policy_clients.on_written(cx, nodes, node, request, result)
            }
            ControlEffect::Policies(policies) => cx.record(node, "policies", policies.hash(), 0),
            ControlEffect::PoliciesSynced => cx.count("policy: synchronized after start"),
            ControlEffect::IdentityRejected(error) => {
                cx.fail(Property::ValidEffects, format!("node {node} cannot gossip its identity: {error}"));
            }
        }
    }

    fn layouts_durable(&mut self, node: usize, state: Box<LayoutState>) {
        if self.nodes[node].storage.machine().faults().full {
            self.cx.count("layout: write deferred by a full disk");
            return self.nodes[node].after(&mut self.cx, LAYOUT_RETRY, ProcessEvent::LayoutsDurable(state));
        }
        self.monitor.layouts_durable(&mut self.cx, node, &state);
        self.nodes[node].metadata.set_layouts(*state);
        self.control(node, ControlInput::Persisted);
    }

    fn runs_durable(&mut self, node: usize, history: Box<RunHistory>) {
        if self.nodes[node].storage.machine().faults().full {
            return self.nodes[node].after(&mut self.cx, LAYOUT_RETRY, ProcessEvent::RunsDurable(history));
        }
        self.monitor.saves().on_runs(&history);
        self.nodes[node].metadata.set_runs(*history);
        self.control(node, ControlInput::Runs(RunInput::Persisted));
    }

    fn layout_event(&mut self, node: usize, event: LayoutEvent) {
        let Some(removal) = self.monitor.layout_event(&mut self.cx, &self.nodes[node], event) else { return };
        // The writes of a fenced node were given up when the majority was lost.
        let is_fenced =
            self.nodes.iter().any(|peer| peer.metadata.layouts().newest().fenced.contains(&self.nodes[node].id()));
        if removal == Removal::DeclaredDead && !is_fenced {
            self.clients.oracle_mut().lose_disk(self.cx.now());
        }
        self.nodes[node].set_death(Some(Death::Final));
        self.kill(node);
    }
}

fn bit_mask(bits: impl Iterator<Item = bool>) -> u64 {
    bits.fold(0, |mask, bit| mask << 1 | u64::from(bit))
}
