//! Generates the requests for convergent counters, and checks the values that clients see.
//!
//! For the oracle, an increment is a put that supersedes nothing, and a counter's value is a set of such puts. So the
//! checkers of ordinary keys apply. No check reads the stored state of a counter.

use super::bulk::{Guarantee, Observation};
use super::generator::{FINAL_OPTIONS, HARNESS};
use super::quorums::{draw_options, size, zone_of};
use crate::checkers::{
    ObservedRead, Property, check_accurate_errors, check_available, check_resurrected, check_stale, is_in_range,
};
use crate::config::{RunConfig, eventual_key, pick};
use crate::engine::Context;
use crate::oracle::{Increments, Oracle, Seen, Write, WriteId, WriteKind, WriteSet, WriteStatus};
use dunlin_core::replication::{
    Command, Condition, CounterOperation, Failure, KeyView, Operation, Options, Outcome, Overlap, Quorum, Sibling,
    Sloppiness,
};
use dunlin_model::base::{Key, Random, Time, WallTime};
use dunlin_model::causal::{Counter, Filled};
use dunlin_model::policy::{Conflicts, Namespace};
use std::collections::BTreeMap;
use std::time::Duration;

/// Fraction of the clients' requests that are for counters, in a run that has any.
const REQUESTS: f64 = 0.5;

/// Fraction of those requests that are reads.
const READS: f64 = 0.3;

/// Wall times have whole milliseconds, so a conversion to virtual time can be wrong by this much.
const ROUNDING: Duration = Duration::from_millis(2);

/// The counters of a run, and the requests in flight for them.
pub(crate) struct CounterClients {
    random: Random,
    /// The counters by their key index in the oracle. They follow the ordinary keys.
    counters: BTreeMap<usize, TrackedCounter>,
    open: BTreeMap<u64, PendingRequest>,
    /// The expiry time in the response to each acknowledged increment.
    expiries: BTreeMap<WriteId, Option<WallTime>>,
    /// The increments that each final read has returned, by request.
    final_values: BTreeMap<u64, WriteSet>,
}

struct TrackedCounter {
    key: Key,
    increments: Increments,
    /// Fraction of the writes that are deletes.
    deletes: f64,
    /// Fraction of the increments that have a TTL.
    expiring: f64,
    /// Fraction of the requests that need only one node. They let the replicas diverge, and fallbacks coordinate.
    single_replica: f64,
    /// The ETag and the increments of the last read, unless the counter has been written since.
    last_read: Option<(u64, WriteSet)>,
    /// The counter gets no writes before this time, so that its delete can be purged.
    idle_until: Time,
}

struct PendingRequest {
    client: usize,
    key: usize,
    write: Option<WriteId>,
    ttl_ms: Option<u64>,
    options: Options,
    /// The zone of the node that received the request.
    zone: Option<u8>,
    begun: Time,
}

impl CounterClients {
    pub(super) fn new(config: &RunConfig, mut random: Random) -> Self {
        let mut counters = BTreeMap::new();
        for index in config.keys..config.keys + config.counters {
            let counter = TrackedCounter {
                key: eventual_key(config, index, random.u64()),
                increments: Increments::default(),
                deletes: pick(&mut random, &[0.0, config.deletes / 2.0]),
                expiring: pick(&mut random, &[0.0, config.expiring, config.expiring.ceil()]),
                single_replica: pick(&mut random, &[0.0, 0.3, 0.8]),
                last_read: None,
                idle_until: Time::default(),
            };
            counters.insert(index, counter);
        }
        Self { random, counters, open: BTreeMap::new(), expiries: BTreeMap::new(), final_values: BTreeMap::new() }
    }

    /// Returns the oracle's index of `key` if it is a counter.
    pub(super) fn index_of(&self, key: &Key) -> Option<usize> {
        self.counters.iter().find(|(_, counter)| counter.key == *key).map(|(index, _)| *index)
    }

    /// Returns the key of a request in flight.
    pub(super) fn key_of(&self, request: u64) -> Option<&Key> {
        Some(&self.counters[&self.open.get(&request)?.key].key)
    }

    /// Returns the write of a request in flight.
    pub(super) fn write_of(&self, request: u64) -> Option<WriteId> {
        self.open.get(&request)?.write
    }

