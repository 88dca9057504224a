//! Accurate errors: a write that was reported as not written never becomes visible.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteSet, WriteStatus};

/// Checks the values that any read of `key` returned.
pub fn check_accurate_errors(oracle: &Oracle, key: usize, observed: &WriteSet) -> Vec<Violation> {
    observed
        .iter()
        .filter(|id| oracle.contains(*id) && oracle.write(*id).status == WriteStatus::NotWritten)
        .map(|id| {
            Violation::new(
                Property::AccurateErrors,
                format!("{id:?} of key {key} was reported as not written, but a read returned it"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, set};
    use super::*;
    use crate::oracle::{Seen, WriteKind};
    use dunlin_model::base::Time;

    #[test]
    fn visible_rejected_write_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Unknown);
        assert_eq!(check_accurate_errors(&oracle, 0, &set(&[a])), []);
        oracle.end(a, WriteStatus::Indeterminate, Time(1));
        assert_eq!(check_accurate_errors(&oracle, 0, &set(&[a])), []);
        oracle.end(a, WriteStatus::NotWritten, Time(1));
        assert_eq!(check_accurate_errors(&oracle, 0, &set(&[a])).len(), 1);
    }
}
