//! Tests of the follower, with the change logs of several nodes.

use super::entries::MAX_LOG_BYTES;
use super::recording::TICK_INTERVAL;
use super::source::KEPT_ENTRIES;
use super::{ChangeLog, Follower, FollowerContext, WatchCursor, changed_keys};
use crate::client::NodeClient;
use crate::control::{LayoutReplicator, LayoutState, LayoutTimings, LiveLayouts, PeerState, View};
use crate::node::Effect;
use crate::replication::ClientRequest;
use crate::replication::{
    Changes, ChangesCommand, ChangesExtent, Failure, LogPosition, Message, NodePosition, Options, Outcome, Positions,
    Sloppiness, StrongOutcome, Wait, WatchMessage, WatchScope, WatchedKeys, WatchedPrefixes,
};
use dunlin_model::base::{ClusterId, Key, KeyPrefix, NodeId, Now, Random, Time};
use dunlin_model::ring::{Layout, LayoutNode, PartitionKeys, PartitionRule, Partitioning};
use futures_util::FutureExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The follower of the first node. It receives every message at once.
struct Harness {
    now: Time,
    view: View,
    follower: Follower,
    logs: Vec<ChangeLog>,
    responses: Vec<Outcome>,
    /// The number of messages in both directions.
    messages: usize,
    /// Whether the batches for the follower are lost.
    drops_updates: bool,
    /// The indexes of the nodes whose messages are all lost.
    silent: Vec<usize>,
    prefix: &'static str,
    other_prefixes: Vec<&'static str>,
    get_options: Option<Options>,
}

fn nodes(count: u64) -> Vec<LayoutNode> {
    let node = |id| LayoutNode { zone: format!("z{id}"), ..LayoutNode::numbered(id) };
    (1..=count).map(node).collect()
}

fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

fn layout(count: u64) -> Layout {
    Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 3, nodes(count)).unwrap()
}

fn with_partition_keys(layout: Layout) -> Layout {
    let rule = PartitionRule { prefix: KeyPrefix::new("chat/"), segments: 1 };
    Layout { partition_keys: PartitionKeys::new(vec![rule]), ..layout }
}

fn no_positions() -> Positions {
    Positions { layout: 1, nodes: Vec::new(), scope: WatchScope::Cluster }
}

impl Harness {
    fn new() -> Harness {
        Harness::with_layout(layout(3))
    }

    /// Watches a partition key in a cluster of eight nodes. Also returns its owners, with the follower's node first if it is one.
    fn of_partition_key() -> (Harness, Vec<NodeId>) {
        let harness = Harness { prefix: "chat/a/", ..Harness::with_layout(with_partition_keys(layout(8))) };
        let mut owners = harness.owners();
        owners.sort();
        (harness, owners)
    }

    fn owners(&self) -> Vec<NodeId> {
        self.view.layout().primaries(self.view.layouts.partition_of_prefix(self.prefix.as_bytes()).unwrap()).to_vec()
    }

    fn with_layout(layout: Layout) -> Harness {
        let (me, state) = (NodeId(1), LayoutState::new(layout.clone().into()));
        let mut view =
            View::initial(me, &LayoutReplicator::new(me, LayoutTimings::default(), state, Random::from_seed(1)));
        view = view.with_layouts(Arc::new(LiveLayouts::single(layout.into())));
        view.peers = (2..=8).map(|id| (NodeId(id), PeerState::Up { boot_id: 1 })).collect();
        let logs: Vec<_> = (0..8).map(|seed| ChangeLog::new(Random::from_seed(seed), None, MAX_LOG_BYTES)).collect();
        Harness {
            now: Time(0),
            follower: Follower::new(logs[0].clone(), &view),
            view,
            logs,
            responses: Vec::new(),
            messages: 0,
            drops_updates: false,
            silent: Vec::new(),
            prefix: "a",
            other_prefixes: Vec::new(),
            get_options: None,
        }
    }

