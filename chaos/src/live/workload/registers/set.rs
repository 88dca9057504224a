//! A key that holds a set, to which clients add: they read it, merge its siblings, and write it back with one element more.

use super::register::WriteStatus;
use crate::live::workload::records::{has_valid_hash, strip_hash, with_hash};
use bytes::Bytes;
use std::collections::BTreeSet;

/// One set's history.
#[derive(Debug, Default)]
pub(super) struct Set {
    /// How the write ended that added each element; that is its place here.
    pub(super) additions: Vec<WriteStatus>,
    /// Had it a value when it was last read from all replicas?
    pub(super) has_value: bool,
}

impl Set {
    /// What is wrong if equal replicas have these elements: none that was acknowledged may be missing (P2), and none be there that
    /// was refused (P11) or never sent.
    pub(super) fn check(&self, elements: &BTreeSet<usize>) -> Vec<String> {
        let is_lost = |element: &usize| {
            matches!(self.additions[*element], WriteStatus::Acknowledged(_)) && !elements.contains(element)
        };
        let lost: Vec<usize> = (0..self.additions.len()).filter(is_lost).collect();
        let is_false = |element: &usize| self.additions.get(*element).is_none_or(|end| *end == WriteStatus::NotWritten);
        let false_ones: Vec<usize> = elements.iter().copied().filter(is_false).collect();
        let wrong = [(lost, "were acknowledged and are lost"), (false_ones, "are there, and were not written")];
        wrong.iter().filter(|(which, _)| !which.is_empty()).map(|(which, how)| format!("{which:?} {how}")).collect()
    }
}

/// The value of the set of this number with these elements.
pub(super) fn value_of(set: usize, elements: &BTreeSet<usize>) -> Bytes {
    let words: Vec<String> = elements.iter().map(ToString::to_string).collect();
    with_hash(format!("set {set}: {}", words.join(" ")).as_bytes())
}

/// The elements of all these siblings; an error says what one of them is instead.
pub(super) fn merged<'a>(set: usize, values: impl Iterator<Item = &'a Bytes>) -> Result<BTreeSet<usize>, String> {
    let (mut elements, name) = (BTreeSet::new(), format!("set {set}: "));
    for value in values {
        let text = String::from_utf8_lossy(strip_hash(value));
        let words = text.strip_prefix(&name).filter(|_| has_valid_hash(value));
        for word in words.ok_or_else(|| format!("a value that nobody wrote to it: {text:.20}"))?.split(' ') {
            elements.insert(word.parse().map_err(|_| format!("{word:?} is no element"))?);
        }
    }
    Ok(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_acknowledged_is_there_and_what_was_refused_is_not() {
        let set = Set {
            additions: vec![WriteStatus::Acknowledged(1), WriteStatus::Unknown, WriteStatus::NotWritten],
            has_value: true,
        };
        let judged = |elements: &[usize]| set.check(&elements.iter().copied().collect());
        assert!(judged(&[0]).is_empty() && judged(&[0, 1]).is_empty());
        assert_eq!(judged(&[1]), ["[0] were acknowledged and are lost"]);
        assert_eq!(judged(&[0, 2, 3]), ["[2, 3] are there, and were not written"]);
    }

    #[test]
    fn siblings_merge_unless_one_is_torn_or_another_keys() {
        let [one, other] = [[1, 2], [2, 30]].map(|elements| value_of(7, &elements.into()));
        assert_eq!(merged(7, [&one, &other].into_iter()), Ok([1, 2, 30].into()));
        assert!(merged(8, [&one].into_iter()).is_err());
        assert!(merged(7, [&one, &other.slice(..other.len() - 1)].into_iter()).is_err());
    }
}
