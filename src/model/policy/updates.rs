//! Updates of single fields of a policy entry. Each field is a multi-value register (Shapiro et al., "A comprehensive
//! study of Convergent and Commutative Replicated Data Types", 2011, section 3.2.2).

use crate::base::{HybridTime, NodeId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::cmp::Reverse;

/// The encoded size of a [`FieldUpdate`] without its name and value, in bytes.
const UPDATE_OVERHEAD_BYTES: usize = 48;

/// The version of a write. The greater version wins a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// The write time, later than that of every entry known to the writer.
    pub time: HybridTime,
    /// The writing node, which breaks ties.
    pub writer: NodeId,
}

/// The last update of each field by each node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Updates {
    /// The latest creation of the entry. Several nodes can create it concurrently.
    created: PolicyVersion,
    /// Sorted by field and writer.
    fields: Vec<FieldUpdate>,
}

/// Of two updates of one field by one node, the greater wins a merge.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct FieldUpdate {
    field: String,
    /// The creation that the writer knew. A later removal discards the update, even if the update is later still.
    created: PolicyVersion,
    version: PolicyVersion,
    value: FieldValue,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FieldValue {
    /// JSON text. `null` removes the field.
    Current(String),
    /// Another node has updated the field after it saw this update.
    Superseded,
}

impl Updates {
    pub(super) fn new(created: PolicyVersion) -> Updates {
        Updates { created, fields: Vec::new() }
    }

    pub(super) fn created(&self) -> PolicyVersion {
        self.created
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = PolicyVersion> {
        self.fields.iter().map(|update| update.version).chain([self.created])
    }

    /// Sets `fields`, and supersedes their known values.
    pub(super) fn set(&mut self, version: PolicyVersion, fields: &Map<String, Value>) {
        for update in &mut self.fields {
            if fields.contains_key(&update.field) {
                update.value = FieldValue::Superseded;
            }
        }
        for (field, value) in fields {
            let value = FieldValue::Current(value.to_string());
            self.fields.push(FieldUpdate { field: field.clone(), created: self.created, version, value });
        }
    }

    /// Returns the union of `all`, without the updates that the write or removal at `replaced` has discarded.
    pub(super) fn union<'a>(all: impl Iterator<Item = &'a Updates>, replaced: PolicyVersion) -> Option<Updates> {
        let mut created = None;
        let mut fields = Vec::new();
        for updates in all.filter(|updates| updates.created >= replaced) {
            created = created.max(Some(updates.created));
            let valid = replaced..=updates.created;
            fields.extend(updates.fields.iter().filter(|update| valid.contains(&update.created)));
        }
        fields.sort_unstable_by_key(|update| (&update.field, update.version.writer, Reverse(*update)));
        fields.dedup_by_key(|update| (&update.field, update.version.writer));
        Some(Updates { created: created?, fields: fields.into_iter().cloned().collect() })
    }

    /// Returns the fields and JSON values of the updates that are not superseded, oldest first.
    pub(super) fn current(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut updates = Vec::from_iter(&self.fields);
        updates.sort_by_key(|update| update.version);
        updates.into_iter().filter_map(|update| match &update.value {
            FieldValue::Current(text) => Some((update.field.as_str(), text.as_str())),
            FieldValue::Superseded => None,
        })
    }

    /// Returns the approximate encoded size in bytes.
    pub(super) fn bytes(&self) -> usize {
        let mut bytes = 0;
        for update in &self.fields {
            bytes += UPDATE_OVERHEAD_BYTES + update.field.len();
            if let FieldValue::Current(text) = &update.value {
                bytes += text.len();
            }
        }
        bytes
    }
}