    fn run(&mut self, action: impl FnOnce(&mut Follower, &mut FollowerContext<'_>)) {
        let mut effects = Vec::new();
        let mut cx = FollowerContext { now: self.now, view: &self.view, effects: &mut effects };
        action(&mut self.follower, &mut cx);
        self.follower.fire_timers(&mut cx);
        self.execute(effects);
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            let (to, message) = match effect {
                Effect::Loopback(message) => (self.view.me, message),
                Effect::Send { to, message } => (to[0], message),
                Effect::Respond { outcome, .. } => {
                    self.responses.push(outcome);
                    continue;
                }
                other => panic!("{other:?}"),
            };
            let log = &self.logs[to.0 as usize - 1];
            let Message::Watch(message) = message else { panic!("{message:?}") };
            self.messages += 1;
            let response = match message {
                _ if to == self.view.me => Some(message),
                WatchMessage::Requests(batch) => log.serve(self.view.me, batch),
                WatchMessage::EndRequest(id) => log.end().map(|end| WatchMessage::EndResponse(id, end)),
                WatchMessage::Close(session) => {
                    log.close(self.view.me, session);
                    None
                }
                other => panic!("{other:?}"),
            };
            if let Some(response) = response {
                self.deliver(to.0 as usize - 1, response);
            }
        }
    }

    fn deliver(&mut self, node: usize, message: WatchMessage) {
        self.messages += 1;
        if self.silent.contains(&node) {
            return;
        }
        if !(self.drops_updates && node > 0 && matches!(message, WatchMessage::Updates(..))) {
            self.run(|follower, cx| follower.on_message(cx, NodeId(node as u64 + 1), message));
        }
    }

    fn advance(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / TICK_INTERVAL.as_millis() {
            self.now = self.now + TICK_INTERVAL;
            self.run(|_, _| {});
            for node in 1..self.logs.len() {
                for (_, message) in self.logs[node].on_tick(&self.view) {
                    self.deliver(node, message);
                }
            }
        }
    }

    fn write(&mut self, node: usize, text: &str) {
        for (_, message) in self.logs[node].record(&key(text)) {
            self.deliver(node, message);
        }
    }

    /// Writes more keys with the prefix `letter` on a majority than the logs can hold.
    fn overflow(&mut self, letter: &str) {
        for _ in 0..2 * MAX_LOG_BYTES / 1_000 {
            (1..3).for_each(|node| self.write(node, &letter.repeat(1_000)));
        }
    }

    fn retain_peers(&mut self, is_up: impl Fn(&NodeId) -> bool) {
        let previous = self.view.clone();
        self.view.peers.retain(|node, _| is_up(node));
        self.run(|follower, cx| follower.on_view_change(cx, &previous));
    }

    /// Shuts a node down cleanly while it appends the keys `in_flight`, and returns its saved log.
    fn stop(&mut self, node: usize, in_flight: &[Key]) -> Option<Vec<u8>> {
        self.retain_peers(|peer| peer.0 != node as u64 + 1);
        self.logs[node].on_shard_stopped(in_flight.iter());
        assert_eq!(self.logs[node].save(2), None);
        self.logs[node].on_shard_stopped([].iter());
        self.logs[node].save(2)
    }

    fn restart(&mut self, node: usize, saved: Option<&[u8]>) {
        let boot_id = self.now.0 + 100;
        self.logs[node] = ChangeLog::new(Random::from_seed(boot_id), saved, MAX_LOG_BYTES);
        if node == 0 {
            self.replace_follower();
        } else {
            self.view.peers.insert(NodeId(node as u64 + 1), PeerState::Up { boot_id });
            self.retain_peers(|_| true);
        }
        self.advance(Duration::from_secs(1));
    }

    fn replace_follower(&mut self) {
        self.follower = Follower::new(self.logs[0].clone(), &self.view).with_ticks();
    }

    fn long_poll(&mut self, text: &str, after: Option<&Changes>) {
        let keys = WatchedKeys::Key(key(text));
        let after = after.map(|changes| changes.positions.clone());
        let command = ChangesCommand { keys, after, wait: Wait::ForChange, timeout_ms: 15_000, get_options: [].into() };
        self.run(|follower, cx| follower.start(cx, 2, command));
    }

    fn start(&mut self, after: Option<&Changes>, wait: Wait) {
        let prefixes = WatchedPrefixes::new(self.other_prefixes.iter().copied().chain([self.prefix]));
        let get_options =
            prefixes.as_slice().iter().filter_map(|prefix| Some((prefix.clone(), self.get_options?))).collect();
        let after = after.map(|changes| changes.positions.clone());
        let command =
            ChangesCommand { keys: WatchedKeys::Prefixes(prefixes), after, wait, timeout_ms: 2_000, get_options };
        self.run(|follower, cx| follower.start(cx, 1, command));
    }

    fn response(&mut self) -> Changes {
        let Some(Outcome::Changes(changes)) = self.responses.pop() else { panic!("no changes") };
        changes
    }

