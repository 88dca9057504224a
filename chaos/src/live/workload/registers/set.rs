//! A key that holds a grow-only set. To add an element, a client reads the key, merges its siblings and writes the
//! result with the new element.

use super::register::WriteStatus;
use crate::live::workload::records::{has_valid_hash, strip_hash, with_hash};
use bytes::Bytes;
use std::collections::BTreeSet;

/// The history of one set.
#[derive(Debug, Default)]
pub(super) struct Set {
    /// The outcome of the write that added each element, indexed by element.
    pub(super) additions: Vec<WriteStatus>,
    /// Whether the key had a value at the last read from all replicas.
    pub(super) has_value: bool,
}

impl Set {
    /// Checks the elements read after convergence. Every acknowledged element must be present, and no element that was
    /// refused or never sent.
    pub(super) fn check(&self, elements: &BTreeSet<usize>) -> Vec<String> {
        let is_lost = |element: &usize| {
            matches!(self.additions[*element], WriteStatus::Acknowledged(_)) && !elements.contains(element)
        };
        let lost: Vec<usize> = (0..self.additions.len()).filter(is_lost).collect();
        let is_false = |element: &usize| self.additions.get(*element).is_none_or(|end| *end == WriteStatus::NotWritten);
        let false_ones: Vec<usize> = elements.iter().copied().filter(is_false).collect();
        let wrong = [(lost, "were acknowledged but are missing"), (false_ones, "are present but were not written")];
        wrong.iter().filter(|(which, _)| !which.is_empty()).map(|(which, how)| format!("{which:?} {how}")).collect()
    }
}

/// Encodes the elements of set number `set` as a value.
pub(super) fn value_of(set: usize, elements: &BTreeSet<usize>) -> Bytes {
    let words: Vec<String> = elements.iter().map(ToString::to_string).collect();
    with_hash(format!("set {set}: {}", words.join(" ")).as_bytes())
}

/// Returns the union of the elements in `values`. Fails if a value is corrupt or belongs to another key.
pub(super) fn merged<'a>(set: usize, values: impl Iterator<Item = &'a Bytes>) -> Result<BTreeSet<usize>, String> {
    let mut elements = BTreeSet::new();
    let name = format!("set {set}: ");
    for value in values {
        let text = String::from_utf8_lossy(strip_hash(value));
        let words = text.strip_prefix(&name).filter(|_| has_valid_hash(value));
        for word in words.ok_or_else(|| format!("a value that was never written to this set: {text:.20}"))?.split(' ') {
            elements.insert(word.parse().map_err(|_| format!("{word:?} is not a valid element"))?);
        }
    }
    Ok(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_elements_are_required_and_refused_ones_forbidden() {
        let set = Set {
            additions: vec![WriteStatus::Acknowledged(1), WriteStatus::Unknown, WriteStatus::NotWritten],
            has_value: true,
        };
        let checked = |elements: &[usize]| set.check(&elements.iter().copied().collect());
        assert!(checked(&[0]).is_empty() && checked(&[0, 1]).is_empty());
        assert_eq!(checked(&[1]), ["[0] were acknowledged but are missing"]);
        assert_eq!(checked(&[0, 2, 3]), ["[2, 3] are present but were not written"]);
    }

    #[test]
    fn merge_rejects_corrupt_and_foreign_values() {
        let [one, other] = [[1, 2], [2, 30]].map(|elements| value_of(7, &elements.into()));
        assert_eq!(merged(7, [&one, &other].into_iter()), Ok([1, 2, 30].into()));
        assert!(merged(8, [&one].into_iter()).is_err());
        assert!(merged(7, [&one, &other.slice(..other.len() - 1)].into_iter()).is_err());
    }
}
