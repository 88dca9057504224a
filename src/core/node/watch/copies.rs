//! A follower's copies of all change logs, and the rules by which a request reads them.

use super::change_log::{ChangeLog, delivery};
use super::requests::Request;
use super::scope::{ScopeNodes, TallyCache, overlaps_strong_keys};
use super::source::{Health, Source};
use crate::control::View;
use crate::node::context::Effect;
use crate::replication::{Changes, ChangesExtent, Failure, NodePosition, Positions, Wait, WatchMessage, WatchScope};
use dunlin_model::base::{NodeId, Time};
use dunlin_model::ring::{Layout, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of the entries of all copies together, in bytes.
const MAX_COPIES_BYTES: usize = 64 << 20;

/// The number of entries after which a response ends. Each log contributes an equal share.
const MAX_RESPONSE_KEYS: usize = 512;

/// See [`FollowerContext::confirmation_timeout`].
const MIN_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(100);

/// The node state that the follower borrows while it handles an input.
pub(crate) struct FollowerContext<'a> {
    pub(crate) now: Time,
    pub(crate) view: &'a View,
    pub(crate) effects: &'a mut Vec<Effect>,
}

impl FollowerContext<'_> {
    /// Returns how long a long poll or barrier waits for a silent node beyond its majority. Continuing costs further reads.
    pub(super) fn confirmation_timeout(&self) -> Duration {
        MIN_CONFIRMATION_TIMEOUT + self.view.farthest_site() * 2
    }

    /// Sends `message` if there is one.
    pub(super) fn send(&mut self, to: NodeId, message: Option<WatchMessage>) {
        if let Some(message) = message {
            self.effects.push(delivery(self.view.me, to, message));
        }
    }
}

/// The copies of the logs that recent requests have needed.
#[derive(Debug)]
pub(super) struct Copies {
    /// This node's own log, which draws the ids of sessions.
    log: ChangeLog,
    sources: BTreeMap<NodeId, Source>,
    /// When each node went down. A watch that moves between nodes must not start the time of the gap rule again.
    down_since: BTreeMap<NodeId, Time>,
    tallies: TallyCache,
    /// The oldest layout version since which no partition is known to have changed its owners.
    owners_since: u64,
    /// The same for each partition.
    partition_owners_since: Vec<u64>,
}

/// The nodes whose copies one request cannot use.
#[derive(Default)]
struct Unusable {
    /// The nodes that have not confirmed the request's subscriptions.
    unconfirmed: BTreeSet<NodeId>,
    /// These nodes, and those that do not respond.
    unreachable: BTreeSet<NodeId>,
}