    /// Draws the next request of `client`. Returns `None` if that should be for an ordinary key.
    pub(super) fn next(
        &mut self,
        cx: &Context,
        oracle: &mut Oracle,
        client: usize,
        zone: Option<u8>,
        request: u64,
    ) -> Option<Command> {
        if self.counters.is_empty() || !self.random.chance(REQUESTS) {
            return None;
        }
        let config = cx.config();
        let key = config.keys + self.random.below(config.counters as u64) as usize;
        let mut options =
            Options { overlap: Overlap::Unknown, ..draw_options(config, config.replicas, &mut self.random) };
        if self.random.chance(self.counters[&key].single_replica) {
            options = Options { r: Quorum::Count(1), w: Quorum::Count(1), sloppiness: Sloppiness::Sloppy, ..options };
        }
        let mut pending = PendingRequest { client, key, write: None, ttl_ms: None, options, zone, begun: cx.now() };
        let operation = self.draw_write(config, oracle, &mut pending).map_or(Operation::Get, Operation::Counter);
        self.open.insert(request, pending);
        Some(Command { key: self.counters[&key].key.clone(), operation, options })
    }

    /// Draws a write and adds it to the history. Returns `None` if the request should be a read.
    fn draw_write(
        &mut self,
        config: &RunConfig,
        oracle: &mut Oracle,
        pending: &mut PendingRequest,
    ) -> Option<CounterOperation> {
        let counter = self.counters.get_mut(&pending.key)?;
        if counter.increments.is_full() || pending.begun < counter.idle_until || self.random.chance(READS) {
            return None;
        }
        let last_read = counter.last_read.take();
        if self.random.chance(counter.deletes) {
            let (condition, seen) = match last_read {
                Some((etag, increments)) => (Condition::LiveHashIn(vec![etag]), Seen::Exactly(increments)),
                None => (pick(&mut self.random, &[&Condition::Always, &Condition::Exists]).clone(), Seen::Unknown),
            };
            let mut delete = pending.to_write(config, WriteKind::Delete, seen);
            if condition != Condition::Always {
                delete.reads = size(config, config.replicas, Quorum::Majority);
            } else if !config.is_fault_free() {
                // Without a condition, the coordinator continues if it reaches no other replica.
                delete.reads = 1;
            }
            pending.write = Some(oracle.begin(delete));
            counter.idle_until = pending.begun + Duration::from_secs(pick(&mut self.random, &[0, 0, 0, 10, 20]));
            return Some(CounterOperation::Delete { seen: None, condition });
        }
        if self.random.chance(counter.expiring) {
            pending.ttl_ms = Some(pick(&mut self.random, &[100, 2_000, 10_000, 60_000]));
        }
        let id = oracle.begin(pending.to_write(config, WriteKind::Put, Seen::Exactly(WriteSet::default())));
        if counter.expiring > 0.0 {
            // The increment may inherit any expiry time, which only its response tells.
            oracle.set_expiry(id, Some(pending.begun));
        }
        pending.write = Some(id);
        Some(CounterOperation::Increment { by: counter.increments.push(id), ttl_ms: pending.ttl_ms })
    }

    /// Returns a strict read for the final checks.
    pub(super) fn final_read(&mut self, key: usize, r: Quorum, request: u64, begun: Time) -> Command {
        let options = Options { r, ..FINAL_OPTIONS };
        let pending = PendingRequest { client: HARNESS, key, write: None, ttl_ms: None, options, zone: None, begun };
        self.open.insert(request, pending);
        Command { key: self.counters[&key].key.clone(), operation: Operation::Get, options }
    }

    /// Returns the increments that a final read has returned, or `None` if it has failed.
    pub(crate) fn final_value(&self, request: u64) -> Option<&WriteSet> {
        self.final_values.get(&request)
    }

    /// Records that a request will get no response. Returns the client that sent it.
    pub(super) fn abandoned(&mut self, oracle: &mut Oracle, request: u64, now: Time) -> Option<usize> {
        let pending = self.open.remove(&request)?;
        if let Some(id) = pending.write {
            oracle.end(id, WriteStatus::Indeterminate, now);
        }
        Some(pending.client)
    }

