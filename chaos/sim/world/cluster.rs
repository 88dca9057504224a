//! The world: one queue of events in virtual time, and the nodes they happen to.

use super::checkers::{InFlightRequests, KnownLayouts, Violation};
use super::cluster::first_layout;
use super::copies::DurableCopies;
pub(super) use super::happening::Happening;
use super::machine::{BootOptions, DiskFaults, EmptyDisk, Machine};
use super::network::{Network, kind_of};
use super::parcel::{Packet, fingerprint};
use super::station::{Answers, Flushing, Queued, Running, Station};
use super::swarm::RunConfig;
use super::tally::Counters;
use super::trace::{NO_NODE, Trace, TraceEntry, Verbosity};
use super::workload::Workload;
use dunlin_core::base::{NodeId, Random, Time};
use dunlin_core::node::{ActorGcMode, ControlInput, Effect, Input, LayoutState, StoreResponse};
use dunlin_core::replication::{Message, Outcome, ReadReply};
use dunlin_core::ring::Layout;
use dunlin_core::store::RecordLocation;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// A command must be answered so long after its time-out, at the latest.
pub(super) const ANSWER_MARGIN: Duration = Duration::from_secs(1);

/// More events than this in one run mean that the nodes chase each other: no honest run comes near.
const MAX_EVENTS: u64 = 5_000_000;

/// Whether faults are still injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Faults and load: safety is judged.
    Storm,
    /// No fault, no load: progress is demanded.
    Calm,
}

/// Everything there is.
pub(super) struct World {
    pub(super) swarm: RunConfig,
    /// All nodes there are, by number. In runs without changes also the layout in force.
    pub(super) layout: Arc<Layout>,
    /// The layout that the cluster begins with.
    pub(super) first: Arc<Layout>,
    pub(super) now: Time,
    pub(super) phase: Phase,
    pub(super) stations: Vec<Station>,
    pub(super) network: Network,
    pub(super) workload: Workload,
    pub(super) random: Random,
    /// Apart from the other, so that runs differ in nothing else.
    pub(super) upkeep_random: Random,
    pub(super) scrub_random: Random,
    /// Draws for backups, beside the rest for the same reason.
    pub(super) backup_random: Random,
    /// Draws for changes of the layout, beside the rest for the same reason.
    pub(super) layout_random: Random,
    /// Draws for seals, beside the rest for the same reason.
    pub(super) seal_random: Random,
    /// Draws who comes back from the storm, beside the rest for the same reason.
    pub(super) core_random: Random,
    /// Whether nodes ask for seals by themselves.
    pub(super) sealing: ActorGcMode,
    pub(super) next_change: u64,
    pub(super) known_layouts: KnownLayouts,
    /// Nodes that a layout on some disk has declared dead since they died.
    pub(super) declared_dead: BTreeSet<NodeId>,
    pub(super) trace: Trace,
    pub(super) tally: Counters,
    pub(super) broken: Vec<Violation>,
    pub(super) requests: InFlightRequests,
    /// Answers to what the harness itself asks, once no client does: the last reads, and what a scenario tells.
    pub(super) last_answers: BTreeMap<u64, Outcome>,
    /// Nodes on whose disks anything may have rotted while they were stopped, what is not sealed too.
    pub(super) rotten_tails: BTreeSet<usize>,
    pub(super) losses: usize,
    /// When the last message arrives that may bring a write which no running node has: a forwarded command, or what was sent by a
    /// node left behind.
    pub(super) last_straggler: Time,
    pub(super) copies: DurableCopies,
    numbers: BTreeMap<NodeId, usize>,
    pub(super) queue: BTreeMap<(Time, u64), Happening>,
    sequence: u64,
    pub(super) next_request: u64,
}

