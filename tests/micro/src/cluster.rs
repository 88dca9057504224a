//! Nodes in one thread: what they ask for happens at once.

use super::placement::layout;
use dunlin::base::{NodeId, Now, Time, WallTime};
use dunlin::node::{
    Confirmation, Effect, Input, LiveLayouts, Node, NodeConfig, NodeOptions, PeerState, StoreResponse, View,
};
use dunlin::replication::{Command, Outcome};
use dunlin::store::{Record, RecordLocation, Recovered, Sequence};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Records that a node's log holds before the oldest makes room: far more than there are keys, each of which is written
/// again long before.
const LOG_RECORDS: u64 = 1 << 14;

/// Between two commands: 50,000 a second.
const COMMAND_INTERVAL: Duration = Duration::from_micros(20);

/// Exchanges are not what is measured, and would hit some commands and not others.
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(1 << 30);

/// Nodes that are up, complete, and idle between two commands.
pub(crate) struct Cluster {
    nodes: BTreeMap<NodeId, BenchNode>,
    /// What has happened and no node has been told yet.
    pending: VecDeque<(NodeId, Input)>,
    effects: Vec<Effect>,
    now: Now,
    commands: u64,
}

/// A node and its log.
struct BenchNode {
    node: Node,
    records: Vec<Option<Arc<Record>>>,
    appended: u64,
}

impl Cluster {
    /// 1024 partitions, N = 3 or fewer.
    pub(crate) fn of(nodes: u64) -> Self {
        let layout = Arc::new(layout(nodes));
        let station = |id: NodeId| {
            let peers = layout.nodes.iter().map(|node| node.id).filter(|peer| *peer != id);
            let peers = peers.map(|peer| (peer, PeerState::Up { boot_id: peer.0 })).collect();
            (
                id,
                BenchNode::new(Arc::new(View {
                    me: id,
                    namespaces: Arc::default(),
                    confirmation: Confirmation::Confirmed,
                    layouts: Arc::new(LiveLayouts::single(Arc::clone(&layout))),
                    peers,
                })),
            )
        };
        let stations = layout.nodes.iter().map(|node| station(node.id)).collect();
        let now = Now { time: Time(1), wall: WallTime(1 << 40) };
        Self { nodes: stations, pending: VecDeque::new(), effects: Vec::new(), now, commands: 0 }
    }

    /// Asks the first node, and lets everything happen that wants to.
    pub(crate) fn execute(&mut self, command: Command) -> Option<Outcome> {
        self.pass_time();
        self.commands += 1;
        let mut answer = None;
        self.pending.push_back((NodeId(1), Input::Command { request: self.commands, command }));
        while let Some((at, input)) = self.pending.pop_front() {
            self.handle(at, input, &mut answer);
        }
        answer
    }

    fn pass_time(&mut self) {
        let Now { time, wall } = &mut self.now;
        *time = *time + COMMAND_INTERVAL;
        wall.0 = (1 << 40) + time.0 / 1000;
        let due = self.nodes.iter().filter(|(_, station)| station.node.deadline() <= *time);
        self.pending.extend(due.map(|(id, _)| (*id, Input::Tick)));
    }

    fn handle(&mut self, at: NodeId, input: Input, answer: &mut Option<Outcome>) {
        let Some(station) = self.nodes.get_mut(&at) else { return };
        station.node.handle(self.now, input, &mut self.effects);
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Send { to, message } => {
                    let input = || Input::Message { from: at, message: message.clone() };
                    self.pending.extend(to.into_iter().map(|to| (to, input())));
                }
                Effect::Append { shard, id, record } => {
                    let answer = station.append(record);
                    self.pending.push_back((at, Input::Store { shard, id, response: answer }));
                }
                Effect::Read { shard, id, place, .. } => {
                    let answer = station.read(place);
                    self.pending.push_back((at, Input::Store { shard, id, response: answer }));
                }
                Effect::Respond { outcome, .. } => *answer = Some(outcome),
                Effect::List { .. }
                | Effect::Resume { .. }
                | Effect::RotateActor { .. }
                | Effect::Drained { .. }
                | Effect::Bootstrapped { .. }
                | Effect::Closed { .. }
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
        let options = NodeOptions { node: view.me, epoch: view.me.0, shards: 1, seed: view.me.0, config: timings };
        Self { node: Node::new(options, view, recovered), records: vec![None; LOG_RECORDS as usize], appended: 0 }
    }

    fn append(&mut self, record: Record) -> StoreResponse {
        let at = self.appended % LOG_RECORDS;
        self.appended += 1;
        if let Some(room) = self.records.get_mut(at as usize) {
            *room = Some(Arc::new(record));
        }
        let place = RecordLocation { segment: 1, offset: at as u32 * 256, length: 256 };
        StoreResponse::Appended { place, sequence: Sequence(self.appended) }
    }

    fn read(&self, place: RecordLocation) -> StoreResponse {
        let record = self.records.get(place.offset as usize / 256).cloned().flatten();
        record.map_or(StoreResponse::ReadFailed, StoreResponse::Read)
    }
}