    fn changes(&mut self, after: Option<&Changes>) -> Changes {
        self.start(after, Wait::No);
        self.response()
    }

    /// Writes `count` keys that end in a number of `digits` digits on the second node, and returns them.
    fn write_numbered(&mut self, count: usize, digits: usize) -> Vec<Key> {
        let texts: Vec<_> = (0..count).map(|number| format!("a{number:0digits$}")).collect();
        texts.iter().for_each(|text| self.write(1, text));
        texts.iter().map(|text| key(text)).collect()
    }

    /// Returns the keys of all responses until the watch has caught up.
    fn all_keys_after(&mut self, mut last: Changes) -> Vec<Key> {
        let mut found = Vec::new();
        loop {
            last = self.changes(Some(&last));
            found.append(&mut last.keys);
            if last.extent != ChangesExtent::Oldest {
                return found;
            }
        }
    }

    /// Repeats a request, so that its subscriptions stay in use.
    fn poll_for_two_minutes(&mut self, after: &Changes) {
        for _ in 0..12 {
            self.advance(Duration::from_secs(10));
            self.changes(Some(after));
        }
    }

    fn adopt(&mut self, layout: Layout) {
        let previous = self.view.clone();
        self.view = previous.clone().with_layouts(Arc::new(LiveLayouts::single(layout.into())));
        self.run(|follower, cx| follower.on_view_change(cx, &previous));
    }
}

#[test]
fn waiting_request_gets_only_later_changes_of_its_prefix() {
    let mut harness = Harness::new();
    harness.changes(None);
    harness.write(1, "a0");
    let start = harness.changes(None);
    harness.start(Some(&start), Wait::ForChange);
    harness.write(1, "b");
    assert_eq!(harness.responses, []);
    harness.write(2, "a1");
    assert_eq!(harness.response().keys, [key("a1")]);
}

#[test]
fn new_follower_resumes_from_the_positions_of_another() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    (0..3).for_each(|node| harness.write(node, "a1"));
    harness.replace_follower();
    let resumed = harness.changes(Some(&start));
    assert_eq!((resumed.keys, resumed.extent), (vec![key("a1")], ChangesExtent::All));
}

#[test]
fn crashes_of_one_node_are_tolerated_but_not_of_a_majority() {
    let mut harness = Harness::new();
    let mut last = harness.changes(None);
    for (node, extent) in [(1, ChangesExtent::All), (1, ChangesExtent::All), (2, ChangesExtent::Unknown)] {
        harness.restart(node, None);
        last = harness.changes(Some(&last));
        assert_eq!(last.extent, extent);
    }
    assert_eq!(harness.changes(Some(&last)).extent, ChangesExtent::All);
}

#[test]
fn positions_that_the_logs_have_discarded_are_unknown() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.overflow("a");
    assert_eq!(harness.changes(Some(&start)).extent, ChangesExtent::Unknown);
}

#[test]
fn only_a_layout_with_other_owners_invalidates_positions() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.adopt(harness.view.layout().with_strong_prefix(&Default::default()).unwrap());
    assert_eq!(harness.changes(Some(&start)).extent, ChangesExtent::All);
    harness.adopt(harness.view.layout().change(nodes(4), 3).unwrap());
    harness.adopt(harness.view.layout().change(nodes(3), 3).unwrap());
    assert_eq!(harness.changes(Some(&start)).extent, ChangesExtent::Unknown);
}

#[test]
fn positions_of_other_nodes_copy_no_entries() {
    for is_fenced in [false, true] {
        let mut harness = Harness::with_layout(layout(4));
        harness.changes(None);
        harness.write_numbered(1_000, 1_000);
        let cursor = harness.changes(None);
        // The second node takes the place of the first, whose log is empty.
        let replaced = layout(4).change(nodes(5).split_off(1), 3).unwrap();
        if is_fenced {
            let mut layouts = LiveLayouts::single(layout(4).into());
            layouts.versions.push(replaced.declaring_dead([NodeId(1)]).unwrap().forced().into());
            harness.view = harness.view.with_layouts(layouts.into());
        } else {
            harness.adopt(replaced);
        }
        let messages = [None, Some(&cursor)].map(|after| {
            harness.replace_follower();
            harness.messages = 0;
            assert_eq!(harness.changes(after).extent, ChangesExtent::Unknown);
            harness.messages
        });
        assert_eq!(messages[0], messages[1], "is_fenced: {is_fenced}");
    }
}

