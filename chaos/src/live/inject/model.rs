//! What each key must hold, by the answers that its writer was given.

use std::collections::BTreeMap;

/// What a key holds: a value, or nothing.
pub(super) type KeyState = Option<Vec<u8>>;

/// One key's end, as its only writer knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// What the last answered write left.
    acknowledged: KeyState,
    /// What a later write leaves that was never answered.
    in_doubt: Option<KeyState>,
}

/// All keys written to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Model {
    entries: BTreeMap<String, Entry>,
    /// Writes answered.
    pub(super) acknowledged: u64,
}

impl Model {
    /// A write is about to be sent.
    pub(super) fn begin(&mut self, key: &str, state: KeyState) {
        self.entries.entry(key.to_owned()).or_default().in_doubt = Some(state);
    }

    /// It was answered: done.
    pub(super) fn done(&mut self, key: &str) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(state) = entry.in_doubt.take() {
            entry.acknowledged = state;
            self.acknowledged += 1;
        }
    }

    /// It was answered: nothing was written.
    pub(super) fn refused(&mut self, key: &str) {
        self.entries.entry(key.to_owned()).or_default().in_doubt = None;
    }

    /// The keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(String::as_str)
    }

    /// Keys with a value that was answered for.
    pub(super) fn live_keys(&self) -> Vec<String> {
        let held = self.entries.iter().filter(|(_, entry)| entry.acknowledged.is_some() && entry.in_doubt.is_none());
        held.map(|(key, _)| key.clone()).collect()
    }

    /// Says what is wrong if a key holds this.
    pub(super) fn check(&self, key: &str, found: &KeyState) -> Result<(), String> {
        let entry = self.entries.get(key).cloned().unwrap_or_default();
        if *found == entry.acknowledged || entry.in_doubt.as_ref() == Some(found) {
            return Ok(());
        }
        let told = |state: &KeyState| match state {
            None => "nothing".to_owned(),
            Some(value) => String::from_utf8_lossy(value.get(..32).unwrap_or(value)).into_owned(),
        };
        let open = entry.in_doubt.as_ref().map_or(String::new(), |state| format!(", or {}", told(state)));
        Err(format!("{key} holds {:?}; it should hold {:?}{open}", told(found), told(&entry.acknowledged)))
    }

    /// The entries of another writer, who has keys of its own.
    pub(super) fn merge(&mut self, other: Model) {
        self.entries.extend(other.entries);
        self.acknowledged += other.acknowledged;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> KeyState {
        Some(text.as_bytes().to_vec())
    }

    #[test]
    fn an_answered_write_must_be_there_and_an_open_one_may() {
        let mut ledger = Model::default();
        ledger.begin("k", value("1"));
        assert!(ledger.check("k", &None).is_ok() && ledger.check("k", &value("1")).is_ok());
        ledger.done("k");
        assert!(ledger.check("k", &None).is_err(), "a lost write went unnoticed");
        ledger.begin("k", value("2"));
        assert!(ledger.check("k", &value("1")).is_ok() && ledger.check("k", &value("2")).is_ok());
        ledger.refused("k");
        assert!(ledger.check("k", &value("2")).is_err(), "a refused write went unnoticed");
    }

    #[test]
    fn what_was_deleted_must_not_be_back() {
        let mut ledger = Model::default();
        ledger.begin("k", value("1"));
        ledger.done("k");
        ledger.begin("k", None);
        ledger.done("k");
        assert!(ledger.check("k", &None).is_ok());
        assert!(ledger.check("k", &value("1")).is_err(), "a deleted value went unnoticed");
        assert_eq!((ledger.live_keys(), ledger.acknowledged), (vec![], 2));
    }
}