impl World {
    /// A cluster at rest: nothing runs yet.
    pub(super) fn new(
        swarm: RunConfig,
        layout: Arc<Layout>,
        mut random: Random,
        machines: Vec<Box<dyn Machine>>,
        voice: Verbosity,
    ) -> Self {
        let copies = swarm.replicas.min(swarm.nodes);
        let nodes = swarm.nodes;
        let first = first_layout(&swarm, &layout);
        Self {
            network: Network::new(random.fork(), swarm.network),
            workload: Workload::new(&swarm, copies, random.fork()),
            numbers: layout.nodes.iter().enumerate().map(|(number, node)| (node.id, number)).collect(),
            stations: machines
                .into_iter()
                .map(|machine| Station::new(machine, nodes, LayoutState::new(Arc::clone(&first))))
                .collect(),
            first,
            swarm,
            layout,
            now: Time(1),
            phase: Phase::Storm,
            upkeep_random: random.clone().fork(),
            scrub_random: random.clone().fork().fork(),
            backup_random: random.clone().fork().fork().fork(),
            layout_random: random.clone().fork().fork().fork().fork(),
            seal_random: random.clone().fork().fork().fork().fork().fork(),
            core_random: random.clone().fork().fork().fork().fork().fork().fork(),
            sealing: ActorGcMode::OnRequest,
            next_change: 0,
            known_layouts: KnownLayouts::default(),
            declared_dead: BTreeSet::new(),
            random,
            trace: Trace::new(voice),
            tally: Counters::default(),
            broken: Vec::new(),
            requests: InFlightRequests::default(),
            last_answers: BTreeMap::new(),
            rotten_tails: BTreeSet::new(),
            losses: 0,
            last_straggler: Time(0),
            copies: DurableCopies::default(),
            queue: BTreeMap::new(),
            sequence: 0,
            next_request: 0,
        }
    }

    pub(super) fn schedule(&mut self, at: Time, happening: Happening) {
        self.sequence += 1;
        self.queue.insert((at.max(self.now), self.sequence), happening);
    }

    pub(super) fn after(&mut self, delay: Duration, happening: Happening) {
        self.schedule(self.now + delay, happening);
    }

    /// Uniform in zero to `longest`.
    pub(super) fn up_to(&mut self, longest: Duration) -> Duration {
        Duration::from_micros(self.random.below(longest.as_micros() as u64 + 1))
    }

    pub(super) fn note(&mut self, node: usize, kind: &'static str, subject: u64, content: u64) {
        self.trace.record(TraceEntry { at: self.now, node, kind, subject, content });
    }

    pub(super) fn breaks(&mut self, promise: &'static str, what: String) {
        self.broken.push(Violation { property: promise, detail: what });
    }