#[test]
fn waiting_watch_gets_a_cursor_of_a_new_layout_that_outlasts_a_restart() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.start(Some(&start), Wait::ForChange);
    harness.adopt(harness.view.layout().with_strong_prefix(&Default::default()).unwrap());
    let renewed = harness.response();
    assert_eq!(renewed.extent, ChangesExtent::All);
    harness.replace_follower();
    assert_eq!(harness.changes(Some(&renewed)).extent, ChangesExtent::All);
}

#[test]
fn request_fails_without_a_majority() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.retain_peers(|_| false);
    harness.start(Some(&start), Wait::ForChange);
    harness.advance(Duration::from_secs(2));
    assert_eq!(harness.responses, [Outcome::Failed(Failure::TooFewReplicas { required: 2, reachable: 1 })]);
}

#[test]
fn follower_and_log_stop_when_nobody_watches() {
    let mut harness = Harness::new();
    assert_eq!(harness.follower.deadline(), Time::NEVER);
    let old = harness.changes(None).positions.nodes[1].next;
    harness.advance(Duration::from_secs(602));
    assert_eq!(harness.follower.deadline(), Time::NEVER);
    assert_eq!(harness.logs[1].end(), None);
    let new = harness.changes(None).positions.nodes[1].next;
    assert!(new.log != 0 && new.log != old.log);
}

#[test]
fn cursor_is_rejected_if_truncated_or_for_another_prefix() {
    let cursor = WatchCursor::new(Positions { nodes: vec![Default::default()], ..no_positions() }, None);
    let text = cursor.encode(&WatchedPrefixes::new(["a"]));
    assert_eq!(WatchCursor::decode(text.as_bytes(), &WatchedPrefixes::new(["a"])), Some(cursor));
    assert_eq!(WatchCursor::decode(text.as_bytes(), &WatchedPrefixes::new(["b"])), None);
    assert_eq!(WatchCursor::decode(text.as_bytes(), &WatchedPrefixes::new(["a", "b"])), None);
    assert!(
        (0..text.len())
            .all(|length| WatchCursor::decode(&text.as_bytes()[..length], &WatchedPrefixes::new(["a"])).is_none())
    );
}

#[test]
fn barrier_waits_for_one_replica_of_a_majority_write() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    let [(_, delayed), _lost] = [1, 2].map(|node| harness.logs[node].record(&key("a1")).remove(0));
    harness.start(Some(&start), Wait::ForBarrier);
    assert_eq!(harness.responses, []);
    harness.run(|follower, cx| follower.on_message(cx, NodeId(2), delayed));
    harness.advance(TICK_INTERVAL);
    let response = harness.response();
    assert_eq!((response.keys, response.has_all_logs), (vec![key("a1")], false));
}

/// A cluster with two committed writes. One stays in its register. The other leaves it just before the registers are
/// listed, and only a barrier waits for its log entry.
#[derive(Default, Clone)]
struct TwoWrites {
    in_transit: Arc<Mutex<Vec<Key>>>,
}

impl NodeClient for TwoWrites {
    async fn sleep(&self, _: Duration) {}

