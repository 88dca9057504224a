//! Copies the change logs of all nodes, once for all watches on this node, and responds to their requests.

use super::change_log::{ChangeLog, delivery};
use super::entries::MAX_LOG_BYTES;
use super::source::{Source, Status};
use crate::control::View;
use crate::node::context::Effect;
use crate::replication::{
    Changes, ChangesCommand, ChangesExtent, Failure, LogPosition, NodePosition, Outcome, Positions, Wait, WatchMessage,
    WatchedKeys,
};
use dunlin_model::base::{Key, NodeId, Time, majority};
use dunlin_model::ring::Layout;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of waiting requests. Each watch has at most one.
const MAX_WAITING: usize = 32_768;

/// Maximum size of all copies together, in bytes.
const MAX_COPIES_BYTES: usize = 64 << 20;

/// The number of entries after which a response ends. Each log contributes an equal share.
const MAX_RESPONSE_KEYS: usize = 512;

/// Time between two polls that require a response. They show which nodes are reachable and make up for lost messages.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The follower stops and frees its copies when it has had no request for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Each message is compared with every waiting request. The next poll is delayed by this much per request, so that
/// thousands of watches cause larger messages instead of occupying the thread.
const POLL_DELAY_PER_REQUEST: Duration = Duration::from_micros(5);

/// Shorter delays are skipped, because a driver's timer would round them up.
const MIN_POLL_DELAY: Duration = Duration::from_millis(1);

/// Follows the change logs while this node has watches. It keeps no state for a watch between two requests, so a watcher
/// that stops reading costs nothing here.
#[derive(Debug)]
pub(crate) struct Follower {
    /// This node's own log, from which the polls of all followers are served.
    log: ChangeLog,
    /// The nodes of the layout that reads use. Empty while the follower is stopped.
    sources: BTreeMap<NodeId, Source>,
    /// The requests without a response, with their deadlines, by the driver's id.
    waiting: BTreeMap<u64, (ChangesCommand, Time)>,
    /// One entry for each waiting request with [`Wait::ForBarrier`].
    barriers: BTreeMap<u64, Barrier>,
    timers: BTreeSet<(Time, Timer)>,
    last_request: Time,
    /// The oldest layout version since which no partition is known to have changed its owners.
    owners_since: u64,
}

/// The positions at which the logs ended after a request had arrived.
#[derive(Debug)]
struct Barrier {
    id: u64,
    ends: BTreeMap<NodeId, LogPosition>,
}

impl Barrier {
    fn is_reached(&self, node: NodeId, copied: LogPosition) -> bool {
        self.ends.get(&node).is_some_and(|end| end.log == copied.log && end.offset <= copied.offset)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Probe,
    Poll(NodeId),
    Deadline(u64),
}

/// The node state that the follower borrows while it handles an input.
pub(crate) struct FollowerContext<'a> {
    pub(crate) now: Time,
    pub(crate) view: &'a View,
    pub(crate) effects: &'a mut Vec<Effect>,
}

impl Follower {
    pub(crate) fn new(log: ChangeLog, view: &View) -> Follower {
        Follower {
            log,
            sources: BTreeMap::new(),
            waiting: BTreeMap::new(),
            barriers: BTreeMap::new(),
            timers: BTreeSet::new(),
            last_request: Time::default(),
            owners_since: view.layout().version,
        }
    }

    pub(crate) fn log(&self) -> &ChangeLog {
        &self.log
    }

