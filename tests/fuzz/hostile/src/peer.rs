//! Fuzz target for messages from an authenticated peer to a node that has data and client requests.

use super::Target;
use super::frames::message;
use crate::support::memory::within;
use crate::support::messages::{key, layouts, messages};
use crate::support::pieces::{joined, pieces};
use dunlin::base::{NodeId, Now, Time, WallTime};
use dunlin::causal::Actor;
use dunlin::control::{ClusterTime, Confirmation, LiveLayouts, PeerState, StoreCheck, View};
use dunlin::node::{Effect, Input, Node, NodeConfig, NodeOptions, StoreResponse};
use dunlin::replication::{Command, Condition, Message, NewContent, Operation, Options, Quorum};
use dunlin::store::{Record, RecordLocation, Recovered, Sequence};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of messages taken from one input.
const MAX_MESSAGES: usize = 8;

/// Memory allowed for processing one input.
const MEMORY_BYTES: usize = 32 << 20;

/// Time within which every client request must get a response, even if no peer responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const ME: NodeId = NodeId(1);

/// Checks that no peer message makes the node panic or exceed its memory limit, and that every client request gets
/// exactly one response.
pub const PEER: Target = Target { name: "peer", check, seeds };

fn check(bytes: &[u8]) {
    let received: Vec<Message> = pieces(bytes).into_iter().take(MAX_MESSAGES).filter_map(message).collect();
    within(MEMORY_BYTES, || {
        let mut node = TestNode::new();
        node.request(write("before"));
        for (number, message) in received.into_iter().enumerate() {
            node.handle(Input::Message { from: NodeId(2 + number as u64 % 2), message });
            node.wait(Duration::from_millis(100));
        }
        node.request(write("after"));
        node.request(Operation::Get);
        node.wait(RESPONSE_TIMEOUT);
        assert_eq!(
            node.responses,
            (1..=node.requests).map(|request| (request, 1)).collect(),
            "each request must get exactly one response"
        );
    });
}

fn write(value: &str) -> Operation {
    let content = NewContent {
        value: value.to_owned().into(),
        content_type: String::new(),
        metadata: Vec::new(),
        ttl_ms: None,
        chunks: None,
    };
    Operation::Write { content: Some(content), seen: None, condition: Condition::Always }
}

/// A node whose log operations complete immediately. Its peers are up but send only the messages in the input.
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
        let options = NodeOptions { node: ME, boot_id: 1, shards: 1, seed: 1, config: NodeConfig::default() };
        let node = Node::new(
            options,
            Arc::new(View {
                me: ME,
                namespaces: Arc::default(),
                confirmation: Confirmation::Confirmed,
                time: ClusterTime::default(),
                store_check: StoreCheck::Confirmed,
                checked_by: (0..10).map(NodeId).collect(),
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

    /// Advances the clock and fires the node's timers.
    fn wait(&mut self, duration: Duration) {
        let end = self.now.time + duration;
        while self.node.deadline() <= end {
            // Advance by at least 1 ms, so that a deadline in the past cannot cause an endless loop.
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

    /// Executes an effect and returns the input that completes it, if any.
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

/// Returns each kind of message alone, and sequences of several messages.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let encoded: Vec<Vec<u8>> = messages().iter().map(|message| rmp_serde::to_vec(message).unwrap()).collect();
    let rows = encoded.chunks(MAX_MESSAGES).map(joined).collect::<Vec<_>>();
    let rows = rows.into_iter().enumerate().map(|(number, bytes)| (format!("row-{number}"), bytes));
    let single = encoded.iter().cloned().enumerate().map(|(number, bytes)| (format!("message-{number:02}"), bytes));
    single.chain(rows).collect()
}
