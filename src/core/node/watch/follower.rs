//! Copies the change logs that the watches on this node need, once for all of them, and responds to their requests.

use super::change_log::{ChangeLog, delivery};
use super::entries::MAX_LOG_BYTES;
use super::scope::{ScopeNodes, overlaps_strong_keys};
use super::source::{Source, Status};
use crate::control::View;
use crate::node::context::Effect;
use crate::replication::{
    Changes, ChangesCommand, ChangesExtent, Failure, LogPosition, NodePosition, Outcome, Positions, Wait, WatchMessage,
    WatchScope, WatchedKeys,
};
use dunlin_model::base::{Key, NodeId, Time};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of waiting requests. Each watch has at most one.
const MAX_WAITING: usize = 32_768;

/// Maximum size of all copies together, in bytes.
const MAX_COPIES_BYTES: usize = 64 << 20;

/// The number of entries after which a response ends. Each log contributes an equal share.
const MAX_RESPONSE_KEYS: usize = 512;

/// Time between two polls that require a response. They show which nodes are reachable and make up for lost messages.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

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
    /// The nodes that recent requests have needed.
    sources: BTreeMap<NodeId, Source>,
    /// The requests without a response, with their deadlines, by the driver's id.
    waiting: BTreeMap<u64, (ChangesCommand, Time)>,
    /// One entry for each waiting request with [`Wait::ForBarrier`].
    barriers: BTreeMap<u64, Barrier>,
    timers: BTreeSet<(Time, Timer)>,
    /// Whether `timers` has a probe.
    is_probing: bool,
    /// The oldest layout version since which no partition is known to have changed its owners.
    owners_since: u64,
    /// The same for each partition.
    partition_owners_since: Vec<u64>,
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
            is_probing: false,
            owners_since: view.layout().version,
            partition_owners_since: vec![view.layout().version; view.layout().partitioning.count() as usize],
        }
    }

    pub(crate) fn log(&self) -> &ChangeLog {
        &self.log
    }

    pub(crate) fn deadline(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Handles the request of a watch, and starts to follow the logs that it needs.
    pub(crate) fn start(&mut self, cx: &mut FollowerContext<'_>, request: u64, command: ChangesCommand) {
        if self.waiting.len() >= MAX_WAITING {
            return cx.effects.push(Effect::Respond { request, outcome: Outcome::Failed(Failure::Overloaded) });
        }
        if !std::mem::replace(&mut self.is_probing, true) {
            self.timers.insert((cx.now + PROBE_INTERVAL, Timer::Probe));
        }
        if command.wait == Wait::ForBarrier {
            let scope = self.follow(cx, &command.keys);
            let id = self.log.draw_id();
            self.barriers.insert(request, Barrier { id, ends: BTreeMap::new() });
            let up = scope.nodes().iter().filter(|node| cx.view.is_up(**node));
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
        if !before.nodes.iter().map(|node| node.id).eq(after.nodes.iter().map(|node| node.id)) {
            self.owners_since = after.version;
        }
        for (partition, since) in after.partitioning.all().zip(&mut self.partition_owners_since) {
            if before.version + 1 != after.version || before.primaries(partition) != after.primaries(partition) {
                *since = after.version;
                self.owners_since = after.version;
            }
        }
        self.probe(cx);
    }

    pub(crate) fn fire_timers(&mut self, cx: &mut FollowerContext<'_>) {
        while let Some((_, timer)) = self.timers.first().copied().filter(|(at, _)| *at <= cx.now) {
            self.timers.pop_first();
            match timer {
                Timer::Probe => {
                    self.probe(cx);
                    self.is_probing = !self.sources.is_empty() || !self.waiting.is_empty();
                    if self.is_probing {
                        self.timers.insert((cx.now + PROBE_INTERVAL, Timer::Probe));
                    }
                }
                Timer::Poll(node) => self.poll(cx, node, Wait::ForChange),
                Timer::Deadline(request) => self.respond_if_ready(cx, request),
            }
        }
    }

    /// Starts or continues to follow the owners of `keys`, and returns them.
    fn follow<'a>(&mut self, cx: &mut FollowerContext<'a>, keys: &WatchedKeys) -> ScopeNodes<'a> {
        let scope = ScopeNodes::of_keys(cx.view, keys);
        for node in scope.nodes() {
            if let Some(source) = self.sources.get_mut(node) {
                source.mark_needed(cx.now);
            } else {
                let max_bytes = MAX_LOG_BYTES.min(MAX_COPIES_BYTES / cx.view.layout().nodes.len().max(1));
                self.sources.insert(*node, Source::new(cx.now, max_bytes));
                self.poll(cx, *node, Wait::No);
            }
        }
        scope
    }

    /// Polls the nodes that are still needed, and responds to the requests that a change of reachability has decided.
    fn probe(&mut self, cx: &mut FollowerContext<'_>) {
        self.sources.retain(|node, source| source.is_needed(cx.now) && cx.view.layout().node(*node).is_some());
        for node in self.sources.keys() {
            self.poll(cx, *node, Wait::No);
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
        let Some(source) = self.sources.get_mut(&from) else { return };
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
        // Most requests watch none of the keys. One binary search per prefix moves them past the new entries.
        let is_continuous = first.log == old_end.log && first.offset <= old_end.offset && is_same_status;
        keys.sort_unstable();
        let mut affected = Vec::new();
        for (request, (ChangesCommand { keys: watched, after, wait, .. }, _)) in &mut self.waiting {
            let is_unaffected = is_continuous && *wait != Wait::ForBarrier && !watched.contains_any(&keys);
            match after {
                Some(after) if is_unaffected => {
                    // The id of the log identifies the position. A request that does not follow the log has none.
                    match after.nodes.iter_mut().find(|position| position.next.log == old_end.log) {
                        Some(position) if position.next == old_end => position.next = new_end,
                        Some(_) => affected.push(*request),
                        None => {}
                    }
                }
                _ => affected.push(*request),
            }
        }
        affected.into_iter().for_each(|request| self.respond_if_ready(cx, request));
    }

    fn respond_if_ready(&mut self, cx: &mut FollowerContext<'_>, request: u64) {
        let Some((mut command, deadline)) = self.waiting.remove(&request) else { return };
        let owners = self.follow(cx, &command.keys);
        let scope = self.reachable_scope(cx, owners, &command, deadline);
        let outcome = match scope.and_then(|scope| self.changes(cx, &scope, &command, self.barriers.get(&request))) {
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

    /// Returns the nodes of `scope` that do not respond. Fails while the copy of another one is incomplete.
    fn unreachable(&self, cx: &FollowerContext<'_>, scope: &ScopeNodes<'_>) -> Result<BTreeSet<NodeId>, Failure> {
        let mut unreachable = BTreeSet::new();
        for node in scope.nodes() {
            match self.sources.get(node).ok_or(Failure::NotReady)?.status(cx.now) {
                Status::Starting if cx.view.is_up(*node) => return Err(Failure::NotReady),
                Status::Current if cx.view.is_up(*node) => {}
                _ => _ = unreachable.insert(*node),
            }
        }
        Ok(unreachable)
    }

    /// Returns `owners` if they have their majorities, and otherwise single replicas if that is allowed (single-replica rule).
    fn reachable_scope<'a>(
        &self,
        cx: &FollowerContext<'_>,
        owners: ScopeNodes<'a>,
        command: &ChangesCommand,
        deadline: Time,
    ) -> Result<ScopeNodes<'a>, Failure> {
        let unreachable = self.unreachable(cx, &owners)?;
        let Err(failure) = owners.check_quorums(&unreachable) else { return Ok(owners) };
        let previous = command.after.as_ref().map(|after| &after.scope);
        // If the majority returns in time, the watch needs no reset.
        let mut lost = unreachable.clone();
        lost.retain(|node| !self.sources.get(node).is_some_and(|source| source.may_return(cx.now)));
        if previous == Some(owners.scope()) && cx.now < deadline && owners.check_quorums(&lost).is_ok() {
            return Err(failure);
        }
        owners.with_single_replicas(&unreachable, command).ok_or(failure)
    }

    /// Returns whether `after` has the positions of the nodes of `scope`, and they have owned the keys ever since
    /// (ownership rule).
    fn is_comparable(&self, cx: &FollowerContext<'_>, scope: &ScopeNodes<'_>, after: &Positions) -> bool {
        let since = match scope.scope() {
            WatchScope::Cluster => &self.owners_since,
            WatchScope::Partitions(partitions) => {
                let since = |partition: &PartitionId| self.partition_owners_since.get(partition.0 as usize);
                partitions.keys().filter_map(since).max().unwrap_or(&self.owners_since)
            }
        };
        after.scope == *scope.scope()
            && after.nodes.len() == scope.nodes().len()
            && (*since..=cx.view.layout().version).contains(&after.layout)
    }

    /// Returns the changes that the copies have for `command`, or the reason why they cannot be relied on now.
    fn changes(
        &self,
        cx: &FollowerContext<'_>,
        scope: &ScopeNodes<'_>,
        command: &ChangesCommand,
        barrier: Option<&Barrier>,
    ) -> Result<Changes, Failure> {
        let mut unreliable = self.unreachable(cx, scope)?;
        let sources: Vec<_> = scope.nodes().iter().filter_map(|node| self.sources.get_key_value(node)).collect();
        let changes = |keys, nodes, extent| Changes {
            keys,
            positions: Positions { layout: cx.view.layout().version, nodes, scope: scope.scope().clone() },
            extent,
            has_strong_keys: command
                .keys
                .prefixes()
                .any(|prefix| overlaps_strong_keys(cx.view.layouts.oldest(), prefix)),
            layout: Arc::clone(cx.view.layouts.newest()),
        };
        if let Some(after) = &command.after
            && self.is_comparable(cx, scope, after)
        {
            let mut nodes = after.nodes.clone();
            let mut keys = Vec::new();
            let mut seen = BTreeSet::new();
            let mut extent = ChangesExtent::All;
            let limit = if barrier.is_some() { usize::MAX } else { MAX_RESPONSE_KEYS.div_ceil(sources.len().max(1)) };
            for ((node, source), position) in sources.iter().zip(&mut nodes) {
                let found = source.read(&command.keys, position, limit);
                if found.len() == limit {
                    extent = ChangesExtent::Oldest;
                }
                keys.extend(found.into_iter().filter(|key| seen.insert(key.clone())));
                if position.has_gap {
                    unreliable.insert(**node);
                }
            }
            // Every majority that an earlier read used must have a member whose log is read without a gap (gap rule).
            if !scope.may_miss_changes(&unreliable) {
                if let Some(barrier) = barrier {
                    let behind = sources.iter().filter(|(node, source)| !barrier.is_reached(**node, source.end()));
                    unreliable.extend(behind.map(|(node, _)| **node));
                    if scope.may_miss_changes(&unreliable) {
                        return Err(Failure::NotReady);
                    }
                }
                return Ok(changes(keys, nodes, extent));
            }
        }
        let present = sources.iter().map(|(_, source)| NodePosition { next: source.end(), has_gap: false });
        Ok(changes(Vec::new(), present.collect(), ChangesExtent::Unknown))
    }
}
