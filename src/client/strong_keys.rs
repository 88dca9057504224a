//! Predicts whether a key is strong from the responses for similar keys. Only admins may list the namespaces.

use std::collections::{BTreeMap, BTreeSet};

/// Further folders are grouped by their first byte, so that few writes need a request to find out.
const MAX_FOLDERS: usize = 256;

/// The client forgets all groups at this number.
const MAX_GROUPS: usize = 4096;

/// Whether a key is in a strong namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Eventual,
    Strong,
}

/// Groups keys by folder. A group with keys of both kinds is divided by the next byte.
///
/// A wrong prediction is safe: the write has a needless idempotency key, or can end with an unknown outcome.
#[derive(Debug, Default)]
pub(super) struct StrongKeys {
    samples: BTreeMap<Vec<u8>, (Vec<u8>, Kind)>,
    divided: BTreeSet<Vec<u8>>,
}

impl StrongKeys {
    /// Returns `None` if no similar key has had a response.
    pub(super) fn predict(&self, key: &[u8]) -> Option<Kind> {
        self.samples.get(self.group(key)).map(|(_, kind)| *kind)
    }

    pub(super) fn record(&mut self, key: &[u8], kind: Kind) {
        if self.predict(key) == Some(kind) {
            return;
        }
        if self.samples.len() + self.divided.len() >= MAX_GROUPS {
            *self = StrongKeys::default();
        }
        let group = self.group(key);
        if let Some((other, other_kind)) = self.samples.get(group).cloned() {
            let starts = (group.len()..=key.len()).filter_map(|length| key.get(..length));
            self.divided.extend(starts.filter(|start| other.starts_with(start)).map(<[u8]>::to_vec));
            self.samples.insert(self.group(&other).to_vec(), (other, other_kind));
        }
        self.samples.insert(self.group(key).to_vec(), (key.to_vec(), kind));
    }

    fn group<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        let start = move |length: usize| key.get(..length).unwrap_or(key);
        // Digits are usually part of an id, and not of a namespace.
        let name = start(key.iter().position(u8::is_ascii_digit).unwrap_or(key.len()));
        let mut group = start(name.iter().rposition(|byte| matches!(byte, b'/' | b':')).map_or(0, |at| at + 1));
        if self.samples.len() >= MAX_FOLDERS && !self.samples.contains_key(group) {
            group = start(1);
        }
        while self.divided.contains(group) && group != key {
            group = start(group.len() + 1);
        }
        group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_with_both_kinds_is_divided() {
        let mut keys = StrongKeys::default();
        keys.record(b"app/cache-1/x", Kind::Eventual);
        assert_eq!([keys.predict(b"app/bank-1"), keys.predict(b"other/1")], [Some(Kind::Eventual), None]);
        keys.record(b"app/bank-1", Kind::Strong);
        let predicted = [&b"app/bank-2"[..], b"app/cache-2", b"app/z"].map(|key| keys.predict(key));
        assert_eq!(predicted, [Some(Kind::Strong), Some(Kind::Eventual), None]);
    }
}
