//! A model of the states that each key may have, given the responses to its writes.

use std::collections::BTreeMap;

/// The value of a key, or `None` if the key does not exist.
pub(super) type KeyState = Option<Vec<u8>>;

/// The possible states of a key that has a single writer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// The state after the last acknowledged write.
    acknowledged: KeyState,
    /// The state after a later write whose outcome is unknown.
    in_doubt: Option<KeyState>,
}

/// The possible states of all written keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Model {
    entries: BTreeMap<String, Entry>,
    /// Number of acknowledged writes.
    pub(super) acknowledged: u64,
}

impl Model {
    /// Records a write before it is sent.
    pub(super) fn begin(&mut self, key: &str, state: KeyState) {
        self.entries.entry(key.to_owned()).or_default().in_doubt = Some(state);
    }

    /// Records that the pending write was acknowledged.
    pub(super) fn done(&mut self, key: &str) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(state) = entry.in_doubt.take() {
            entry.acknowledged = state;
            self.acknowledged += 1;
        }
    }

    /// Records that the pending write was refused and had no effect.
    pub(super) fn refused(&mut self, key: &str) {
        self.entries.entry(key.to_owned()).or_default().in_doubt = None;
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(String::as_str)
    }

    /// Returns the keys that certainly have a value.
    pub(super) fn live_keys(&self) -> Vec<String> {
        let held = self.entries.iter().filter(|(_, entry)| entry.acknowledged.is_some() && entry.in_doubt.is_none());
        held.map(|(key, _)| key.clone()).collect()
    }

    /// Checks that `found` is a possible state of `key`.
    pub(super) fn check(&self, key: &str, found: &KeyState) -> Result<(), String> {
        let entry = self.entries.get(key).cloned().unwrap_or_default();
        if *found == entry.acknowledged || entry.in_doubt.as_ref() == Some(found) {
            return Ok(());
        }
        let describe = |state: &KeyState| match state {
            None => "nothing".to_owned(),
            Some(value) => String::from_utf8_lossy(value.get(..32).unwrap_or(value)).into_owned(),
        };
        let open = entry.in_doubt.as_ref().map_or(String::new(), |state| format!(", or {}", describe(state)));
        Err(format!("{key} holds {:?}; expected {:?}{open}", describe(found), describe(&entry.acknowledged)))
    }

    /// Adds the model of another writer, whose keys must be disjoint from these.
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
    fn acknowledged_write_is_required_and_pending_write_is_allowed() {
        let mut model = Model::default();
        model.begin("k", value("1"));
        assert!(model.check("k", &None).is_ok() && model.check("k", &value("1")).is_ok());
        model.done("k");
        assert!(model.check("k", &None).is_err(), "a lost write was not detected");
        model.begin("k", value("2"));
        assert!(model.check("k", &value("1")).is_ok() && model.check("k", &value("2")).is_ok());
        model.refused("k");
        assert!(model.check("k", &value("2")).is_err(), "a refused write took effect and was not detected");
    }

    #[test]
    fn deleted_value_must_not_reappear() {
        let mut model = Model::default();
        model.begin("k", value("1"));
        model.done("k");
        model.begin("k", None);
        model.done("k");
        assert!(model.check("k", &None).is_ok());
        assert!(model.check("k", &value("1")).is_err(), "a resurrected value was not detected");
        assert_eq!((model.live_keys(), model.acknowledged), (vec![], 2));
    }
}
