//! One coordinated read: query R replicas, hedge against slow ones, merge the responses and start read repair.

use super::blocking_repair::{ALL_REPLICAS_TIMEOUT, BlockingRepair};
use super::quorum::take_last;
use super::read_repair::repair_stale_replicas;
use crate::control::ReadQuorum;
use crate::large::Entry;
use crate::node::context::{Context, CoordinatorTimer, NodeEvent, Origin, Work};
use crate::node::local::{Found, LocalStore, ReadTag};
use crate::replication::{
    Command, Failure, Message, Outcome, ReadId, ReadRepair, ReadReply, ReadRequest, ReadResult, ReadTally, RequestId,
    Sloppiness, Want,
};
use dunlin_model::base::{Key, NodeId, NodeMap, Nodes, Time};
use dunlin_model::ring::{Layout, PartitionId};
use std::sync::Arc;
use std::time::Duration;

/// A chunk is requested from another replica after this long without progress. A second copy slows down a busy link.
const CHUNK_HEDGE_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Read {
    id: ReadId,
    /// `None` once the outcome has been sent.
    origin: Option<Origin>,
    key: Key,
    partition: PartitionId,
    timeout_ms: u64,
    deadline: Time,
    /// The timer that was set last. Only the earlier of the hedge and the deadline has one.
    timer: Option<CoordinatorTimer>,
    tally: ReadTally,
    /// The number of primaries that count toward the quorum.
    replicas: usize,
    /// The number of primaries that suffice if the others have failed or are late.
    minimum: usize,
    /// The nodes not queried yet, in reverse order of preference.
    candidates: Nodes,
    /// The peers that were queried and have not refused, with the time of the request.
    queried: NodeMap<Time>,
    /// The peers that have announced a large response, which has not arrived yet.
    announced: Nodes,
    local_in_flight: bool,
    /// Whether a response is late, and no other node is left to query.
    is_late: bool,
    /// The number of responses that came from fallbacks.
    hinted: usize,
    /// The layout version and revision under which the read started.
    layout: Arc<Layout>,
    revision: u64,
    blocking_repair: Option<Box<BlockingRepair>>,
}

impl Read {
    /// Starts a read. It may finish immediately if the local replica suffices.
    pub(super) fn start(
        cx: &mut Context,
        store: &mut LocalStore,
        origin: Origin,
        command: Command,
    ) -> Result<Box<Read>, Failure> {
        let Command { key, options, .. } = command;
        let partition = cx.partition_of(&key);
        let owners = cx.view.owners(partition);
        let layout = Arc::clone(owners.layout());
        let ReadQuorum { members, required, mut minimum } = owners.read_quorum(&options, cx.view.zone())?;
        let mut candidates = read_candidates(cx, store, partition, &members, options.sloppiness.of(options.r));
        if !cx.view.trusts_own_copy(required, &options) {
            candidates.retain(|node| *node != cx.me.node);
        } else if candidates.contains(&cx.me.node) && !cx.view.trusts_own_copy(minimum, &options) {
            minimum = required;
        }
        if let ReadRepair::SingleReplica(replica) = options.read_repair {
            candidates.retain(|node| *node == replica);
        }
        if candidates.len() < minimum {
            return Err(Failure::TooFewReplicas { required, reachable: candidates.len() });
        }
        candidates.reverse();
        let id = ReadId(cx.next_id());
        cx.traces.start(id.0, origin, &options, cx.me.node, cx.now.time);
        let mut read = Box::new(Read {
            id,
            origin: Some(origin),
            key,
            partition,
            timeout_ms: options.timeout_ms,
            deadline: cx.now.time + Duration::from_millis(options.timeout_ms),
            timer: None,
            tally: ReadTally::new(required),
            replicas: members.len(),
            minimum,
            candidates,
            queried: NodeMap::default(),
            announced: Nodes::new(),
            local_in_flight: false,
            is_late: false,
            hinted: 0,
            layout,
            revision: cx.view.layouts.revision,
            blocking_repair: (options.read_repair == ReadRepair::Blocking).then(Box::default),
        });
        if read.candidates.last() == Some(&cx.me.node) {
            // Read the local copy first, so that peers with the same state need not send it (unchanged-response rule).
            read.candidates.pop();
            read.query_local(cx, store);
            if read.local_in_flight {
                let hedge_at = cx.hedge_time(None, None, Want::Values, read.timeout_ms);
                read.set_timer(cx, hedge_at);
            } else if read.timer.is_none() && !read.is_finished() {
                read.set_timer(cx, Time::NEVER);
            }
        } else {
            read.query(cx, store, required);
        }
        Ok(read)
    }

