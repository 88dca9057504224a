//! The state of a counter, and its conversion to and from versions.

use super::encoding::{put_dot, put_expiry, put_sum, take_dot, take_expiry, take_flag, take_sum};
use super::subtotal::{Amount, Assignment, Subtotal};
use crate::base::varint::{put_varint, take_varint};
use crate::base::{HybridTime, WallTime};
use crate::causal::{Content, Dot, Version, WriteMode};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The content type of a counter's decimal value.
pub const COUNTER_CONTENT_TYPE: &str = "text/plain";

/// Time from a write to the first attempt to purge its tombstone or fold its subtotals, in milliseconds.
const CLEANUP_DELAY_MS: u64 = 10_000;

/// A counter with more subtotals than this requests actor GC, and is folded without waiting for a client's write.
const MAX_FOLDABLE_SUBTOTALS: usize = 48;

/// The expiry time of amounts that have no TTL.
const NEVER: WallTime = WallTime(u64::MAX);

/// The state of a convergent counter. States can be joined in any order and any number of times.
///
/// Sums have 128 bits, so fewer than 2^64 increments cannot overflow them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counter {
    /// The subtotals from epoch `folded_below` on, by the dot of their first increment.
    subtotals: BTreeMap<Dot, Subtotal>,
    /// The sums of all older subtotals, by expiry time.
    folded: BTreeMap<WallTime, i128>,
    folded_below: u64,
    /// The highest GC watermark that a writer has had. The next fold ends there.
    watermark: u64,
    /// The highest epoch of a delete.
    deleted_in: Option<u64>,
    assignment: Option<Assignment>,
}

/// One addition to a counter.
#[derive(Debug, Clone, Copy)]
pub struct Increment {
    /// The dot of the write.
    pub dot: Dot,
    /// The amount to add.
    pub by: i64,
    /// When the amount stops counting.
    pub expires_at: Option<WallTime>,
    /// The writer may have lost its own writes up to this dot counter, so it continues only subtotals that began later
    /// (own-subtotal rule).
    pub lost_through: u64,
}

impl Counter {
    /// Joins the counter states among `versions`. Returns `None` if there is none, or if one is malformed.
    pub fn of(versions: &[Version]) -> Option<Counter> {
        let mut states = versions.iter().filter(|version| version.content.is_counter());
        let mut counter = Counter::decode(&states.next()?.content.value)?;
        for version in states {
            counter.join(&Counter::decode(&version.content.value)?);
        }
        Some(counter)
    }

    /// Returns the value, or `None` if all increments are deleted or have expired at `now`.
    pub fn value(&self, now: WallTime) -> Option<i128> {
        self.amounts().filter(|amount| amount.expires_at > now).map(|amount| amount.sum).reduce(i128::wrapping_add)
    }

    /// Returns the values that the counter has over time, as its parts expire.
    pub(super) fn values(&self) -> Vec<i128> {
        let expiries = BTreeSet::from_iter(self.amounts().map(|amount| amount.expires_at));
        std::iter::once(WallTime(0)).chain(expiries).filter_map(|now| self.value(now)).collect()
    }

    /// Returns whether the state still has an amount that has expired at `now`.
    pub fn has_expired_part(&self, now: WallTime) -> bool {
        self.amounts().any(|amount| amount.expires_at <= now)
    }

    /// Returns when the last part of the value expires.
    pub fn expires_at(&self) -> Option<WallTime> {
        self.amounts().map(|amount| amount.expires_at).max().filter(|at| *at != NEVER)
    }

    /// Returns the number of subtotals that are not folded.
    pub fn subtotals(&self) -> usize {
        self.subtotals.len()
    }

    /// Returns whether the counter has many subtotals that later rounds of actor GC can fold.
    pub fn needs_fold(&self) -> bool {
        self.subtotals.keys().filter(|id| !id.actor.is_provisional()).count() > MAX_FOLDABLE_SUBTOTALS
    }

    /// Returns whether a part of the value comes from subtotals that are folded.
    pub fn has_folded_subtotals(&self) -> bool {
        !self.folded.is_empty()
    }

    /// Returns the highest GC watermark that a writer has had. Actors of older epochs must not write the counter.
    pub fn watermark(&self) -> u64 {
        self.watermark
    }

    /// Returns whether the state records neither an increment nor a delete, and so need not be stored.
    pub fn is_empty(&self) -> bool {
        self.subtotals.is_empty() && self.folded.is_empty() && self.deleted_in.is_none()
    }

