//! A hand-driven test cluster. Each test decides which logs are flushed, which messages arrive and when time passes.

mod commands;
mod restarts;

pub(super) use commands::{CommandExt, delete, failure, get, increment, put, put_sibling, values, written};

use crate::control::{ActorGcMode, ClusterTime, Confirmation, LiveLayouts, OwnerTable, PeerState, StoreCheck, View};
use crate::node::{
    Effect, Input, Node, NodeConfig, NodeEvent, NodeOptions, NodeStatus, PartitionReport, ReadKind, StoreResponse,
    WaitTarget,
};
use crate::replication::{
    Command, Condition, KeyRequest, ListCommand, Message, Outcome, StrongCommand, StrongOperation,
};
use dunlin_model::base::{ClusterId, ClusterVersion, Key, NodeId, Now, Time, WallTime};
use dunlin_model::causal::{Actor, entry_hash};
use dunlin_model::ring::{Layout, LayoutNode, PartitionId, Partitioning};
use dunlin_store::{
    Body, KeyPage, KeyQuery, LostRecord, MemoryDisk, OpenOutcome, PageEnd, PartitionTable, PreviousEntry, Reader,
    Record, RecordLocation, RecordOwner, Recovered, Relocation, RotationReason, Sequence,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Long enough that rounds run only when a test calls [`Scene::anti_entropy`].
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(360);

/// The only partition of most scenes.
pub(super) const PARTITION: PartitionId = PartitionId(0);

/// The segment id of all in-memory logs.
const SEGMENT: u32 = u32::MAX;

/// Nodes with their logs, the messages in flight, and the responses to clients.
pub(super) struct Scene {
    layout: Arc<Layout>,
    nodes: BTreeMap<NodeId, TestNode>,
    in_flight: Vec<Packet>,
    responses: BTreeMap<u64, Vec<Outcome>>,
    now: Now,
    next_request: u64,
    costs: Costs,
    generation: u64,
    shards: BTreeMap<NodeId, usize>,
    /// The configuration for nodes that start from now on.
    pub(super) config: NodeConfig,
}

/// One node and its disk.
struct TestNode {
    node: Node,
    log: Vec<Record>,
    /// Number of records at the start of the log that compaction has removed.
    gone: usize,
    appends: VecDeque<(usize, u64, Record)>,
    reads: VecDeque<(usize, u64, RecordLocation)>,
    read_kinds: Vec<ReadKind>,
    lists: VecDeque<(u64, KeyQuery, Vec<PartitionId>)>,
    read_mode: ReadMode,
    /// The records written before the last clean restart.
    stored: Option<Reader<MemoryDisk>>,
    resumed: usize,
    /// Indexes of the records that fail to read.
    lost: BTreeSet<usize>,
    /// Actor rotations that were requested but not completed.
    rotations: Vec<Actor>,
    events: Vec<NodeEvent>,
    drained: Vec<u64>,
    bootstrapped: Vec<u64>,
    closed: Vec<u64>,
    gc_requests: usize,
    store_check: StoreCheck,
    /// The rollbacks that the node has reported as handled.
    resyncs: Vec<u32>,
    down: Vec<NodeId>,
    /// The node's live layouts, if they differ from the scene's first layout.
    layouts: Option<Arc<LiveLayouts>>,
}

/// When a disk completes reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    Immediate,
    Deferred,
}

/// A message in flight.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message,
}

/// The work of all nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Costs {
    pub(super) allocations: u64,
    pub(super) messages: u64,
}

impl Scene {
    /// Returns the work since the last call.
    pub(super) fn take_costs(&mut self) -> Costs {
        std::mem::take(&mut self.costs)
    }

    /// Creates `nodes` nodes with one partition and N = 3 at most. All are up, complete and idle.
    pub(super) fn of(nodes: u64) -> Self {
        Self::with_shards(&vec![1; nodes as usize])
    }

    /// Creates one node per entry, with that many shards.
    pub(super) fn with_shards(shards: &[usize]) -> Self {
        Self::new(1, shards)
    }

    /// Like [`Scene::with_shards`], with `partitions` partitions.
    pub(super) fn new(partitions: u32, shards: &[usize]) -> Self {
        let nodes = (1..=shards.len() as u64).map(LayoutNode::numbered).collect();
        let layout = Layout::first(ClusterId(1), Partitioning::new(partitions).unwrap(), 3, nodes).unwrap();
        Self::with_layout(layout, shards)
    }

