//! The contributions to a counter's value.

use super::encoding::{put_dot, put_expiry, put_sum, take_dot, take_expiry, take_flag, take_sum};
use crate::base::WallTime;
use crate::base::varint::{put_varint, take_varint};
use crate::causal::Dot;

/// A part of the value, which counts until it expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Amount {
    pub(super) sum: i128,
    pub(super) expires_at: WallTime,
}

/// The sum of a subtotal's increments up to the position `through`. An increment's position is twice its dot counter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Total {
    through: u64,
    sum: i128,
}

/// A sequence of increments by one actor, of which deletes have removed a prefix.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Subtotal {
    added: Total,
    removed: Total,
    expires_at: WallTime,
}

/// A value that a restore or an import has assigned. The greater of two assignments replaces the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Assignment {
    time: WallTime,
    dot: Dot,
    amount: Amount,
    is_removed: bool,
}

impl Subtotal {
    /// Returns the increments that no delete has removed, if there are any.
    pub(super) fn amount(&self) -> Option<Amount> {
        let sum = self.added.sum.wrapping_sub(self.removed.sum);
        (self.added.through > self.removed.through).then_some(Amount { sum, expires_at: self.expires_at })
    }

    pub(super) fn expires_at(&self) -> WallTime {
        self.expires_at
    }

    /// Returns whether an increment with this expiry can be added without changing when other increments stop counting.
    /// The expiry never decreases, because a removal must outlast the increments that it has removed.
    pub(super) fn accepts(&self, expires_at: WallTime) -> bool {
        expires_at == self.expires_at || (expires_at > self.expires_at && self.amount().is_none())
    }

    pub(super) fn add(&mut self, dot: Dot, by: i64, expires_at: WallTime) {
        let through = dot.counter.saturating_mul(2);
        if expires_at != self.expires_at {
            // A node with a faster clock may have expired increments that `added` lacks. A delete that has seen them
            // must not subtract them from the new total.
            self.removed.through = through.saturating_sub(1);
        }
        self.added = Total { through, sum: self.added.sum.wrapping_add(by.into()) };
        self.expires_at = expires_at;
    }

    pub(super) fn remove(&mut self) {
        self.removed = self.added;
    }

    pub(super) fn join(&mut self, other: &Subtotal) {
        self.added = self.added.max(other.added);
        self.removed = self.removed.max(other.removed);
        self.expires_at = self.expires_at.max(other.expires_at);
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for total in [self.added, self.removed] {
            put_varint(out, total.through);
            put_sum(out, total.sum);
        }
        put_expiry(out, self.expires_at);
    }

    pub(super) fn decode(rest: &mut &[u8]) -> Option<Subtotal> {
        let added = Total { through: take_varint(rest)?, sum: take_sum(rest)? };
        let removed = Total { through: take_varint(rest)?, sum: take_sum(rest)? };
        Some(Subtotal { added, removed, expires_at: take_expiry(rest)? })
    }
}

impl Assignment {
    /// Creates an assignment that replaces `previous`, even if the clock has moved back.
    pub(super) fn new(previous: Option<Assignment>, now: WallTime, dot: Dot, amount: Amount) -> Assignment {
        let earliest = previous.map_or(0, |previous| previous.time.0.saturating_add(1));
        Assignment { time: now.max(WallTime(earliest)), dot, amount, is_removed: false }
    }

    pub(super) fn amount(&self) -> Option<Amount> {
        (!self.is_removed).then_some(self.amount)
    }

    pub(super) fn expires_at(&self) -> WallTime {
        self.amount.expires_at
    }

    pub(super) fn remove(&mut self) {
        self.is_removed = true;
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.time.0);
        put_dot(out, self.dot);
        put_sum(out, self.amount.sum);
        put_expiry(out, self.amount.expires_at);
        out.push(self.is_removed.into());
    }

    pub(super) fn decode(rest: &mut &[u8]) -> Option<Assignment> {
        Some(Assignment {
            time: WallTime(take_varint(rest)?),
            dot: take_dot(rest)?,
            amount: Amount { sum: take_sum(rest)?, expires_at: take_expiry(rest)? },
            is_removed: take_flag(rest)?,
        })
    }
}
