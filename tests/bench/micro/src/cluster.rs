//! A single-threaded cluster that executes all effects immediately, without disk or network.

use super::placement::layout;
use dunlin::base::{NodeId, Now, Time, WallTime};
use dunlin::control::{ClusterTime, Confirmation, LiveLayouts, PeerState, StoreCheck, View};
use dunlin::node::{Effect, Input, Node, NodeConfig, NodeOptions, StoreResponse};
use dunlin::replication::{Command, Outcome};
use dunlin::store::{Record, RecordLocation, Recovered, Sequence};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Capacity of a node's in-memory ring log. Every key is rewritten long before its record is overwritten.
const LOG_RECORDS: u64 = 1 << 14;

/// Simulated time between commands: 50,000 commands per second.
const COMMAND_INTERVAL: Duration = Duration::from_micros(20);

/// Effectively disables anti-entropy, which would add its cost to some commands and not to others.
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(1 << 30);

/// A cluster of healthy nodes with complete replicas, idle between commands.
pub(crate) struct Cluster {
    nodes: BTreeMap<NodeId, BenchNode>,
    /// Inputs that have not been delivered to their nodes yet.
    pending: VecDeque<(NodeId, Input)>,
    effects: Vec<Effect>,
    now: Now,
    commands: u64,
}

/// A node and its in-memory log.
struct BenchNode {
    node: Node,
    records: Vec<Option<Arc<Record>>>,
    appended: u64,
}

impl Cluster {
    /// Creates a cluster with 1,024 partitions and up to three replicas of each.
    pub(crate) fn of(nodes: u64) -> Self {
        let layout = Arc::new(layout(nodes));
        let create = |id: NodeId| {
            let peers = layout.nodes.iter().map(|node| node.id).filter(|peer| *peer != id);
            let peers = peers.map(|peer| (peer, PeerState::Up { boot_id: peer.0 })).collect();
            (
                id,
                BenchNode::new(Arc::new(View {
                    me: id,
                    namespaces: Arc::default(),
                    confirmation: Confirmation::Confirmed,
                    time: ClusterTime::default(),
                    store_check: StoreCheck::Confirmed,
                    checked_by: layout.nodes.iter().map(|node| node.id).collect(),
                    layouts: Arc::new(LiveLayouts::single(Arc::clone(&layout))),
                    peers,
                })),
            )
        };
        let nodes = layout.nodes.iter().map(|node| create(node.id)).collect();
        let now = Now { time: Time(1), wall: WallTime(1 << 40) };
        Self { nodes, pending: VecDeque::new(), effects: Vec::new(), now, commands: 0 }
    }

    /// Sends a command to the first node, runs the cluster until it is idle and returns the outcome.
    pub(crate) fn execute(&mut self, command: Command) -> Option<Outcome> {
        self.pass_time();
        self.commands += 1;
        let mut result = None;
        self.pending.push_back((NodeId(1), Input::Command { request: self.commands, command }));
        while let Some((at, input)) = self.pending.pop_front() {
            self.handle(at, input, &mut result);
        }
        result
    }

    fn pass_time(&mut self) {
        let Now { time, wall } = &mut self.now;
        *time = *time + COMMAND_INTERVAL;
        wall.0 = (1 << 40) + time.0 / 1000;
        let due = self.nodes.iter().filter(|(_, node)| node.node.deadline() <= *time);
        self.pending.extend(due.map(|(id, _)| (*id, Input::Tick)));
    }

    fn handle(&mut self, at: NodeId, input: Input, result: &mut Option<Outcome>) {
        let Some(node) = self.nodes.get_mut(&at) else { return };
        node.node.handle(self.now, input, &mut self.effects);
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Send { to, message } => {
                    let input = || Input::Message { from: at, message: message.clone() };
                    self.pending.extend(to.into_iter().map(|to| (to, input())));
                }
                Effect::Loopback(message) => self.pending.push_back((at, Input::Message { from: at, message })),
                Effect::Append { shard, id, record } => {
                    let response = node.append(record);
                    self.pending.push_back((at, Input::Store { shard, id, response }));
                }
                Effect::Read { shard, id, location, .. } => {
                    let response = node.read(location);
                    self.pending.push_back((at, Input::Store { shard, id, response }));
                }
                Effect::Respond { outcome, .. } => *result = Some(outcome),
                Effect::List { .. }
                | Effect::Resume { .. }
                | Effect::RotateActor { .. }
                | Effect::Drained { .. }
                | Effect::Bootstrapped { .. }
                | Effect::Closed { .. }
                | Effect::ResyncStarted { .. }
                | Effect::ActorGcNeeded { .. }
                | Effect::Event(_) => {}
            }
        }
    }
}

impl BenchNode {
    fn new(view: Arc<View>) -> Self {
        let recovered = Recovered::empty(super::samples::actor(view.me.0));
        let timings = NodeConfig { anti_entropy_interval: ANTI_ENTROPY_INTERVAL, ..NodeConfig::default() };
        let options = NodeOptions { node: view.me, boot_id: view.me.0, shards: 1, seed: view.me.0, config: timings };
        Self { node: Node::new(options, view, recovered), records: vec![None; LOG_RECORDS as usize], appended: 0 }
    }

    fn append(&mut self, record: Record) -> StoreResponse {
        let at = self.appended % LOG_RECORDS;
        self.appended += 1;
        if let Some(room) = self.records.get_mut(at as usize) {
            *room = Some(Arc::new(record));
        }
        let location = RecordLocation { segment: 1, offset: at as u32 * 256, length: 256 };
        StoreResponse::Appended { location, sequence: Sequence(self.appended) }
    }

    fn read(&self, location: RecordLocation) -> StoreResponse {
        let record = self.records.get(location.offset as usize / 256).cloned().flatten();
        record.map_or(StoreResponse::ReadFailed, StoreResponse::Read)
    }
}