    /// Lets the next thing happen, if it happens by `until`.
    pub(super) fn step(&mut self, until: Time) -> bool {
        let due = self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= until);
        if !due || !self.broken.is_empty() {
            self.now = self.now.max(until);
            return false;
        }
        let Some(((at, _), happening)) = self.queue.pop_first() else { return false };
        self.now = self.now.max(at);
        if self.trace.events() > MAX_EVENTS {
            self.breaks("bounded work", format!("more than {MAX_EVENTS} events"));
            return false;
        }
        match happening.node() {
            Some(node) if self.stations[node].paused_until > self.now => {
                if matches!(happening, Happening::Deliver { kind: "forward", .. }) {
                    self.last_straggler = self.last_straggler.max(self.stations[node].paused_until);
                }
                self.schedule(self.stations[node].paused_until, happening);
            }
            _ => self.happen(happening),
        }
        true
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Deliver { to, from, kind, parcel } => self.deliver(to, from, kind, &parcel),
            Happening::Tick { node, boot } => self.tick(node, boot),
            Happening::Flush { node, boot } => self.flush(node, boot),
            Happening::Flushed { node, boot, answers } => self.flushed(node, boot, answers),
            Happening::Renewed { node, boot, before, actor } => self.renewed(node, boot, (before, actor)),
            Happening::Maintain { node, boot } => self.maintain(node, boot),
            Happening::Scrub { node, boot } => self.scrub(node, boot),
            Happening::ReadDone { node, boot, shard, id, place } => {
                if self.is_current(node, boot) {
                    let answer = self.read(node, place);
                    self.feed(node, Input::Store { shard, id, response: answer });
                }
            }
            Happening::ListDone { node, boot, id, query, partitions } => {
                self.listed(node, boot, id, &query, &partitions)
            }
            Happening::Ask { node, boot, asked } => {
                if self.is_current(node, boot) {
                    self.feed(node, *asked);
                }
            }
            Happening::Overdue { request } => self.overdue(request),
            Happening::Hear { to, from, gossip } => self.hear(to, from, gossip),
            Happening::ControlTick { node, boot } => self.control_tick(node, boot),
            Happening::Detect { node } => self.detect(node),
            Happening::Watch { node } => {
                self.detect(node);
                self.measure(node);
                self.resume_transfers(node);
                self.look_after_the_dead(node);
                self.watch(node);
            }
            Happening::Control { node, boot, input } => {
                if self.is_current(node, boot) {
                    self.control(node, *input);
                }
            }
            Happening::LayoutsDurable { node, boot, state } => self.layouts_durable(node, boot, *state),
            Happening::ChangeLayout => self.change_layout(),
            Happening::Seal => self.ask_for_seal(),
            Happening::ChangePolicy => self.change_policy(),
            Happening::Client { client } => self.client(client),
            Happening::Restart { node } => self.restart(node),
            Happening::Disturb => self.disturb(),
            Happening::Mend => {
                self.note(NO_NODE, "mend", 0, 0);
                self.network.heal_partitions();
            }
            Happening::RepairDisk { node } => self.stations[node].machine.set_faults(DiskFaults::default()),
        }
    }

    pub(super) fn is_current(&self, node: usize, boot: u64) -> bool {
        self.stations[node].boot == boot && self.stations[node].running.is_some()
    }

    // -- Processes

    /// Opens the disk and starts a process, unless one runs.
    pub(super) fn restart(&mut self, node: usize) {
        if self.is_buried(node) || self.stations[node].running.is_some() {
            return;
        }
        self.stations[node].boot += 1;
        self.stations[node].told = self.everyone();
        let boot = self.boot_of(node);
        let station = &mut self.stations[node];
        station.offset = boot.epoch % 1_000_000_000;
        let before = station.machine.arming();
        let (number, process) = (station.boot, station.machine.boot(&boot));
        self.note_strike(node, before);
        self.note(node, "boot", number, process.is_some().into());
        let Some(mut process) = process else {
            self.tally.count("boot failed");
            self.stations[node].machine.set_faults(DiskFaults::default());
            self.cut_power(node);
            self.after(Duration::from_millis(500), Happening::Restart { node });
            return;
        };
        if let Some(reason) = process.rotation_reason() {
            self.tally.count(&format!("opening: {reason:?}"));
        }
        if process.has_quarantined_segment() {
            self.tally.count("opening: a segment set aside");
        }
        for (partition, dots) in process.take_recovered() {
            self.copies.recovered(node, partition, &dots);
            self.workload.recovered(node, &dots, |key| self.layout.partitioning.of(key) == partition);
        }
        self.stations[node].running = Some(Running::new(process));
        self.equip(node);
        self.detect(node);
        self.plan_tick(node);
        self.rotten_at_boot(node);
        self.plan_compaction(node);
        self.plan_scrub(node, 1);
    }

    fn boot_of(&mut self, node: usize) -> BootOptions {
        let is_born = self.first.node(self.layout.nodes[node].id).is_some() && !self.stations[node].disk_lost;
        let newborn = if is_born { EmptyDisk::Complete } else { EmptyDisk::Bootstrapping };
        BootOptions {
            node: self.layout.nodes[node].id,
            epoch: self.random.u64(),
            actor: self.random.u64(),
            shards: self.swarm.shards,
            seed: self.random.u64(),
            view: self.first_view(node),
            empty_disk: newborn,
            timings: self.swarm.node_config(),
            segment_bytes: self.swarm.segment_bytes,
            durability: self.swarm.durability,
        }
    }

    /// The process ends: what it had not been told is lost, and its clients hear nothing.
    pub(super) fn kill(&mut self, node: usize) {
        let Some(running) = self.stations[node].running.take() else { return };
        for step in [running.upkeep, running.scrubbing].into_iter().flatten() {
            self.tally.count(&format!("{step}, then the process ends"));
        }
        self.note(node, "process ends", self.stations[node].boot, 0);
        self.stations[node].paused_until = Time(0);
        for request in self.requests.abandon_all(node) {
            if let Some(client) = self.workload.abandoned(request, self.now) {
                self.go_on(client);
            }
        }
    }

    fn tick(&mut self, node: usize, boot: u64) {
        let now = self.now;
        let due = self.is_current(node, boot) && self.stations[node].running.as_ref().is_some_and(|r| r.tick_at <= now);
        if due {
            if let Some(running) = &mut self.stations[node].running {
                running.tick_at = Time::NEVER;
            }
            self.feed(node, Input::Tick);
        }
    }

    /// Asks a process when it wants to be woken. Never at the very instant again: time must pass.
    fn plan_tick(&mut self, node: usize) {
        let (now, station) = (self.now, &mut self.stations[node]);
        let Some(deadline) = station.running.as_ref().map(|running| running.process.deadline()) else { return };
        let at = station.world_time(deadline);
        let Some(running) = &mut station.running else { return };
        if at == Time::NEVER || running.tick_at <= at {
            return;
        }
        let at = at.max(now + Duration::from_micros(10));
        if at < running.tick_at {
            running.tick_at = at;
            let boot = station.boot;
            self.schedule(at, Happening::Tick { node, boot });
        }
    }

    /// Hands an input to a process and does what it asks for, until it asks for nothing at once.
    pub(super) fn feed(&mut self, node: usize, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop_front() {
            let now = self.stations[node].now(self.now);
            let Some(running) = &mut self.stations[node].running else { return };
            if let Input::Corrupted(partitions) = &input {
                running.damaged.extend(partitions);
            }
            running.process.handle(now, input, &mut effects);
            for effect in effects.drain(..) {
                self.perform(node, effect, &mut inputs);
            }
        }
        self.plan_tick(node);
    }

    fn perform(&mut self, node: usize, effect: Effect, inputs: &mut VecDeque<Input>) {
        match effect {
            Effect::Send { to, message } => {
                if let Message::Replicate { request, state, dots, .. } = &message {
                    self.workload.replicated(state, dots);
                    if to.len() > 1 && *request == 0 {
                        self.tally.count("read repair: several others");
                    }
                }
                self.send(node, &to, message)
            }
            Effect::Append { shard, id, record } => {
                let Some(running) = &mut self.stations[node].running else { return };
                if running.voided.contains(&shard) {
                    return running.refused.push((shard, id));
                }
                running.queue.push_back(Queued::Append(shard, id, Box::new(record)));
                self.note(node, "append", id, shard as u64);
                self.plan_flush(node);
            }
            Effect::Read { shard, id, place, .. } => self.begin_read(node, shard, id, place, inputs),
            Effect::RotateActor { actor } => {
                let Some(running) = &mut self.stations[node].running else { return };
                running.queue.push_back(Queued::Renew(actor));
                self.note(node, "renew", 0, 0);
                self.plan_flush(node);
            }
            Effect::List { id, query, partitions } => {
                let (boot, delay) = (self.stations[node].boot, self.storage_delay(node));
                self.after(delay, Happening::ListDone { node, boot, id, query, partitions });
            }
            Effect::Resume { shard } => {
                if let Some(running) = &mut self.stations[node].running {
                    running.voided.remove(&shard);
                }
                self.note(node, "resume", shard as u64, 0);
            }
            Effect::Respond { request, outcome } => self.answer(node, request, outcome.split_explanation().0),
            Effect::Drained { shard, revision } => self.control_later(node, ControlInput::Drained { shard, revision }),
            Effect::Bootstrapped { shard, revision, version } => {
                self.control_later(node, ControlInput::Bootstrapped { shard, revision, version });
            }
            Effect::Closed { shard, version } => self.control_later(node, ControlInput::Closed { shard, version }),
            Effect::ActorGcNeeded { .. } => self.control_later(node, ControlInput::ActorGcNeeded),
            Effect::Event(notice) => self.tally.count(&format!("{notice:?}")),
        }
    }

    // -- Storage

    pub(super) fn storage_delay(&mut self, node: usize) -> Duration {
        let station = &self.stations[node];
        let longest = if station.slow_until > self.now { station.slow_by } else { Duration::ZERO };
        let extra = self.up_to(longest);
        self.up_to(self.swarm.flush_delay) + extra
    }

    pub(super) fn plan_flush(&mut self, node: usize) {
        let delay = self.storage_delay(node);
        let station = &mut self.stations[node];
        let Some(running) = &mut station.running else { return };
        if !running.flushing && !running.queue.is_empty() {
            running.flushing = true;
            let boot = station.boot;
            self.after(delay, Happening::Flush { node, boot });
        }
    }

    fn flush(&mut self, node: usize, boot: u64) {
        if !self.is_current(node, boot) {
            return;
        }
        let before = self.stations[node].machine.arming();
        let Some(running) = &mut self.stations[node].running else { return };
        if matches!(running.queue.front(), Some(Queued::Renew(_))) {
            return self.renew(node, before);
        }
        let flushing = running.flush(&mut self.random);
        self.note_strike(node, before);
        match flushing {
            Flushing::Answered(answers, durable) => {
                for record in &durable {
                    self.copies.durable(node, record);
                    self.workload.stored(node, record);
                }
                self.note(node, "flush", answers.len() as u64, 0);
                if answers.iter().any(|(_, _, answer)| matches!(answer, StoreResponse::AppendFailed)) {
                    self.tally.count("disk: append refused");
                }
                let delay = self.up_to(self.swarm.flush_delay / 4);
                self.after(delay, Happening::Flushed { node, boot, answers });
            }
            Flushing::Poisoned => self.poisoned(node),
        }
    }

    fn flushed(&mut self, node: usize, boot: u64, answers: Answers) {
        for (shard, id, answer) in answers {
            if !self.is_current(node, boot) {
                return;
            }
            self.note(node, "stored", id, shard as u64);
            self.feed(node, Input::Store { shard, id, response: answer });
        }
        self.refuse(node);
        if let Some(running) = &mut self.stations[node].running {
            running.flushing = false;
        }
        self.plan_flush(node);
    }

    /// Answers of a shard come in the order of its appends: those of a voided shard after the flush that voided it.
    fn refuse(&mut self, node: usize) {
        let refused = self.stations[node].running.as_mut().map(|running| std::mem::take(&mut running.refused));
        for (shard, id) in refused.unwrap_or_default() {
            self.feed(node, Input::Store { shard, id, response: StoreResponse::AppendFailed });
        }
    }

    fn begin_read(&mut self, node: usize, shard: usize, id: u64, place: RecordLocation, inputs: &mut VecDeque<Input>) {
        self.note(node, "read", id, u64::from(place.offset));
        let slow = self.stations[node].slow_until > self.now;
        if !slow && self.random.chance(0.7) {
            let answer = self.read(node, place);
            inputs.push_back(Input::Store { shard, id, response: answer });
            return;
        }
        let (boot, delay) = (self.stations[node].boot, self.storage_delay(node));
        self.after(delay, Happening::ReadDone { node, boot, shard, id, place });
    }

    fn read(&mut self, node: usize, place: RecordLocation) -> StoreResponse {
        let running = self.stations[node].running.as_mut();
        let record = running.and_then(|running| running.process.read(place));
        if record.is_none() {
            self.tally.count("disk: read failed");
        }
        record.map_or(StoreResponse::ReadFailed, |record| StoreResponse::Read(Arc::new(record)))
    }

    // -- Network

    pub(super) fn send(&mut self, from: usize, to: &[NodeId], message: Message) {
        let (kind, content) = (kind_of(&message), fingerprint(&message));
        let parcel = match Packet::pack(message, self.swarm.encoding) {
            Ok(parcel) => parcel,
            Err(what) => return self.breaks("messages survive their encoding", what),
        };
        for id in to {
            let Some(&to) = self.numbers.get(id) else {
                self.breaks("messages go to members", format!("node {from} sends a {kind} to {id}"));
                continue;
            };
            self.note(from, kind, to as u64, content);
            let (arrivals, mishap) = self.network.route(self.now, (from, to), kind);
            if let Some(mishap) = mishap {
                self.tally.count(&format!("message: {mishap:?}"));
            }
            if kind == "forward" {
                self.last_straggler = arrivals.iter().copied().fold(self.last_straggler, Time::max);
            }
            for at in arrivals {
                self.schedule(at, Happening::Deliver { to, from, kind, parcel: parcel.clone() });
            }
        }
    }

    fn deliver(&mut self, to: usize, from: usize, kind: &'static str, parcel: &Packet) {
        if self.stations[to].running.is_none() {
            return;
        }
        self.note(to, kind, from as u64, u64::MAX);
        let message = parcel.unpack();
        match &message {
            Ok(Message::Replicate { key, state, .. }) => self.workload.delivered(to, key, state),
            Ok(Message::ReadResponse { reply: ReadReply::State(state), .. }) => {
                self.workload.read_response_delivered(to, state)
            }
            Ok(Message::PullResponse { objects, .. }) => {
                objects.iter().for_each(|o| self.workload.delivered(to, &o.key, &o.state))
            }
            _ => {}
        }
        match message {
            Ok(message @ (Message::Layout(_) | Message::Policy(_))) => self.agree(to, from, message),
            Ok(message) => self.feed(to, Input::Message { from: self.layout.nodes[from].id, message }),
            Err(what) => self.breaks("messages survive their encoding", what),
        }
    }
}
