//! Computes the version that a write of a counter creates. See docs/internals/counters.md.

use crate::node::context::Context;
use crate::node::local::Replica;
use crate::replication::{CopyKind, CounterOperation, Failure, NewExpiry, ReadTally, TransactionError};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{Counter, Dot, DotSet, Filled, Increment, is_deleted};

/// While the cluster time is unconfirmed, a counter keeps its expired subtotals unless it has more subtotals than this.
const MAX_UNCONFIRMED_SUBTOTALS: usize = 64;

/// The inputs of a write of a counter, at the step that allocates its dot.
pub(super) struct CounterWrite<'a> {
    pub(super) cx: &'a Context,
    pub(super) key: &'a Key,
    pub(super) role: CopyKind,
    pub(super) replica: &'a Replica,
    /// On an owner, its pending state merged with `responses`. On a fallback, its own last version.
    pub(super) visible: &'a Filled,
    pub(super) responses: &'a ReadTally,
}

/// The effect of a write of a counter.
pub(super) struct CounterUpdate {
    /// The state to store. If it is empty, the write is an ordinary delete.
    pub(super) state: Counter,
    /// The versions that `state` supersedes.
    pub(super) seen: DotSet,
    /// The counter's new value, if the write is an increment.
    pub(super) sum: Option<i128>,
}

impl CounterWrite<'_> {
    pub(super) fn evaluate(&self, operation: &CounterOperation) -> Result<CounterUpdate, Failure> {
        let now = self.cx.now.wall;
        let stored = Counter::of(&self.visible.versions);
        let exists = stored.is_some();
        let mut state = stored.unwrap_or_default();
        if self.cx.me.actor.epoch() < state.watermark() {
            return Err(Failure::NotReady);
        }
        // One fast clock must not discard the increments of all nodes (expiry rule).
        let may_expire =
            self.cx.view.time.is_confirmed(self.cx.now.time) || state.subtotals() > MAX_UNCONFIRMED_SUBTOTALS;
        let expired_until = if may_expire { now } else { WallTime(0) };
        state.expire(expired_until);
        if self.has_complete_state() {
            state.fold(self.replica.pending_clock().gc_watermark());
        }
        let mut seen = self.visible.context.clone();
        match *operation {
            CounterOperation::Increment { by, ttl_ms } => {
                for version in &self.visible.versions {
                    let is_malformed = version.content.is_counter() && !exists;
                    if is_malformed || !(version.content.is_counter() || version.content.has_expired(now)) {
                        return Err(self.not_incrementable());
                    }
                }
                let (subtotal, sum) = self.increment(&mut state, by, NewExpiry::Ttl(ttl_ms).time(now, None))?;
                if !self.has_complete_state() {
                    seen = self.included_in(&subtotal, expired_until);
                    state = subtotal;
                }
                return Ok(CounterUpdate { state, seen, sum: Some(sum) });
            }
            _ if !self.has_complete_state() => return Err(Failure::NotReady),
            CounterOperation::Set { value, ttl_ms } => {
                state.assign(self.dot(), now, value, NewExpiry::Ttl(ttl_ms).time(now, None));
            }
            // The client may have seen increments whose amounts only another primary knows.
            CounterOperation::Delete { seen: Some(ref token), .. } if !token.is_subset(&seen) => {
                return Err(Failure::NotReady);
            }
            CounterOperation::Delete { .. } if state.is_empty() => {}
            CounterOperation::Delete { .. } => state.delete(self.dot()),
            // A new version with the same state would only wake the watchers.
            CounterOperation::Expire if state.needs_fold() && self.is_unchanged(&state) => {
                return Err(Failure::NotReady);
            }
            CounterOperation::Expire if exists => seen = self.included_in(&state, expired_until),
            CounterOperation::Purge { live_hash, layout } if exists && self.may_purge(live_hash, layout) => {
                state = Counter::default()
            }
            CounterOperation::Expire | CounterOperation::Purge { .. } => return Err(Failure::NotReady),
        }
        Ok(CounterUpdate { state, seen, sum: None })
    }

    /// Adds `by` to `state`, and returns the changed subtotal and the new value. `new_expiry` applies if the counter has no value.
    fn increment(
        &self,
        state: &mut Counter,
        by: i64,
        new_expiry: Option<WallTime>,
    ) -> Result<(Counter, i128), Failure> {
        let (sum, expires_at) =
            state.after(by, new_expiry, self.cx.now.wall).ok_or_else(|| self.not_incrementable())?;
        // The hint table forgets a fallback's last version whenever it may be outdated.
        let lost_through = if self.role == CopyKind::Hint { 0 } else { self.replica.lost_through() };
        Ok((state.increment(Increment { dot: self.dot(), by, expires_at, lost_through }), sum))
    }

    fn is_unchanged(&self, state: &Counter) -> bool {
        Counter::of(&self.visible.versions).as_ref() == Some(state)
    }

    /// Returns whether this node has all collected writes of the key, and no purged ones (counter-state rule).
    fn has_complete_state(&self) -> bool {
        self.role == CopyKind::Primary
            && self.cx.is_primary(self.cx.partition_of(self.key))
            && self.replica.is_readable()
            && !self.cx.me.actor.is_provisional()
    }

    /// Returns whether all owners have only the tombstone that passed the hint check, under the same layout (purge rule).
    fn may_purge(&self, live_hash: u64, layout: u64) -> bool {
        let layouts = &self.cx.view.layouts;
        let peers = self.cx.other_replicas(self.cx.partition_of(self.key));
        layouts.versions.len() == 1
            && layouts.newest().version == layout
            && is_deleted(&self.visible.versions)
            && self.visible.live_hash() == live_hash
            && peers.iter().all(|node| self.responses.live_hash_of(*node) == Some(live_hash))
    }

    /// Returns the dots of the visible versions that add nothing to `state`.
    fn included_in(&self, state: &Counter, expired_until: WallTime) -> DotSet {
        let mut dots = DotSet::default();
        for version in &self.visible.versions {
            let Some(mut other) = Counter::of(std::slice::from_ref(version)) else { continue };
            other.expire(expired_until);
            if state.includes(&other) {
                dots.insert(version.dot);
            }
        }
        dots
    }

    /// Returns the dot that the write is about to allocate.
    fn dot(&self) -> Dot {
        Dot { actor: self.cx.me.actor, counter: self.replica.allocated() + 1 }
    }

    fn not_incrementable(&self) -> Failure {
        TransactionError::NotIncrementable(KeyPrefix::new(self.key.as_bytes())).into()
    }
}
