//! What peers say of the layouts.

use super::Target;
use super::frames::message;
use super::messages::{about_layouts, layouts};
use super::pieces::{joined, pieces};
use dunlin::base::{NodeId, Now, Random, Time, WallTime};
use dunlin::node::{LayoutEffect, LayoutInput, LayoutReplicator, LayoutState, LayoutTimings, MAX_LIVE_LAYOUTS};
use dunlin::replication::{LayoutMessage, LayoutTracker, LayoutUpdate, Message};
use std::collections::BTreeMap;
use std::time::Duration;

/// Messages of one input that are heard.
const MAX_MESSAGES: usize = 8;

const ME: NodeId = NodeId(1);

/// Whatever a node hears, it goes by layouts that follow one another, and can read again what it has written down. How far the
/// others have come is the same in whatever order it was heard, and however often.
pub const LAYOUTS: Target = Target { name: "layouts", check: judge, seeds };

fn judge(bytes: &[u8]) {
    let about_layouts = |piece| match message(piece)? {
        Message::Layout(message) => Some(message),
        _ => None,
    };
    let messages: Vec<LayoutMessage> = pieces(bytes).into_iter().take(MAX_MESSAGES).filter_map(about_layouts).collect();
    let mut node = Node::new();
    messages.iter().for_each(|message| node.receive(message));
    check_trackers(&messages);
}

/// News that bring no layout, of nodes that know the same ones as this.
fn check_trackers(messages: &[LayoutMessage]) {
    let digest = news_of(&Node::new());
    let news = |message: &LayoutMessage| match message {
        LayoutMessage::Update(news) => {
            Some(LayoutMessage::Update(LayoutUpdate { trackers: news.trackers.clone(), ..digest.clone() }))
        }
        _ => None,
    };
    let news: Vec<LayoutMessage> = messages.iter().filter_map(news).collect();
    let heard = |order: &mut dyn Iterator<Item = &LayoutMessage>| {
        let mut node = Node::new();
        order.for_each(|message| node.receive(message));
        node.known()
    };
    let once = heard(&mut news.iter());
    assert_eq!(heard(&mut news.iter().rev()), once, "in the other order");
    assert_eq!(heard(&mut news.iter().chain(&news)), once, "once more");
}

/// One node's keeper of layouts, on a disk that is never late.
struct Node {
    controller: LayoutReplicator,
    time: Time,
}

impl Node {
    fn new() -> Node {
        let state = LayoutState::new(layouts()[0].clone());
        let keeper = LayoutReplicator::new(ME, LayoutTimings::default(), state, Random::from_seed(1));
        let mut node = Node { controller: keeper, time: Time(1) };
        node.handle(LayoutInput::Peers([2, 3, 4].map(NodeId).into()));
        node
    }

    fn receive(&mut self, message: &LayoutMessage) {
        self.handle(LayoutInput::Message { from: NodeId(2), message: message.clone() });
        self.time = self.time + Duration::from_millis(500);
        self.handle(LayoutInput::Tick);
    }

    fn handle(&mut self, input: LayoutInput) {
        let mut next = Some(input);
        while let Some(input) = next.take() {
            let mut effects = Vec::new();
            self.controller.handle(Now { time: self.time, wall: WallTime(1 << 40) }, input, &mut effects);
            for effect in effects {
                if let LayoutEffect::Persist(state) = effect {
                    let text = serde_json::to_string(&state).unwrap();
                    let read = serde_json::from_str::<LayoutState>(&text);
                    assert_eq!(read.map_err(|error| error.to_string()), Ok(state), "what was written down");
                    next = Some(LayoutInput::Persisted);
                }
            }
            self.check_live();
        }
    }

    fn check_live(&self) {
        let live = self.controller.live();
        let versions: Vec<u64> = live.versions.iter().map(|layout| layout.version).collect();
        assert!((1..=MAX_LIVE_LAYOUTS).contains(&versions.len()), "{versions:?}");
        assert!(versions.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{versions:?}");
        assert!(versions.contains(&live.reading), "reads by {} of {versions:?}", live.reading);
    }

    /// The version that is read by, and how far everybody has come.
    fn known(&self) -> (u64, BTreeMap<NodeId, LayoutTracker>) {
        (self.controller.live().reading, self.controller.trackers())
    }
}

/// What a node in this state would say.
fn news_of(node: &Node) -> LayoutUpdate {
    let mut news = super::messages::news(&node.controller.live().versions, 1);
    news.digest.transfer_stamp = 0;
    news.versions.clear();
    news
}

/// Each kind by itself, and a story: two changes, one after the other.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let messages = about_layouts().into_iter().map(Message::Layout);
    let encoded: Vec<Vec<u8>> = messages.map(|message| rmp_serde::to_vec(&message).unwrap()).collect();
    let all = ("all".to_owned(), joined(&encoded[5..]));
    let numbered = encoded.iter().cloned().enumerate().map(|(number, bytes)| (format!("message-{number}"), bytes));
    numbered.chain([all]).collect()
}