impl Copies {
    pub(super) fn new(log: ChangeLog, layout: &Layout) -> Copies {
        // Restarts cause rounds of actor GC, which keep the owners. A cursor from just before the last one stays valid.
        let owners_since = layout.version.saturating_sub(u64::from(!layout.actors.is_empty()));
        let partition_owners_since = vec![owners_since; layout.partitioning.count() as usize];
        Copies {
            log,
            sources: BTreeMap::new(),
            down_since: BTreeMap::new(),
            tallies: TallyCache::default(),
            owners_since,
            partition_owners_since,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(super) fn source_mut(&mut self, node: NodeId) -> Option<&mut Source> {
        self.sources.get_mut(&node)
    }

    /// Discards the copy of `node`. The next request starts a new one from its own position.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.sources.remove(&node);
    }

    pub(super) fn on_tick(&mut self, now: Time) {
        for source in self.sources.values_mut() {
            source.on_tick(now);
        }
    }

    /// Discards the copies that are unused or outdated, and updates the health of the others. Returns whether the waiting
    /// requests must be checked again.
    pub(super) fn refresh(&mut self, cx: &mut FollowerContext<'_>) -> bool {
        let mut has_changed = false;
        self.sources.retain(|node, source| {
            let has_restarted = cx.view.boot_id_of(*node).is_some_and(|boot_id| source.boot_id() != Some(boot_id));
            if has_restarted {
                has_changed = true;
                return false;
            }
            if !source.is_needed(cx.now) {
                if cx.view.is_up(*node) {
                    cx.send(*node, Some(WatchMessage::Close(source.session())));
                }
                return false;
            }
            has_changed |= source.update_health(cx.now, cx.view, *node);
            cx.send(*node, source.take_due());
            true
        });
        has_changed
    }

    /// Takes note of a new view, which replaces one with the read layout `before`.
    pub(super) fn on_view_change(&mut self, cx: &FollowerContext<'_>, before: &Layout) {
        let after = cx.view.layout();
        let down = after.nodes.iter().map(|node| node.id).filter(|node| !cx.view.is_up(*node));
        self.down_since = down.map(|node| (node, self.down_since.get(&node).copied().unwrap_or(cx.now))).collect();
        self.tallies = TallyCache::default();
        // Only layouts for actor GC raise the epoch.
        if after.version >= before.version && after.version - before.version == after.epoch.wrapping_sub(before.epoch) {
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
    }

    /// Returns the changes that the copies have for `request`, or the reason why they cannot be relied on now.
    pub(super) fn changes(&mut self, cx: &mut FollowerContext<'_>, request: &Request) -> Result<Changes, Failure> {
        let command = request.command();
        let layout = cx.view.layout().version;
        // The node that issued the cursor may have switched to a layout a moment before this one.
        if command.after.as_ref().is_some_and(|after| after.layout > layout) && !request.is_due(cx.now) {
            return Err(Failure::NotReady);
        }
        let owners = ScopeNodes::of_keys(cx.view, &command.keys);
        let unusable = self.subscribe(cx, &owners, request)?;
        let scope = self.reachable_scope(owners, request, &unusable.unreachable)?;
        let mut changes = Changes {
            keys: Vec::new(),
            positions: Positions { layout, nodes: Vec::new(), scope: scope.scope().clone() },
            extent: ChangesExtent::All,
            has_all_logs: false,
            has_strong_keys: command
                .keys
                .prefixes()
                .any(|prefix| overlaps_strong_keys(cx.view.layouts.oldest(), prefix)),
            layout: Arc::clone(cx.view.layouts.newest()),
        };
        if let Some(after) = &command.after
            && self.is_comparable(&scope, after, layout)
        {
            if command.wait == Wait::ForBarrier {
                let is_waiting = !self.behind_barrier(&scope, request).is_subset(&unusable.unreachable);
                if is_waiting && cx.now < request.started_at() + cx.confirmation_timeout() {
                    return Err(Failure::NotReady);
                }
                changes.has_all_logs = !is_waiting && unusable.unreachable.is_empty();
            }
            changes.positions.nodes.clone_from(&after.nodes);
            let gaps = self.read(&scope, request, &unusable.unreachable, &mut changes);
            if self.is_complete(&scope, request, gaps, &unusable.unreachable)? {
                return Ok(changes);
            }
        }
        let present = |node| {
            let source = self.sources.get(node).filter(|_| !unusable.unconfirmed.contains(node));
            NodePosition { next: source.map(Source::end).unwrap_or_default(), has_gap: false }
        };
        changes.positions.nodes = scope.nodes().iter().map(present).collect();
        Ok(Changes { keys: Vec::new(), extent: ChangesExtent::Unknown, ..changes })
    }

    /// Starts or continues the subscriptions of `request` at `owners`. Fails while a responsive node has yet to confirm one,
    /// up to the deadline: a watch that begins without a node has a gap for it.
    fn subscribe(
        &mut self,
        cx: &mut FollowerContext<'_>,
        owners: &ScopeNodes<'_>,
        request: &Request,
    ) -> Result<Unusable, Failure> {
        // The positions of other owners would select the wrong entries, up to whole logs.
        let offsets = match &request.command().after {
            Some(after) if self.has_same_owners(owners, after, cx.view.layout().version) => owners.offsets_in(after),
            _ => BTreeMap::new(),
        };
        let mut unusable = Unusable::default();
        let mut is_starting = false;
        let mut has_silent = false;
        for node in owners.nodes() {
            let source = self.sources.entry(*node).or_insert_with(|| {
                let max_bytes = self.log.max_bytes().min(MAX_COPIES_BYTES / cx.view.layout().nodes.len().max(1));
                let session = self.log.draw_id();
                let mut source = Source::new(cx.now, session, cx.view.boot_id_of(*node), max_bytes);
                if let Some(time) = self.down_since.get(node) {
                    source.set_down_since(*time);
                }
                source.update_health(cx.now, cx.view, *node);
                source
            });
            let from = offsets.get(node).copied().unwrap_or(u64::MAX);
            let mut is_confirmed = true;
            for pattern in request.patterns() {
                is_confirmed &= source.subscribe(cx.now, pattern, from);
            }
            if !is_confirmed {
                cx.send(*node, source.take_due());
                if source.health() == Health::Responsive {
                    if request.is_long_poll() && source.is_silent_for(cx.now, cx.confirmation_timeout()) {
                        has_silent = true;
                    } else {
                        is_starting = true;
                    }
                }
                unusable.unconfirmed.insert(*node);
            }
            if !is_confirmed || source.health() >= Health::Unreachable {
                unusable.unreachable.insert(*node);
            }
        }
        is_starting |= has_silent && owners.check_quorums(&unusable.unreachable, &mut self.tallies).is_err();
        if is_starting && !request.is_due(cx.now) { Err(Failure::NotReady) } else { Ok(unusable) }
    }

    /// Returns those of `nodes` whose health is `health` or worse.
    fn at_best(&self, health: Health, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_included = |node: &NodeId| self.sources.get(node).is_none_or(|source| source.health() >= health);
        nodes.iter().copied().filter(is_included).collect()
    }

    /// Returns `owners` if they have their majorities, and otherwise single replicas if that is allowed (single-replica rule).
    fn reachable_scope<'a>(
        &mut self,
        owners: ScopeNodes<'a>,
        request: &Request,
        unreachable: &BTreeSet<NodeId>,
    ) -> Result<ScopeNodes<'a>, Failure> {
        let Err(failure) = owners.check_quorums(unreachable, &mut self.tallies) else { return Ok(owners) };
        let previous = request.command().after.as_ref().map(|after| &after.scope);
        // If the majority returns in time, the watch needs no reset.
        let may_wait = previous == Some(owners.scope()) && !request.is_long_poll();
        if may_wait && owners.check_quorums(&self.at_best(Health::Absent, unreachable), &mut self.tallies).is_ok() {
            return Err(failure);
        }
        owners.with_single_replicas(unreachable, request.command()).ok_or(failure)
    }