    /// Records and checks a response from a node whose cluster time is `wall`. Returns the client that receives it.
    pub(super) fn check_response(
        &mut self,
        cx: &mut Context,
        oracle: &mut Oracle,
        request: u64,
        outcome: Outcome,
        wall: WallTime,
    ) -> Option<usize> {
        let pending = self.open.remove(&request)?;
        if cx.config().is_fault_free() {
            cx.report(check_available(&outcome));
        }
        match (outcome, pending.write) {
            (Outcome::Read(result), None) => {
                let increments = self.check_read(cx, oracle, &pending, result.state, wall);
                if pending.client == HARNESS {
                    self.final_values.insert(request, increments);
                }
            }
            (Outcome::Incremented { value, written }, Some(id)) => {
                cx.count(if written.hinted > 0 { "counter: incremented with hints" } else { "counter: incremented" });
                oracle.end(id, WriteStatus::Acknowledged, cx.now());
                let remaining = written.expires_at.map(|at| Duration::from_millis(at.0.saturating_sub(wall.0)));
                oracle.set_expiry(id, remaining.map(|remaining| cx.now() + remaining.saturating_sub(ROUNDING)));
                self.expiries.insert(id, written.expires_at);
                self.check_increment(cx, oracle, &pending, id, *value);
            }
            (Outcome::Written(_), Some(id)) => acknowledge_delete(cx, oracle, id),
            (Outcome::Failed(failure), Some(id)) if !failure.nothing_written() => {
                oracle.end(id, WriteStatus::Indeterminate, cx.now());
            }
            (Outcome::Failed(Failure::Transaction(error)), _) => cx.fail(Property::CounterSum, error.to_string()),
            (Outcome::Failed(_) | Outcome::PreconditionFailed { .. }, Some(id)) => {
                oracle.end(id, WriteStatus::NotWritten, cx.now());
            }
            (Outcome::Failed(_), None) => {}
            (other, _) => cx.fail(Property::AccurateErrors, format!("a request for a counter returned {other:?}")),
        }
        Some(pending.client)
    }

    fn check_read(
        &mut self,
        cx: &mut Context,
        oracle: &Oracle,
        pending: &PendingRequest,
        state: Filled,
        wall: WallTime,
    ) -> WriteSet {
        count_state(cx, &state);
        let etag = state.live_hash();
        let writes = self.check_state(cx, oracle, pending.key, state, wall);
        check_history(cx, oracle, &pending.to_read(cx, writes.clone()));
        if let Some(counter) = self.counters.get_mut(&pending.key) {
            counter.last_read = Some((etag, writes.clone()));
        }
        writes
    }

    /// Checks the sum and the expiry time in the response to the increment `id`.
    fn check_increment(&self, cx: &mut Context, oracle: &Oracle, pending: &PendingRequest, id: WriteId, sum: i128) {
        let included = self.check_sum(cx, oracle, pending.key, sum);
        if !included.contains(id) {
            return cx.fail(Property::CounterSum, format!("the response to {id:?} includes only {included:?}"));
        }
        if cx.config().is_fault_free() && pending.options.w == Quorum::Majority {
            check_history(cx, oracle, &pending.to_read(cx, included.clone()));
        }
        let others = included.iter().filter(|other| *other != id);
        let known: Option<Vec<_>> = others.map(|other| self.expiries.get(&other).copied()).collect();
        let Some(inherited) = known else { return };
        let is_right = match inherited.into_iter().max_by_key(|at| at.unwrap_or(WallTime(u64::MAX))) {
            Some(latest) => self.expiries[&id] == latest,
            None => pending.matches_ttl(oracle.write(id).expires, cx.now(), oracle.clock_spread() + 2 * ROUNDING),
        };
        if !is_right {
            let detail = format!("{id:?} has the TTL {:?}, saw {included:?}, and has a wrong expiry", pending.ttl_ms);
            cx.fail(Property::Expiry, detail);
        }
    }

    /// Checks each counter in the range of a listing like a read. A query is checked only for the counters that it lists.
    pub(super) fn check_listing(&self, cx: &mut Context, oracle: &Oracle, listing: &Observation) {
        let Guarantee::Listing { reads, zone, .. } = listing.guarantee else { return };
        for (&key, counter) in &self.counters {
            let writes = match listing.values.get(&counter.key) {
                Some(siblings) => {
                    cx.count("counter: listed");
                    self.check_siblings(cx, oracle, key, siblings)
                }
                None if listing.query.filter.is_some() || !is_in_range(&listing.query, &counter.key) => continue,
                None => WriteSet::default(),
            };
            let read = ObservedRead { key, writes, reads, zone, strict: true, begun: listing.begun, ended: cx.now() };
            check_history(cx, oracle, &read);
        }
    }