    fn now(&self) -> Now {
        Now::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn view(&self) -> Arc<View> {
        View::new(NodeId(1), &LiveLayouts::single(layout(3).into()).into()).into()
    }

    async fn submit(&self, request: ClientRequest) -> Outcome {
        let mut in_transit = self.in_transit.lock().unwrap();
        let ClientRequest::Changes(command) = request else {
            in_transit.push(key("stored"));
            return Outcome::Strong(StrongOutcome::Keys(vec![key("pending")]));
        };
        let keys = if command.wait == Wait::ForBarrier { in_transit.clone() } else { Vec::new() };
        let positions = no_positions();
        Outcome::Changes(Changes {
            keys,
            positions,
            extent: ChangesExtent::All,
            has_all_logs: true,
            has_strong_keys: true,
            layout: layout(3).into(),
        })
    }
}

#[test]
fn changed_keys_cover_the_registers_and_then_the_logs() {
    let cursor = WatchCursor::new(no_positions(), None);
    let report = changed_keys(&TwoWrites::default(), "".into(), Some(cursor)).now_or_never().unwrap().unwrap();
    assert_eq!(report.keys, Some(vec![b"pending".to_vec(), b"stored".to_vec()]));
}

#[test]
fn cursor_encoding_is_stable() {
    let text = "xMxDLZKSA5GSkgfNASzDxANwL2s";
    let nodes = vec![NodePosition { next: LogPosition { log: 7, offset: 300 }, has_gap: true }];
    let cursor = WatchCursor::new(Positions { layout: 3, nodes, scope: WatchScope::Cluster }, Some("p/k".into()));
    assert_eq!(cursor.encode(&WatchedPrefixes::new(["p/"])), text);
    assert_eq!(WatchCursor::decode(text.as_bytes(), &WatchedPrefixes::new(["p/"])), Some(cursor));
}

#[test]
fn previous_release_reads_a_cursor_that_has_data_at_queue_keys() {
    use base64::Engine;
    let prefixes = WatchedPrefixes::new(["p/"]);
    let plain = WatchCursor::new(no_positions(), None);
    let cursor = WatchCursor { data_at_queue_keys: 9, ..plain.clone() };
    let text = cursor.encode(&prefixes);
    assert_eq!(WatchCursor::decode(text.as_bytes(), &prefixes), Some(cursor));
    let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(text).unwrap();
    assert_eq!(rmp_serde::from_slice::<WatchCursor>(&bytes[4..]).unwrap(), plain);
}

#[test]
fn watch_of_a_partition_key_needs_only_its_owners() {
    let (mut harness, owners) = Harness::of_partition_key();
    let start = harness.changes(None);
    let polled: Vec<_> = (1..=8).map(NodeId).filter(|node| harness.logs[node.0 as usize - 1].end().is_some()).collect();
    assert_eq!(polled, owners);
    harness.retain_peers(|node| owners[..2].contains(node));
    harness.write(owners[1].0 as usize - 1, "chat/a/1");
    harness.replace_follower();
    harness.start(Some(&start), Wait::ForBarrier);
    assert_eq!(harness.response().keys, [key("chat/a/1")]);
}

#[test]
fn watch_of_a_partition_key_resets_only_if_its_own_partition_moves() {
    let mut resets = Vec::new();
    for prefix in ["chat/a/", "chat/b/", "chat/c/", "chat/d/", "chat/e/", "chat/f/"] {
        let mut harness = Harness { prefix, ..Harness::of_partition_key().0 };
        let (owners, start) = (harness.owners(), harness.changes(None));
        harness.adopt(harness.view.layout().change(nodes(7), 3).unwrap());
        let is_reset = harness.changes(Some(&start)).extent == ChangesExtent::Unknown;
        assert_eq!(is_reset, harness.owners() != owners, "{prefix}");
        resets.push(is_reset);
    }
    assert!(resets.contains(&true) && resets.contains(&false));
}

#[test]
fn positions_of_another_scope_are_unknown() {
    let mut harness = Harness { prefix: "chat/a/", ..Harness::with_layout(layout(1)) };
    let start = harness.changes(None);
    harness.adopt(with_partition_keys(layout(1)));
    assert_eq!(harness.changes(Some(&start)).extent, ChangesExtent::Unknown);
}

#[test]
fn watch_follows_a_single_replica_between_two_resets_if_a_get_needs_no_majority() {
    let (mut harness, owners) = Harness::of_partition_key();
    let (start, all_up) = (harness.changes(None), harness.view.peers.clone());
    harness.retain_peers(|node| !owners[1..].contains(node));
    for sloppiness in [Sloppiness::Strict, Sloppiness::Sloppy] {
        harness.get_options = Some(Options { sloppiness, ..Options::default() });
        harness.start(Some(&start), Wait::ForChange);
        harness.advance(Duration::from_secs(2));
    }
    let single = harness.response();
    assert_eq!(harness.responses, [Outcome::Failed(Failure::TooFewReplicas { required: 2, reachable: 1 })]);
    let partition = harness.view.layouts.partition_of_prefix(b"chat/a/").unwrap();
    assert_eq!(single.positions.scope, WatchScope::Partitions([(partition, Some(owners[0]))].into()));
    assert_eq!(single.extent, ChangesExtent::Unknown);
    harness.write(owners[0].0 as usize - 1, "chat/a/1");
    assert_eq!(harness.changes(Some(&single)).keys, [key("chat/a/1")]);
    harness.view.peers = all_up;
    harness.advance(Duration::from_secs(1));
    let recovered = harness.changes(Some(&single));
    assert_eq!((recovered.positions.scope, recovered.extent), (start.positions.scope, ChangesExtent::Unknown));
}

#[test]
fn watch_resets_once_and_continues_without_fenced_nodes() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    let forced = layout(3).change(nodes(1), 3).unwrap().declaring_dead([2, 3].map(NodeId)).unwrap().forced();
    let mut layouts = LiveLayouts::single(layout(3).into());
    layouts.versions.push(forced.into());
    harness.view = harness.view.with_layouts(layouts.into());
    harness.retain_peers(|_| false);
    let reset = harness.changes(Some(&start));
    assert_eq!(reset.extent, ChangesExtent::Unknown);
    harness.write(0, "a1");
    assert_eq!(harness.changes(Some(&reset)).keys, [key("a1")]);
}