    /// Creates a cluster in zones that are 60 ms apart. Each character of `zones` is the zone of one node.
    pub(super) fn in_zones(zones: &str, replicas: usize) -> Self {
        let nodes =
            zones.chars().zip(1..).map(|(zone, id)| LayoutNode { zone: zone.into(), ..LayoutNode::numbered(id) });
        let layout = Layout::first(ClusterId(1), Partitioning::new(1).unwrap(), replicas, nodes.collect()).unwrap();
        Self::with_layout(layout, &vec![1; zones.len()])
    }

    /// Recreates a new scene without space for hints, so that a missed write reaches a replica only by repair.
    pub(super) fn without_hints(mut self) -> Self {
        self.config.hint_bytes = 0;
        self.nodes.clear();
        self.generation = 0;
        self.open_all()
    }

    /// Recreates a new scene without registers, as a migration leaves a cluster that has never had strong keys.
    pub(super) fn migrated(mut self) -> Self {
        self.layout = Arc::new(Layout { version: 2, ..Layout::clone(&self.layout) });
        self.nodes.clear();
        self.generation = 0;
        self.open_all()
    }

    /// Recreates a new scene under another cluster version.
    pub(super) fn at_version(mut self, cluster_version: ClusterVersion) -> Self {
        self.layout = Arc::new(Layout { cluster_version, ..Layout::clone(&self.layout) });
        self.nodes.clear();
        self.generation = 0;
        self.open_all()
    }

    fn with_layout(layout: Layout, shards: &[usize]) -> Self {
        let scene = Self {
            layout: Arc::new(layout),
            nodes: BTreeMap::new(),
            in_flight: Vec::new(),
            responses: BTreeMap::new(),
            now: Now { time: Time(1), wall: WallTime(1_000_000) },
            next_request: 0,
            costs: Costs::default(),
            generation: 0,
            shards: (1..).map(NodeId).zip(shards.iter().copied()).collect(),
            config: NodeConfig {
                anti_entropy_interval: ANTI_ENTROPY_INTERVAL,
                actor_gc: ActorGcMode::OnRequest,
                ..NodeConfig::default()
            },
        };
        scene.open_all()
    }

    fn open_all(mut self) -> Self {
        for id in self.shards.keys().copied().collect::<Vec<_>>() {
            self.open(id, true);
        }
        self.settle();
        self
    }

    fn open(&mut self, id: NodeId, complete: bool) {
        self.open_with(id, complete, Vec::new());
    }

    fn open_with(&mut self, id: NodeId, complete: bool, log: Vec<Record>) {
        self.open_as(id, OpenOutcome::New, complete, log);
    }

    fn open_as(&mut self, id: NodeId, opening: OpenOutcome, complete: bool, log: Vec<Record>) {
        let fresh = Actor(id.0 * 100 + self.generation + 1);
        let restored = opening == OpenOutcome::NewActor { reason: RotationReason::Restored };
        let recovered = Recovered {
            actor: if restored { fresh.provisional() } else { fresh },
            outcome: opening,
            tables: replay(&log, complete),
            hints: BTreeMap::new(),
            complete_by_default: complete,
            findings: Vec::new(),
            change_log: None,
        };
        self.start(id, recovered, log, None);
    }

    fn start(&mut self, id: NodeId, recovered: Recovered, log: Vec<Record>, stored: Option<Reader<MemoryDisk>>) {
        self.generation += 1;
        let options = NodeOptions {
            node: id,
            boot_id: self.generation,
            shards: self.shards[&id],
            seed: self.generation,
            config: self.config,
        };
        let down = self.nodes.get(&id).map(|test_node| test_node.down.clone()).unwrap_or_default();
        let layouts = self.nodes.get(&id).and_then(|test_node| test_node.layouts.clone());
        let view = self.view(id, &down);
        let view_check = view.store_check;
        let test_node = TestNode {
            node: Node::new(options, view, recovered),
            log,
            gone: 0,
            appends: VecDeque::new(),
            reads: VecDeque::new(),
            read_kinds: Vec::new(),
            lists: VecDeque::new(),
            read_mode: ReadMode::Immediate,
            stored,
            resumed: 0,
            lost: BTreeSet::new(),
            rotations: Vec::new(),
            closed: Vec::new(),
            gc_requests: 0,
            store_check: view_check,
            resyncs: Vec::new(),
            events: Vec::new(),
            drained: Vec::new(),
            bootstrapped: Vec::new(),
            down,
            layouts,
        };
        self.nodes.insert(id, test_node);
        self.feed(id, Input::Tick);
    }

