//! The changes that one request makes to a namespace.

use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::{Namespace, PolicyEdit, namespace_entry_name};
use dunlin_model::ring::{KeySchema, Layout};
use serde_json::Value;

/// A request to change the schema of a prefix. A setting that is `None` keeps its value.
#[derive(Debug, Clone, Default)]
pub struct Switch {
    /// The prefix of the namespace.
    pub prefix: KeyPrefix,
    /// Whether its keys are strong.
    pub is_strong: Option<bool>,
    /// Whether its keys are counters.
    pub is_counter: Option<bool>,
    /// The number of segments in its partition keys. `Some(None)` removes the partition keys.
    pub partition_segments: Option<Option<u8>>,
    /// The change of the other settings, which takes effect together with the schema.
    pub settings: Option<PolicyEdit>,
    /// Whether the request is refused if the prefix has keys, even if it only makes them strong.
    pub needs_empty_prefix: bool,
}

impl Switch {
    /// Returns whether the prefix may have keys if this request follows `layout`.
    pub(super) fn keeps_keys(&self, layout: &Layout) -> bool {
        !self.needs_empty_prefix && self.schema_after(layout).converts(layout, &self.prefix)
    }

    /// Returns whether the request has more than the other settings.
    pub(super) fn names_schema(&self) -> bool {
        self.is_strong.is_some() || self.is_counter.is_some() || self.partition_segments.is_some()
    }

    /// Returns the request that removes a namespace.
    pub fn removal(prefix: KeyPrefix) -> Switch {
        let settings = Some(PolicyEdit::Remove);
        Switch {
            prefix,
            is_strong: Some(false),
            is_counter: Some(false),
            partition_segments: Some(None),
            settings,
            ..Switch::default()
        }
    }

    /// Returns the name of the namespace's policy entry with its change, if there is one.
    pub fn policy_edit(&self) -> Option<(String, PolicyEdit)> {
        Some((namespace_entry_name(&self.prefix), self.settings.clone()?))
    }

    /// Returns the prefix's own schema after the request. Requesting an inherited setting changes nothing.
    pub fn schema_after(&self, layout: &Layout) -> KeySchema {
        let own = KeySchema::own(layout, &self.prefix);
        let effective = KeySchema::effective(layout, self.prefix.as_bytes());
        let choose = |requested, own, effective| match requested {
            Some(true) if effective => own,
            Some(requested) => requested,
            None => own,
        };
        KeySchema {
            is_strong: choose(self.is_strong, own.is_strong, effective.is_strong),
            is_counter: choose(self.is_counter, own.is_counter, effective.is_counter),
            partition_segments: self.partition_segments.unwrap_or(own.partition_segments),
        }
    }

    /// Returns whether `layout` has the requested schema.
    pub fn is_in(&self, layout: &Layout) -> bool {
        self.schema_after(layout) == KeySchema::own(layout, &self.prefix)
    }
}

/// Returns whether the namespace `prefix` loses a consistency or type that its policy `entry` has requested, and that
/// its `own` switch does not decide anew.
pub(super) fn loses_requested_schema(
    prefix: &KeyPrefix,
    entry: &str,
    own: Option<&Switch>,
    before: &Layout,
    after: &Layout,
) -> bool {
    let keeps_consistency = own.is_none_or(|own| own.is_strong.is_none());
    let keeps_type = own.is_none_or(|own| own.is_counter.is_none());
    let [before, after] = [before, after].map(|layout| KeySchema::effective(layout, prefix.as_bytes()));
    let has_requested = |name: &str, value: &str| {
        serde_json::from_str::<Value>(entry).is_ok_and(|entry| entry.get(name).is_some_and(|found| found == value))
    };
    let has_history = serde_json::from_str::<Namespace>(entry).is_ok_and(|settings| settings.history_ms.is_some());
    // The plan of a request has checked the histories of the namespaces that it changes.
    let needs_strong = has_requested("consistency", "strong") || (has_history && own.is_none());
    (before.is_strong && !after.is_strong && keeps_consistency && needs_strong)
        || (before.is_counter && !after.is_counter && keeps_type && has_requested("type", "counter"))
}
