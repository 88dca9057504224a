//! An index slot: a record location and part of the key's hash, packed into 12 bytes.

use crate::RecordLocation;
use crate::format::limits::FRAME_ALIGNMENT;

/// Number of hash bits stored per slot. A lookup of an absent key causes a needless read with probability (keys in the
/// partition) / 2^28, or 1 in 13,000 at 20,000 keys.
pub(super) const KEPT_BITS: u32 = 28;

const CLASS_BITS: u32 = 7;
const UNITS_BITS: u32 = 29;
const SEGMENT_AT: u32 = CLASS_BITS + UNITS_BITS;
const KEPT_AT: u32 = SEGMENT_AT + u32::BITS;

/// One index entry.
///
/// ```text
/// 95          68 67          36 35            7 6            0
/// | hash: 28    | segment: 32  | offset / 8: 29 | length class: 7 |
/// ```
///
/// Slots sort by hash, then location. Three words are used instead of a `u128` to keep the size at 12 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot([u32; 3]);

impl Slot {
    /// The empty slot. No frame has length class 0.
    pub(super) const EMPTY: Slot = Slot([0; 3]);

    /// Packs the hash bits `kept` and `location`, rounding the length up to its class.
    pub(super) fn new(kept: u32, location: RecordLocation) -> Slot {
        debug_assert!(location.offset.is_multiple_of(FRAME_ALIGNMENT as u32), "frame offsets are multiples of 8");
        let units = location.offset / FRAME_ALIGNMENT as u32;
        let bits = u128::from(kept) << KEPT_AT
            | u128::from(location.segment) << SEGMENT_AT
            | u128::from(units) << CLASS_BITS
            | u128::from(class_of(location.length));
        Slot([(bits >> 64) as u32, (bits >> 32) as u32, bits as u32])
    }

    /// Returns a search bound that sorts before all slots with these hash bits and after all slots with lower ones.
    pub(super) fn before_all_of(kept: u32) -> Slot {
        Slot([kept << (u32::BITS - KEPT_BITS), 0, 0])
    }

    #[inline]
    pub(super) fn is_empty(self) -> bool {
        self == Slot::EMPTY
    }

    /// Returns the stored hash bits.
    #[inline]
    pub(super) fn kept(self) -> u32 {
        let Slot([high, ..]) = self;
        high >> (u32::BITS - KEPT_BITS)
    }

    /// Returns the slot with its hash bits replaced.
    pub(super) fn with_kept(self, kept: u32) -> Slot {
        let Slot([high, middle, low]) = self;
        let others = high & (u32::MAX >> KEPT_BITS);
        Slot([kept << (u32::BITS - KEPT_BITS) | others, middle, low])
    }

    /// Returns the record's location. The length is rounded up by at most a quarter.
    #[inline]
    pub(super) fn location(self) -> RecordLocation {
        let Slot([high, middle, low]) = self;
        let bits = u128::from(high) << 64 | u128::from(middle) << 32 | u128::from(low);
        let units = (bits >> CLASS_BITS) as u32 & (u32::MAX >> (u32::BITS - UNITS_BITS));
        RecordLocation {
            segment: (bits >> SEGMENT_AT) as u32,
            offset: units * FRAME_ALIGNMENT as u32,
            length: longest_of(low & (u32::MAX >> (u32::BITS - CLASS_BITS))),
        }
    }
}

/// Returns the length that a slot reports for a frame of `length` bytes.
pub(super) fn indexed_length(length: u32) -> u32 {
    longest_of(class_of(length))
}

/// Returns the size class of a frame length. Classes 1 to 3 are multiples of 8 bytes; above that there are four classes
/// per doubling.
fn class_of(length: u32) -> u32 {
    let units = length.div_ceil(FRAME_ALIGNMENT as u32).max(1);
    if units < 4 {
        return units;
    }
    let doublings = units.ilog2() - 2;
    4 * doublings + units.div_ceil(1 << doublings)
}

/// Returns the largest length in a size class.
fn longest_of(class: u32) -> u32 {
    let units = if class < 4 { class } else { (4 + class % 4) << (class / 4 - 1) };
    units.saturating_mul(FRAME_ALIGNMENT as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::limits::MAX_FRAME_BYTES;
    use proptest::prelude::*;

    #[test]
    fn slot_is_twelve_bytes() {
        assert_eq!(size_of::<Slot>(), 12);
    }

    #[test]
    fn extreme_field_values_round_trip() {
        for kept in [0, 1, (1 << KEPT_BITS) - 1] {
            for segment in [0, 1, u32::MAX] {
                for offset in [0, 8, u32::MAX - 7] {
                    let location = RecordLocation { segment, offset, length: 8 };
                    let slot = Slot::new(kept, location);
                    assert_eq!((slot.kept(), slot.location(), slot.is_empty()), (kept, location, false));
                    assert!(slot > Slot::before_all_of(kept));
                    assert_eq!(slot.with_kept(7), Slot::new(7, location));
                }
            }
        }
    }

    #[test]
    fn maximum_frame_size_is_not_rounded_up() {
        assert_eq!(longest_of(class_of(MAX_FRAME_BYTES as u32)), MAX_FRAME_BYTES as u32);
        assert!(class_of(u32::MAX) < 1 << CLASS_BITS);
        assert_eq!(longest_of(class_of(u32::MAX)), u32::MAX);
    }

    proptest! {
        #[test]
        fn length_rounding_is_idempotent_and_at_most_a_quarter(length in 1u32..=MAX_FRAME_BYTES as u32) {
            let longest = longest_of(class_of(length));
            let exact = length.next_multiple_of(8);
            prop_assert!(longest >= exact && longest <= exact + exact / 4, "{length} became {longest}");
            prop_assert_eq!(longest_of(class_of(longest)), longest);
        }

        #[test]
        fn slots_sort_by_hash_then_location(
            a in (0u32..4, 0u32..3, 0u32..3), b in (0u32..4, 0u32..3, 0u32..3)
        ) {
            let slot = |(kept, segment, units): (u32, u32, u32)| {
                Slot::new(kept, RecordLocation { segment, offset: units * 8, length: 8 })
            };
            prop_assert_eq!(slot(a).cmp(&slot(b)), a.cmp(&b));
        }
    }
}