    pub(super) fn view(&self, me: NodeId, down: &[NodeId]) -> Arc<View> {
        let state = |id: &NodeId| if down.contains(id) { PeerState::Down } else { PeerState::Up { boot_id: 0 } };
        let peers = self.layout.nodes.iter().map(|node| node.id).filter(|id| *id != me);
        let layouts = self.nodes.get(&me).and_then(|test_node| test_node.layouts.clone());
        let distant = self.layout.nodes.iter().filter(|node| !self.layout.is_in_zone(me, &node.zone));
        let layouts = layouts.unwrap_or_else(|| Arc::new(LiveLayouts::single(Arc::clone(&self.layout))));
        Arc::new(View {
            lacks_policies: false,
            configured_zone: String::new(),
            round_trips: distant.map(|node| (node.id, Duration::from_millis(60))).collect(),
            full: Default::default(),
            slow: Default::default(),
            me,
            namespaces: Arc::default(),
            owner_table: Arc::new(OwnerTable::new(me, &layouts)),
            layouts,
            peers: peers.map(|id| (id, state(&id))).collect(),
            confirmation: Confirmation::Confirmed,
            time: ClusterTime::default(),
            store_check: self.nodes.get(&me).map_or(StoreCheck::Confirmed, |test_node| test_node.store_check),
            checked_by: self.layout.nodes.iter().map(|node| node.id).collect(),
        })
    }

    /// Returns the layout that follows `before` and contains only `nodes`.
    pub(super) fn next_layout(&self, before: &Layout, nodes: &[NodeId]) -> Layout {
        let nodes = self.layout.nodes.iter().filter(|node| nodes.contains(&node.id)).cloned().collect();
        before.change(nodes, before.replicas).unwrap()
    }

    pub(super) fn first_layout(&self) -> Arc<Layout> {
        Arc::clone(&self.layout)
    }

    /// Gives a node new live layouts under its next revision.
    pub(super) fn set_layouts(&mut self, id: NodeId, layouts: LiveLayouts) {
        let test_node = self.test_node(id);
        let revision = test_node.layouts.as_ref().map_or(1, |before| before.revision) + 1;
        test_node.layouts = Some(Arc::new(LiveLayouts { revision, ..layouts }));
        self.publish_view(id);
    }

    /// Returns the layout versions that the node has reported as bootstrapped.
    pub(super) fn bootstrapped(&mut self, id: NodeId) -> Vec<u64> {
        self.test_node(id).bootstrapped.clone()
    }

    /// Gives a node a new result of the rollback check.
    pub(super) fn set_store_check(&mut self, id: NodeId, check: StoreCheck) {
        self.test_node(id).store_check = check;
        self.publish_view(id);
    }

    /// Returns the rollbacks that the node has reported as handled.
    pub(super) fn resyncs(&mut self, id: NodeId) -> Vec<u32> {
        self.test_node(id).resyncs.clone()
    }

    /// Returns the primaries in preference order.
    pub(super) fn primaries(&self) -> [NodeId; 3] {
        self.layout.primaries(PARTITION).try_into().unwrap()
    }

    /// Returns the fallbacks in preference order.
    pub(super) fn fallbacks<const COUNT: usize>(&self) -> [NodeId; COUNT] {
        self.layout.fallbacks(PARTITION).try_into().unwrap()
    }

    /// Marks `node` as down in the view of `by`.
    pub(super) fn down(&mut self, by: NodeId, node: NodeId) {
        self.test_node(by).down.push(node);
        self.publish_view(by);
    }

    /// Marks `node` as up in the view of `by`.
    pub(super) fn up(&mut self, by: NodeId, node: NodeId) {
        self.test_node(by).down.retain(|down| *down != node);
        self.publish_view(by);
    }

    fn publish_view(&mut self, to: NodeId) {
        let down = self.test_node(to).down.clone();
        let view = self.view(to, &down);
        self.feed(to, Input::View(view));
    }