#[test]
fn watch_of_several_partition_keys_follows_their_owners_and_falls_back_for_each_partition() {
    let (mut harness, owners) = Harness::of_partition_key();
    let partition_of = |prefix: &str| harness.view.layouts.partition_of_prefix(prefix.as_bytes()).unwrap();
    let owners_of = |prefix: &str| harness.view.layout().primaries(partition_of(prefix)).to_vec();
    let candidates = ["chat/b/", "chat/c/", "chat/d/", "chat/e/", "chat/f/", "chat/g/"];
    let other = candidates.into_iter().find(|prefix| !owners_of(prefix).contains(&owners[2])).unwrap();
    let other_owners = owners_of(other);
    let fallback = [(partition_of("chat/a/"), Some(owners[0])), (partition_of(other), None)];
    harness.other_prefixes = vec![other];

    let start = harness.changes(None);
    for (log, node) in harness.logs.iter().zip((1..).map(NodeId)) {
        assert_eq!(log.end().is_some(), owners.contains(&node) || other_owners.contains(&node));
    }
    harness.start(Some(&start), Wait::ForChange);
    harness.write(other_owners[0].0 as usize - 1, "chat/aa/1");
    assert_eq!(harness.responses, []);
    harness.write(other_owners[0].0 as usize - 1, other);
    assert_eq!(harness.response().keys, [key(other)]);

    harness.retain_peers(|node| !owners[1..].contains(node));
    harness.get_options = Some(Options { sloppiness: Sloppiness::Sloppy, ..Options::default() });
    assert_eq!(harness.changes(None).positions.scope, WatchScope::Partitions(fallback.into()));
}

#[test]
fn watch_waits_only_for_owners_that_have_responded_recently() {
    let (mut harness, owners) = Harness::of_partition_key();
    harness.get_options = Some(Options { sloppiness: Sloppiness::Sloppy, ..Options::default() });
    let start = harness.changes(None);
    harness.retain_peers(|node| !owners[1..].contains(node));
    harness.advance(Duration::from_secs(3));
    harness.start(Some(&start), Wait::ForChange);
    assert_eq!(harness.responses, []);
    harness.advance(Duration::from_secs(1));
    assert_eq!(harness.response().extent, ChangesExtent::Unknown);
}

#[test]
fn idle_watch_and_unrelated_writes_cause_no_messages() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.messages = 0;
    harness.overflow("b");
    for _ in 0..100 {
        harness.start(Some(&start), Wait::ForChange);
        harness.advance(Duration::from_secs(2));
        assert_eq!(harness.response().positions, start.positions);
    }
    assert_eq!(harness.messages, 0);
    harness.write(1, "a1");
    assert_eq!(harness.messages, 2);
}

#[test]
fn idle_watch_keeps_its_sessions_beyond_their_retention() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    for _ in 0..100 {
        harness.advance(Duration::from_secs(20));
        harness.changes(Some(&start));
    }
    harness.write(1, "a1");
    assert_eq!(harness.changes(Some(&start)).keys, [key("a1")]);
}

#[test]
fn keys_of_another_watch_do_not_invalidate_a_cursor() {
    let mut harness = Harness { prefix: "b", ..Harness::new() };
    harness.changes(None);
    harness.prefix = "a";
    let start = harness.changes(None);
    harness.overflow("b");
    harness.write(1, "a1");
    assert_eq!(harness.changes(Some(&start)).keys, [key("a1")]);
    harness.replace_follower();
    assert_eq!(harness.changes(Some(&start)).keys, [key("a1")]);
}

#[test]
fn older_cursor_gets_its_entries_after_a_newer_one_has_subscribed() {
    let mut harness = Harness { other_prefixes: vec!["c"], ..Harness::new() };
    let mut last = harness.changes(None);
    let written: Vec<_> = (0..1_000).map(|number| format!("{}{number:0900}", ["a", "c"][number % 2])).collect();
    written.iter().for_each(|text| harness.write(1, text));
    harness.replace_follower();
    harness.changes(None);
    let mut found = Vec::new();
    while found.is_empty() || last.extent == ChangesExtent::Oldest {
        last = harness.changes(Some(&last));
        assert_ne!(last.keys, []);
        found.append(&mut last.keys);
    }
    assert!(found.into_iter().eq(written.iter().map(|text| key(text))));
}

