//! Fuzz target for layout messages from peers.

use super::Target;
use super::frames::message;
use crate::support::messages::{layout_messages, layouts};
use crate::support::pieces::{joined, pieces};
use dunlin_core::control::{LayoutEffect, LayoutInput, LayoutReplicator, LayoutState, LayoutTimings, MAX_LIVE_LAYOUTS};
use dunlin_core::replication::{LayoutMessage, LayoutTracker, LayoutUpdate, Message};
use dunlin_model::base::{NodeId, Now, Random, Time, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of messages taken from one input.
const MAX_MESSAGES: usize = 8;

const ME: NodeId = NodeId(1);

/// Checks that a node's live layout versions stay consecutive, that its persisted state can be read back, and that
/// merging progress trackers is commutative and idempotent.
pub const LAYOUTS: Target = Target { name: "layouts", check, seeds };

fn check(bytes: &[u8]) {
    let layout_messages = |piece| match message(piece)? {
        Message::Layout(message) => Some(message),
        _ => None,
    };
    let messages: Vec<LayoutMessage> =
        pieces(bytes).into_iter().take(MAX_MESSAGES).filter_map(layout_messages).collect();
    let mut node = Node::new();
    messages.iter().for_each(|message| node.receive(message));
    check_trackers(&messages);
}

/// Delivers only the trackers from `messages`, as if from peers with the same layouts, in different orders.
fn check_trackers(messages: &[LayoutMessage]) {
    let digest = gossip_of(&Node::new());
    let update = |message: &LayoutMessage| match message {
        LayoutMessage::Update(update) => {
            Some(LayoutMessage::Update(LayoutUpdate { trackers: update.trackers.clone(), ..digest.clone() }))
        }
        _ => None,
    };
    let updates: Vec<LayoutMessage> = messages.iter().filter_map(update).collect();
    let received = |order: &mut dyn Iterator<Item = &LayoutMessage>| {
        let mut node = Node::new();
        order.for_each(|message| node.receive(message));
        node.known()
    };
    let once = received(&mut updates.iter());
    assert_eq!(received(&mut updates.iter().rev()), once, "the result depends on the message order");
    assert_eq!(received(&mut updates.iter().chain(&updates)), once, "duplicate messages changed the result");
}

/// The layout state machine of one node. Its disk writes complete immediately.
struct Node {
    controller: LayoutReplicator,
    time: Time,
}

impl Node {
    fn new() -> Node {
        let state = LayoutState::new(layouts()[0].clone());
        let controller = LayoutReplicator::new(ME, LayoutTimings::default(), state, Random::from_seed(1));
        let mut node = Node { controller, time: Time(1) };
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
                    assert_eq!(
                        read.map_err(|error| error.to_string()),
                        Ok(state),
                        "the persisted state does not round-trip"
                    );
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
        assert!(
            versions.contains(&live.read_version),
            "the read layout {} is not among {versions:?}",
            live.read_version
        );
    }

    /// Returns the layout version that serves reads, and the progress trackers of all nodes.
    fn known(&self) -> (u64, BTreeMap<NodeId, LayoutTracker>) {
        (self.controller.live().read_version, self.controller.trackers())
    }
}

/// Returns the layout gossip that `node` would send, without the layouts themselves.
fn gossip_of(node: &Node) -> LayoutUpdate {
    let mut update = crate::support::messages::layout_update(&node.controller.live().versions, 1);
    update.digest.transfer_stamp = 0;
    update.versions.clear();
    update
}

/// Returns each kind of message alone, and one sequence with consecutive layout changes.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let messages = layout_messages().into_iter().map(Message::Layout);
    let encoded: Vec<Vec<u8>> = messages.map(|message| rmp_serde::to_vec(&message).unwrap()).collect();
    let all = ("all".to_owned(), joined(&encoded[5..]));
    let numbered = encoded.iter().cloned().enumerate().map(|(number, bytes)| (format!("message-{number}"), bytes));
    numbered.chain([all]).collect()
}
