//! P11: nothing answered as "not written" ever appears.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteSet, WriteStatus};

/// Judges whatever a key showed, to anyone, at any time.
pub fn check_accurate_errors(oracle: &Oracle, key: usize, shown: &WriteSet) -> Vec<Violation> {
    shown
        .iter()
        .filter(|id| oracle.contains(*id) && oracle.write(*id).status == WriteStatus::NotWritten)
        .map(|id| {
            Violation::new(
                Property::AccurateErrors,
                format!("{id:?} of key {key} was answered \"not written\" and is live"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, set};
    use super::*;
    use crate::oracle::{Seen, WriteKind};
    use dunlin_core::base::Time;

    #[test]
    fn a_write_that_failed_for_certain_and_shows_up_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Unknown);
        assert_eq!(check_accurate_errors(&oracle, 0, &set(&[a])), []);
        oracle.end(a, WriteStatus::Indeterminate, Time(1));
        assert_eq!(check_accurate_errors(&oracle, 0, &set(&[a])), []);
        oracle.end(a, WriteStatus::NotWritten, Time(1));
        assert_eq!(check_accurate_errors(&oracle, 0, &set(&[a])).len(), 1);
    }
}