    /// Starts a client command on `at` and returns its request id.
    pub(super) fn command(&mut self, at: NodeId, command: impl Into<KeyRequest>) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.feed(at, Input::Command { request, command: Box::new(command.into()) });
        request
    }

    /// Runs a client command until the scene is idle, and returns its outcome.
    pub(super) fn run(&mut self, at: NodeId, command: Command) -> Outcome {
        let request = self.command(at, command);
        self.settle();
        self.outcome(request).expect("the command must have an outcome once the scene is idle")
    }

    /// Lets the first primary win the ballot for conditional writes.
    pub(super) fn prepare_conditions(&mut self) {
        self.run(self.primaries()[0], delete("absent").only_if(Condition::Exists));
    }

    /// Returns a command's outcome if it has one. Panics if it has several.
    pub(super) fn outcome(&self, request: u64) -> Option<Outcome> {
        let responses = self.responses.get(&request)?;
        assert_eq!(responses.len(), 1, "a command must get exactly one response");
        responses.first().cloned()
    }

    /// Passes one input to a node and executes its effects.
    pub(super) fn feed(&mut self, at: NodeId, input: Input) {
        self.handle(at, input);
        if self.test_node(at).read_mode == ReadMode::Immediate {
            self.read(at);
            self.list(at);
        }
    }

    fn handle(&mut self, at: NodeId, input: Input) {
        // The runtime reuses this buffer, so its growth is no cost of a request.
        let mut effects = Vec::with_capacity(16);
        let now = self.now;
        let node = &mut self.test_node(at).node;
        let allocated = allocation_counter::measure(|| node.handle(now, input, &mut effects));
        self.costs.allocations += allocated.count_total;
        effects.into_iter().for_each(|effect| self.execute(at, effect));
    }

    fn execute(&mut self, at: NodeId, effect: Effect) {
        let test_node = self.nodes.get_mut(&at).unwrap();
        match effect {
            Effect::Send { to, message } => {
                self.costs.messages += to.len() as u64;
                self.in_flight.extend(to.into_iter().map(|to| Packet { from: at, to, message: message.clone() }));
            }
            Effect::Loopback(message) => self.in_flight.extend([Packet { from: at, to: at, message }]),
            Effect::Append { shard, id, record } => test_node.appends.push_back((shard, id, record)),
            Effect::Read { shard, id, location, kind } => {
                test_node.read_kinds.push(kind);
                test_node.reads.push_back((shard, id, location));
            }
            Effect::RotateActor { actor } => test_node.rotations.push(actor),
            Effect::Closed { version, .. } => test_node.closed.push(version),
            Effect::Durable { .. } => {}
            Effect::ResyncStarted { rollback, .. } => test_node.resyncs.push(rollback),
            Effect::ActorGcNeeded { .. } => test_node.gc_requests += 1,
            Effect::List { id, query, partitions } => test_node.lists.push_back((id, *query, partitions)),
            Effect::Resume { .. } => test_node.resumed += 1,
            Effect::Respond { request, outcome } => self.responses.entry(request).or_default().push(outcome),
            Effect::Drained { revision, .. } => test_node.drained.push(revision),
            Effect::Bootstrapped { version, .. } => test_node.bootstrapped.push(version),
            Effect::Event(event) => test_node.events.push(event),
        }
    }

    fn test_node(&mut self, id: NodeId) -> &mut TestNode {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Makes all of a node's appends durable, including those that it makes meanwhile.
    pub(super) fn flush(&mut self, at: NodeId) {
        while !self.test_node(at).appends.is_empty() {
            self.flush_one(at);
        }
    }

    /// Makes a node's oldest append durable.
    pub(super) fn flush_one(&mut self, at: NodeId) {
        let test_node = self.test_node(at);
        let Some((shard, id, record)) = test_node.appends.pop_front() else { return };
        test_node.log.push(record);
        let number = test_node.log.len() as u32;
        let (location, sequence) = (location_of(number), Sequence(number.into()));
        self.feed(at, Input::Store { shard, id, response: StoreResponse::Appended { location, sequence } });
    }

    /// Fails all of a node's appends in order, as a driver does until the shard resumes.
    pub(super) fn fail_appends(&mut self, at: NodeId) {
        let failing: Vec<_> = self.test_node(at).appends.drain(..).collect();
        for (shard, id, _) in failing {
            self.feed(at, Input::Store { shard, id, response: StoreResponse::AppendFailed });
        }
    }

    /// Returns how often the node has resumed after a failed append.
    pub(super) fn resumed(&mut self, at: NodeId) -> usize {
        self.test_node(at).resumed
    }

    /// Returns the records that are appended but not durable.
    pub(super) fn appended(&mut self, at: NodeId) -> Vec<Record> {
        self.test_node(at).appends.iter().map(|(_, _, record)| record.clone()).collect()
    }

    /// Makes the node's disk reads wait for [`Scene::read`] from now on.
    pub(super) fn hold_reads(&mut self, at: NodeId) {
        self.test_node(at).read_mode = ReadMode::Deferred;
    }

    /// Returns the kinds of the disk reads that a node has started since the last call.
    pub(super) fn take_read_kinds(&mut self, at: NodeId) -> Vec<ReadKind> {
        std::mem::take(&mut self.test_node(at).read_kinds)
    }

    /// Completes all of a node's disk reads.
    pub(super) fn read(&mut self, at: NodeId) {
        while let Some((shard, id, location)) = self.test_node(at).reads.pop_front() {
            let test_node = self.test_node(at);
            let number = location.offset as usize / 8 - 1;
            let there = number >= test_node.gone && !test_node.lost.contains(&number);
            let record = match &test_node.stored {
                Some(reader) if location.segment != SEGMENT => reader.read(location).ok(),
                _ => test_node.log.get(number).filter(|_| there).cloned(),
            };
            let outcome = match record {
                Some(record) => StoreResponse::Read(Arc::new(record)),
                None => StoreResponse::ReadFailed,
            };
            self.handle(at, Input::Store { shard, id, response: outcome });
        }
    }

    /// Makes a key's newest record unreadable, without notifying the node.
    pub(super) fn lose_record(&mut self, at: NodeId, key: &str) -> LostRecord {
        let test_node = self.test_node(at);
        let newest = test_node
            .log
            .iter()
            .rposition(|record| record.body.slot_key().is_some_and(|k| k.as_bytes() == key.as_bytes()));
        let number = newest.expect("the key must have a record");
        test_node.lost.insert(number);
        let Record { partition, body } = &test_node.log[number];
        let Body::Object { key, object, .. } = body else { panic!("the record must be an object") };
        let (owner, entry_hash) = (RecordOwner::Key(key.clone()), entry_hash(key, &object.versions));
        LostRecord { partition: *partition, owner, location: location_of(number as u32 + 1), entry_hash }
    }

    /// Makes the node's newest hint unreadable, without notifying the node.
    pub(super) fn lose_hint(&mut self, at: NodeId) -> LostRecord {
        let test_node = self.test_node(at);
        let number = test_node
            .log
            .iter()
            .rposition(|record| matches!(record.body, Body::Hint(_)))
            .expect("the node must hold a hint");
        test_node.lost.insert(number);
        let (owner, location) = (RecordOwner::Hint(Sequence(number as u64 + 1)), location_of(number as u32 + 1));
        LostRecord { partition: test_node.log[number].partition, owner, location, entry_hash: 0 }
    }

    /// Completes the node's pending actor rotation with `actor`.
    pub(super) fn complete_rotation_with(&mut self, at: NodeId, actor: Actor) {
        assert_eq!(std::mem::take(&mut self.test_node(at).rotations).len(), 1, "exactly one rotation must be pending");
        self.feed(at, Input::ActorRotated { actor });
    }

    /// Completes the node's pending actor rotations with the actors that it requested.
    pub(super) fn complete_rotations(&mut self, at: NodeId) {
        for actor in std::mem::take(&mut self.test_node(at).rotations) {
            self.feed(at, Input::ActorRotated { actor });
        }
    }

    /// Returns the layout revisions that the node has reported as drained.
    pub(super) fn drained(&mut self, at: NodeId) -> Vec<u64> {
        self.test_node(at).drained.clone()
    }

    /// Returns the layout versions that the node has reported as closed.
    pub(super) fn closed(&mut self, at: NodeId) -> Vec<u64> {
        self.test_node(at).closed.clone()
    }

    /// Returns a copy of the node's log, as a backup.
    pub(super) fn log(&mut self, at: NodeId) -> Vec<Record> {
        self.test_node(at).log.clone()
    }

    /// Returns how often the node has requested actor GC.
    pub(super) fn gc_requests(&mut self, at: NodeId) -> usize {
        self.test_node(at).gc_requests
    }

    /// Returns whether the node still considers a lost record current.
    pub(super) fn is_current(&mut self, at: NodeId, lost: &LostRecord) -> bool {
        self.test_node(at).node.is_current(lost.partition, &lost.owner, lost.location)
    }

    /// Returns the partition table that replaying the node's log produces.
    pub(super) fn replayed(&mut self, at: NodeId) -> PartitionTable {
        replay(&self.test_node(at).log, true).remove(&PARTITION).unwrap_or_default()
    }

    /// Completes all of a node's local listings.
    pub(super) fn list(&mut self, at: NodeId) {
        while let Some((id, query, partitions)) = self.test_node(at).lists.pop_front() {
            let page = page_of(&self.test_node(at).log, &query, &partitions);
            self.feed(at, Input::Listed { id, page: Some(Box::new(page)) });
        }
    }

    /// Fails all of a node's local listings.
    pub(super) fn fail_lists(&mut self, at: NodeId) {
        while let Some((id, ..)) = self.test_node(at).lists.pop_front() {
            self.feed(at, Input::Listed { id, page: None });
        }
    }

    /// Starts a transaction request on `at` and returns its request id.
    pub(super) fn strong_command(&mut self, at: NodeId, operation: StrongOperation) -> u64 {
        self.start_strong(at, StrongCommand::new(operation, 2_000))
    }

    pub(super) fn start_strong(&mut self, at: NodeId, command: StrongCommand) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.feed(at, Input::Strong { request, command: command.into() });
        request
    }

    /// Starts a client listing on `at` and returns its request id.
    pub(super) fn list_command(&mut self, at: NodeId, command: ListCommand) -> u64 {
        self.next_request += 1;
        let request = self.next_request;
        self.feed(at, Input::List { request, command: Box::new(command) });
        request
    }

    /// Copies every current record to a new location and removes all old records.
    pub(super) fn compact(&mut self, at: NodeId) {
        let test_node = self.test_node(at);
        let mut moved = Vec::new();
        for number in test_node.gone..test_node.log.len() {
            let record = test_node.log[number].clone();
            let (partition, from) = (record.partition, location_of(number as u32 + 1));
            let owner = match &record.body {
                Body::Object { key, .. } => RecordOwner::Key(key.clone()),
                Body::Hint(_) => RecordOwner::Hint(Sequence(number as u64 + 1)),
                _ => continue,
            };
            if test_node.node.is_current(partition, &owner, from) {
                test_node.log.push(record);
                moved.push(Relocation { partition, owner, from, to: location_of(test_node.log.len() as u32) });
            }
        }
        test_node.gone = test_node.log.len() - moved.len();
        self.feed(at, Input::Relocated(moved));
    }

    /// Fails all of a node's disk reads.
    pub(super) fn fail_reads(&mut self, at: NodeId) {
        let failing: Vec<_> = self.test_node(at).reads.drain(..).collect();
        for (shard, id, _) in failing {
            self.feed(at, Input::Store { shard, id, response: StoreResponse::ReadFailed });
        }
    }

    /// Returns the number of disk reads in flight.
    pub(super) fn reads_waiting(&mut self, at: NodeId) -> usize {
        self.test_node(at).reads.len()
    }

    /// Returns the messages in flight from one node to another.
    pub(super) fn packets(&self, from: NodeId, to: NodeId) -> Vec<Packet> {
        self.in_flight.iter().filter(|packet| (packet.from, packet.to) == (from, to)).cloned().collect()
    }

    /// Returns the recipients of the messages in flight from `from`.
    pub(super) fn recipients(&self, from: NodeId) -> Vec<NodeId> {
        self.in_flight.iter().filter(|packet| packet.from == from).map(|packet| packet.to).collect()
    }

    /// Delivers the messages that are in flight from one node to another.
    pub(super) fn deliver(&mut self, from: NodeId, to: NodeId) {
        for packet in self.lose(from, to) {
            self.deliver_packet(packet);
        }
    }

    /// Delivers one message, which may be a duplicate.
    pub(super) fn deliver_packet(&mut self, packet: Packet) {
        self.feed(packet.to, Input::Message { from: packet.from, message: packet.message });
    }

    pub(super) fn wall_clock(&self) -> WallTime {
        self.now.wall
    }

    /// Sets the wall clock of all nodes.
    pub(super) fn set_wall_clock(&mut self, wall: WallTime) {
        self.now.wall = wall;
    }

    /// Drops and returns the messages in flight from one node to another.
    pub(super) fn lose(&mut self, from: NodeId, to: NodeId) -> Vec<Packet> {
        let (lost, kept) = self.in_flight.drain(..).partition(|packet| (packet.from, packet.to) == (from, to));
        self.in_flight = kept;
        lost
    }

    /// Drops all messages in flight to or from a node.
    pub(super) fn isolate(&mut self, node: NodeId) {
        self.in_flight.retain(|packet| packet.from != node && packet.to != node);
    }

    /// Flushes logs and delivers messages until the scene is idle. No time passes.
    pub(super) fn settle(&mut self) {
        self.settle_without(&[]);
    }

    /// Like [`Scene::settle`], but drops all messages to and from the nodes in `cut_off`.
    pub(super) fn settle_without(&mut self, cut_off: &[NodeId]) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().filter(|id| !cut_off.contains(id)).collect();
        for _ in 0..1000 {
            cut_off.iter().for_each(|id| self.isolate(*id));
            ids.iter().for_each(|id| self.flush(*id));
            cut_off.iter().for_each(|id| self.isolate(*id));
            if self.in_flight.is_empty() {
                return;
            }
            std::mem::take(&mut self.in_flight).into_iter().for_each(|packet| self.deliver_packet(packet));
        }
        panic!("the scene did not become idle");
    }

    /// Advances time from deadline to deadline, without flushing logs or delivering messages.
    pub(super) fn wait(&mut self, ms: u64) {
        let end = self.now.time + Duration::from_millis(ms);
        while self.now.time < end {
            let next = self.nodes.values().map(|test_node| test_node.node.deadline()).min().unwrap_or(end);
            let next = next.max(Time(self.now.time.0 + 1)).min(end);
            self.now.wall.0 += next.0 / 1000 - self.now.time.0 / 1000;
            self.now.time = next;
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.feed(id, Input::Tick);
            }
        }
    }

    /// Advances time until every node has started an anti-entropy round. No message is delivered. Time jumps, because a
    /// disk would count as stalled if a vote waited for it that long.
    pub(super) fn start_round(&mut self) {
        let jump = Duration::from_secs(500);
        self.now = Now { time: self.now.time + jump, wall: WallTime(self.now.wall.0 + jump.as_millis() as u64) };
        self.nodes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.feed(id, Input::Tick));
    }

    /// Advances time like [`Scene::wait`] and returns how many wake-ups the node requested.
    pub(super) fn wake_ups(&mut self, at: NodeId, seconds: u64) -> usize {
        let mut deadlines = BTreeSet::new();
        for _ in 0..seconds * 100 {
            let deadline = self.test_node(at).node.deadline();
            self.wait(10);
            deadlines.extend(Some(deadline).filter(|deadline| *deadline <= self.now.time));
        }
        deadlines.len()
    }

    /// Sets the anti-entropy interval for nodes that start from now on.
    pub(super) fn set_anti_entropy_interval(&mut self, interval: Duration) {
        self.config.anti_entropy_interval = interval;
    }

    /// Runs enough anti-entropy rounds for all nodes to compare with each other.
    pub(super) fn anti_entropy(&mut self) {
        for _ in 0..8 {
            self.start_round();
            self.settle();
        }
    }

    /// Returns how often the node has reported an event.
    pub(super) fn event_count(&mut self, at: NodeId, event: NodeEvent) -> usize {
        self.test_node(at).events.iter().filter(|seen| **seen == event).count()
    }

    /// Returns the node's durable state of [`PARTITION`].
    pub(super) fn report(&mut self, at: NodeId) -> PartitionReport {
        self.report_of(at, PARTITION)
    }

    /// Returns the number of clients' keys that a node stores.
    pub(super) fn key_count(&mut self, at: NodeId) -> usize {
        let partitions = self.first_layout().partitioning.all();
        let node = &self.test_node(at).node;
        partitions.filter_map(|partition| node.partition_report(partition)).map(|report| report.keys).sum()
    }

    pub(super) fn report_of(&mut self, at: NodeId, partition: PartitionId) -> PartitionReport {
        self.test_node(at).node.partition_report(partition).unwrap()
    }

    pub(super) fn status(&mut self, at: NodeId) -> NodeStatus {
        self.test_node(at).node.status()
    }

    pub(super) fn wait_targets(&mut self, at: NodeId) -> BTreeSet<WaitTarget> {
        self.test_node(at).node.open_calls().into_iter().map(|(_, target)| target).collect()
    }

    /// Returns whether all of the node's replicas count toward read quorums.
    pub(super) fn is_complete(&mut self, at: NodeId) -> bool {
        self.test_node(at).node.status().bootstrapping.is_empty()
    }

    /// Delivers messages between two nodes only and flushes their logs, for eight round trips.
    pub(super) fn sync_pair(&mut self, requester: NodeId, source: NodeId) {
        for _ in 0..8 {
            self.deliver(requester, source);
            self.flush(source);
            self.deliver(source, requester);
            self.flush(requester);
        }
    }

    /// Returns the number of hints that the node holds for `target`.
    pub(super) fn hints(&mut self, at: NodeId, target: NodeId) -> u64 {
        let hints = self.test_node(at).node.shard(0).store().hints();
        assert_eq!(*hints.by_target(), hints.recount());
        self.test_node(at).node.status().hints.get(&target).map_or(0, |(count, _)| *count)
    }

    /// Returns the node's current actor.
    pub(super) fn actor(&mut self, at: NodeId) -> Actor {
        self.test_node(at).node.shard(0).actor()
    }

    /// Asserts that no command, disk read or pull is in flight.
    pub(super) fn assert_idle(&mut self) {
        for (id, test_node) in &self.nodes {
            for at in 0..self.shards[id] {
                let shard = test_node.node.shard(at);
                assert!(shard.is_idle(), "shard {at} of {id:?} has work in flight");
            }
        }
    }
}

