//! Fuzz target for messages from an authenticated peer to a node that has data and client requests.

use super::Target;
use super::frames::message;
use crate::support::memory::within;
use crate::support::messages::{
    STRONG_PREFIX, counter_messages, key, layouts, messages, page_messages, positions, strong_key,
};
use crate::support::pieces::{joined, pieces};
use crate::support::watches::watch_messages;
use dunlin_core::control::{ClusterTime, Confirmation, LiveLayouts, OwnerTable, PeerState, StoreCheck, View};
use dunlin_core::node::{Effect, Input, Node, NodeConfig, NodeOptions, StoreResponse};
use dunlin_core::replication::{
    ChangesCommand, Command, Condition, KeyPattern, LogUpdate, Message, NewContent, Operation, Options, Positions,
    Quorum, SessionBatch, StrongCommand, StrongMessage, StrongOperation, Wait, WatchMessage, WatchedKeys,
    WatchedPrefixes,
};
use dunlin_model::base::{Key, KeyPrefix, NodeId, Now, Time, WallTime};
use dunlin_model::causal::Actor;
use dunlin_model::ring::Layout;
use dunlin_store::{Record, RecordLocation, Recovered, Sequence};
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
/// exactly one response. A piece of the input that is not a message may be the positions of a forged watch cursor.
pub const PEER: Target = Target { name: "peer", check, seeds };

