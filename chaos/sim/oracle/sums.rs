//! Amounts for the increments of a counter, whose sum reveals the increments that it includes.

use super::write_set::{WriteId, WriteSet};

/// The number of increments of one counter. The sum of that many powers of three fits into an `i64`.
pub(crate) const MAX_INCREMENTS: usize = 40;

/// The increments of one counter. Increment `n` adds or subtracts 3^n, so it has its own ternary digit. One value of
/// that digit means that it is absent, one that it counts once, and the third that it was doubled or subtracted.
#[derive(Debug, Default)]
pub(crate) struct Increments(Vec<WriteId>);

impl Increments {
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() == MAX_INCREMENTS
    }

    /// Adds an increment, and returns its amount.
    pub(crate) fn push(&mut self, id: WriteId) -> i64 {
        let amount = sign_of(id) * 3_i64.pow(self.0.len() as u32);
        self.0.push(id);
        amount
    }

    /// Returns the increments whose amounts add up to `sum`, or `None` if there is no such set or it is empty.
    pub(crate) fn included_in(&self, mut sum: i128) -> Option<WriteSet> {
        if sum == 0 {
            return None;
        }
        let mut included = WriteSet::default();
        for &id in &self.0 {
            if sum % 3 != 0 {
                included.insert(id);
                sum -= i128::from(sign_of(id));
            }
            if sum % 3 != 0 {
                return None;
            }
            sum /= 3;
        }
        (sum == 0).then_some(included)
    }
}

fn sign_of(id: WriteId) -> i64 {
    if id.0.is_multiple_of(3) { -1 } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_reveals_a_missing_doubled_or_subtracted_increment() {
        let ids = (0..MAX_INCREMENTS as u32).map(WriteId);
        let mut increments = Increments::default();
        let amounts: Vec<i128> = ids.clone().map(|id| increments.push(id).into()).collect();
        assert!(i64::try_from(amounts.iter().map(|amount| amount.abs()).sum::<i128>()).is_ok());
        let sum: i128 = amounts.iter().sum();
        for (id, amount) in ids.clone().zip(amounts) {
            let others = ids.clone().filter(|other| *other != id).collect();
            assert_eq!(increments.included_in(sum - amount), Some(others));
            assert_eq!(increments.included_in(sum + amount), None);
            assert_eq!(increments.included_in(sum - 2 * amount), None);
        }
        assert_eq!(increments.included_in(0), None);
        assert_eq!(Increments::default().included_in(1), None);
    }
}