/// Replays a log into partition tables.
fn replay(log: &[Record], complete: bool) -> BTreeMap<PartitionId, PartitionTable> {
    let mut tables: BTreeMap<PartitionId, PartitionTable> = BTreeMap::new();
    let mut slots: BTreeMap<(PartitionId, Key), PreviousEntry> = BTreeMap::new();
    for (record, number) in log.iter().zip(1u32..) {
        let table = tables.entry(record.partition).or_default();
        let before = record.body.slot_key().and_then(|key| slots.get(&(record.partition, key.clone())));
        let now = table.apply(record, location_of(number), &before.cloned().unwrap_or_default());
        if let Some(key) = record.body.slot_key() {
            slots.insert((record.partition, key.clone()), now);
        }
        if record.body == Body::Drop {
            slots.retain(|(partition, _), _| *partition != record.partition);
        }
    }
    for table in tables.values_mut() {
        table.complete = complete;
    }
    tables
}

fn location_of(number: u32) -> RecordLocation {
    RecordLocation { segment: SEGMENT, offset: number * 8, length: 104 }
}

/// Returns the page that a store would list: the keys whose newest record has a version.
fn page_of(log: &[Record], query: &KeyQuery, partitions: &[PartitionId]) -> KeyPage {
    let mut newest: BTreeMap<&Key, (PartitionId, bool)> = BTreeMap::new();
    for record in log {
        if let Body::Object { key, object, .. } = &record.body {
            newest.insert(key, (record.partition, !object.versions.is_empty()));
        }
    }
    let is_requested = |key: &Key| key.as_bytes().starts_with(&query.prefix) && key.as_bytes() >= query.from.as_ref();
    let live = newest
        .into_iter()
        .filter(|(key, (partition, live))| *live && partitions.contains(partition) && is_requested(key));
    let mut keys: Vec<Key> = live.map(|(key, _)| key.clone()).collect();
    if keys.len() < query.limit {
        return KeyPage { keys, reach: PageEnd::End, ..KeyPage::default() };
    }
    keys.truncate(query.limit);
    let reach = keys.last().map_or(PageEnd::End, |last| PageEnd::at(last.as_bytes()));
    KeyPage { keys, reach, ..KeyPage::default() }
}