fn check(bytes: &[u8]) {
    let received: Vec<Message> = pieces(bytes).into_iter().take(MAX_MESSAGES).filter_map(message).collect();
    let forged = pieces(bytes).into_iter().find_map(|piece| rmp_serde::from_slice::<Positions>(piece).ok());
    within(MEMORY_BYTES, || {
        let (mut node, keys) = (TestNode::new(), [key("k"), strong_key().0]);
        node.watch(forged.clone());
        node.strong(StrongOperation::ListUnstored { prefix: STRONG_PREFIX.into() });
        node.request(&keys[1], Operation::Get);
        keys.iter().for_each(|key| node.request(key, write("before")));
        for (number, message) in received.into_iter().enumerate() {
            node.receive(NodeId(2 + number as u64 % 2), message);
            node.wait(Duration::from_millis(100));
        }
        node.watch(forged);
        for key in &keys {
            node.request(key, write("after"));
            node.request(key, Operation::Get);
        }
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
        expiry: None.into(),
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
    /// The receiver and the id of each strong request that the node has sent.
    calls: Vec<(NodeId, u64)>,
    /// The id of the latest watch session with each peer.
    sessions: BTreeMap<NodeId, u64>,
}

impl TestNode {
    fn new() -> TestNode {
        let mut layout = Layout::clone(&layouts()[0]);
        layout.strong.prefixes.push(KeyPrefix::new(STRONG_PREFIX));
        let layouts = Arc::new(LiveLayouts::single(Arc::new(layout)));
        let peers = [2, 3].map(|id| (NodeId(id), PeerState::Up { boot_id: id })).into();
        let recovered = Recovered::empty(Actor(1));
        let options = NodeOptions { node: ME, boot_id: 1, shards: 1, seed: 1, config: NodeConfig::default() };
        let node = Node::new(
            options,
            Arc::new(View {
                lacks_policies: false,
                configured_zone: String::new(),
                round_trips: Default::default(),
                slow: Default::default(),
                full: Default::default(),
                me: ME,
                namespaces: Arc::default(),
                confirmation: Confirmation::Confirmed,
                time: ClusterTime::default(),
                store_check: StoreCheck::Confirmed,
                checked_by: (0..10).map(NodeId).collect(),
                owner_table: Arc::new(OwnerTable::new(ME, &layouts)),
                layouts,
                peers,
            }),
            recovered,
        );
        let now = Now { time: Time(1), wall: WallTime(1 << 40) };
        TestNode {
            node,
            now,
            log: Vec::new(),
            requests: 0,
            responses: BTreeMap::new(),
            calls: Vec::new(),
            sessions: BTreeMap::new(),
        }
    }

    fn request(&mut self, key: &Key, operation: Operation) {
        self.requests += 1;
        let options = Options { r: Quorum::Count(1), w: Quorum::Count(1), ..Options::default() };
        self.handle(Input::Command {
            request: self.requests,
            command: Command { key: key.clone(), operation, options }.into(),
        });
    }

    fn strong(&mut self, operation: StrongOperation) {
        self.requests += 1;
        let command = StrongCommand::new(operation, Options::default().timeout_ms).into();
        self.handle(Input::Strong { request: self.requests, command });
    }

    fn watch(&mut self, after: Option<Positions>) {
        self.requests += 1;
        let (keys, timeout_ms) = (WatchedKeys::Prefixes(WatchedPrefixes::new([""])), Options::default().timeout_ms);
        let command = ChangesCommand { keys, after, wait: Wait::ForChange, timeout_ms, get_options: [].into() }.into();
        self.handle(Input::Changes { request: self.requests, command });
    }

    /// Delivers a message. Strong requests have random ids, so the id of a strong response counts back from the latest
    /// request instead. Updates of a change log belong to the latest session.
    fn receive(&mut self, mut from: NodeId, mut message: Message) {
        if let Message::Strong(StrongMessage::Response(id, _)) = &mut message
            && let Some(call) = self.calls.iter().rev().nth(*id as usize)
        {
            (from, *id) = *call;
        }
        if let Message::Watch(WatchMessage::Updates(_, batch)) = &mut message
            && let Some(session) = self.sessions.get(&from)
        {
            batch.session = *session;
        }
        self.handle(Input::Message { from, message });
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
                let location = RecordLocation { segment: 1, offset: self.log.len() as u32 * 8, length: 256 };
                self.log.push(Arc::new(record));
                let sequence = Sequence(self.log.len() as u64);
                Some(Input::Store { shard, id, response: StoreResponse::Appended { location, sequence } })
            }
            Effect::Read { shard, id, location, .. } => {
                let record = self.log.get(location.offset as usize / 8).cloned();
                Some(Input::Store {
                    shard,
                    id,
                    response: record.map_or(StoreResponse::ReadFailed, StoreResponse::Read),
                })
            }
            Effect::Send { to, message: Message::Strong(StrongMessage::Request(id, _)) } => {
                self.calls.extend(to.iter().map(|node| (*node, id)));
                None
            }
            Effect::Send { to, message: Message::Watch(WatchMessage::Requests(batch)) } => {
                self.sessions.extend(to.iter().map(|node| (*node, batch.session)));
                None
            }
            Effect::Loopback(message) => Some(Input::Message { from: ME, message }),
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
    let encoded: Vec<Vec<u8>> = messages()
        .iter()
        .chain(&page_messages())
        .chain(&counter_messages())
        .chain(&watch_messages())
        .map(|message| rmp_serde::to_vec(message).unwrap())
        .collect();
    let rows = encoded.chunks(MAX_MESSAGES).map(joined).collect::<Vec<_>>();
    let rows = rows.into_iter().enumerate().map(|(number, bytes)| (format!("row-{number}"), bytes));
    let single = encoded.iter().cloned().enumerate().map(|(number, bytes)| (format!("message-{number:02}"), bytes));
    let items =
        vec![LogUpdate::Entry(2, key("k")), LogUpdate::Subscribed { pattern: KeyPattern::all(), start: 2, end: 3 }];
    let batch = SessionBatch { session: 0, received: 1, first: 0, items };
    let entries = rmp_serde::to_vec(&Message::Watch(WatchMessage::Updates(1, batch))).unwrap();
    let watch = joined(&[entries.clone(), entries, rmp_serde::to_vec(&positions()).unwrap()]);
    single.chain(rows).chain([("watch".to_owned(), watch)]).collect()
}