    pub(super) fn id(&self) -> ReadId {
        self.id
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn is_finished(&self) -> bool {
        self.origin.is_none()
    }

    /// Schedules the next hedge, or the deadline if that is not later.
    fn set_timer(&mut self, cx: &mut Context, hedge_at: Time) {
        let timer = if hedge_at < self.deadline {
            CoordinatorTimer::ReadHedge(self.id)
        } else {
            CoordinatorTimer::ReadDeadline(self.id)
        };
        if let Some(previous) = self.timer.replace(timer)
            && previous != timer
        {
            cx.timers.cancel(previous);
        }
        cx.timers.set(hedge_at.min(self.deadline), timer);
    }

    /// Queries up to `count` more nodes, which may include this one.
    fn query(&mut self, cx: &mut Context, store: &mut LocalStore, count: usize) {
        let count = if self.blocking_repair.is_some() { self.candidates.len() } else { count };
        let mut to = take_last(&mut self.candidates, count);
        let local = to.iter().position(|node| *node == cx.me.node).map(|at| to.remove(at));
        for node in &to {
            self.queried.insert(*node, cx.now.time);
            cx.peers.on_timed_request(*node, Work::Read, self.id.0, cx.now.time);
        }
        let is_chunk = Entry::is_chunk(&self.key);
        let request = if is_chunk { RequestId::ChunkRead(self.id) } else { RequestId::Read(self.id) };
        let known = self.tally.known();
        let layout = self.layout.version;
        cx.send(&to, Message::Read(ReadRequest { request, key: self.key.clone(), known, want: Want::Values, layout }));
        let hedge_at = match self.blocking_repair {
            Some(_) => cx.now.time + ALL_REPLICAS_TIMEOUT,
            None if is_chunk => cx.first_probe_at(&to).min(cx.now.time + CHUNK_HEDGE_DELAY),
            None => cx.hedge_time(to.first(), self.candidates.last(), Want::Values, self.timeout_ms),
        };
        self.set_timer(cx, hedge_at);
        if local.is_some() {
            self.query_local(cx, store);
        }
    }

    fn query_local(&mut self, cx: &mut Context, store: &mut LocalStore) {
        self.local_in_flight = true;
        let tag = ReadTag::Coordinator(self.id);
        let found = if cx.is_replica(self.partition) {
            store.read(cx, self.partition, &self.key, tag)
        } else {
            store.read_hints(cx, self.partition, &self.key, tag)
        };
        if let Some(found) = found {
            self.on_local_read(cx, store, found);
        }
    }

    pub(super) fn on_local_read(&mut self, cx: &mut Context, store: &mut LocalStore, found: Found) {
        self.local_in_flight = false;
        if let Found::State(_, state) = found {
            cx.traces.on_local_read(self.id, &state, cx.now.time);
            if let Some(repair) = &mut self.blocking_repair {
                repair.on_state(&self.tally, &state);
            }
            self.tally.count_own(cx.me.node, state);
            if !self.layout.is_primary(self.partition, cx.me.node) {
                self.hinted += 1;
            }
        }
        self.advance(cx, store);
    }

    pub(super) fn on_announcement(&mut self, from: NodeId) {
        if self.queried.get(&from).is_some() && !self.tally.has(from) && !self.announced.contains(&from) {
            self.announced.push(from);
        }
    }

    pub(super) fn on_response(&mut self, cx: &mut Context, store: &mut LocalStore, from: NodeId, reply: ReadReply) {
        let Some(sent_at) = self.queried.get(&from).copied() else { return };
        self.announced.retain(|node| *node != from);
        cx.peers.record_read_latency(from, Want::Values, sent_at, cx.now.time);
        if matches!(reply, ReadReply::Same | ReadReply::SameVersions { .. }) {
            cx.emit(NodeEvent::ReadUnchanged);
        }
        if let Some(repair) = &mut self.blocking_repair {
            repair.on_reply(&self.tally, &reply);
        }
        if self.tally.add_response(from, reply) {
            if !self.layout.is_primary(self.partition, from) {
                self.hinted += 1;
            }
        } else {
            self.queried.remove(&from);
        }
        self.advance(cx, store);
    }

    /// Responds if the quorum is reached. Otherwise queries as many nodes as are still needed, or fails if none is
    /// left.
    fn advance(&mut self, cx: &mut Context, store: &mut LocalStore) {
        let required = self.tally.required();
        let responses = self.tally.responses();
        if self.blocking_repair.as_ref().is_some_and(|repair| repair.is_waiting(self.in_flight())) {
            return;
        }
        if self.tally.is_enough() && !self.awaits_first_primary(cx) && !self.awaits_announced() {
            return self.respond(cx, store);
        }
        let in_flight = self.in_flight();
        let missing = required.saturating_sub(responses + in_flight);
        if missing > 0 && !self.candidates.is_empty() {
            self.query(cx, store, missing);
        } else if self.has_minimum() && (in_flight == 0 || self.is_late) {
            self.respond(cx, store);
        } else if in_flight == 0 {
            self.finish(cx, Outcome::Failed(Failure::TooFewReplicas { required, reachable: responses }));
        }
    }

    fn has_minimum(&self) -> bool {
        self.tally.responses() >= self.minimum + self.hinted
    }

    /// Sends the result, and starts read repair.
    fn respond(&mut self, cx: &mut Context, store: &mut LocalStore) {
        let result = self.result();
        let layout = self.layout.version;
        if let Some(repair) = self.blocking_repair.as_mut().filter(|repair| repair.is_needed(cx)) {
            return repair.store(cx, self.id, self.key.clone(), result, layout);
        }
        self.finish(cx, Outcome::Read(result));
        repair_stale_replicas(cx, store, self.partition, &self.key, &self.tally, layout);
    }

    fn in_flight(&self) -> usize {
        usize::from(self.local_in_flight) + self.queried.keys().filter(|node| !self.tally.has(**node)).count()
    }

    /// Counts a replica that has stored the result of a blocking read repair.
    pub(super) fn on_repaired(&mut self, cx: &mut Context, replica: NodeId) {
        let partition = self.partition;
        if let Some(result) = self.blocking_repair.as_mut().and_then(|repair| repair.on_stored(cx, partition, replica))
        {
            self.finish(cx, Outcome::Read(result));
        }
    }

    /// Returns whether only fallbacks have responded, while a primary still may. Fallbacks know only their hints, so
    /// without this wait a hedged read would report an existing key as missing whenever its primaries are slow.
    fn awaits_first_primary(&self, cx: &Context) -> bool {
        let is_primary = |node: &NodeId| self.layout.is_primary(self.partition, *node);
        self.hinted >= self.tally.responses()
            && (self.queried.keys().any(is_primary) || (self.local_in_flight && is_primary(&cx.me.node)))
    }

    /// Returns whether the quorum rests on fallbacks, although a replica has announced a value that they may lack.
    fn awaits_announced(&self) -> bool {
        !self.announced.is_empty() && self.tally.responses() < self.tally.required() + self.hinted
    }

    fn result(&self) -> ReadResult {
        ReadResult {
            state: self.tally.merged().clone(),
            responses: self.tally.responses(),
            replicas: self.replicas,
            hinted: self.hinted,
        }
    }

    /// Queries one more node because a response is late.
    pub(super) fn hedge(&mut self, cx: &mut Context, store: &mut LocalStore) {
        self.set_timer(cx, Time::NEVER);
        if let Some(repair) = &mut self.blocking_repair {
            repair.on_late();
            self.advance(cx, store);
        } else if let Some(due) = self.transfer_deadline(cx).filter(|due| *due > cx.now.time) {
            self.set_timer(cx, due);
        } else if !self.candidates.is_empty() && !self.tally.is_enough() {
            cx.emit(NodeEvent::ReadHedged);
            self.query(cx, store, 1);
        } else if self.minimum < self.tally.required() {
            self.is_late = true;
            self.advance(cx, store);
        }
    }

    /// Returns until when to wait for large responses that are in transit, before another node is queried.
    fn transfer_deadline(&self, cx: &mut Context) -> Option<Time> {
        let awaited = self.queried.iter().filter(|(node, _)| !self.tally.has(**node));
        if Entry::is_chunk(&self.key) {
            let mut expected = self.tally.responses() + usize::from(self.local_in_flight);
            let mut stalled_at = cx.now.time;
            let mut check_at = Time::NEVER;
            for (node, sent_at) in awaited {
                if let Some(at) = cx.probe(*node) {
                    expected += 1;
                    stalled_at = stalled_at.max(cx.peers.bulk_progress_at(*node, *sent_at) + CHUNK_HEDGE_DELAY);
                    check_at = check_at.min(at);
                }
            }
            return if expected >= self.tally.required() { Some(stalled_at.min(check_at)) } else { None };
        }
        let suffices = self.tally.responses() + self.announced.len() >= self.tally.required();
        if !suffices {
            return None;
        }
        awaited.map(|(_, sent_at)| *sent_at + Duration::from_millis(self.timeout_ms / 2)).min()
    }

    pub(super) fn on_deadline(&mut self, cx: &mut Context) {
        let required = self.tally.required();
        let responses = self.tally.responses();
        let responses = if self.awaits_announced() { responses.saturating_sub(self.hinted) } else { responses };
        let timeout = Outcome::Failed(Failure::ReadTimeout { required, responses });
        let has_result = self.tally.is_enough() && self.blocking_repair.is_none() && !self.awaits_announced();
        self.finish(cx, if has_result { Outcome::Read(self.result()) } else { timeout });
    }

    fn finish(&mut self, cx: &mut Context, outcome: Outcome) {
        if let Some(timer) = self.timer.take() {
            cx.timers.cancel(timer);
        }
        if let Some(origin) = self.origin.take() {
            cx.respond(origin, outcome);
        }
    }

    pub(super) fn open_calls(&self) -> impl Iterator<Item = (u64, NodeId)> {
        let awaited = self.queried.keys().filter(move |node| self.origin.is_some() && !self.tally.has(**node));
        awaited.map(move |node| (self.id.0, *node))
    }
}

/// Returns the nodes that a read may query, in order of preference: this node if it is a readable primary, the other
/// primaries, then the fallbacks.
fn read_candidates(
    cx: &Context,
    store: &mut LocalStore,
    partition: PartitionId,
    primaries: &[NodeId],
    sloppiness: Sloppiness,
) -> Nodes {
    let mut nodes = cx.nearest_peers(primaries, Work::Read);
    if primaries.contains(&cx.me.node) && store.replica(partition).is_readable() {
        nodes.insert(0, cx.me.node);
    }
    let fallbacks = cx.view.owners(partition).layout().fallbacks(partition);
    if sloppiness == Sloppiness::Sloppy && !fallbacks.is_empty() {
        if fallbacks.contains(&cx.me.node) {
            nodes.push(cx.me.node);
        }
        nodes.extend_from_slice(&cx.rank_peers(fallbacks, Work::Read));
    }
    nodes
}
