//! One entry of the policy document.

use super::updates::{PolicyVersion, Updates};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};
use std::fmt;
use std::sync::Arc;

/// A versioned value or tombstone, and the later updates of single fields. Cheap to clone and to compare with its clones.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Stored")]
pub struct PolicyEntry(Arc<Resolved>);

#[derive(PartialEq, Eq)]
struct Resolved {
    stored: Stored,
    /// The value with the updates applied, if there are any.
    updated: Option<String>,
    modified: PolicyVersion,
    bytes: usize,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// The version of the last removal, or write of the whole value.
    version: PolicyVersion,
    /// `None` after a removal.
    value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    updates: Option<Updates>,
}

impl PolicyEntry {
    /// Creates an entry with a whole value, or a tombstone.
    pub(super) fn new(version: PolicyVersion, value: Option<String>) -> PolicyEntry {
        Stored { version, value, updates: None }.into()
    }

    /// Returns the value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&str> {
        self.0.updated.as_deref().or(self.0.stored.value.as_deref())
    }

    /// Returns the version at which the entry was last created, replaced or removed. It never decreases.
    pub(super) fn version(&self) -> PolicyVersion {
        self.0.stored.updates.as_ref().map_or(self.0.stored.version, Updates::created)
    }

    /// Returns the version of the last change, including updates of fields.
    pub(super) fn modified(&self) -> PolicyVersion {
        self.0.modified
    }

    /// Returns the versions of all changes that the entry consists of.
    pub(super) fn versions(&self) -> impl Iterator<Item = PolicyVersion> {
        [self.0.stored.version].into_iter().chain(self.0.stored.updates.iter().flat_map(Updates::versions))
    }

    /// Returns the size of the value and the updates in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// Returns the JSON values that the latest updates have given to `field`. There are several if nodes have updated it
    /// concurrently, and [`Self::value`] then has the newest.
    pub fn updates_of(&self, field: &str) -> Vec<&str> {
        let current = self.0.stored.updates.iter().flat_map(Updates::current);
        current.filter(|(name, _)| *name == field).map(|(_, value)| value).collect()
    }

    /// Returns the entry with `fields` set, or removed where they are null. A tombstone becomes a new entry.
    pub(super) fn updated(&self, version: PolicyVersion, fields: &Map<String, Value>) -> PolicyEntry {
        let stored = &self.0.stored;
        let mut updates = match (&stored.updates, &stored.value) {
            (Some(updates), _) => updates.clone(),
            (None, Some(_)) => Updates::new(stored.version),
            (None, None) => Updates::new(version),
        };
        updates.set(version, fields);
        Stored { version: stored.version, value: stored.value.clone(), updates: Some(updates) }.into()
    }

    /// Returns the later write or removal of the two entries, with the updates of both that it has not discarded.
    pub(super) fn merged(&self, other: &PolicyEntry) -> PolicyEntry {
        let own = &self.0.stored;
        let other = &other.0.stored;
        // Values are compared too, so that nodes converge even if a faulty peer reuses a version.
        let (version, value) = (own.version, &own.value).max((other.version, &other.value));
        let updates = Updates::union(own.updates.iter().chain(&other.updates), version);
        Stored { version, value: value.clone(), updates }.into()
    }
}

impl From<Stored> for PolicyEntry {
    fn from(mut stored: Stored) -> PolicyEntry {
        stored.updates = Updates::union(stored.updates.iter(), stored.version);
        let updates = stored.updates.as_ref();
        PolicyEntry(Arc::new(Resolved {
            updated: updates.map(|updates| apply(stored.value.as_deref(), updates)),
            modified: updates.and_then(|updates| updates.versions().max()).unwrap_or(stored.version),
            bytes: stored.value.as_ref().map_or(0, String::len) + updates.map_or(0, Updates::bytes),
            stored,
        }))
    }
}

/// A value that is not a JSON object counts as an empty one.
fn apply(value: Option<&str>, updates: &Updates) -> String {
    let mut object: Map<String, Value> = value.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    for (field, text) in updates.current() {
        match serde_json::from_str(text) {
            Ok(Value::Null) | Err(_) => object.remove(field),
            Ok(value) => object.insert(field.to_owned(), value),
        };
    }
    Value::Object(object).to_string()
}

impl Serialize for PolicyEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.stored.serialize(serializer)
    }
}

/// Omits the value, which may contain a password hash.
impl fmt::Debug for PolicyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PolicyVersion { time, writer } = self.modified();
        match self.value() {
            Some(value) => write!(f, "{time:?}@{writer} ({} bytes)", value.len()),
            None => write!(f, "{time:?}@{writer} removed"),
        }
    }
}