    /// Returns whether joining `other` would change nothing.
    pub fn includes(&self, other: &Counter) -> bool {
        let mut joined = self.clone();
        joined.join(other);
        joined == *self
    }

    /// Adds the increments and deletes of `other`.
    pub fn join(&mut self, other: &Counter) {
        if other.folded_below > self.folded_below {
            self.folded_below = other.folded_below;
            self.folded.clear();
        }
        if other.folded_below == self.folded_below {
            for (expires_at, sum) in &other.folded {
                // The two sums are equal unless data was lost. The maximum makes replicas converge even then.
                let own = self.folded.entry(*expires_at).or_insert(*sum);
                *own = (*own).max(*sum);
            }
        }
        for (id, subtotal) in &other.subtotals {
            self.subtotals.entry(*id).or_insert(*subtotal).join(subtotal);
        }
        self.watermark = self.watermark.max(other.watermark);
        self.deleted_in = self.deleted_in.max(other.deleted_in);
        self.assignment = self.assignment.max(other.assignment);
        self.normalize();
    }

    /// Returns the value and the expiry time after adding `by`, or `None` if that overflows. `new_expiry` applies if the counter
    /// has no value.
    pub fn after(&self, by: i64, new_expiry: Option<WallTime>, now: WallTime) -> Option<(i128, Option<WallTime>)> {
        let before = self.value(now);
        let expires_at = if before.is_some() { self.expires_at() } else { new_expiry };
        let before = before.unwrap_or(0);
        let sum = before.saturating_add(by.into());
        // Concurrent increments can leave the range together, and clients must be able to bring the value back.
        (i64::try_from(sum).is_ok() || sum.unsigned_abs() < before.unsigned_abs()).then_some((sum, expires_at))
    }

    /// Applies an increment, and returns a state that has only the changed subtotal.
    pub fn increment(&mut self, increment: Increment) -> Counter {
        let Increment { dot, by, expires_at, lost_through } = increment;
        let expires_at = expires_at.unwrap_or(NEVER);
        let mut own = self.subtotals.iter().filter(|(id, _)| id.actor == dot.actor && id.counter > lost_through);
        let id = own.find(|(_, subtotal)| subtotal.accepts(expires_at)).map_or(dot, |(id, _)| *id);
        let subtotal = self.subtotals.entry(id).or_default();
        subtotal.add(dot, by, expires_at);
        Counter { subtotals: [(id, *subtotal)].into(), ..Counter::default() }
    }

    /// Removes all increments of this state, which must include that of a complete replica. `dot` identifies the write.
    pub fn delete(&mut self, dot: Dot) {
        self.subtotals.values_mut().for_each(Subtotal::remove);
        if let Some(assignment) = &mut self.assignment {
            assignment.remove();
        }
        self.deleted_in = self.deleted_in.max(Some(dot.actor.epoch()));
        self.normalize();
    }

    /// Like [`Counter::delete`], and then starts from `value`. Of concurrent assignments, only the newest counts.
    pub fn assign(&mut self, dot: Dot, now: WallTime, value: i128, expires_at: Option<WallTime>) {
        self.delete(dot);
        let amount = Amount { sum: value, expires_at: expires_at.unwrap_or(NEVER) };
        self.assignment = Some(Assignment::new(self.assignment, now, dot, amount));
    }

    /// Discards the amounts that have expired at `now`. If a join brings them back, they are still expired.
    pub fn expire(&mut self, now: WallTime) {
        self.subtotals.retain(|_, subtotal| subtotal.expires_at() > now);
        self.folded.retain(|expires_at, _| *expires_at > now);
        // The assignment stays, because it must keep replacing older ones.
        if let Some(assignment) = &mut self.assignment
            && assignment.expires_at() <= now
        {
            assignment.remove();
        }
    }

    /// Records the GC watermark of a complete replica whose state this one includes. If the watermark has risen, replaces
    /// the subtotals below the previous one with their sum (fold rule).
    pub fn fold(&mut self, watermark: u64) {
        if watermark <= self.watermark {
            return;
        }
        self.folded_below = std::mem::replace(&mut self.watermark, watermark);
        for (id, subtotal) in &self.subtotals {
            if id.actor.epoch() < self.folded_below
                && let Some(amount) = subtotal.amount()
            {
                let sum = self.folded.entry(amount.expires_at).or_default();
                *sum = sum.wrapping_add(amount.sum);
            }
        }
        self.normalize();
    }