#[test]
fn copy_keeps_old_entries_only_while_a_watch_has_yet_to_read_them() {
    for has_slow_watch in [true, false] {
        let mut harness = Harness::new();
        let start = harness.changes(None);
        let written = harness.write_numbered(KEPT_ENTRIES + 1, 4);
        let current = harness.changes(None);
        harness.poll_for_two_minutes(if has_slow_watch { &start } else { &current });
        harness.messages = 0;
        assert!(harness.all_keys_after(start) == written);
        assert_eq!(harness.messages == 0, has_slow_watch);
    }
}

#[test]
fn copy_keeps_the_entries_of_a_quiet_prefix_that_the_logs_have_discarded() {
    let mut harness = Harness { prefix: "b", ..Harness::new() };
    harness.changes(None);
    harness.prefix = "a";
    let start = harness.changes(None);
    (1..3).for_each(|node| harness.write(node, "a1"));
    let current = harness.changes(None);
    // Only the logs still record the other prefix.
    harness.replace_follower();
    harness.changes(Some(&start));
    harness.overflow("b");
    harness.poll_for_two_minutes(&current);
    assert_eq!(harness.changes(Some(&start)).keys, [key("a1")]);
}

#[test]
fn entries_for_an_old_cursor_do_not_displace_those_of_a_recent_one() {
    let mut harness = Harness::new();
    let old = harness.changes(None);
    harness.overflow("a");
    let recent = harness.changes(None);
    (1..3).for_each(|node| harness.write(node, "a1"));
    harness.replace_follower();
    harness.changes(Some(&recent));
    assert_eq!(harness.changes(Some(&old)).extent, ChangesExtent::Unknown);
    let long = "a".repeat(1_000);
    for _ in 0..3 {
        (1..3).for_each(|node| harness.write(node, &long));
    }
    assert_eq!(harness.changes(Some(&recent)).keys, [key("a1"), key(&long)]);
}

#[test]
fn copy_keeps_the_entries_of_a_subscription_that_is_in_flight() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    let written = harness.write_numbered(3 * KEPT_ENTRIES, 100);
    harness.replace_follower();
    let current = harness.changes(None);

    // Only the first of the two batches arrives.
    harness.silent = vec![1];
    harness.start(Some(&start), Wait::No);
    for _ in 0..2 {
        for (_, message) in harness.logs[1].on_tick(&harness.view) {
            harness.run(|follower, cx| follower.on_message(cx, NodeId(2), message));
        }
    }
    harness.poll_for_two_minutes(&current);
    harness.silent.clear();
    harness.advance(Duration::from_secs(1));
    assert!(harness.all_keys_after(start) == written);
}

#[test]
fn lost_batch_is_sent_again() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.start(Some(&start), Wait::ForChange);
    harness.drops_updates = true;
    harness.write(1, "a1");
    harness.drops_updates = false;
    harness.advance(Duration::from_secs(1));
    assert_eq!(harness.response().keys, [key("a1")]);
}

#[test]
fn entries_that_a_session_has_dropped_are_a_gap() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.drops_updates = true;
    harness.overflow("a");
    harness.drops_updates = false;
    harness.advance(Duration::from_secs(1));
    assert_eq!(harness.changes(Some(&start)).extent, ChangesExtent::Unknown);
}

#[test]
fn follower_that_was_down_copies_a_long_queue_from_the_log_instead() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.silent = vec![1];
    let written = harness.write_numbered(500, 900);
    let without_follower = View { me: NodeId(2), ..harness.view.clone() };
    assert_eq!(harness.logs[1].on_tick(&without_follower), []);

    let resent: Vec<_> = (0..2).flat_map(|_| harness.logs[1].on_tick(&harness.view)).collect();
    let [(_, WatchMessage::Updates(_, batch)), ..] = resent.as_slice() else { panic!("{resent:?}") };
    assert_eq!(batch.items.len(), 1);
    harness.silent.clear();
    harness.advance(Duration::from_secs(1));
    assert!(harness.all_keys_after(start) == written);
}