    /// Checks the value that a client sees for `state` at the cluster time `wall`, and returns its increments.
    pub(super) fn check_state(
        &self,
        cx: &mut Context,
        oracle: &Oracle,
        key: usize,
        state: Filled,
        wall: WallTime,
    ) -> WriteSet {
        let view =
            KeyView::new(state, wall, &Namespace { conflicts: Some(Conflicts::Siblings), ..Namespace::default() });
        let included = self.check_siblings(cx, oracle, key, &view.values);
        for id in included.iter() {
            if let Some(&Some(expires_at)) = self.expiries.get(&id)
                && expires_at <= wall
            {
                cx.fail(Property::Expiry, format!("{id:?} of key {key} still counts after {expires_at:?}"));
            }
        }
        included
    }

    fn check_siblings(&self, cx: &mut Context, oracle: &Oracle, key: usize, siblings: &[Sibling]) -> WriteSet {
        if let [only] = siblings
            && let Ok(sum) = String::from_utf8_lossy(&only.content.value).parse()
        {
            return self.check_sum(cx, oracle, key, sum);
        }
        if !siblings.is_empty() {
            cx.fail(Property::CounterSum, format!("key {key} is not one decimal value: {siblings:?}"));
        }
        WriteSet::default()
    }

    fn check_sum(&self, cx: &mut Context, oracle: &Oracle, key: usize, sum: i128) -> WriteSet {
        let Some(included) = self.counters[&key].increments.included_in(sum) else {
            cx.fail(Property::CounterSum, format!("the value {sum} of key {key} is no sum of distinct increments"));
            return WriteSet::default();
        };
        cx.report(check_accurate_errors(oracle, key, &included));
        included
    }
}

impl PendingRequest {
    fn to_write(&self, config: &RunConfig, kind: WriteKind, seen: Seen) -> Write {
        Write {
            key: self.key,
            kind,
            seen,
            invoked: self.begun,
            ended: Time::NEVER,
            status: WriteStatus::Pending,
            copies: size(config, config.replicas, self.options.w),
            zone: zone_of(self.options.w, self.zone),
            reads: size(config, config.replicas, self.options.r),
            strict: self.options.sloppiness == Sloppiness::Strict,
            expires: None,
        }
    }

    fn to_read(&self, cx: &Context, writes: WriteSet) -> ObservedRead {
        ObservedRead {
            key: self.key,
            writes,
            reads: size(cx.config(), cx.config().replicas, self.options.r),
            zone: zone_of(self.options.r, self.zone),
            strict: self.options.sloppiness == Sloppiness::Strict,
            begun: self.begun,
            ended: cx.now(),
        }
    }

    /// Returns whether `expires` is the end of the request's TTL, counted from an instant before `ended`.
    fn matches_ttl(&self, expires: Option<Time>, ended: Time, tolerance: Duration) -> bool {
        match (self.ttl_ms.map(Duration::from_millis), expires) {
            (Some(ttl), Some(at)) => self.begun + ttl <= at + tolerance && at <= ended + ttl + tolerance,
            (ttl, at) => ttl.is_none() && at.is_none(),
        }
    }
}

/// Records a successful delete. With an ETag, it removes exactly the increments of that read. Otherwise it removes at
/// least those that a read with its quorum must return, and none that is sent after its response.
fn acknowledge_delete(cx: &mut Context, oracle: &mut Oracle, id: WriteId) {
    let delete = oracle.write(id).clone();
    oracle.end(id, WriteStatus::Acknowledged, cx.now());
    if delete.seen != Seen::Unknown {
        return cx.count("counter: deleted with an ETag");
    }
    cx.count("counter: deleted");
    if delete.strict {
        for seen in Vec::from_iter(oracle.must_cover(delete.key, delete.reads, None, delete.invoked)) {
            oracle.claim(id, seen);
        }
    }
    let sent = oracle.of_key(delete.key).to_vec();
    for earlier in sent {
        oracle.may_supersede(id, earlier);
    }
}

fn check_history(cx: &mut Context, oracle: &Oracle, read: &ObservedRead) {
    cx.report(check_resurrected(oracle, read));
    cx.report(check_stale(oracle, read));
}

/// Counts the kinds of stored states that reads have met, for the coverage assertions.
fn count_state(cx: &mut Context, state: &Filled) {
    let is_folded = Counter::of(&state.versions).is_some_and(|counter| counter.has_folded_subtotals());
    match (is_folded, state.versions.len() > 1) {
        (true, true) => cx.count("counter: folded and concurrent versions read"),
        (true, false) => cx.count("counter: folded version read"),
        (false, true) => cx.count("counter: concurrent versions read"),
        (false, false) => {}
    }
}