    /// Returns whether `after` has the positions of the nodes of `scope`, and they have owned the keys ever since
    /// (ownership rule).
    fn is_comparable(&self, scope: &ScopeNodes<'_>, after: &Positions, layout: u64) -> bool {
        after.scope == *scope.scope()
            && after.nodes.len() == scope.nodes().len()
            && self.has_same_owners(scope, after, layout)
    }

    /// Returns whether the partitions of `scope` are known to have kept their owners since `after` was issued.
    fn has_same_owners(&self, scope: &ScopeNodes<'_>, after: &Positions, layout: u64) -> bool {
        let since = match scope.scope() {
            WatchScope::Cluster => &self.owners_since,
            WatchScope::Partitions(partitions) => {
                let since = |partition: &PartitionId| self.partition_owners_since.get(partition.0 as usize);
                partitions.keys().filter_map(since).max().unwrap_or(&self.owners_since)
            }
        };
        (*since..=layout).contains(&after.layout)
    }

    /// Adds the keys after the positions of `changes`, and advances the positions. Returns the nodes with a gap.
    fn read(
        &self,
        scope: &ScopeNodes<'_>,
        request: &Request,
        unreachable: &BTreeSet<NodeId>,
        changes: &mut Changes,
    ) -> BTreeSet<NodeId> {
        let limit = match request.command().wait {
            Wait::ForBarrier => usize::MAX,
            Wait::No | Wait::ForChange => MAX_RESPONSE_KEYS.div_ceil(scope.nodes().len().max(1)),
        };
        let mut seen = BTreeSet::new();
        let mut gaps = BTreeSet::new();
        for (node, position) in scope.nodes().iter().zip(&mut changes.positions.nodes) {
            if let Some(source) = self.sources.get(node).filter(|_| !unreachable.contains(node)) {
                let found = source.read(request.patterns(), position, limit);
                changes.has_all_logs &= found.is_some();
                let found = found.unwrap_or_default();
                if found.len() == limit {
                    changes.extent = ChangesExtent::Oldest;
                }
                changes.keys.extend(found.into_iter().filter(|key| seen.insert(key.clone())));
            }
            if position.has_gap {
                gaps.insert(*node);
            }
        }
        gaps
    }

    /// Returns whether every majority that an earlier read used has a member whose log is read without a gap (gap rule).
    /// Fails while a barrier is not reached.
    fn is_complete(
        &mut self,
        scope: &ScopeNodes<'_>,
        request: &Request,
        mut unreliable: BTreeSet<NodeId>,
        unreachable: &BTreeSet<NodeId>,
    ) -> Result<bool, Failure> {
        // The read of a long poll need not have used a majority.
        if request.is_long_poll() {
            return Ok(unreliable.is_empty());
        }
        if request.command().wait != Wait::ForBarrier {
            unreliable.extend(self.at_best(Health::Lost, unreachable));
            return Ok(!scope.may_miss_changes(&unreliable, &mut self.tallies));
        }
        unreliable.extend(unreachable);
        if scope.may_miss_changes(&unreliable, &mut self.tallies) {
            return Ok(false);
        }
        unreliable.extend(self.behind_barrier(scope, request));
        if scope.may_miss_changes(&unreliable, &mut self.tallies) { Err(Failure::NotReady) } else { Ok(true) }
    }

    /// Returns the nodes whose logs are not known to be copied up to the barrier of `request`.
    fn behind_barrier(&self, scope: &ScopeNodes<'_>, request: &Request) -> BTreeSet<NodeId> {
        let is_reached =
            |node: NodeId| self.sources.get(&node).is_some_and(|source| request.is_barrier_reached(node, source.end()));
        scope.nodes().iter().copied().filter(|node| !is_reached(*node)).collect()
    }
}
