//! Runs the watchers, and compares their maps with the store at the end of a run.

use super::io::read_store;
use super::map::WatchedMap;
use crate::checkers::Property;
use crate::engine::{Context, Event, ProcessEvent};
use crate::node::Nodes;
use crate::workload::{self, ClusterIo};
use bytes::Bytes;
use dunlin_core::node::{Input, Watch, WatchCursor, WatchEvent, WatchStart};
use dunlin_core::replication::{Failure, Outcome, WatchedPrefixes};
use dunlin_model::base::Random;
use dunlin_model::causal::DotSet;
use dunlin_store::Durability;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Poll, Waker};
use std::time::Duration;

/// The ids of the watchers' requests start here, far above those of other clients.
const FIRST_REQUEST: u64 = 1 << 48;

/// How long a call waits for a change, in milliseconds.
const WAIT_MS: u64 = 2_000;

/// The longest pause before a watcher resumes at another node.
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(3);

/// Fraction of the successful calls after which a watcher moves to a random node.
const FRACTION_OF_MOVES: f64 = 0.02;

/// The watchers of a run.
pub(crate) struct Watchers {
    all: Vec<Watcher>,
    /// The watcher and the mailbox's number of each request in flight.
    requests: BTreeMap<u64, (usize, u64)>,
    last_request: u64,
    /// Whether the cluster has converged, so that the maps must become equal to the store.
    is_comparing: bool,
    /// The events since the last call of [`Watchers::take_events`].
    events: Vec<WatchEvent>,
}

#[derive(Default)]
struct Watcher {
    /// The connection between two calls: the node and the watch.
    idle: Option<(usize, Watch)>,
    call: Option<Call>,
    /// The id of the last event.
    cursor: Option<String>,
    map: WatchedMap,
    /// Whether the next events may have been read before a change of the schema.
    may_lag_schema: bool,
    /// The store as of the last comparison. The watcher stops once its map equals it.
    store: Option<BTreeMap<Bytes, DotSet>>,
}

/// One call of [`Watch::next`], which may be followed by a read of the whole store.
struct Call {
    node: usize,
    cluster: ClusterIo,
    future: Pin<Box<dyn Future<Output = CallResult>>>,
}

type CallResult = (Watch, Result<Vec<WatchEvent>, Failure>, Option<BTreeMap<Bytes, DotSet>>);

fn prefixes_of(cx: &Context, watcher: usize) -> &'static [&'static str] {
    if watcher.is_multiple_of(2) { cx.config().watched_prefixes } else { &[""] }
}

impl Watcher {
    fn has_converged(&self) -> bool {
        self.store.as_ref() == Some(self.map.live())
    }
}

impl Watchers {
    pub(crate) fn new(count: usize) -> Watchers {
        let all = std::iter::repeat_with(Watcher::default).take(count).collect();
        Watchers {
            all,
            requests: BTreeMap::new(),
            last_request: FIRST_REQUEST,
            is_comparing: false,
            events: Vec::new(),
        }
    }

    /// Must be called before and after the schema of an empty prefix changes. Its keys then become strong or move to
    /// partitions with other clocks, so their new contexts do not cover the deleted versions.
    pub(crate) fn on_schema_change(&mut self) {
        for watcher in &mut self.all {
            watcher.map.forget_contexts();
            watcher.may_lag_schema = watcher.call.is_some();
        }
    }

    /// Returns whether a watcher has sent this request.
    pub(crate) fn owns(request: u64) -> bool {
        request > FIRST_REQUEST
    }

    /// Schedules the next call of a watcher that has no connection.
    pub(crate) fn schedule_connection(cx: &mut Context, watcher: usize) {
        let delay = cx.up_to(MAX_RECONNECT_DELAY);
        cx.after(delay, Event::Watcher { watcher });
    }

    /// Starts the next call of a watcher, connecting to a random running node if necessary.
    pub(crate) fn start_call(&mut self, cx: &mut Context, nodes: &Nodes, index: usize) {
        let watcher = &mut self.all[index];
        let running: Vec<usize> = nodes.iter().filter(|node| node.is_running()).map(|node| node.index()).collect();
        let prefixes = prefixes_of(cx, index);
        let connect = || {
            let watched = WatchedPrefixes::new(prefixes.iter().copied());
            let cursor = watcher.cursor.as_ref().map(|text| WatchCursor::decode(text.as_bytes(), &watched));
            let start = cursor.map_or(WatchStart::ExistingKeys, |cursor| WatchStart::After(cursor.expect("valid id")));
            Some((*cx.random().pick(&running)?, Watch::new(watched, start)))
        };
        let Some((node, mut watch)) = watcher.idle.take().or_else(connect) else {
            return Self::schedule_connection(cx, index);
        };
        // A watch draws no random numbers.
        let cluster = ClusterIo::new(Random::from_seed(0));
        let is_comparing = self.is_comparing;
        let io = cluster.connect((node, nodes[node].boot()));
        let future = Box::pin(async move {
            let events = watch.next(&io, WAIT_MS).await;
            let is_quiet = events.as_ref().is_ok_and(Vec::is_empty);
            let store = if is_comparing && is_quiet { read_store(&io, prefixes).await } else { None };
            (watch, events, store)
        });
        watcher.call = Some(Call { node, cluster, future });
        self.poll(cx, nodes, index);
    }