#[test]
fn changes_between_two_subscriptions_are_a_gap() {
    let mut harness = Harness::new();
    harness.long_poll("k", None);
    let start = harness.response();
    harness.advance(Duration::from_secs(180));
    harness.write(1, "k");
    harness.long_poll("k", Some(&start));
    assert_eq!(harness.response().extent, ChangesExtent::Unknown);
}

#[test]
fn clean_restarts_leave_no_gap_and_report_the_appends_in_flight() {
    let mut harness = Harness::new();
    let mut last = harness.changes(None);
    for node in (0..3).cycle().take(120) {
        let saved = harness.stop(node, &[key("a1"), key("b")]);
        harness.restart(node, saved.as_deref());
        harness.write(node, "a2");
        last = harness.changes(Some(&last));
        assert_eq!(last.keys, [key("a1"), key("a2")]);
        assert!(last.positions.nodes.iter().all(|position| !position.has_gap));
    }
}

#[test]
fn second_continuation_of_a_saved_log_is_a_gap() {
    let mut harness = Harness::new();
    let mut last = harness.changes(None);
    let saved = harness.stop(1, &[]);
    for has_gap in [false, true] {
        harness.restart(1, saved.as_deref());
        harness.write(1, "a1");
        last = harness.changes(Some(&last));
        assert_eq!(last.positions.nodes[1].has_gap, has_gap);
    }
}

#[test]
fn stopped_node_counts_as_a_gap_after_a_minute_at_any_follower() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    harness.restart(1, None);
    harness.stop(2, &[]);
    for extent in [ChangesExtent::All, ChangesExtent::Unknown] {
        harness.advance(Duration::from_secs(40));
        assert_eq!(harness.changes(Some(&start)).extent, extent);
    }
}

#[test]
fn cursor_resumes_on_either_side_of_a_round_of_actor_gc() {
    let mut harness = Harness::new();
    let start = harness.changes(None);
    let mut ahead = start.clone();
    ahead.positions.layout += 1;
    harness.start(Some(&ahead), Wait::No);
    harness.adopt(harness.view.layout().next_for_actor_gc(vec![1, 2, 3]).unwrap());
    assert_eq!(harness.response().extent, ChangesExtent::All);
    harness.replace_follower();
    assert_eq!(harness.changes(Some(&start)).extent, ChangesExtent::All);
}

#[test]
fn long_poll_wakes_for_a_gap_and_follows_the_last_owner() {
    let mut harness = Harness::new();
    harness.long_poll("k", None);
    let mut last = harness.response();
    let faults: [fn(&mut Harness); 2] = [|harness| harness.restart(1, None), |harness| harness.retain_peers(|_| false)];
    for fault in faults {
        harness.long_poll("k", Some(&last));
        fault(&mut harness);
        last = harness.response();
        assert_eq!(last.extent, ChangesExtent::Unknown);
    }
    harness.long_poll("k", Some(&last));
    harness.write(0, "k2");
    harness.advance(Duration::from_secs(10));
    harness.write(0, "k");
    assert_eq!(harness.response().keys, [key("k")]);
}

#[test]
fn long_poll_does_not_follow_only_one_of_two_remaining_owners() {
    let layout = Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 5, nodes(5)).unwrap();
    let mut harness = Harness::with_layout(layout);
    harness.retain_peers(|node| node.0 == 2);
    harness.long_poll("k", None);
    assert!(matches!(harness.responses.pop(), Some(Outcome::Failed(Failure::TooFewReplicas { .. }))));
}

#[test]
fn new_watch_waits_for_a_slow_node_instead_of_taking_a_gap() {
    let mut harness = Harness { drops_updates: true, ..Harness::new() };
    harness.start(None, Wait::No);
    harness.advance(TICK_INTERVAL);
    harness.drops_updates = false;
    harness.advance(Duration::from_secs(1));
    assert!(harness.response().positions.nodes.iter().all(|position| position.next.log != 0));
}

#[test]
fn long_poll_starts_without_a_silent_node_only_if_a_majority_has_confirmed() {
    let started_without = |silent| {
        let mut harness = Harness { silent, ..Harness::new() };
        harness.long_poll("a", None);
        assert!(harness.responses.is_empty());
        harness.now = harness.now + Duration::from_millis(100);
        harness.run(|_, _| {});
        harness
    };
    assert!(started_without(vec![1, 2]).responses.is_empty());
    let mut harness = started_without(vec![2]);
    let start = harness.response();
    harness.long_poll("a", Some(&start));
    harness.write(1, "a");
    assert_eq!(harness.response().keys, [key("a")]);
}
