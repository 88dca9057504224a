//! The encodings of a counter's fields. Each `take_` function returns `None` if its input is malformed.

use crate::base::WallTime;
use crate::base::varint::{put_varint, take_u64, take_varint};
use crate::causal::{Actor, Dot};

/// Appends the two halves of the sum's zigzag encoding, so that small sums of either sign take two bytes.
pub(super) fn put_sum(out: &mut Vec<u8>, sum: i128) {
    let zigzag = ((sum << 1) ^ (sum >> 127)).cast_unsigned();
    put_varint(out, zigzag as u64);
    put_varint(out, (zigzag >> 64) as u64);
}

pub(super) fn take_sum(rest: &mut &[u8]) -> Option<i128> {
    let low = u128::from(take_varint(rest)?);
    let high = u128::from(take_varint(rest)?);
    Some(((high << 64 | low) >> 1).cast_signed() ^ -(low & 1).cast_signed())
}

/// Appends the time plus one, so that "never" takes one byte.
pub(super) fn put_expiry(out: &mut Vec<u8>, time: WallTime) {
    put_varint(out, time.0.wrapping_add(1));
}

pub(super) fn take_expiry(rest: &mut &[u8]) -> Option<WallTime> {
    Some(WallTime(take_varint(rest)?.wrapping_sub(1)))
}

pub(super) fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    out.extend_from_slice(&dot.actor.0.to_le_bytes());
    put_varint(out, dot.counter);
}

pub(super) fn take_dot(rest: &mut &[u8]) -> Option<Dot> {
    Some(Dot { actor: Actor(take_u64(rest)?), counter: take_varint(rest)? })
}

pub(super) fn take_flag(rest: &mut &[u8]) -> Option<bool> {
    match take_varint(rest)? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}
