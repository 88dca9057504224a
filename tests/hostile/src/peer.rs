//! What an authenticated peer says to a node that has data and clients.

use super::Target;
use super::frames::message;
use super::memory::within;
use super::messages::{key, layouts, messages};
use super::pieces::{joined, pieces};
use dunlin::base::{NodeId, Now, Time, WallTime};
use dunlin::causal::Actor;
use dunlin::node::{
    Confirmation, Effect, Input, LiveLayouts, Node, NodeConfig, NodeOptions, PeerState, StoreResponse, View,
};
use dunlin::replication::{Command, Condition, Message, NewContent, Operation, Options, Quorum};
use dunlin::store::{Record, RecordLocation, Recovered, Sequence};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Messages of one input that are heard.
const MAX_MESSAGES: usize = 8;

/// What a node may hold for a handful of messages.
const MEMORY_BYTES: usize = 32 << 20;

/// Within that every client is answered, whoever is silent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const ME: NodeId = NodeId(1);

/// Whatever peers say, a node goes on, with little memory, and answers every client once.
pub const PEER: Target = Target { name: "peer", check: judge, seeds };

fn judge(bytes: &[u8]) {
    let heard: Vec<Message> = pieces(bytes).into_iter().take(MAX_MESSAGES).filter_map(message).collect();
    within(MEMORY_BYTES, || {
        let mut station = TestNode::new();
        station.request(write("before"));
        for (number, message) in heard.into_iter().enumerate() {
            station.handle(Input::Message { from: NodeId(2 + number as u64 % 2), message });
            station.wait(Duration::from_millis(100));
        }
        station.request(write("after"));
        station.request(Operation::Get);
        station.wait(RESPONSE_TIMEOUT);
        assert_eq!(
            station.responses,
            (1..=station.requests).map(|request| (request, 1)).collect(),
            "answers by request"
        );
    });
}

fn write(value: &str) -> Operation {
    let content =
        NewContent { value: value.to_owned().into(), content_type: String::new(), metadata: Vec::new(), ttl_ms: None };
    Operation::Write { content: Some(content), seen: None, condition: Condition::Always }
}

/// A node on a log that is never late. Its peers are up, and say nothing but what the input has them say.
struct TestNode {
    node: Node,
    now: Now,
    log: Vec<Arc<Record>>,
    requests: u64,
    responses: BTreeMap<u64, usize>,
}

impl TestNode {
    fn new() -> TestNode {
        let layouts = Arc::new(LiveLayouts::single(layouts()[0].clone()));
        let peers = [2, 3].map(|id| (NodeId(id), PeerState::Up { boot_id: id })).into();
        let recovered = Recovered::empty(Actor(1));
        let options = NodeOptions { node: ME, epoch: 1, shards: 1, seed: 1, config: NodeConfig::default() };
        let node = Node::new(
            options,
            Arc::new(View {
                me: ME,
                namespaces: Arc::default(),
                confirmation: Confirmation::Confirmed,
                layouts,
                peers,
            }),
            recovered,
        );
        let now = Now { time: Time(1), wall: WallTime(1 << 40) };
        TestNode { node, now, log: Vec::new(), requests: 0, responses: BTreeMap::new() }
    }

    fn request(&mut self, operation: Operation) {
        self.requests += 1;
        let options = Options { r: Quorum::Count(1), w: Quorum::Count(1), ..Options::default() };
        self.handle(Input::Command { request: self.requests, command: Command { key: key("k"), operation, options } });
    }

    /// Time passes, and the node is called when it wants to be.
    fn wait(&mut self, duration: Duration) {
        let end = self.now.time + duration;
        while self.node.deadline() <= end {
            // A deadline of now is one of a moment later: time goes on.
            self.now.time = self.node.deadline().max(self.now.time + Duration::from_millis(1));
            self.handle(Input::Tick);
        }
        self.now.time = end;
    }

    fn handle(&mut self, input: Input) {
        let mut happened = VecDeque::from([input]);
        while let Some(input) = happened.pop_front() {
            let mut effects = Vec::new();
            self.node.handle(self.now, input, &mut effects);
            happened.extend(effects.into_iter().filter_map(|effect| self.execute(effect)));
        }
    }

    /// What follows at once, if anything does.
    fn execute(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Append { shard, id, record } => {
                let place = RecordLocation { segment: 1, offset: self.log.len() as u32 * 8, length: 256 };
                self.log.push(Arc::new(record));
                let sequence = Sequence(self.log.len() as u64);
                Some(Input::Store { shard, id, response: StoreResponse::Appended { place, sequence } })
            }
            Effect::Read { shard, id, place, .. } => {
                let record = self.log.get(place.offset as usize / 8).cloned();
                Some(Input::Store {
                    shard,
                    id,
                    response: record.map_or(StoreResponse::ReadFailed, StoreResponse::Read),
                })
            }
            Effect::List { id, .. } => Some(Input::Listed { id, page: None }),
            Effect::RotateActor { actor } => Some(Input::ActorRotated { actor }),
            Effect::Respond { request, .. } => {
                *self.responses.entry(request).or_default() += 1;
                None
            }
            _ => None,
        }
    }
}

/// Each kind by itself, and some in a row.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let encoded: Vec<Vec<u8>> = messages().iter().map(|message| rmp_serde::to_vec(message).unwrap()).collect();
    let rows = encoded.chunks(MAX_MESSAGES).map(joined).collect::<Vec<_>>();
    let rows = rows.into_iter().enumerate().map(|(number, bytes)| (format!("row-{number}"), bytes));
    let single = encoded.iter().cloned().enumerate().map(|(number, bytes)| (format!("message-{number:02}"), bytes));
    single.chain(rows).collect()
}