    /// Returns the content that stores this state. Its expiry time is that of the next cleanup: when the first amount
    /// expires, or when the tombstone may be purged or the subtotals folded.
    pub fn stored(&self, written_at: HybridTime, now: WallTime) -> Content {
        let soon = WallTime(now.0.saturating_add(CLEANUP_DELAY_MS));
        let mut cleanup = self.amounts().map(|amount| amount.expires_at).min().unwrap_or(soon);
        if self.needs_fold() {
            cleanup = cleanup.min(soon);
        }
        content(self.encode(), "", written_at, (cleanup != NEVER).then_some(cleanup))
    }

    /// Returns the decimal content that clients see, or `None` if the counter has no value at `now`.
    pub fn visible(&self, written_at: HybridTime, now: WallTime) -> Option<Content> {
        let value = self.value(now)?.to_string().into_bytes();
        Some(content(value, COUNTER_CONTENT_TYPE, written_at, self.expires_at()))
    }

    fn amounts(&self) -> impl Iterator<Item = Amount> {
        let folded = self.folded.iter().map(|(&expires_at, &sum)| Amount { sum, expires_at });
        let assigned = self.assignment.as_ref().and_then(Assignment::amount);
        self.subtotals.values().filter_map(Subtotal::amount).chain(folded).chain(assigned)
    }

    /// Drops the subtotals that are folded, and the folded sums that are deleted. A delete in an epoch after `folded_below`
    /// has seen all folded increments, and any earlier delete was applied before the fold (fold rule).
    fn normalize(&mut self) {
        self.subtotals.retain(|id, _| id.actor.epoch() >= self.folded_below);
        if self.deleted_in.is_some_and(|epoch| epoch > self.folded_below) {
            self.folded.clear();
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.folded_below);
        put_varint(&mut out, self.watermark);
        put_varint(&mut out, self.deleted_in.map_or(0, |epoch| epoch + 1));
        out.push(self.assignment.is_some().into());
        if let Some(assignment) = &self.assignment {
            assignment.encode(&mut out);
        }
        put_varint(&mut out, self.folded.len() as u64);
        for (expires_at, sum) in &self.folded {
            put_expiry(&mut out, *expires_at);
            put_sum(&mut out, *sum);
        }
        for (id, subtotal) in &self.subtotals {
            put_dot(&mut out, *id);
            subtotal.encode(&mut out);
        }
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Counter> {
        let rest = &mut bytes;
        let mut counter = Counter {
            folded_below: take_varint(rest)?,
            watermark: take_varint(rest)?,
            deleted_in: take_varint(rest)?.checked_sub(1),
            ..Counter::default()
        };
        if take_flag(rest)? {
            counter.assignment = Some(Assignment::decode(rest)?);
        }
        for _ in 0..take_varint(rest)? {
            counter.folded.insert(take_expiry(rest)?, take_sum(rest)?);
        }
        while !rest.is_empty() {
            counter.subtotals.insert(take_dot(rest)?, Subtotal::decode(rest)?);
        }
        Some(counter)
    }
}

fn content(value: Vec<u8>, content_type: &str, written_at: HybridTime, expires_at: Option<WallTime>) -> Content {
    Content {
        value: value.into(),
        content_type: content_type.into(),
        metadata: Vec::new(),
        written_at,
        expires_at,
        mode: WriteMode::Counter,
        chunks: None,
    }
}

/// Returns whether a reader of `versions` sees a value at `now`.
pub fn has_value(versions: &[Version], now: WallTime) -> bool {
    let is_ordinary_value = |version: &Version| !version.content.is_counter() && !version.content.has_expired(now);
    versions.iter().any(is_ordinary_value) || Counter::of(versions).is_some_and(|counter| counter.value(now).is_some())
}

/// Returns whether `versions` is the result of a delete: it is empty, or only the tombstone of a deleted counter.
pub fn is_deleted(versions: &[Version]) -> bool {
    versions.iter().all(|version| version.content.is_counter()) && !has_value(versions, WallTime(0))
}

/// Iterates over the values that filters and indexes examine, expired or not: the inline values, and each sum that a
/// counter has as its parts expire.
pub fn searchable_values(versions: &[Version]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let ordinary = versions.iter().filter(|version| !version.content.is_counter());
    let sums = Counter::of(versions).map(|counter| counter.values()).unwrap_or_default();
    let sums = sums.into_iter().map(|sum| Cow::Owned(sum.to_string().into_bytes()));
    ordinary.filter_map(|version| version.content.inline_value()).map(Cow::Borrowed).chain(sums)
}