    pub(crate) fn deadline(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Handles the request of a watch, and starts following if it is the first.
    pub(crate) fn start(&mut self, cx: &mut FollowerContext<'_>, request: u64, command: ChangesCommand) {
        if self.waiting.len() >= MAX_WAITING {
            return cx.effects.push(Effect::Respond { request, outcome: Outcome::Failed(Failure::Overloaded) });
        }
        self.last_request = cx.now;
        if self.sources.is_empty() {
            self.timers.insert((cx.now + PROBE_INTERVAL, Timer::Probe));
            self.probe(cx);
        }
        if command.wait == Wait::ForBarrier {
            let id = self.log.draw_id();
            self.barriers.insert(request, Barrier { id, ends: BTreeMap::new() });
            let up = self.sources.keys().filter(|node| cx.view.is_up(**node));
            cx.effects.extend(up.map(|node| delivery(cx.view.me, *node, WatchMessage::EndRequest(id))));
        }
        let deadline = cx.now + Duration::from_millis(command.timeout_ms);
        self.timers.insert((deadline, Timer::Deadline(request)));
        self.waiting.insert(request, (command, deadline));
        self.respond_if_ready(cx, request);
    }

    pub(crate) fn on_message(&mut self, cx: &mut FollowerContext<'_>, from: NodeId, message: WatchMessage) {
        match message {
            WatchMessage::Poll { next, wait } => {
                let response = self.log.poll(from, next, wait, cx.now);
                cx.effects.extend(response.map(|response| delivery(cx.view.me, from, response)));
            }
            WatchMessage::Entries { first, keys, end } => self.on_entries(cx, from, (first, keys), end),
            WatchMessage::EndRequest(id) => {
                cx.effects
                    .extend(self.log.end().map(|end| delivery(cx.view.me, from, WatchMessage::EndResponse(id, end))));
            }
            WatchMessage::EndResponse(id, end) => {
                if let Some((&request, barrier)) = self.barriers.iter_mut().find(|(_, barrier)| barrier.id == id) {
                    barrier.ends.insert(from, end);
                    self.respond_if_ready(cx, request);
                }
            }
        }
    }

    pub(crate) fn on_view_change(&mut self, cx: &mut FollowerContext<'_>, previous: &View) {
        let before = previous.layout();
        let after = cx.view.layout();
        if before.version == after.version {
            return;
        }
        if before.version + 1 != after.version || !has_same_owners(before, after) {
            self.owners_since = after.version;
        }
        if !self.sources.is_empty() {
            self.probe(cx);
        }
    }

    pub(crate) fn fire_timers(&mut self, cx: &mut FollowerContext<'_>) {
        while let Some((_, timer)) = self.timers.first().copied().filter(|(at, _)| *at <= cx.now) {
            self.timers.pop_first();
            match timer {
                Timer::Probe if self.waiting.is_empty() && cx.now.since(self.last_request) >= IDLE_TIMEOUT => {
                    self.sources.clear();
                }
                Timer::Probe => {
                    self.timers.insert((cx.now + PROBE_INTERVAL, Timer::Probe));
                    self.probe(cx);
                }
                Timer::Poll(node) => self.poll(cx, node, Wait::ForChange),
                Timer::Deadline(request) => self.respond_if_ready(cx, request),
            }
        }
    }

    /// Polls all nodes of the layout, and responds to the requests that a change of reachability has decided.
    fn probe(&mut self, cx: &mut FollowerContext<'_>) {
        let layout = cx.view.layout();
        let now = cx.now;
        let max_bytes = MAX_LOG_BYTES.min(MAX_COPIES_BYTES / layout.nodes.len().max(1));
        self.sources.retain(|node, _| layout.node(*node).is_some());
        for node in &layout.nodes {
            self.sources.entry(node.id).or_insert_with(|| Source::new(now, max_bytes));
            self.poll(cx, node.id, Wait::No);
        }
        let requests: Vec<u64> = self.waiting.keys().copied().collect();
        requests.into_iter().for_each(|request| self.respond_if_ready(cx, request));
    }

    fn poll(&self, cx: &mut FollowerContext<'_>, node: NodeId, wait: Wait) {
        if let Some(source) = self.sources.get(&node).filter(|_| cx.view.is_up(node)) {
            cx.effects.push(delivery(cx.view.me, node, WatchMessage::Poll { next: source.end(), wait }));
        }
    }

    fn on_entries(&mut self, cx: &mut FollowerContext<'_>, from: NodeId, entries: (LogPosition, Vec<Key>), end: u64) {
        let (first, mut keys) = entries;
        let index = cx.view.layout().nodes.iter().position(|node| node.id == from);
        let (Some(source), Some(index)) = (self.sources.get_mut(&from), index) else { return };
        let old_end = source.end();
        let old_status = source.status(cx.now);
        source.extend(cx.now, first, &keys, end);
        let new_end = source.end();
        let is_same_status = source.status(cx.now) == old_status;
        if new_end == old_end && is_same_status {
            return;
        }
        let delay = POLL_DELAY_PER_REQUEST * self.waiting.len() as u32;
        self.timers.insert((if delay < MIN_POLL_DELAY { cx.now } else { cx.now + delay }, Timer::Poll(from)));
        // Most requests watch none of the keys. One binary search each moves them past the new entries.
        let is_continuous = first.log == old_end.log && first.offset <= old_end.offset && is_same_status;
        keys.sort_unstable();
        let mut affected = Vec::new();
        for (request, (ChangesCommand { keys: watched, after, wait, .. }, _)) in &mut self.waiting {
            let lowest = keys.get(keys.partition_point(|key| key.as_bytes() < watched.as_bytes()));
            let is_unaffected =
                is_continuous && *wait != Wait::ForBarrier && !lowest.is_some_and(|key| watched.contains(key));
            match after.as_mut().and_then(|after| after.nodes.get_mut(index)) {
                Some(position) if is_unaffected && position.next == old_end => position.next = new_end,
                _ => affected.push(*request),
            }
        }
        affected.into_iter().for_each(|request| self.respond_if_ready(cx, request));
    }

    fn respond_if_ready(&mut self, cx: &mut FollowerContext<'_>, request: u64) {
        let Some((mut command, deadline)) = self.waiting.remove(&request) else { return };
        let outcome = match self.changes(cx, &command, self.barriers.get(&request)) {
            Ok(changes) if cx.now >= deadline || command.wait != Wait::ForChange => Outcome::Changes(changes),
            Ok(changes) if changes.extent != ChangesExtent::All || !changes.keys.is_empty() => {
                Outcome::Changes(changes)
            }
            Err(failure) if cx.now >= deadline => Outcome::Failed(failure),
            undecided => {
                command.after = undecided.map(|changes| changes.positions).ok().or(command.after);
                self.waiting.insert(request, (command, deadline));
                return;
            }
        };
        self.barriers.remove(&request);
        self.timers.remove(&(deadline, Timer::Deadline(request)));
        cx.effects.push(Effect::Respond { request, outcome });
    }

    /// Returns the changes that the copies have for `command`, or the reason why they cannot be relied on now.
    fn changes(
        &self,
        cx: &FollowerContext<'_>,
        command: &ChangesCommand,
        barrier: Option<&Barrier>,
    ) -> Result<Changes, Failure> {
        let layout = cx.view.layout();
        let watched = &command.keys;
        let mut sources = Vec::new();
        let mut unreliable = BTreeSet::new();
        for node in &layout.nodes {
            let source = self.sources.get(&node.id).ok_or(Failure::NotReady)?;
            match source.status(cx.now) {
                Status::Starting if cx.view.is_up(node.id) => return Err(Failure::NotReady),
                Status::Current if cx.view.is_up(node.id) => {}
                _ => _ = unreliable.insert(node.id),
            }
            sources.push((node.id, source));
        }
        let copies = layout.copies();
        let required = majority(layout.copies());
        let reachable = copies.saturating_sub(max_owners_among(layout, watched, &unreliable));
        if reachable < required {
            return Err(Failure::TooFewReplicas { required, reachable });
        }
        let has_strong_keys = cx.view.layouts.oldest().strong.prefixes.iter().any(|strong| {
            strong.as_bytes().starts_with(watched.as_bytes()) || watched.as_bytes().starts_with(strong.as_bytes())
        });
        let changes = |keys, nodes, extent| {
            Ok(Changes { keys, positions: Positions { layout: layout.version, nodes }, extent, has_strong_keys })
        };
        let is_comparable = |after: &&Positions| {
            (self.owners_since..=layout.version).contains(&after.layout) && after.nodes.len() == sources.len()
        };
        if let Some(Positions { mut nodes, .. }) = command.after.as_ref().filter(is_comparable).cloned() {
            let mut keys = Vec::new();
            let mut seen = BTreeSet::new();
            let mut extent = ChangesExtent::All;
            let limit = if barrier.is_some() { usize::MAX } else { MAX_RESPONSE_KEYS.div_ceil(sources.len().max(1)) };
            for ((node, source), position) in sources.iter().zip(&mut nodes) {
                let found = source.read(watched, position, limit);
                extent = if found.len() == limit { ChangesExtent::Oldest } else { extent };
                keys.extend(found.into_iter().filter(|key| seen.insert(key.clone())));
                unreliable.extend(position.has_gap.then_some(*node));
            }
            // Every majority that an earlier read used must have a member whose log is read without a gap (gap rule).
            if max_owners_among(layout, watched, &unreliable) < required {
                if let Some(barrier) = barrier {
                    let behind = sources.iter().filter(|(node, source)| !barrier.is_reached(*node, source.end()));
                    unreliable.extend(behind.map(|(node, _)| *node));
                    if max_owners_among(layout, watched, &unreliable) >= required {
                        return Err(Failure::NotReady);
                    }
                }
                return changes(keys, nodes, extent);
            }
        }
        let present = sources.iter().map(|(_, source)| NodePosition { next: source.end(), has_gap: false });
        changes(Vec::new(), present.collect(), ChangesExtent::Unknown)
    }
}

/// Returns the largest number of `nodes` that own the same watched partition. A single node that cannot be half of a
/// partition's owners counts as one without a scan of the partitions.
fn max_owners_among(layout: &Layout, watched: &WatchedKeys, nodes: &BTreeSet<NodeId>) -> usize {
    let owners = |partition| layout.primaries(partition).iter().filter(|node| nodes.contains(*node)).count();
    match watched {
        WatchedKeys::Key(key) => owners(layout.partitioning.of(key)),
        WatchedKeys::Prefix(_) if nodes.is_empty() || (nodes.len() == 1 && layout.copies() > 2) => nodes.len(),
        WatchedKeys::Prefix(_) => layout.partitioning.all().map(owners).max().unwrap_or_default(),
    }
}

/// Returns whether two layouts list the same nodes in the same order, and give each partition the same owners.
fn has_same_owners(one: &Layout, other: &Layout) -> bool {
    one.nodes.iter().map(|node| node.id).eq(other.nodes.iter().map(|node| node.id))
        && one.partitioning.all().all(|partition| one.primaries(partition) == other.primaries(partition))
}
