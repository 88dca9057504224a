//! Integrity: every returned value is intact and was written to the same key.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteKind, WriteSet, write_of};

/// Decodes the values that a read of `key` returned. Returns the writes of the valid values, and a violation for each
/// other value.
pub fn check_integrity<'a>(
    oracle: &Oracle,
    key: usize,
    values: impl Iterator<Item = &'a [u8]>,
) -> (WriteSet, Vec<Violation>) {
    let mut writes = WriteSet::default();
    let mut violations = Vec::new();
    for value in values {
        match write_of(value).filter(|id| oracle.contains(*id)) {
            None => violations
                .push(violation(format!("key {key} has a value of {} bytes that no client wrote", value.len()))),
            Some(id) if oracle.write(id).key != key || oracle.write(id).kind == WriteKind::Delete => {
                violations
                    .push(violation(format!("key {key} has the value of {id:?}, which is not a put of this key")));
            }
            Some(id) => {
                if !writes.insert(id) {
                    violations.push(violation(format!("key {key} has the value of {id:?} twice")));
                }
            }
        }
    }
    (writes, violations)
}

fn violation(detail: String) -> Violation {
    Violation::new(Property::Integrity, detail)
}

#[cfg(test)]
mod tests {
    use super::super::histories::acknowledged;
    use super::*;
    use crate::oracle::Seen;
    use crate::{WriteId, value_of};

    #[test]
    fn truncated_unknown_misplaced_and_duplicate_values_are_reported() {
        let mut oracle = Oracle::new(2, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Unknown);
        let whole = value_of(a, 20);
        let check = |key, values: &[&[u8]]| check_integrity(&oracle, key, values.iter().copied()).1.len();
        assert_eq!(check(0, &[&whole]), 0);
        assert_eq!(check(0, &[&whole[..9]]), 1);
        assert_eq!(check(0, &[&value_of(WriteId(7), 20)]), 1);
        assert_eq!(check(1, &[&whole]), 1);
        assert_eq!(check(0, &[&whole, &whole]), 1);
    }
}