    pub(crate) fn receive(&mut self, cx: &mut Context, nodes: &Nodes, request: u64, outcome: Outcome) {
        let Some((index, number)) = self.requests.remove(&request) else {
            return cx.fail(Property::SingleResponse, format!("a second response to a watch's request: {outcome:?}"));
        };
        if let Some(call) = &self.all[index].call {
            call.cluster.mailbox().deliver(number, outcome);
        }
        self.poll(cx, nodes, index);
    }

    pub(crate) fn take_events(&mut self) -> Vec<WatchEvent> {
        std::mem::take(&mut self.events)
    }

    /// Disconnects the watchers of a node whose process has exited.
    pub(crate) fn node_stopped(&mut self, cx: &mut Context, node: usize) {
        for (index, watcher) in self.all.iter_mut().enumerate() {
            watcher.idle.take_if(|(at, _)| *at == node);
            if watcher.call.take_if(|call| call.node == node).is_some() {
                self.requests.retain(|_, (sender, _)| *sender != index);
                Self::schedule_connection(cx, index);
            }
        }
    }

    /// Makes the watchers compare their maps with the store whenever they have no events.
    pub(crate) fn start_comparing(&mut self) {
        self.is_comparing = true;
    }

    /// Describes a watcher whose map has not become equal to the store yet.
    pub(crate) fn difference(&self) -> Option<String> {
        let watcher = self.all.iter().find(|watcher| !watcher.has_converged())?;
        Some(format!("a watcher has {:?}, but the store has {:?}", watcher.map.live(), watcher.store))
    }

    fn poll(&mut self, cx: &mut Context, nodes: &Nodes, index: usize) {
        let Some(Call { node, cluster, future }) = &mut self.all[index].call else { return };
        let node = *node;
        cluster.update(cx, nodes, &[]);
        if let Poll::Ready(result) = future.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
            return self.finish_call(cx, nodes, (index, node), result);
        }
        for (number, sent) in cluster.mailbox().take_unsent() {
            let workload::Call::Request(_, sent) = sent else { unreachable!("a watch does not sleep") };
            self.last_request += 1;
            let request = self.last_request;
            self.requests.insert(request, (index, number));
            nodes[node].after(cx, Duration::ZERO, ProcessEvent::Request(Box::new(Input::of_client(request, sent))));
        }
    }

    fn finish_call(&mut self, cx: &mut Context, nodes: &Nodes, (index, node): (usize, usize), result: CallResult) {
        let watcher = &mut self.all[index];
        let (watch, events, store) = result;
        watcher.call = None;
        let Ok(events) = events else {
            cx.count("watch: failed");
            return Self::schedule_connection(cx, index);
        };
        cx.record(node, "watch events", index as u64, events.len() as u64);
        // The store itself can go back if it loses durable data.
        let is_lossless = nodes.disk_losses() == 0 && cx.config().durability == Durability::Fsync;
        let layout = nodes.newest_layout();
        for event in &events {
            cx.count(match event {
                WatchEvent::Changed(..) => "watch: key changed",
                WatchEvent::Synced => "watch: synced",
                WatchEvent::Reset => "watch: reset",
            });
            if let Some(detail) =
                watcher.map.apply(event, |key| layout.is_strong(key.as_bytes())).filter(|_| is_lossless)
            {
                cx.fail(Property::Watch, detail);
            }
        }
        if std::mem::take(&mut watcher.may_lag_schema) {
            watcher.map.forget_contexts();
        }
        let prefixes = prefixes_of(cx, index);
        if prefixes.len() > 1 && !events.is_empty() {
            cx.count("watch: events of several prefixes");
        }
        if prefixes.iter().all(|prefix| prefix.ends_with('/')) && !events.is_empty() {
            cx.count("watch: events within a group");
        }
        watcher.cursor = watch.cursor().map(|cursor| cursor.encode(watch.prefixes()));
        watcher.store = store;
        self.events.extend(events);
        if watcher.has_converged() {
            return;
        }
        if cx.random().chance(FRACTION_OF_MOVES) {
            return Self::schedule_connection(cx, index);
        }
        watcher.idle = Some((node, watch));
        // Some watchers are slow, so that they fall behind and their changes are merged.
        let delay = cx.long_tailed(1, 500);
        cx.after(delay, Event::Watcher { watcher: index });
    }
}
